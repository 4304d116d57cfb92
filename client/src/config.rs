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

/// Default interval for reconciling running tasks with their records.
const SWEEP_EVERY: Duration = Duration::from_secs(30);

/// Settings of an agent.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where it keeps everything; made when it is missing.
    pub data_dir: PathBuf,
    /// Unique among live nodes; none: the host name.
    pub name: Option<String>,
    /// `host:port` of servers, dialled in turn. Without any the agent only keeps what it has.
    pub servers: Vec<String>,
    /// What servers know it by, where they speak without TLS.
    pub token: Option<String>,
    /// The cluster's key, to enrol with; none: it has enrolled, or servers speak without TLS.
    pub key: Option<ClusterKey>,
    /// The address that others reach its tasks at.
    pub address: String,
    /// Whom tasks run as that name nobody.
    pub default_user: DefaultUser,
    /// Whether tasks may name root.
    pub allow_root: bool,
    /// For constraints; shown as attributes `meta.<key>`.
    pub meta: BTreeMap<String, String>,
    /// What this machine fails together with; none: with nothing but itself.
    pub failure_domain: Option<String>,
    /// What this machine has; none: what the kernel says.
    pub capacity: Option<Resources>,
    /// What of it is kept for the machine itself: tasks may take the rest.
    pub reserve: Resources,
    /// What of its disk tasks may use. Host volumes are shown as attributes `volume.<name>`.
    pub volumes: VolumePolicy,
    /// Whether the container engine answers, shown as the attribute `driver.docker`, else why not as `docker.away`; none: it has none to ask.
    pub engine: Option<docker::Status>,
    /// Other addresses of this machine by name, shown as attributes `network.<name>`.
    pub networks: BTreeMap<String, String>,
    /// Where others learn what its tasks offer.
    pub registries: Vec<discovery::Config>,
    /// Which containers of others they learn of too; none: of none.
    pub adopt: Option<registrator::Config>,
    /// Units of systemd that it looks at, and tells servers of.
    pub watch: Vec<String>,
    /// How they are. What is wrong with the first is shown as the attribute `consul.away`, or by its other name, with the reason.
    pub announced: discovery::Status,
    /// How much room its disk has.
    pub gauge: DiskUsage,
    /// How often it compares what runs with what should; every 30 s by default.
    pub sweep_every: Duration,
    /// Where time comes from.
    pub clock: Clock,
}

impl Config {
    /// Returns the defaults: host name, no servers, loopback address, `nobody` for root.
    #[must_use]
    pub fn new(data_dir: PathBuf) -> Self {
        Self {
            data_dir,
            name: None,
            servers: Vec::new(),
            token: None,
            key: None,
            address: "127.0.0.1".into(),
            default_user: DefaultUser::for_this_process(),
            allow_root: false,
            meta: BTreeMap::new(),
            failure_domain: None,
            capacity: None,
            reserve: Resources::default(),
            volumes: VolumePolicy::default(),
            engine: None,
            networks: BTreeMap::new(),
            registries: Vec::new(),
            adopt: None,
            watch: Vec::new(),
            announced: discovery::Status::Up,
            gauge: DiskUsage::Machine,
            sweep_every: SWEEP_EVERY,
            clock: Clock::Machine,
        }
    }
}
