//! Decides where and under which address `supervise` registers services.

use std::path::{Path, PathBuf};
use std::time::Duration;

use client::discovery::consul::{self, Expiry};
use client::node::fingerprint::networks;
use client::session::address::toward;
use client::standalone::Registration;
use import::Format;
use import::monexec::ConsulSection;
use proto::error::Error;
use proto::model::Job;

use super::show::print_notice;
use crate::config;
use crate::files::Loaded;
use crate::output::Stderr;

/// How long resolving a name may delay the start of the tasks.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// An address that only the default route leads to (RFC 5737). No packet is sent to it.
const BEYOND_DEFAULT_ROUTE: &str = "192.0.2.1:9";

#[derive(Clone, Debug, Default, clap::Args)]
// The parent command already has an argument group named `Args`.
#[group(skip)]
pub struct Args {
    /// Register services, or the command, in Consul [default: CONSUL_HTTP_ADDR, or 127.0.0.1:8500]
    #[arg(long, value_name = "ADDR", num_args = 0..=1)]
    pub consul: Option<Option<String>>,
    /// IP address, interface or network at which clients reach the tasks [default with --consul: detected]
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<String>,
}

/// The settings that a reload cannot change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    consul: consul::Config,
    /// Whether services are registered without an address, as monexec does.
    omits_address: bool,
}

impl Args {
    /// Removes and returns the value of `--consul` if it is a job file, as in `supervise --consul shop.yml`.
    pub(super) fn take_file(&mut self) -> Option<PathBuf> {
        let is_file = |text: &mut String| {
            text == "-" || text.ends_with(".yml") || text.ends_with(".yaml") || Path::new(text).exists()
        };
        self.consul.as_mut()?.take_if(is_file).map(PathBuf::from)
    }

    /// Combines the flags, the `consul` sections of monexec files and Consul's environment variables. Returns
    /// `None` if neither a flag nor a section enables Consul.
    pub(super) fn settings(&self, loaded: &Loaded) -> Result<Option<Settings>, Error> {
        let mut merged = ConsulSection::default();
        for (file, section) in &loaded.consul {
            merged.merge(section).map_err(|key| {
                let message = format!("{file}: `consul.{key}` differs from the value in another file");
                Error::invalid(message).hint("set it in only one file")
            })?;
        }
        let (source, address) = match &self.consul {
            Some(Some(address)) => ("--consul", Some(address.as_str())),
            Some(None) => ("`consul.url`", merged.url.as_deref()),
            None if loaded.consul.is_empty() => return Ok(None),
            None => ("`consul.url`", merged.url.as_deref().or(Some(ConsulSection::DEFAULT_URL))),
        };
        let address = address.map(config::consul_address).transpose();
        let address = address.map_err(|reason| Error::invalid(format!("{source}: {reason}")))?;
        let mut consul =
            config::Consul { address, ..Default::default() }.resolve(|name| std::env::var(name).ok())?;
        if !loaded.consul.is_empty() {
            let (ttl, deregister_after) = merged.expiry();
            consul.expiry = Expiry { ttl, deregister_after };
        }
        Ok(Some(Settings { consul, omits_address: loaded.is_all(Format::Monexec) }))
    }

    /// Chooses the address of the services, and prints the choice.
    pub(super) fn registration(
        &self,
        settings: Option<Settings>,
        stderr: Stderr,
    ) -> Result<Registration, Error> {
        let given = self.advertise.as_deref().map(networks::address).transpose();
        let given = given.map_err(|reason| Error::invalid(format!("--advertise: {reason}")))?;
        let given = given.map(|address| address.to_string());
        let Some(Settings { consul, omits_address }) = settings else {
            return Ok(Registration { consul: None, address: given });
        };
        let agent = &consul.endpoint.address;
        let address = given.unwrap_or_else(|| if omits_address { String::new() } else { own_address(agent) });
        let shown = if address.is_empty() { "of Consul's node" } else { &address };
        print_notice(stderr, &format!("registering services in Consul at {agent}, with the address {shown}"));
        Ok(Registration { consul: Some(consul), address: Some(address) })
    }
}

/// Returns the local address of the route to Consul. If that is a loopback address or Consul's name does not
/// resolve yet, tries the default route, and then the host name, which Docker maps to the container's address.
fn own_address(consul: &str) -> String {
    let host = nix::unistd::gethostname().map(|name| format!("{}:9", name.display())).unwrap_or_default();
    let found = [consul.to_owned(), BEYOND_DEFAULT_ROUTE.to_owned(), host].into_iter().find_map(|remote| {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        std::thread::Builder::new().spawn(move || sender.send(toward(&[remote]))).ok()?;
        receiver.recv_timeout(RESOLVE_TIMEOUT).ok()?.filter(|address| !address.is_loopback())
    });
    found.map_or_else(|| "127.0.0.1".to_owned(), |address| address.to_string())
}

/// Warns about the jobs whose `services` are not registered, because Consul is not enabled, and about the reverse.
pub(super) fn warn_unregistered(loaded: &Loaded, settings: Option<&Settings>, stderr: Stderr) {
    let has_services = |job: &Job| job.groups.values().any(|group| !group.services.is_empty());
    if settings.is_some() && !loaded.jobs.iter().any(has_services) {
        let key = if loaded.is_all(Format::Monexec) { "`consul.register`" } else { "`services`" };
        let text = format!("warning: nothing is registered in Consul; list the services under {key}");
        print_notice(stderr, &text);
    }
    if settings.is_none() && std::env::var_os("MONEXEC_CONSUL").is_some() {
        print_notice(stderr, "warning: MONEXEC_CONSUL is ignored; pass --consul to register the services");
    }
    // The Compose converter creates services for ports and health checks, which the user did not write.
    if settings.is_some() || loaded.is_all(Format::Compose) {
        return;
    }
    for job in loaded.jobs.iter().filter(|job| has_services(job)) {
        let text = "`services` are checked but not registered; pass --consul to register them";
        print_notice(stderr, &format!("{}: {text}", job.key.name));
    }
}
