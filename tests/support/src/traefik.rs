//! A real Traefik that routes by the tags of the services in a Consul catalog.

use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::consul::Consul;
use crate::daemon::Daemon;
use crate::http;
use crate::load::Load;
use crate::wait::until;

/// Time allowed for a route to appear. With its default settings, Traefik polls Consul every 15 seconds.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(60);

/// A Traefik process with one HTTP entry point. Dropping the value kills it.
pub struct Traefik {
    addr: String,
    daemon: Option<Daemon>,
    _certificate: NamedTempFile,
}

impl Traefik {
    /// The flag that makes Traefik watch Consul instead of polling it.
    pub const WATCH: &str = "--providers.consulCatalog.watch=true";
    /// The flag that shortens the pause between two configuration changes, which is 2 seconds by default.
    pub const NO_THROTTLE: &str = "--providers.providersThrottleDuration=10ms";

    /// Starts Traefik with its default settings and the given extra flags.
    ///
    /// # Panics
    /// If Traefik is not installed. The message explains how to fetch it.
    #[must_use]
    pub fn start(consul: &Consul, flags: &[&str]) -> Self {
        let free = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = free.local_addr().expect("it is bound").to_string();
        drop(free);
        // `--pdeathsig` kills the process when this thread exits for any reason.
        // At normal priority on a loaded host, Traefik can take longer than a test's `shutdown_delay` to apply
        // a change from Consul.
        let mut command = Command::new("nice");
        command.args(["-n", "-15", "setpriv", "--pdeathsig", "KILL"]).arg(crate::paths::peer("traefik"));
        command.arg(format!("--entryPoints.web.address={addr}"));
        command.arg(format!("--providers.consulCatalog.endpoint.address={}", consul.addr()));
        command.args(["--providers.consulCatalog.exposedByDefault=false", "--global.checkNewVersion=false"]);

        let certificate = default_certificate();
        command.arg(format!("--providers.file.filename={}", certificate.path().display()));
        command.arg("--providers.file.watch=false");

        command.args(["--log.filePath=/dev/stderr", "--log.noColor=true"]).args(flags);
        Self { addr, daemon: Some(Daemon::spawn(command)), _certificate: certificate }
    }

    /// Returns the service tags that route the requests for `NAME.example` to a service.
    #[must_use]
    pub fn tags(name: &str) -> Vec<String> {
        vec!["traefik.enable=true".into(), format!("traefik.http.routers.{name}.rule=Host(`{name}.example`)")]
    }

    /// Waits until a request for `host` returns `page`.
    ///
    /// # Panics
    /// After a minute. The message includes Traefik's log.
    pub fn wait_for(&self, host: &str, page: &str) {
        until(ROUTE_TIMEOUT, &format!("{host} returns `{page}`"), || match http::page(&self.addr, host) {
            Ok(found) if found == page => Ok(()),
            other => {
                Err(format!("{other:?}; {}", self.daemon.as_ref().map(Daemon::logs).unwrap_or_default()))
            }
        });
    }

    /// Waits until a request for `host` returns `page`, and then starts sending requests for that host.
    #[must_use]
    pub fn load(&self, host: &str, page: &str) -> Load {
        self.wait_for(host, page);
        Load::start(&self.addr, host)
    }
}

/// Writes a configuration file with a default certificate. Without one, Traefik generates an RSA key before it
/// applies each change from Consul, which can take seconds on a slow host.
fn default_certificate() -> NamedTempFile {
    let pair = rcgen::generate_simple_self_signed(vec!["example".to_owned()]).expect("a certificate");
    let certificate = json!({"certFile": pair.cert.pem(), "keyFile": pair.signing_key.serialize_pem()});
    let config = json!({"tls": {"stores": {"default": {"defaultCertificate": certificate}}}});

    let file = NamedTempFile::with_suffix(".yml").expect("a temporary file");
    std::fs::write(&file, config.to_string()).expect("the file is writable");
    file
}

impl Drop for Traefik {
    fn drop(&mut self) {
        if let Some(daemon) = self.daemon.take() {
            daemon.kill(Signal::SIGKILL);
        }
    }
}
