//! What an agent goes by: agent.yml, under variables and flags.

mod entries; // how it is shown
mod file; // what the file says

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use client::drivers::docker;
use proto::error::Error;

use super::adopt::Adopt;
use super::logging;
use super::networks::{self, Networks};
use super::origin::{Given, Setting};
use super::registries::{self, Consul, Registries};
use super::values::{self, Amounts};
use super::watch;
use crate::address::{self, Address};
use crate::global::Global;
use crate::host;

/// What `agent` is asked.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(skip)]
pub struct Flags {
    /// The node's name [default: the name of this machine]
    #[arg(long, env = "MINIJOB_NAME", value_parser = values::machine_name, hide_env_values = true)]
    pub name: Option<String>,
    /// Where it keeps its data [default: /var/lib/minijob/agent; not as root ~/.local/share/minijob/agent]
    #[arg(long, env = "MINIJOB_DATA_DIR", value_name = "DIR", hide_env_values = true)]
    pub data_dir: Option<PathBuf>,
    /// The servers, tried in turn [default: 127.0.0.1:4650]
    #[arg(long, env = "MINIJOB_SERVERS", value_name = "ADDR,..", hide_env_values = true)]
    pub servers: Option<String>,
    /// Holds what lets it in [default: --token; else the token of a server on this machine]
    #[arg(long, env = "MINIJOB_TOKEN_FILE", value_name = "FILE", hide_env_values = true)]
    pub token_file: Option<PathBuf>,
    /// The cluster's key, to enrol with: it may be taken away afterwards
    #[arg(long, env = "MINIJOB_KEY_FILE", value_name = "FILE", hide_env_values = true)]
    pub key_file: Option<PathBuf>,
    /// The address that others reach this machine's tasks at [default: the one that reaches the servers]
    #[arg(long, env = "MINIJOB_ADVERTISE", value_name = "ADDR", hide_env_values = true)]
    pub advertise: Option<String>,
    /// An address of this machine by name, as an interface, a network or itself: public=eth0, private=10.0.0.0/8
    #[arg(long = "network", env = "MINIJOB_NETWORKS", value_name = "NAME=ADDR", value_delimiter = ',', value_parser = networks::network, hide_env_values = true)]
    pub networks: Vec<(String, String)>,
    /// Where it answers /health and /metrics [default: nowhere]
    #[arg(long = "http-addr", env = "MINIJOB_HTTP_ADDR", value_name = "ADDR", value_parser = address::listen, hide_env_values = true)]
    pub http: Option<SocketAddr>,
    /// A fact about this machine, for placement; may be given several times
    #[arg(long, env = "MINIJOB_META", value_name = "KEY=VALUE", value_delimiter = ',', value_parser = values::fact, hide_env_values = true)]
    pub meta: Vec<(String, String)>,
    /// What this machine fails together with, such as its rack: work is spread over these [default: nothing but itself]
    #[arg(long, env = "MINIJOB_FAILURE_DOMAIN", value_name = "NAME", value_parser = values::machine_name, hide_env_values = true)]
    pub failure_domain: Option<String>,
    /// What this machine has [default: what the kernel says]
    #[arg(long, env = "MINIJOB_CAPACITY", value_name = "cpu=N,memory=SIZE", value_parser = values::amounts_flag, hide_env_values = true)]
    pub capacity: Option<Amounts>,
    /// What of it is kept for the machine itself
    #[arg(long, env = "MINIJOB_RESERVE", value_name = "cpu=N,memory=SIZE", value_parser = values::amounts_flag, hide_env_values = true)]
    pub reserve: Option<Amounts>,
    /// A directory that jobs may use by this name; may be given several times
    #[arg(long = "volume", env = "MINIJOB_VOLUMES", value_name = "NAME=DIR", value_delimiter = ',', value_parser = values::volume, hide_env_values = true)]
    pub volumes: Vec<(String, PathBuf)>,
    /// A directory below which jobs may use any by its path; may be given several times
    #[arg(long = "allow-path", env = "MINIJOB_ALLOW_PATHS", value_name = "DIR", value_delimiter = ',', value_parser = values::absolute, hide_env_values = true)]
    pub allow_paths: Vec<PathBuf>,
    /// Lets jobs run tasks as root
    #[arg(long, env = "MINIJOB_ALLOW_ROOT", value_parser = clap::builder::FalseyValueParser::new(), hide_env_values = true)]
    pub allow_root: bool,
    /// Whom tasks run as that name nobody [default: nobody; not as root whoever runs the agent]
    #[arg(long, env = "MINIJOB_DEFAULT_USER", value_name = "USER", hide_env_values = true)]
    pub default_user: Option<String>,
    /// Ends only when the node's work has moved to others, or this time is over [default: its tasks run on]
    #[arg(long, env = "MINIJOB_DRAIN_ON_SHUTDOWN", value_name = "TIME", value_parser = values::duration, hide_env_values = true)]
    pub drain_on_shutdown: Option<Duration>,
    /// Where the container engine listens [default: /var/run/docker.sock]
    #[arg(long, env = "MINIJOB_DOCKER_SOCKET", value_name = "FILE", value_parser = values::engine_socket, hide_env_values = true)]
    pub docker_socket: Option<PathBuf>,
    /// Consul's agent on this machine, which is told of its services [default: nobody is told]
    #[arg(long = "consul", env = "MINIJOB_CONSUL", value_name = "ADDR", value_parser = registries::address, hide_env_values = true)]
    pub registries_consul: Option<String>,
    /// Announces containers that it did not start too, as Registrator does [default: its own tasks only]
    #[arg(long, env = "MINIJOB_ADOPT_CONTAINERS", value_parser = clap::builder::FalseyValueParser::new(), hide_env_values = true)]
    pub adopt_containers: bool,
    /// A unit of systemd that people are told of when it is down; may be given several times
    #[arg(long = "watch-unit", env = "MINIJOB_WATCH_UNITS", value_name = "UNIT", value_delimiter = ',', value_parser = watch::unit, hide_env_values = true)]
    pub watch: Vec<String>,
    /// How much it says.
    #[command(flatten)]
    pub logging: logging::Args,
    /// Its file.
    #[command(flatten)]
    pub file: super::Args,
    /// Which of these were given, and how.
    #[arg(skip)]
    pub given: Given,
}

/// What an agent goes by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The node's name.
    pub name: Setting<String>,
    /// Where it keeps its data.
    pub data_dir: Setting<PathBuf>,
    /// The servers.
    pub servers: Setting<Vec<Address>>,
    /// Holds what lets it in; none: it is given or found.
    pub token_file: Setting<Option<PathBuf>>,
    /// The cluster's key, to enrol with; none: it has enrolled, or servers speak without TLS.
    pub key_file: Setting<Option<PathBuf>>,
    /// The address of its tasks; none: the one that reaches the servers.
    pub advertise: Setting<Option<String>>,
    /// Addresses of the machine by name.
    pub networks: Setting<Networks>,
    /// Where it answers probes; none: nowhere.
    pub http: Setting<Option<SocketAddr>>,
    /// Facts about the machine.
    pub meta: Setting<BTreeMap<String, String>>,
    /// What the machine fails together with; none: with nothing but itself.
    pub failure_domain: Setting<Option<String>>,
    /// What the machine has, where the kernel is not asked.
    pub capacity: Setting<Amounts>,
    /// What of it is kept.
    pub reserve: Setting<Amounts>,
    /// Host volumes by name.
    pub volumes: Setting<BTreeMap<String, PathBuf>>,
    /// Below which jobs may use any directory.
    pub allow_paths: Setting<Vec<PathBuf>>,
    /// Whether tasks may run as root.
    pub allow_root: Setting<bool>,
    /// The user for tasks that do not set `user`. `None` means the agent's own user.
    pub default_user: Setting<Option<String>>,
    /// How long its node's work may take to move to others before it ends; none: its tasks run on.
    pub drain_on_shutdown: Setting<Option<Duration>>,
    /// Where the container engine listens.
    pub docker: Setting<docker::Config>,
    /// Who is told of its services.
    pub registries: Setting<Registries>,
    /// Which containers of others are announced.
    pub adopt: Setting<Adopt>,
    /// Units of systemd that are looked at.
    pub watch: Setting<Vec<String>>,
    /// What is logged.
    pub log_level: Setting<String>,
    /// Whether as JSON.
    pub log_json: Setting<bool>,
    /// Whether a token was given beside the file, and how: it is never shown.
    pub token: Setting<bool>,
}

/// Reads the file and puts variables and flags over it.
///
/// # Errors
/// [`proto::error::Kind::Invalid`] with all that is wrong in the file, and for servers that are no addresses.
pub fn load(flags: &Flags, global: &Global) -> Result<Config, Error> {
    let file =
        super::file::read(flags.file.config.as_deref(), &super::file::usual("agent.yml"), file::decode)?;
    let given = &flags.given;
    let servers = flags.servers.as_deref().map(Address::list).transpose()?;
    let user = || nix::unistd::geteuid().is_root().then(|| "nobody".to_owned());
    let data_dir = || host::default_data_dir("agent");
    let json = Some(flags.logging.log_json);
    let token = global.token.as_deref().is_some_and(|token| !token.trim().is_empty());
    Ok(Config {
        name: given.choose("name", flags.name.clone(), file.name, host::host_name()),
        data_dir: given.choose("data_dir", flags.data_dir.clone(), file.data_dir, data_dir()),
        servers: given.choose("servers", servers, file.servers, vec![Address::default()]),
        token_file: given.choose("token_file", flags.token_file.clone().map(Some), file.token_file, None),
        key_file: given.choose("key_file", flags.key_file.clone().map(Some), file.key_file, None),
        advertise: given.choose("advertise", flags.advertise.clone().map(Some), file.advertise, None),
        networks: given.choose(
            "networks",
            Some(flags.networks.iter().cloned().collect()),
            file.networks,
            Networks::new(),
        ),
        http: given.choose("http", flags.http.map(Some), file.http, None),
        meta: given.choose("meta", Some(flags.meta.iter().cloned().collect()), file.meta, BTreeMap::new()),
        failure_domain: given.choose(
            "failure_domain",
            flags.failure_domain.clone().map(Some),
            file.failure_domain,
            None,
        ),
        capacity: given.choose("capacity", flags.capacity, file.capacity, Amounts::default()),
        reserve: given.choose("reserve", flags.reserve, file.reserve, Amounts::default()),
        volumes: given.choose(
            "volumes",
            Some(flags.volumes.iter().cloned().collect()),
            file.volumes,
            BTreeMap::new(),
        ),
        allow_paths: given.choose(
            "allow_paths",
            Some(flags.allow_paths.clone()),
            file.allow_paths,
            Vec::new(),
        ),
        allow_root: given.choose("allow_root", Some(flags.allow_root), file.allow_root, false),
        default_user: given.choose(
            "default_user",
            flags.default_user.clone().map(Some),
            file.default_user,
            user(),
        ),
        drain_on_shutdown: given.choose(
            "drain_on_shutdown",
            flags.drain_on_shutdown.map(Some),
            file.drain_on_shutdown,
            None,
        ),
        docker: engine(flags, file.docker),
        registries: consul(flags, file.registries),
        adopt: adopted(flags, file.adopt),
        watch: given.choose("watch", Some(flags.watch.clone()), file.watch, Vec::new()),
        log_level: logging::level(given, &flags.logging, file.log_level),
        log_json: given.choose("log_json", json, file.log_json, false),
        token: given.choose("token", Some(token), None, token),
    })
}

/// The flag says where the engine is, and nothing of the rest.
fn engine(flags: &Flags, file: Option<Setting<docker::Config>>) -> Setting<docker::Config> {
    let rest = file.as_ref().map(|file| file.value.clone()).unwrap_or_default();
    let given = flags.docker_socket.clone().map(|socket| docker::Config { socket, ..rest });
    flags.given.choose("docker_socket", given, file, docker::Config::default())
}

/// The flag says where it is, and nothing of its token and its certificate.
fn consul(flags: &Flags, file: Option<Setting<Registries>>) -> Setting<Registries> {
    let rest = file.as_ref().map(|file| file.value.clone()).unwrap_or_default();
    let given = flags.registries_consul.clone().map(|address| {
        let consul = Consul { address: Some(address), ..rest.consul.unwrap_or_default() };
        Registries { consul: Some(consul), ..rest }
    });
    flags.given.choose("registries_consul", given, file, Registries::default())
}

/// The flag says that they are, and nothing of how.
fn adopted(flags: &Flags, file: Option<Setting<Adopt>>) -> Setting<Adopt> {
    let rest = file.as_ref().map(|file| file.value.clone()).unwrap_or_default();
    let given = Adopt { containers: flags.adopt_containers, ..rest };
    flags.given.choose("adopt_containers", Some(given), file, Adopt::default())
}

impl Config {
    /// Returns what of it may change while the agent runs.
    #[must_use]
    pub fn rules(&self) -> Rules {
        Rules {
            meta: self.meta.value.clone(),
            failure_domain: self.failure_domain.value.clone(),
            capacity: self.capacity.value,
            reserve: self.reserve.value,
            volumes: self.volumes.value.clone(),
            allow_paths: self.allow_paths.value.clone(),
            allow_root: self.allow_root.value,
            default_user: self.default_user.value.clone(),
            drain_on_shutdown: self.drain_on_shutdown.value,
        }
    }

    /// Takes over what of another reading may change while the agent runs.
    pub fn take_live(&mut self, read: &Self) {
        let Self {
            meta,
            failure_domain,
            capacity,
            reserve,
            volumes,
            allow_paths,
            allow_root,
            default_user,
            drain_on_shutdown,
            log_level,
            ..
        } = read.clone();
        *self = Self {
            meta,
            failure_domain,
            capacity,
            reserve,
            volumes,
            allow_paths,
            allow_root,
            default_user,
            drain_on_shutdown,
            log_level,
            ..self.clone()
        };
    }
}

/// The settings that an agent reloads on SIGHUP.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// Facts about the machine that people gave.
    pub meta: BTreeMap<String, String>,
    /// What the machine fails together with; none: with nothing but itself.
    pub failure_domain: Option<String>,
    /// What the machine has, where the kernel is not asked.
    pub capacity: Amounts,
    /// What of it is kept for the machine itself.
    pub reserve: Amounts,
    /// Host volumes by name.
    pub volumes: BTreeMap<String, PathBuf>,
    /// Below which jobs may use any directory.
    pub allow_paths: Vec<PathBuf>,
    /// Whether tasks may run as root.
    pub allow_root: bool,
    /// The user for tasks that do not set `user`. `None` means the agent's own user.
    pub default_user: Option<String>,
    /// How long its node's work may take to move to others before it ends; none: its tasks run on.
    pub drain_on_shutdown: Option<Duration>,
}

#[cfg(test)]
mod tests;
