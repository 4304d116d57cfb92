//! The agent's configuration.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use proto::key::ClusterKey;
use proto::model::Resources;

use crate::clock::Clock;
use crate::discovery;
use crate::discovery::registrator;
use crate::drivers::docker;
use crate::node::disk_usage::DiskUsage;
use crate::runner::tasks::user::DefaultUser;
use crate::runner::tasks::volumes::VolumePolicy;
use crate::session::address::AddressSource;

/// Default interval for reconciling running tasks with their records.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// Agent configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory for all agent state. Created if missing.
    pub data_dir: PathBuf,
    /// Node name, unique among live nodes. Defaults to the host name.
    pub name: Option<String>,
    /// Server addresses as `host:port`, tried in order. With no servers, the agent only maintains its
    /// existing allocations.
    pub servers: Vec<String>,
    /// Token that authenticates the agent to servers that run without TLS.
    pub token: Option<String>,
    /// Cluster key for enrollment. Not needed if the agent is already enrolled or the servers run without
    /// TLS.
    pub key: Option<ClusterKey>,
    /// Address at which clients reach this node's tasks.
    pub address: String,
    /// Decides whether the agent replaces `address` when the network changes.
    pub address_source: AddressSource,
    /// The user for tasks that do not set `user`.
    pub default_user: DefaultUser,
    /// Whether tasks may run as root.
    pub allow_root: bool,
    /// Metadata for constraints, exposed as `meta.<key>` attributes.
    pub meta: BTreeMap<String, String>,
    /// Failure domain of the node. `None` means that the node fails independently of all others.
    pub failure_domain: Option<String>,
    /// Total resources of the node. Detected from the kernel if `None`.
    pub capacity: Option<Resources>,
    /// Resources reserved for the host. Tasks may use the rest.
    pub reserve: Resources,
    /// Host paths that tasks may mount. Host volumes are exposed as `volume.<name>` attributes.
    pub volumes: VolumePolicy,
    /// Status of the Docker daemon, exposed as the attribute `driver.docker` if it is up and `docker.error`
    /// otherwise. `None` if Docker is not configured.
    pub docker_attribute: Option<docker::Status>,
    /// Additional named addresses of the node, exposed as `network.<name>` attributes.
    pub networks: BTreeMap<String, String>,
    /// Registries in which the services of tasks are registered.
    pub registries: Vec<discovery::Config>,
    /// Settings for registering unmanaged containers. `None` disables registrator mode.
    pub registrator_config: Option<registrator::Config>,
    /// The systemd units to monitor and report to the servers.
    pub watch: Vec<String>,
    /// Reads the free disk space.
    pub disk_usage: DiskUsage,
    /// How often running tasks are reconciled with their records. Defaults to 30 s.
    pub sweep_interval: Duration,
    pub clock: Clock,
}

impl Config {
    /// Returns the default configuration: the host name as node name, no servers, and the loopback address.
    /// If the agent runs as root, tasks run as `nobody`.
    #[must_use]
    pub fn new(data_dir: PathBuf) -> Self {
        Self {
            data_dir,
            name: None,
            servers: Vec::new(),
            token: None,
            key: None,
            address: "127.0.0.1".into(),
            address_source: AddressSource::Configured,
            default_user: DefaultUser::for_this_process(),
            allow_root: false,
            meta: BTreeMap::new(),
            failure_domain: None,
            capacity: None,
            reserve: Resources::default(),
            volumes: VolumePolicy::default(),
            docker_attribute: None,
            networks: BTreeMap::new(),
            registries: Vec::new(),
            registrator_config: None,
            watch: Vec::new(),
            disk_usage: DiskUsage::Host,
            sweep_interval: SWEEP_INTERVAL,
            clock: Clock::System,
        }
    }
}
