//! The replicated state. [`State::apply`] is the only way to change it, and a clone is a constant-time
//! snapshot.

mod alerts;
mod apply;
pub mod backup;
mod changes;
mod classes;
mod cluster_version;
mod codec;
mod command;
mod dedup;
mod dependents;
mod drain;
mod events;
pub mod images;
mod invariants;
mod jobs;
mod members;
mod node_slots;
mod node_table;
mod nodes;
pub mod passwords;
mod ports;
mod records;
mod reschedule_pause;
mod settings;
mod staging;
mod table;
mod touched;
pub mod uptime;
mod volume_bindings;

pub use alerts::{AlertChange, AlertPart, Alerts, Outbox};
pub use alerts::{MESSAGES_COUNTED, MESSAGES_PER_CHANNEL};
pub use apply::DENIED_MAX;
pub use apply::NEIGHBOURS_PER_NODE;
pub use apply::stop_word;
pub use changes::{Applied, Changes, Outcome, Refusal, RefusedRun};
pub use classes::{Class, Classes};
pub use cluster_version::{MAX_CLUSTER_VERSION, next_cluster_version};
pub use codec::{
    BadRecord, decode_command, decode_outcome, encode_command, encode_outcome, read_snapshot, write_snapshot,
};
pub use command::COMMAND_BYTES_MAX;
pub use command::{
    Command, DecidingScore, DrainStep, Gc, Kind, LivenessChange, PlaceReason, Plan, PlanItem, PlanRun,
    PlanStop, PlanUpdate, PlanWait, RunnerUp,
};
pub use dedup::DedupCache;
pub use dependents::Dependents;
pub use drain::{Drain, Due};
pub use events::{EventLog, Recent};
pub use invariants::Violation;
pub use jobs::Jobs;
pub use members::{Authority, Denied, OperatorToken};
pub use node_slots::NodeSlots;
pub use node_table::{Fit, Load, Need, NodeTable, Row, RowIndex, Score};
pub use nodes::ALLOCS_PER_NODE;
pub use nodes::Nodes;
pub use ports::Ports;
pub use ports::{DYNAMIC_PORT_FIRST, DYNAMIC_PORT_LAST};
pub use records::MIN_HEALTHY_TIME;
pub use records::{Alloc, GroupState, JobRecord, NodeRecord, Restarting, Slot, VersionRecord, Wait};
pub use reschedule_pause::ReschedulePause;
pub use settings::{Allowed, Setting, SettingChange, SettingValue, Settings};
pub use staging::RESTORE_BYTES_MAX;
pub use staging::Staging;
pub use table::{Pages, Table};
pub use touched::{Touched, Touches};
pub use volume_bindings::VolumeBindings;

use std::sync::Arc;

use proto::ids::{AllocId, Generation, Incarnation, JobKey, NodeId, Reign, Revision, ServerId};
use proto::time::Timestamp;

/// Everything that is replicated. All tables are persistent, so that `clone` is O(1) and readers never block the writer.
#[derive(Clone, Debug)]
pub struct State {
    /// Which life of the cluster this is; none before the first reign.
    pub incarnation: Option<Incarnation>,
    /// The life that this one was restored from.
    pub previous_incarnation: Option<Incarnation>,
    /// Lives that this one goes back to or has taken the place of, oldest first. Agents of all of them belong to it.
    pub ancestors: imbl::Vector<Incarnation>,
    /// When this life began by a restore.
    pub restored: Option<Restored>,
    /// What the servers call their cluster where a restore gave it another life; else it is the life's name.
    pub servers: Option<Incarnation>,
    /// Commands applied so far.
    pub revision: Revision,
    /// The number of the next allocation.
    pub next_id: u64,
    /// State time: never goes back, whatever the clocks of leaders do.
    pub now: Timestamp,
    /// Selects the behavior of `apply`. The leader raises it when all servers support a higher version.
    pub cluster_version: u32,
    /// Who leads, since which revision.
    pub reign: Option<ReignRecord>,
    /// The last plan of this reign that was applied, refused runs or not.
    pub last_plan_seq: u64,
    /// What must agree across servers.
    pub settings: Settings,
    /// The cluster's CA; none where members have no certificates.
    pub authority: Option<Arc<Authority>>,
    /// Members that were thrown out, by id.
    pub denied: imbl::OrdMap<u64, Denied>,
    /// What was lost with many nodes at once and is held; none: whatever is lost is replaced at once.
    pub brake: Option<Arc<ReschedulePause>>,
    /// What lets administrators in; none in a cluster without a key, whose server has a token of its own.
    pub operator_token: Option<OperatorToken>,
    /// Jobs, stopped ones too.
    pub jobs: Jobs,
    /// The jobs of which some group runs once per node: every node that may take work concerns them.
    pub per_node: imbl::OrdSet<JobKey>,
    /// Nodes that ever registered.
    pub nodes: Nodes,
    /// Which jobs wait for which other jobs.
    pub dependents: Dependents,
    /// Allocations, ended ones until they are collected.
    pub allocs: Pages<Alloc>,
    /// Allocations that are well and not yet believed healthy, by the time since when they are.
    pub settling: imbl::OrdSet<(Timestamp, AllocId)>,
    /// The recent facts that are about no job.
    pub events: EventLog,
    /// Who is told of what goes wrong, and what they were told.
    pub alerts: Alerts,
    /// Writes that must not be applied twice.
    pub requests: DedupCache,
    /// What has come of a snapshot that is being restored.
    pub staging: Option<Staging>,
}

/// The beginning of a life by a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// When, as the state tells time.
    pub at: Timestamp,
    /// The revision of the restore.
    pub revision: Revision,
}

/// A server's time as leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReignRecord {
    /// The revision at which it began.
    pub reign: Reign,
    /// Who leads.
    pub server: ServerId,
    /// New with every start of that server's process.
    pub boot_nonce: u64,
}

impl Default for State {
    fn default() -> Self {
        Self {
            incarnation: None,
            previous_incarnation: None,
            ancestors: imbl::Vector::new(),
            restored: None,
            servers: None,
            revision: Revision(0),
            next_id: 1,
            now: Timestamp(0),
            cluster_version: 1,
            reign: None,
            last_plan_seq: 0,
            settings: Settings::default(),
            authority: None,
            denied: imbl::OrdMap::default(),
            brake: None,
            operator_token: None,
            jobs: Jobs::default(),
            per_node: imbl::OrdSet::default(),
            dependents: Dependents::default(),
            nodes: Nodes::default(),
            allocs: Pages::default(),
            settling: imbl::OrdSet::default(),
            events: EventLog::default(),
            alerts: Alerts::default(),
            requests: DedupCache::default(),
            staging: None,
        }
    }
}

impl State {
    /// Returns what the servers call their cluster: the same for as long as they are one, whatever is restored.
    #[must_use]
    pub fn cluster_id(&self) -> Option<Incarnation> {
        self.servers.or(self.incarnation)
    }

    /// Returns whether this life goes back to that one, or has taken its place: who belonged to that one belongs to this one.
    #[must_use]
    pub fn descends_from(&self, incarnation: Incarnation) -> bool {
        self.previous_incarnation == Some(incarnation) || self.ancestors.contains(&incarnation)
    }

    /// Returns whether a session of that node with that generation is the present one.
    #[must_use]
    pub fn is_current(&self, node: NodeId, generation: Generation) -> bool {
        self.nodes.get(&node).is_some_and(|record| record.generation == generation)
    }
}
