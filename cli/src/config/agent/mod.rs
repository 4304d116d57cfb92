//! Agent configuration from agent.yml, environment variables and flags.

mod entries;
mod file;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use client::artifacts::Limits;
use client::drivers::docker;
use proto::error::Error;
use proto::model::{Grant, Namespaces};

use super::grants;
use super::logging;
use super::networks::{self, Networks};
use super::origin::{ArgOrigins, Overridden, Setting};
use super::registrator::RegistratorConfig;
use super::registries::{self, Registries};
use super::values::{self, ResourceAmounts};
use super::watch;
use crate::address::{self, Address};
use crate::global::Global;

#[derive(Clone, Debug, Default, clap::Args)]
#[group(skip)]
pub struct Flags {
    /// Name of this node [default: the host name]
    #[arg(long, env = "MINIJOB_NAME", value_parser = values::parse_node_name, hide_env_values = true)]
    pub name: Option<String>,
    /// Data directory [default: /var/lib/minijob/agent for root, else ~/.local/share/minijob/agent]
    #[arg(long, env = "MINIJOB_DATA_DIR", value_name = "DIR", hide_env_values = true)]
    pub data_dir: Option<PathBuf>,
    /// Server addresses, tried in order [default: 127.0.0.1:4650]
    #[arg(long, env = "MINIJOB_SERVERS", value_name = "ADDR,..", hide_env_values = true)]
    pub servers: Option<String>,
    /// File that contains the agent's token [default: use --token, else the token of a local server]
    #[arg(long, env = "MINIJOB_TOKEN_FILE", value_name = "FILE", hide_env_values = true)]
    pub token_file: Option<PathBuf>,
    /// Token from `minijob join-token create`, for enrollment; it overrides `join_token_file` in agent.yml
    #[arg(long, env = "MINIJOB_JOIN_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    pub join_token: Option<pki::JoinToken>,
    /// File that contains a join token; it is read whenever the agent must enroll
    #[arg(long, env = "MINIJOB_JOIN_TOKEN_FILE", value_name = "FILE", hide_env_values = true)]
    pub join_token_file: Option<PathBuf>,
    /// Address at which this node's tasks are reachable [default: the local address that connects to the
    /// servers]
    #[arg(long, env = "MINIJOB_ADVERTISE", value_name = "ADDR", hide_env_values = true)]
    pub advertise: Option<String>,
    /// Select the public or private address by interface, CIDR block or IP address: public=eth0,
    /// private=10.0.0.0/8
    #[arg(long = "network", env = "MINIJOB_NETWORKS", value_name = "NAME=ADDR", value_delimiter = ',', value_parser = networks::parse_flag, hide_env_values = true)]
    pub networks: Vec<(String, String)>,
    /// Let tasks reach services by name, and accept such connections for them [default: true]
    #[arg(long, env = "MINIJOB_NAMES", value_name = "BOOL", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true, hide_env_values = true)]
    pub names: Option<bool>,
    /// TCP port on which other nodes connect to this node's services [default: 4652]
    #[arg(long, env = "MINIJOB_NAMES_PORT", value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..), hide_env_values = true)]
    pub names_port: Option<u16>,
    /// Port, or address and port, for HTTP if this node is an ingress node [default: 80]
    #[arg(long, env = "MINIJOB_INGRESS_HTTP", value_name = "ADDR", value_parser = values::parse_port_or_address, hide_env_values = true)]
    pub ingress_http: Option<SocketAddr>,
    /// Port, or address and port, for HTTPS if this node is an ingress node [default: 443]
    #[arg(long, env = "MINIJOB_INGRESS_HTTPS", value_name = "ADDR", value_parser = values::parse_port_or_address, hide_env_values = true)]
    pub ingress_https: Option<SocketAddr>,
    /// Serve /health and /metrics on this address [default: disabled]
    #[arg(long = "http-addr", env = "MINIJOB_HTTP_ADDR", value_name = "ADDR", value_parser = address::parse_listen, hide_env_values = true)]
    pub http: Option<SocketAddr>,
    /// Set node metadata for use in placement; can be repeated
    #[arg(long, env = "MINIJOB_META", value_name = "KEY=VALUE", value_delimiter = ',', value_parser = values::parse_meta, hide_env_values = true)]
    pub meta: Vec<(String, String)>,
    /// Failure domain of this node, such as its rack; allocations are spread across domains [default: the
    /// node itself]
    #[arg(long, env = "MINIJOB_FAILURE_DOMAIN", value_name = "NAME", value_parser = values::parse_node_name, hide_env_values = true)]
    pub failure_domain: Option<String>,
    /// Total CPU and memory of this node [default: detected]
    #[arg(long, env = "MINIJOB_CAPACITY", value_name = "cpu=N,memory=SIZE", value_parser = values::parse_amounts, hide_env_values = true)]
    pub capacity: Option<ResourceAmounts>,
    /// Reserve CPU and memory for the operating system and other programs
    #[arg(long, env = "MINIJOB_RESERVE", value_name = "cpu=N,memory=SIZE", value_parser = values::parse_amounts, hide_env_values = true)]
    pub reserve: Option<ResourceAmounts>,
    /// Offer a directory to jobs as a named volume, optionally only to one namespace; can be repeated
    #[arg(long = "volume", env = "MINIJOB_VOLUMES", value_name = "[NAMESPACE:]NAME=DIR", value_delimiter = ',', value_parser = grants::parse_volume, hide_env_values = true)]
    pub volumes: Vec<(String, Grant<PathBuf>)>,
    /// Allow jobs, or the jobs of one namespace, to use any path below this directory; can be repeated
    #[arg(long = "allow-path", env = "MINIJOB_ALLOW_PATHS", value_name = "[NAMESPACE:]DIR", value_delimiter = ',', value_parser = grants::parse_path, hide_env_values = true)]
    pub allow_paths: Vec<Grant<PathBuf>>,
    /// Allow jobs, or the jobs of these namespaces, to have root access to the node
    #[arg(long, env = "MINIJOB_ALLOW_ROOT", value_name = "NAMESPACE,..", num_args = 0..=1, default_missing_value = "true", value_parser = grants::parse_namespaces, hide_env_values = true)]
    pub allow_root: Option<Namespaces>,
    /// Allow jobs, or the jobs of one namespace, to run as this user; can be repeated
    #[arg(long = "allow-user", env = "MINIJOB_ALLOW_USERS", value_name = "[NAMESPACE:]USER", value_delimiter = ',', value_parser = grants::parse_user, hide_env_values = true)]
    pub allow_users: Vec<Grant<String>>,
    /// User for tasks that do not set `user` [default: a separate UID for each job if the agent runs as root,
    /// else the agent's user]
    #[arg(long, env = "MINIJOB_DEFAULT_USER", value_name = "USER", hide_env_values = true)]
    pub default_user: Option<String>,
    /// Drain the node before exiting, for at most this long [default: leave tasks running]
    #[arg(long, env = "MINIJOB_DRAIN_ON_SHUTDOWN", value_name = "TIME", value_parser = values::parse_positive_duration, hide_env_values = true)]
    pub drain_on_shutdown: Option<Duration>,
    /// Maximum size of one artifact download [default: 2GiB]
    #[arg(long = "max-download", env = "MINIJOB_MAX_DOWNLOAD", value_name = "SIZE", value_parser = proto::units::parse_size, hide_env_values = true)]
    pub artifacts_max_download: Option<u64>,
    /// Path of the Docker socket [default: /var/run/docker.sock]
    #[arg(long, env = "MINIJOB_DOCKER_SOCKET", value_name = "FILE", value_parser = values::parse_docker_socket, hide_env_values = true)]
    pub docker_socket: Option<PathBuf>,
    /// Register services with the local Consul agent at this address [default: disabled]
    #[arg(long = "consul", env = "MINIJOB_CONSUL", value_name = "ADDR", value_parser = registries::parse_consul_address, hide_env_values = true)]
    pub registries_consul: Option<String>,
    /// Also register containers that minijob did not start, as Registrator does
    #[arg(long = "register-containers", env = "MINIJOB_REGISTER_CONTAINERS", value_parser = clap::builder::FalseyValueParser::new(), hide_env_values = true)]
    pub registrator_containers: bool,
    /// Alert when this systemd unit is down; can be repeated
    #[arg(long = "watch-unit", env = "MINIJOB_WATCH_UNITS", value_name = "UNIT", value_delimiter = ',', value_parser = watch::parse_unit, hide_env_values = true)]
    pub watch: Vec<String>,
    #[command(flatten)]
    pub logging: logging::Args,
    #[command(flatten)]
    pub file: super::Args,
    /// The origin of each argument that was set.
    #[arg(skip)]
    pub origins: ArgOrigins,
}

/// The effective configuration of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub name: Setting<String>,
    pub data_dir: Setting<PathBuf>,
    pub servers: Setting<Vec<Address>>,
    /// A file that contains the agent's token. `None` means that the token is passed directly or discovered.
    pub token_file: Setting<Option<PathBuf>>,
    /// A file that contains a join token. It is needed only for enrollment.
    pub join_token_file: Setting<Option<PathBuf>>,
    /// The address of this node's tasks. `None` means the local address that connects to the servers.
    pub advertise: Setting<Option<String>>,
    /// Selectors for the node's `private` and `public` addresses.
    pub networks: Setting<Networks>,
    /// Whether the node runs the network process, which provides service names.
    pub names: Setting<bool>,
    /// The port for connections from other nodes.
    pub names_port: Setting<u16>,
    pub ingress_http: Setting<SocketAddr>,
    pub ingress_https: Setting<SocketAddr>,
    /// The listen address for `/health` and `/metrics`. `None` disables them.
    pub http: Setting<Option<SocketAddr>>,
    /// Operator-defined node metadata.
    pub meta: Setting<BTreeMap<String, String>>,
    /// The node's failure domain, such as a rack. `None` makes the node its own domain.
    pub failure_domain: Setting<Option<String>>,
    /// Overrides the detected CPU and memory.
    pub capacity: Setting<ResourceAmounts>,
    /// CPU and memory that are not available to allocations.
    pub reserve: Setting<ResourceAmounts>,
    /// Host volumes by name.
    pub volumes: Setting<BTreeMap<String, Grant<PathBuf>>>,
    /// Directories below which jobs may use any path.
    pub allow_paths: Setting<Vec<Grant<PathBuf>>>,
    pub allow_root: Setting<Namespaces>,
    pub allow_users: Setting<Vec<Grant<String>>>,
    /// The user for tasks that do not set `user`. `None` means the job's UID, or the user of a rootless agent.
    pub default_user: Setting<Option<String>>,
    /// Maximum time to drain the node before the agent exits. `None` leaves the tasks running.
    pub drain_on_shutdown: Setting<Option<Duration>>,
    pub artifacts: Setting<Limits>,
    pub docker: Setting<docker::Config>,
    pub registries: Setting<Registries>,
    pub registrator: Setting<RegistratorConfig>,
    /// The systemd units to monitor.
    pub watch: Setting<Vec<String>>,
    pub log_level: Setting<String>,
    pub log_json: Setting<bool>,
    /// Whether a flag or variable provided a token. The token itself is not stored here, so it cannot be
    /// printed.
    pub token: Setting<bool>,
    /// The keys in the file that a flag or a variable overrides.
    pub overridden: Vec<Overridden>,
}

/// Reads agent.yml and overrides its values with environment variables and flags.
///
/// # Errors
/// [`proto::error::Kind::Invalid`] if the file or a server address is invalid.
pub fn load(flags: &Flags, global: &Global) -> Result<Config, Error> {
    let default = super::file::default_path("agent.yml");
    let mut config = super::file::read(flags.file.config.as_deref(), &default, |reader, path, root| {
        file::decode(reader, path, root, flags)
    })?;
    let servers = flags.servers.as_deref().map(Address::parse_list).transpose()?;
    config.servers = flags.origins.resolve("servers", servers, Some(config.servers), Vec::new());
    let has_token = global.token.as_deref().is_some_and(|token| !token.trim().is_empty());
    config.token = flags.origins.resolve("token", Some(has_token), None, has_token);
    grants::check_limits(&config.volumes.value, &config.allow_paths.value)?;
    Ok(config)
}

impl Config {
    #[must_use]
    pub fn reloadable(&self) -> ReloadableSettings {
        ReloadableSettings {
            meta: self.meta.value.clone(),
            failure_domain: self.failure_domain.value.clone(),
            capacity: self.capacity.value,
            reserve: self.reserve.value,
            volumes: self.volumes.value.clone(),
            allow_paths: self.allow_paths.value.clone(),
            allow_root: self.allow_root.value.clone(),
            allow_users: self.allow_users.value.clone(),
            default_user: self.default_user.value.clone(),
            drain_on_shutdown: self.drain_on_shutdown.value,
        }
    }

    /// Copies the reloadable settings from a newly loaded configuration.
    pub fn apply_reload(&mut self, reloaded: Self) {
        self.meta = reloaded.meta;
        self.failure_domain = reloaded.failure_domain;
        self.capacity = reloaded.capacity;
        self.reserve = reloaded.reserve;
        self.volumes = reloaded.volumes;
        self.allow_paths = reloaded.allow_paths;
        self.allow_root = reloaded.allow_root;
        self.allow_users = reloaded.allow_users;
        self.default_user = reloaded.default_user;
        self.drain_on_shutdown = reloaded.drain_on_shutdown;
        self.log_level = reloaded.log_level;
    }
}

/// The settings that an agent reloads on SIGHUP. [`Config`] describes the fields.
#[derive(Clone, Debug, Default)]
pub struct ReloadableSettings {
    pub meta: BTreeMap<String, String>,
    pub failure_domain: Option<String>,
    pub capacity: ResourceAmounts,
    pub reserve: ResourceAmounts,
    pub volumes: BTreeMap<String, Grant<PathBuf>>,
    pub allow_paths: Vec<Grant<PathBuf>>,
    pub allow_root: Namespaces,
    pub allow_users: Vec<Grant<String>>,
    pub default_user: Option<String>,
    pub drain_on_shutdown: Option<Duration>,
}

#[cfg(test)]
mod tests;
