//! Configuration of the local Raft node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;

use super::error::StartError;
use super::snapshot::compaction;
use super::transport::dial::{Dial, PlainDialer};
use super::transport::route::ClusterId;

/// The most entries in one message to a follower.
const REPLICATION_ENTRIES_MAX: u64 = 512;

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct Config {
    /// The data directory. The log and snapshots are stored in its `raft` subdirectory.
    pub data_dir: PathBuf,
    /// This server's random id, which the caller stores in the data directory. It must never be reused with
    /// different data.
    pub server_id: u64,
    /// The address that this server advertises to its peers.
    pub addr: String,
    pub name: String,
    pub timings: Timings,
    pub snapshots: compaction::Policy,
    /// How long a proposal waits for its outcome. 10 s by default.
    pub propose_timeout: Duration,
    pub bootstrap: Bootstrap,
    /// The cluster id, once it is known. Messages from other clusters are rejected.
    pub cluster: ClusterId,
    pub dial: Arc<dyn Dial>,
}

/// The behavior on the first start with an empty data directory. Later starts use the stored membership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bootstrap {
    #[default]
    SingleServer,
    /// Wait until [`super::Handle::bootstrap`] is called or a leader adds this server.
    Wait,
}

#[derive(Clone, Copy, Debug)]
pub struct Timings {
    /// Interval between leader heartbeats. 200 ms by default, and at most half of `election_min`.
    pub heartbeat: Duration,
    /// Minimum election timeout. 600 ms by default.
    pub election_min: Duration,
    /// Maximum election timeout. 900 ms by default.
    pub election_max: Duration,
}

impl Timings {
    /// Returns how long a follower rejects vote requests after contact with the leader. It is shorter than
    /// the election timeout, so that followers can vote by the time a candidate appears.
    pub(super) fn lease(&self) -> Duration {
        self.election_min * 5 / 6
    }

    /// Returns how long the leader waits for the response to a heartbeat. openraft sends no other heartbeat to
    /// that follower meanwhile, so the timeout is shorter than the lease.
    pub(super) fn heartbeat_timeout(&self) -> Duration {
        self.election_min * 2 / 3
    }

    /// Returns how long a candidate waits for votes.
    pub(super) fn vote_timeout(&self) -> Duration {
        self.election_min * 2 / 3
    }
}

impl Default for Timings {
    fn default() -> Self {
        Timings {
            heartbeat: Duration::from_millis(200),
            election_min: Duration::from_millis(600),
            election_max: Duration::from_millis(900),
        }
    }
}

impl Config {
    pub fn new(data_dir: impl Into<PathBuf>, server_id: u64, addr: &str, name: &str) -> Self {
        Config {
            data_dir: data_dir.into(),
            server_id,
            addr: addr.into(),
            name: name.into(),
            timings: Timings::default(),
            snapshots: compaction::Policy::default(),
            propose_timeout: PROPOSE_TIMEOUT,
            bootstrap: Bootstrap::default(),
            cluster: ClusterId::default(),
            dial: Arc::new(PlainDialer),
        }
    }
}

pub(super) fn openraft_config(config: &Config) -> Result<Arc<openraft::Config>, StartError> {
    let millis = |duration: Duration| duration.as_millis() as u64;
    let openraft = openraft::Config {
        cluster_name: "minijob".into(),
        heartbeat_interval: millis(config.timings.heartbeat),
        // The `election` module starts elections. openraft uses these two timeouts only as the vote timeout
        // and the leader lease.
        enable_elect: false,
        election_timeout_min: millis(config.timings.vote_timeout()),
        election_timeout_max: millis(config.timings.lease()),
        // A restarted leader would start an election without a pre-vote, and could depose its successor.
        enable_leader_restore: Some(false),
        // A follower may restart with an old copy of its data.
        allow_log_reversion: Some(true),
        max_payload_entries: REPLICATION_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::Never,
        // The `compaction` module decides which entries are purged.
        max_in_snapshot_log_to_keep: u64::MAX,
        ..openraft::Config::default()
    };
    openraft.validate().map(Arc::new).map_err(|error| StartError::Timings(error.into()))
}
