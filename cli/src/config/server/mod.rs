//! Server configuration from server.yml, environment variables and flags.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jobspec::yaml::{Decode, Entries, Node, Reader};
use pki::tls::OperatorCertificate;
use proto::error::Error;
use proto::units::show_duration;
use server::backup::scheduled::ScheduledBackups;
use server_core::state::backup::schedule::Schedule;

use super::entry::{self, Entry};
use super::logging;
use super::origin::{ArgOrigins, Overridden, Setting};
use super::sources::Sources;
use super::values::{self, DurationRange};
use crate::address::{self, Address};
use crate::host;

const KEYS: &[&str] = &[
    "name",
    "data_dir",
    "listen",
    "advertise",
    "raft",
    "log_level",
    "log_json",
    "join",
    "bootstrap_expect",
    "key_file",
    "tls_cert",
    "tls_key",
    "snapshots",
];

#[derive(Clone, Debug, Default, clap::Args)]
#[group(skip)]
pub struct Flags {
    /// Name of this server [default: the host name]
    #[arg(long, env = "MINIJOB_NAME", value_parser = values::parse_node_name, hide_env_values = true)]
    pub name: Option<String>,
    /// Data directory [default: /var/lib/minijob/server for root, else ~/.local/share/minijob/server]
    #[arg(long, env = "MINIJOB_DATA_DIR", value_name = "DIR", hide_env_values = true)]
    pub data_dir: Option<PathBuf>,
    /// Address to listen on [default: 127.0.0.1:4650]
    #[arg(long, env = "MINIJOB_LISTEN", value_name = "ADDR", value_parser = address::parse_listen, hide_env_values = true)]
    pub listen: Option<SocketAddr>,
    /// Address at which other servers and agents reach this server [default: the listen address]
    #[arg(long, env = "MINIJOB_ADVERTISE", value_name = "ADDR", hide_env_values = true)]
    pub advertise: Option<String>,
    /// Interval between the Raft leader's heartbeats [default: 200ms]
    #[arg(long, env = "MINIJOB_RAFT_HEARTBEAT", value_name = "TIME", value_parser = values::parse_positive_duration, hide_env_values = true)]
    pub raft_heartbeat: Option<Duration>,
    /// Range of the randomized Raft election timeout [default: 600ms..900ms]
    #[arg(long, env = "MINIJOB_RAFT_ELECTION_TIMEOUT", value_name = "TIME..TIME", value_parser = values::parse_duration_range, hide_env_values = true)]
    pub raft_election_timeout: Option<DurationRange>,
    /// Servers of the cluster to join, tried in order; may include this server [default: none]
    #[arg(long, env = "MINIJOB_JOIN", value_name = "ADDR,..", hide_env_values = true)]
    pub join: Option<String>,
    /// Number of servers that form a new cluster, the same on each [default: join an existing cluster, or run
    /// alone without --join]
    #[arg(long, env = "MINIJOB_BOOTSTRAP_EXPECT", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=9), hide_env_values = true)]
    pub bootstrap_expect: Option<u32>,
    /// Directory to which this server writes periodic snapshots while it is the leader [default: disabled]
    #[arg(long, env = "MINIJOB_SNAPSHOTS_TO", value_name = "DIR", value_parser = values::parse_absolute_path, hide_env_values = true)]
    pub snapshots_to: Option<PathBuf>,
    /// Interval between periodic snapshots [default: 1h]
    #[arg(long, env = "MINIJOB_SNAPSHOTS_EVERY", value_name = "TIME", value_parser = values::parse_positive_duration, hide_env_values = true)]
    pub snapshots_every: Option<Duration>,
    /// Number of periodic snapshots to keep [default: 48]
    #[arg(long, env = "MINIJOB_SNAPSHOTS_KEEP", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000), hide_env_values = true)]
    pub snapshots_keep: Option<u32>,
    /// Cluster key file, the same on every server; create it with `minijob operator key FILE`
    #[arg(long, env = "MINIJOB_KEY_FILE", value_name = "FILE", hide_env_values = true)]
    pub key_file: Option<PathBuf>,
    /// Certificate chain (PEM) for browsers, reloaded when it changes [default: a certificate of the cluster's
    /// CA]
    #[arg(long, env = "MINIJOB_TLS_CERT", value_name = "FILE", hide_env_values = true)]
    pub tls_cert: Option<PathBuf>,
    /// Private key (PEM) of --tls-cert
    #[arg(long, env = "MINIJOB_TLS_KEY", value_name = "FILE", hide_env_values = true)]
    pub tls_key: Option<PathBuf>,
    #[command(flatten)]
    pub logging: logging::Args,
    #[command(flatten)]
    pub file: super::Args,
    /// The origin of each argument that was set.
    #[arg(skip)]
    pub origins: ArgOrigins,
}

/// The effective configuration of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub name: Setting<String>,
    pub data_dir: Setting<PathBuf>,
    pub listen: Setting<SocketAddr>,
    /// The address at which others reach this server. `None` means the listen address.
    pub advertise: Setting<Option<String>>,
    pub raft_heartbeat: Setting<Duration>,
    pub raft_election_timeout: Setting<DurationRange>,
    /// The servers to join, which may include this server.
    pub join: Setting<Vec<Address>>,
    /// Number of servers that form a new cluster. With 0, the server joins an existing cluster or runs alone.
    pub bootstrap_expect: Setting<u32>,
    /// The cluster key file. Without it, the server must run alone and listen on loopback.
    pub key_file: Setting<Option<PathBuf>>,
    /// The operator's certificate chain for browsers.
    pub tls_cert: Setting<Option<PathBuf>>,
    pub tls_key: Setting<Option<PathBuf>>,
    /// Directory to which the leader writes periodic snapshots. `None` disables them.
    pub snapshots_to: Setting<Option<PathBuf>>,
    pub snapshots_every: Setting<Duration>,
    pub snapshots_keep: Setting<u32>,
    pub log_level: Setting<String>,
    pub log_json: Setting<bool>,
    /// The keys in the file that a flag or a variable overrides.
    pub overridden: Vec<Overridden>,
}

/// Reads server.yml and overrides its values with environment variables and flags.
///
/// # Errors
/// `Kind::Invalid` if the file is invalid or the settings are inconsistent.
pub fn load(flags: &Flags) -> Result<Config, Error> {
    let mut config = read(flags.file.config.as_deref(), flags)?;
    let join = flags.join.as_deref().map(Address::parse_list).transpose()?;
    config.join = flags.origins.resolve("join", join, Some(config.join), Vec::new());
    config.check()?;
    Ok(config)
}

/// Returns the data directory of a server that is started without `--data-dir`.
///
/// # Errors
/// `Kind::Invalid` if the configuration file is invalid.
pub fn data_dir(config: Option<&Path>) -> Result<PathBuf, Error> {
    Ok(read(config, &Flags::default())?.data_dir.value)
}

fn read(file: Option<&Path>, flags: &Flags) -> Result<Config, Error> {
    let default = super::file::default_path("server.yml");
    super::file::read(file, &default, |reader, path, root| decode(reader, path, root, flags))
}

/// Default snapshot interval. An hour's worth of changes can be redone by hand.
const DEFAULT_SNAPSHOT_INTERVAL: Duration = Duration::from_hours(1);
/// Default number of snapshots to keep, which covers two days at the default interval.
const DEFAULT_SNAPSHOTS_KEEP: u32 = 48;
/// Minimum snapshot interval. A snapshot of a large cluster takes seconds to write.
const MIN_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(1);

const DEFAULT_LISTEN: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 4650);

/// Decodes server.yml and applies the flags, except `--join`. Errors are collected in `reader`.
fn decode(reader: &mut Reader<'_>, path: &str, root: Option<&Node>, flags: &Flags) -> Config {
    let root = root.map(|root| Entries::read(reader, root, "server.yml", KEYS));
    let mut from = Sources::new(reader, path, root, &flags.origins);
    from.add_section("raft", &["heartbeat", "election_timeout"]);
    from.add_section("snapshots", &["to", "every", "keep"]);
    let duration: Decode<_> = |reader, node, key| reader.duration(node, key, Duration::from_millis(1));
    let range: Decode<_> = |reader, node, key| reader.parse(node, key, values::parse_duration_range);
    let expect: Decode<_> = |reader, node, key| reader.parse(node, key, parse_bootstrap_expect);
    let every: Decode<_> = |reader, node, key| reader.duration(node, key, MIN_SNAPSHOT_INTERVAL);
    let keep: Decode<_> = |reader, node, key| reader.parse(node, key, parse_snapshots_keep);
    let data_dir = host::default_data_dir("server");
    let timings = server::raft::Timings::default();
    let timeout = DurationRange { min: timings.election_min, max: timings.election_max };
    Config {
        name: from.get("name", flags.name.clone(), values::node_name, host::host_name()),
        data_dir: from.get("data_dir", flags.data_dir.clone(), values::path, data_dir),
        listen: from.get("listen", flags.listen, values::socket, DEFAULT_LISTEN),
        advertise: from.optional("advertise", &flags.advertise, values::text),
        raft_heartbeat: from.get("raft.heartbeat", flags.raft_heartbeat, duration, timings.heartbeat),
        raft_election_timeout: from.get("raft.election_timeout", flags.raft_election_timeout, range, timeout),
        join: from.get("join", None, values::join_servers, Vec::new()),
        bootstrap_expect: from.get("bootstrap_expect", flags.bootstrap_expect, expect, 0),
        key_file: from.optional("key_file", &flags.key_file, values::path),
        tls_cert: from.optional("tls_cert", &flags.tls_cert, values::path),
        tls_key: from.optional("tls_key", &flags.tls_key, values::path),
        snapshots_to: from.optional("snapshots.to", &flags.snapshots_to, values::path),
        snapshots_every: from.get("snapshots.every", flags.snapshots_every, every, DEFAULT_SNAPSHOT_INTERVAL),
        snapshots_keep: from.get("snapshots.keep", flags.snapshots_keep, keep, DEFAULT_SNAPSHOTS_KEEP),
        log_level: logging::level(&mut from, &flags.logging),
        log_json: from.get("log_json", Some(flags.logging.log_json), values::boolean, false),
        // This must come after all keys have been read.
        overridden: from.overridden(),
    }
}

fn parse_bootstrap_expect(text: &str) -> Result<u32, String> {
    let number = text.parse().ok().filter(|number| (1..=9).contains(number));
    number.ok_or_else(|| format!("`{text}`: expected a number of servers from 1 to 9, preferably 3 or 5"))
}

fn parse_snapshots_keep(text: &str) -> Result<u32, String> {
    let number = text.parse().ok().filter(|number| (1..=100_000).contains(number));
    number.ok_or_else(|| format!("`{text}`: expected a number of snapshots from 1 to 100000"))
}

impl Config {
    /// Returns the settings for periodic snapshots, or `None` if no directory is configured.
    #[must_use]
    pub fn snapshot_schedule(&self) -> Option<ScheduledBackups> {
        let to = self.snapshots_to.value.clone()?;
        let keep = usize::try_from(self.snapshots_keep.value).unwrap_or(usize::MAX);
        let schedule = Schedule { every: self.snapshots_every.value, keep };
        Some(ScheduledBackups { to, schedule, counts: Default::default() })
    }

    /// Loads the operator's certificate, if one is configured.
    ///
    /// # Errors
    /// `Kind::Invalid` if only one of the files is set, or if there is no cluster key. `Kind::Refused` if a
    /// file is unusable.
    pub fn operator_certificate(&self) -> Result<Option<OperatorCertificate>, Error> {
        match (&self.tls_cert.value, &self.tls_key.value) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) if self.key_file.value.is_none() => {
                let message =
                    "--tls-cert requires a cluster key, because a server without one does not use TLS";
                let hint = "create a key with `minijob operator key FILE`, and pass it with --key-file FILE";
                Err(Error::invalid(message).hint(hint))
            }
            (Some(chain), Some(key)) => OperatorCertificate::open(chain, key)
                .map(Some)
                .map_err(|error| Error::refused(error.to_string()).hint("check --tls-cert and --tls-key")),
            _ => Err(Error::invalid("only one of --tls-cert and --tls-key is set")
                .hint("set both; they may name the same file")),
        }
    }

    /// Returns the join list. It is empty for a cluster of one without a key that lists only itself.
    #[must_use]
    pub fn peers(&self) -> &[Address] {
        let port = format!(":{}", self.listen.value.port());
        let is_own = |address: &Address| address.is_loopback() && address.host_and_port().ends_with(&port);
        let is_alone = self.key_file.value.is_none() && self.bootstrap_expect.value == 1;
        if is_alone && self.join.value.iter().all(is_own) { &[] } else { &self.join.value }
    }

    /// Validates the network settings before a start. In particular, a server that is reachable from other
    /// hosts must have a cluster key.
    ///
    /// # Errors
    /// - `Kind::Refused` if there is no key and the server joins other servers or listens on a non-loopback
    ///   address.
    /// - `Kind::Invalid` if `bootstrap_expect` is above 1 without `join`, or if the server would advertise
    ///   a wildcard address.
    pub fn check_network(&self) -> Result<(), Error> {
        let (listen, is_multi_server) =
            (self.listen.value, !self.peers().is_empty() || self.bootstrap_expect.value > 1);
        if self.key_file.value.is_none() && (is_multi_server || !listen.ip().is_loopback()) {
            let message = if is_multi_server {
                "a cluster of several servers requires a cluster key, but --key-file is not set".to_owned()
            } else {
                format!("cannot listen on the non-loopback address {listen} without a cluster key")
            };
            let hint = "create a key with `minijob operator key FILE`, copy it to every server, and pass it with --key-file FILE";
            return Err(Error::refused(message).hint(hint));
        }
        if self.bootstrap_expect.value > 1 && self.join.value.is_empty() {
            let message =
                format!("--bootstrap-expect is {} but --join lists no servers", self.bootstrap_expect.value);
            return Err(Error::invalid(message).hint("list the servers with --join a,b,c"));
        }
        if is_multi_server && listen.ip().is_unspecified() && self.advertise.value.is_none() {
            let message = format!("other servers cannot reach this server at the wildcard address {listen}");
            return Err(Error::invalid(message).hint("set a reachable address with --advertise ADDRESS:PORT"));
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Error> {
        let (heartbeat, election) = (self.raft_heartbeat.value, self.raft_election_timeout.value);
        if heartbeat * 2 > election.min {
            let message = format!(
                "raft.heartbeat ({}) is too long for the minimum raft.election_timeout ({}): followers would start needless elections",
                show_duration(heartbeat),
                show_duration(election.min)
            );
            return Err(
                Error::invalid(message).hint("set raft.election_timeout to at least twice raft.heartbeat")
            );
        }
        if self.snapshots_every.value < MIN_SNAPSHOT_INTERVAL {
            let message =
                format!("snapshots.every is too short: {}", show_duration(self.snapshots_every.value));
            let hint = "set it to at least 1s, preferably minutes or hours";
            return Err(Error::invalid(message).hint(hint));
        }
        Ok(())
    }

    /// Returns the effective value and origin of every key.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry> {
        let range =
            |it: &DurationRange| Some(format!("{}..{}", show_duration(it.min), show_duration(it.max)));
        vec![
            Entry::new("name", &self.name, entry::shown),
            Entry::new("data_dir", &self.data_dir, |path| Some(entry::path(path))),
            Entry::new("listen", &self.listen, entry::shown),
            Entry::new("advertise", &self.advertise, |address| address.as_deref().map(entry::scalar)),
            Entry::new("raft.heartbeat", &self.raft_heartbeat, |heartbeat| Some(show_duration(*heartbeat))),
            Entry::new("raft.election_timeout", &self.raft_election_timeout, range),
            Entry::new("join", &self.join, |join| {
                (!join.is_empty()).then(|| entry::list(join.iter().map(Address::host_and_port)))
            }),
            Entry::new("bootstrap_expect", &self.bootstrap_expect, |it| (*it > 0).then(|| it.to_string())),
            Entry::new("key_file", &self.key_file, |path| path.as_deref().map(entry::path)),
            Entry::new("tls_cert", &self.tls_cert, |path| path.as_deref().map(entry::path)),
            Entry::new("tls_key", &self.tls_key, |path| path.as_deref().map(entry::path)),
            Entry::new("snapshots.to", &self.snapshots_to, |path| path.as_deref().map(entry::path)),
            Entry::new("snapshots.every", &self.snapshots_every, |every| Some(show_duration(*every))),
            Entry::new("snapshots.keep", &self.snapshots_keep, entry::shown),
            Entry::new("log_level", &self.log_level, entry::shown).reloadable(),
            Entry::new("log_json", &self.log_json, entry::shown),
        ]
    }
}

#[cfg(test)]
mod tests;
