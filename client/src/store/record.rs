//! The persistent record of an allocation. Its encoding is magic bytes, format version, checksum and a
//! protobuf body.

use std::collections::BTreeMap;
use std::time::Duration;

use client_core::alloc_lifecycle::AllocLifecycle;
use client_core::restart::RestartTracker;
use client_core::spec::{self, Spec};
use client_core::starts::Inputs;
use client_core::task_machine::{Outcome, Phase, TaskState};
use prost::Message;
use proto::ids::{AllocId, ClusterEpoch};
use proto::model::{AllocState, AllocStatus};
use proto::time::{BootTime, Timestamp, millis};
use proto::wire::{BadMessage, status, v1};

/// The first bytes of every record.
const MAGIC: &[u8; 4] = b"MJAL";

/// The format version. Every version starts with the magic bytes, the version and a checksum of the rest, so
/// that a downgraded agent can distinguish a newer record from a corrupt one.
pub(super) const VERSION: u32 = 1;

/// The agent's persistent state for one allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub id: AllocId,
    /// The cluster epoch in which the allocation was assigned.
    pub cluster_epoch: ClusterEpoch,
    pub spec: Spec,
    /// The boot to which all boot times in this record refer.
    pub boot_id: String,
    /// The last reported state.
    pub state: AllocState,
    pub flags: AllocLifecycle,
    /// When the servers acknowledged the terminal status.
    pub released_at: Option<Timestamp>,
    /// The state of each task in the spec, by name.
    pub tasks: BTreeMap<String, TaskState>,
}

/// An error while decoding a record.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The header is missing or truncated.
    #[error("missing or invalid record header")]
    BadHeader,
    /// A newer agent wrote the record.
    #[error("the record has format {0}, but this agent supports only formats up to {VERSION}")]
    TooNew(u32),
    #[error("checksum mismatch")]
    Checksum,
    /// The body is not valid protobuf.
    #[error("cannot decode the record")]
    Decode { source: prost::DecodeError },
    /// A field is missing or has an invalid value.
    #[error("the record has an invalid field")]
    InvalidField { source: BadMessage },
}

impl Record {
    /// Creates the record of a newly assigned allocation.
    #[must_use]
    pub fn new(id: AllocId, cluster_epoch: ClusterEpoch, spec: Spec, boot_id: String) -> Self {
        let tasks = spec.group.tasks.keys().map(|name| (name.clone(), TaskState::default())).collect();
        let (state, flags) = (AllocState::Pending, AllocLifecycle::new(spec.hold));
        Self { id, cluster_epoch, spec, boot_id, state, flags, released_at: None, tasks }
    }

    /// Applies an in-place update of the spec, which may release a hold.
    pub fn update(&mut self, newer: &Spec) {
        self.spec.update_in_place(newer);
        if !self.spec.hold {
            self.flags.release_hold();
        }
    }

    /// Returns the inputs for the decisions about the allocation's pending starts.
    #[must_use]
    pub const fn start_inputs(&self, may_start: bool, now: BootTime) -> Inputs<'_> {
        Inputs { spec: &self.spec, tasks: &self.tasks, flags: self.flags, may_start, now }
    }

    /// Adjusts a loaded record to this agent process and boot. Returns whether the host has rebooted.
    pub fn update_boot(&mut self, boot_id: &str, now: BootTime) -> bool {
        self.flags = self.flags.after_restart();
        if self.boot_id == boot_id {
            return false;
        }
        boot_id.clone_into(&mut self.boot_id);
        self.flags = self.flags.after_reboot(now);
        for task in self.tasks.values_mut() {
            task.restarts = task.restarts.after_reboot();
            task.pid = 0;
            task.phase = match task.phase {
                Phase::Backoff(_) => Phase::Backoff(now),
                // Successful starts are not persisted, so the task may have been running. Treat it as an
                // attempt that the reboot ended.
                Phase::Starting => Phase::Running,
                phase => phase,
            };
        }
        true
    }

    /// Encodes the record in its on-disk format.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let body = to_stored(self).encode_to_vec();
        let mut bytes = MAGIC.to_vec();
        bytes.extend(VERSION.to_be_bytes());
        bytes.extend(crc32fast::hash(&body).to_be_bytes());
        bytes.extend(body);
        bytes
    }

    /// Decodes a record from its on-disk format.
    ///
    /// # Errors
    /// Fails if the bytes are not a complete, valid record, or if its version is newer than this agent
    /// supports.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let rest = bytes.strip_prefix(MAGIC).ok_or(RecordError::BadHeader)?;
        let (version, rest) = rest.split_first_chunk::<4>().ok_or(RecordError::BadHeader)?;
        let version = u32::from_be_bytes(*version);
        let (crc, body) = rest.split_first_chunk::<4>().ok_or(RecordError::BadHeader)?;
        // Verify the checksum before the version. Garbage that passed for a newer format would prevent the
        // agent from starting.
        if crc32fast::hash(body) != u32::from_be_bytes(*crc) {
            return Err(RecordError::Checksum);
        }
        if version > VERSION {
            return Err(RecordError::TooNew(version));
        }
        let stored = Stored::decode(body).map_err(|source| RecordError::Decode { source })?;
        from_stored(stored).map_err(|source| RecordError::InvalidField { source })
    }
}

/// The protobuf body of a record.
#[derive(Clone, PartialEq, prost::Message)]
struct Stored {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    cluster_epoch: u64,
    #[prost(message, optional, tag = "3")]
    spec: Option<v1::AllocSpec>,
    #[prost(string, tag = "4")]
    boot_id: String,
    /// The allocation state, the ports and the task fields that are also reported to the servers.
    #[prost(message, optional, tag = "5")]
    reported: Option<v1::AllocStatus>,
    #[prost(bool, tag = "6")]
    stop_requested: bool,
    #[prost(uint64, optional, tag = "7")]
    released_at_ms: Option<u64>,
    #[prost(btree_map = "string, message", tag = "8")]
    tasks: BTreeMap<String, StoredTask>,
    #[prost(bool, tag = "9")]
    timed_out: bool,
    #[prost(uint64, optional, tag = "10")]
    main_started_boot_ms: Option<u64>,
    #[prost(uint64, optional, tag = "11")]
    poststop_since_boot_ms: Option<u64>,
    #[prost(bool, tag = "12")]
    images_pulled: bool,
    #[prost(uint64, tag = "13")]
    default_shutdown_delay_ms: u64,
    #[prost(bool, tag = "20")]
    rebooted: bool,
}

/// The task fields that are not reported to the servers.
#[derive(Clone, PartialEq, prost::Message)]
struct StoredTask {
    /// See [`phase_number`].
    #[prost(uint32, tag = "1")]
    phase: u32,
    #[prost(uint64, tag = "2")]
    backoff_until_boot_ms: u64,
    #[prost(uint64, optional, tag = "3")]
    window_start_boot_ms: Option<u64>,
    #[prost(uint32, tag = "4")]
    used: u32,
    #[prost(uint32, tag = "5")]
    backoff_step: u32,
    /// The health check failure for which the task is being stopped and restarted.
    #[prost(string, optional, tag = "6")]
    check_failure: Option<String>,
}

const fn phase_number(phase: Phase) -> u32 {
    match phase {
        Phase::Waiting => 1,
        Phase::Starting => 2,
        Phase::Running => 3,
        Phase::Backoff(_) => 4,
        Phase::Stopping => 5,
        Phase::Ended(Outcome::Complete) => 6,
        Phase::Ended(Outcome::Failed) => 7,
        Phase::Ended(Outcome::Stopped) => 8,
    }
}

const fn phase_of(number: u32, until: BootTime) -> Option<Phase> {
    Some(match number {
        1 => Phase::Waiting,
        2 => Phase::Starting,
        3 => Phase::Running,
        4 => Phase::Backoff(until),
        5 => Phase::Stopping,
        6 => Phase::Ended(Outcome::Complete),
        7 => Phase::Ended(Outcome::Failed),
        8 => Phase::Ended(Outcome::Stopped),
        _ => return None,
    })
}

fn to_stored(record: &Record) -> Stored {
    let tasks = record.tasks.iter().map(|(name, task)| reported_status(name, task)).collect();
    let reported = AllocStatus {
        ports: record.spec.ports.clone(),
        ..AllocStatus::new(record.id, 0, record.state, tasks)
    };
    let task = |task: &TaskState| StoredTask {
        phase: phase_number(task.phase),
        backoff_until_boot_ms: match task.phase {
            Phase::Backoff(until) => until.0,
            _ => 0,
        },
        window_start_boot_ms: task.restarts.window_start.map(|at| at.0),
        used: task.restarts.used,
        backoff_step: task.restarts.backoff_step,
        check_failure: task.check_failure.clone(),
    };
    Stored {
        id: record.id.0,
        cluster_epoch: record.cluster_epoch.0,
        spec: Some(spec::to_wire(&record.spec)),
        boot_id: record.boot_id.clone(),
        reported: Some(status::to_wire(&reported)),
        stop_requested: record.flags.stop_requested,
        rebooted: record.flags.rebooted,
        timed_out: record.flags.timed_out,
        images_pulled: record.flags.images_pulled,
        default_shutdown_delay_ms: millis(record.flags.default_shutdown_delay),
        main_started_boot_ms: record.flags.main_started.map(|at| at.0),
        poststop_since_boot_ms: record.flags.poststop_since.map(|at| at.0),
        released_at_ms: record.released_at.map(|at| at.0),
        tasks: record.tasks.iter().map(|(name, state)| (name.clone(), task(state))).collect(),
    }
}

/// Converts the reported fields of a task to their wire form. The phase is a placeholder, because
/// [`StoredTask`] stores a more detailed one.
fn reported_status(name: &str, task: &TaskState) -> proto::model::TaskStatus {
    proto::model::TaskStatus {
        name: name.to_owned(),
        phase: proto::model::TaskPhase::Waiting,
        attempt: task.attempt,
        restart_attempt: 0,
        max_attempts: None,
        pid: task.pid,
        started_at: task.started_at,
        last_exit: task.last_exit.clone(),
        health: None,
        templates_changed: task.templates_changed,
        kept_volumes: task.kept_volumes.clone(),
    }
}

fn from_stored(stored: Stored) -> Result<Record, BadMessage> {
    let invalid = |field| BadMessage { field };
    let mut spec = spec::from_wire(stored.spec.ok_or(invalid("spec"))?)?;
    let reported = status::from_wire(stored.reported.ok_or(invalid("reported"))?)?;
    spec.ports = reported.ports;
    let mut tasks = BTreeMap::new();
    for task in reported.tasks {
        let local = stored.tasks.get(&task.name).ok_or(invalid("tasks"))?;
        let phase = phase_of(local.phase, BootTime(local.backoff_until_boot_ms)).ok_or(invalid("phase"))?;
        let restarts = RestartTracker {
            window_start: local.window_start_boot_ms.map(BootTime),
            used: local.used,
            backoff_step: local.backoff_step,
        };
        let state = TaskState {
            phase,
            attempt: task.attempt,
            restarts,
            pid: task.pid,
            started_at: task.started_at,
            last_exit: task.last_exit,
            health: None,
            check_failure: local.check_failure.clone(),
            templates_changed: task.templates_changed,
            kept_volumes: task.kept_volumes,
        };
        tasks.insert(task.name, state);
    }
    if !tasks.keys().eq(spec.group.tasks.keys()) {
        return Err(invalid("tasks"));
    }
    let hold = AllocLifecycle::new(spec.hold).hold;
    Ok(Record {
        id: AllocId(stored.id),
        cluster_epoch: ClusterEpoch(stored.cluster_epoch),
        spec,
        boot_id: stored.boot_id,
        state: reported.state,
        flags: AllocLifecycle {
            hold,
            images_pulled: stored.images_pulled,
            stop_requested: stored.stop_requested,
            default_shutdown_delay: Duration::from_millis(stored.default_shutdown_delay_ms),
            node_shutdown: false,
            rebooted: stored.rebooted,
            timed_out: stored.timed_out,
            main_started: stored.main_started_boot_ms.map(BootTime),
            poststop_since: stored.poststop_since_boot_ms.map(BootTime),
        },
        released_at: stored.released_at_ms.map(Timestamp),
        tasks,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use client_core::testing::spec;
    use proptest::prelude::*;
    use proto::model::{ExitReason, JobType, TaskExit};

    use super::*;

    pub(crate) fn record(id: u64) -> Record {
        let spec = spec(JobType::Service, &["shipper", "web"]);
        Record::new(AllocId(id), ClusterEpoch(77), spec, "boot-1".into())
    }

    fn busy() -> Record {
        let mut record = record(5);
        let web = record.tasks.get_mut("web").expect("the task exists");
        web.phase = Phase::Backoff(BootTime(90_000));
        web.attempt = 3;
        web.restarts = RestartTracker { window_start: Some(BootTime(70_000)), used: 2, backoff_step: 2 };
        web.started_at = Some(Timestamp(1_700_000_000_000));
        web.last_exit = Some(TaskExit {
            reason: ExitReason::Signal(11),
            at: Timestamp(1_700_000_001_000),
            ran: Duration::from_secs(1),
            tail: "segmentation fault".into(),
        });
        web.check_failure = Some("GET /health: 503".into());
        record.tasks.get_mut("shipper").expect("the task exists").phase = Phase::Ended(Outcome::Complete);
        record.tasks.get_mut("web").expect("the task exists").templates_changed = true;
        record.flags.images_pulled = true;
        record.flags.rebooted = true;
        record.flags.request_stop(Duration::from_secs(20));
        record.state = AllocState::Running;
        record.released_at = Some(Timestamp(3));
        record
    }

    #[test]
    fn record_round_trips() {
        let record = busy();
        assert_eq!(Record::decode(&record.encode()).expect("decode"), record);
    }

    #[test]
    fn newer_format_is_rejected() {
        let mut bytes = busy().encode();
        bytes[7] = 9;
        assert!(matches!(Record::decode(&bytes), Err(RecordError::TooNew(9))));
    }

    #[test]
    fn reboot_ends_backoff_and_keeps_restart_window() {
        let mut record = busy();
        assert!(!record.update_boot("boot-1", BootTime(5)));
        assert!(record.update_boot("boot-2", BootTime(5)));
        let web = &record.tasks["web"];
        assert_eq!(web.phase, Phase::Backoff(BootTime(5)));
        assert_eq!(
            web.restarts,
            RestartTracker { window_start: Some(BootTime(0)), used: 2, backoff_step: 2 }
        );
    }

    proptest! {
        #[test]
        fn truncated_record_is_an_error(len in 0usize..1000) {
            let bytes = busy().encode();
            prop_assume!(len < bytes.len());
            prop_assert!(Record::decode(&bytes[..len]).is_err());
        }

        #[test]
        fn flipped_bit_is_an_error(offset in any::<prop::sample::Index>(), bit in 0u8..8) {
            let mut bytes = busy().encode();
            let offset = offset.index(bytes.len());
            bytes[offset] ^= 1 << bit;
            let decoded = Record::decode(&bytes);
            // The checksum does not cover the version, so a lower version still decodes.
            prop_assert!(decoded.is_err() || (4..8).contains(&offset));
        }

        #[test]
        fn arbitrary_body_never_panics(body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut bytes = MAGIC.to_vec();
            bytes.extend(VERSION.to_be_bytes());
            bytes.extend(crc32fast::hash(&body).to_be_bytes());
            bytes.extend(body);
            let _ = Record::decode(&bytes);
        }
    }
}
