//! The persistent record of an allocation. Its encoding is magic bytes, the format version and a [`proto::record`]
//! with the content in [`proto::encoding`].

use std::collections::BTreeMap;

use client_core::alloc_lifecycle::AllocLifecycle;
use client_core::spec::Spec;
use client_core::starts::Inputs;
use client_core::task_machine::TaskState;
use proto::encoding::{self, DecodeError};
use proto::ids::{AllocId, ClusterEpoch};
use proto::model::AllocState;
use proto::record::Damage;
use proto::time::{BootTime, Timestamp};
use serde::{Deserialize, Serialize};

/// The first bytes of every record.
const MAGIC: &[u8; 4] = b"MJAL";

/// The format version. Every version consists of the magic bytes, the version and a checksummed record, so
/// that a downgraded agent can distinguish a newer record from a corrupt one.
pub(super) const VERSION: u32 = 1;

/// The agent's persistent state for one allocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    pub tasks: BTreeMap<String, TaskState>,
}

#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The header is missing or truncated.
    #[error("missing or invalid record header")]
    BadHeader,
    #[error("the record has format {0}, but this agent supports only formats up to {VERSION}")]
    TooNew(u32),
    #[error(transparent)]
    Damaged(#[from] Damage),
    #[error("cannot decode the record")]
    Decode { source: DecodeError },
    /// A task name is not safe to use in a path, or the tasks differ from those of the spec.
    #[error("the record has invalid tasks")]
    InvalidTasks,
}

impl Record {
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
        self.tasks.values_mut().for_each(|task| task.record_reboot(now));
        true
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend(VERSION.to_be_bytes());
        bytes.extend(proto::record::encode(&encoding::encode(self)));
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

        // Verify the checksum before the version. Garbage that passed for a newer format would prevent the
        // agent from starting.
        let body = proto::record::decode(rest)?;
        if version > VERSION {
            return Err(RecordError::TooNew(version));
        }
        let mut record: Self = encoding::decode(body).map_err(|source| RecordError::Decode { source })?;
        if !record.spec.has_valid_tasks() || !record.tasks.keys().eq(record.spec.group.tasks.keys()) {
            return Err(RecordError::InvalidTasks);
        }
        // A new agent process prepares a held allocation again.
        record.flags.hold = AllocLifecycle::new(record.spec.hold).hold;
        Ok(record)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use client_core::restart::RestartTracker;
    use client_core::task_machine::{Outcome, Phase};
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
    fn unsafe_task_names_and_missing_tasks_are_rejected() {
        let escaping =
            Record::new(AllocId(1), ClusterEpoch(1), spec(JobType::Service, &["../x"]), String::new());
        for record in [escaping, Record { tasks: BTreeMap::new(), ..busy() }] {
            assert!(matches!(Record::decode(&record.encode()), Err(RecordError::InvalidTasks)));
        }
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
            bytes.extend(proto::record::encode(&body));
            let _ = Record::decode(&bytes);
        }
    }
}
