//! A read-only snapshot of an allocation.

use std::collections::BTreeMap;
use std::sync::Arc;

use client_core::assignments::LocalAlloc;
use client_core::retention::{self, Leftovers, TerminalAlloc};
use client_core::spec::Spec;
use proto::ids::{AllocId, ClusterEpoch};
use proto::model::{AllocState, AllocStatus, Resources, TaskPhase, TaskStatus};
use proto::time::Timestamp;
use proto::wire::{job, status, v1};

#[derive(Clone, Debug)]
pub struct View {
    /// The cluster epoch in which the allocation was assigned.
    pub cluster_epoch: ClusterEpoch,
    pub spec: Arc<Spec>,
    pub status: AllocStatus,
    /// The last status before a shutdown of the host halted the allocation, which resumes from it after the reboot.
    pub before_halt: Option<Arc<AllocStatus>>,
    /// Attempt numbers, by task, that the driver should list as running.
    pub running: BTreeMap<String, u32>,
    /// When the servers confirmed that the allocation is terminal.
    pub released_at: Option<Timestamp>,
    /// The allocation's files, which are measured after its end.
    pub leftovers: Option<Leftovers>,
}

impl View {
    /// Returns the status that the servers may see and that outlasts a reboot. A halt is no end of the allocation.
    #[must_use]
    pub fn lasting_status(&self) -> &AllocStatus {
        self.before_halt.as_deref().unwrap_or(&self.status)
    }

    /// Returns the input for deciding how to apply assignments.
    #[must_use]
    pub fn to_existing(&self) -> LocalAlloc {
        LocalAlloc { spec: self.spec.clone(), has_ended: self.lasting_status().state.is_terminal() }
    }

    /// Returns the input for garbage collection, or `None` if the allocation is not terminal.
    #[must_use]
    pub fn gc_candidate(&self) -> Option<TerminalAlloc> {
        let ended_at = self.status.tasks.iter().filter_map(|task| Some(task.last_exit.as_ref()?.at)).max();
        let retain = retention::retain(&self.spec.group);
        self.lasting_status().state.is_terminal().then(|| TerminalAlloc {
            id: self.status.id,
            job: self.spec.job_key(),
            run: self.spec.run.as_ref().map(|run| run.id),
            leftovers: self.leftovers,
            ended_at: ended_at.or(self.released_at).unwrap_or(Timestamp(0)),
            released_at: self.released_at,
            retain,
        })
    }

    /// Converts the snapshot for a registration request.
    #[must_use]
    pub fn to_wire(&self) -> v1::ReportedAlloc {
        let status = AllocStatus {
            origin: Some(Box::new(self.spec.origin())),
            replication_role: self.status.replication_role,
            ..self.lasting_status().clone()
        };
        v1::ReportedAlloc {
            cluster_epoch: self.cluster_epoch.0,
            status: Some(status::to_wire(&status)),
            resources: Some(job::resources_to_wire(self.spec.group.resources())),
        }
    }
}

/// Compares two statuses, ignoring backoff deadlines. Those are recomputed from two clocks each time and may
/// differ by a millisecond.
pub(super) fn differs(before: &AllocStatus, after: &AllocStatus) -> bool {
    let same = |(a, b): (&TaskStatus, &TaskStatus)| match (&a.phase, &b.phase) {
        (TaskPhase::Backoff(_), TaskPhase::Backoff(until)) => {
            TaskStatus { phase: TaskPhase::Backoff(*until), ..a.clone() } == *b
        }
        _ => a == b,
    };
    before.state != after.state
        || before.ports != after.ports
        || before.replication_role != after.replication_role
        || before.data != after.data
        || before.tasks.len() != after.tasks.len()
        || !before.tasks.iter().zip(&after.tasks).all(same)
}

/// Describes an orphan for a registration request. It counts as running, so that the servers do not
/// replace it before it has stopped.
#[must_use]
pub fn orphan_to_wire(id: AllocId, cluster_epoch: ClusterEpoch) -> v1::ReportedAlloc {
    let status = AllocStatus::new(id, 0, AllocState::Running, Vec::new());
    v1::ReportedAlloc {
        cluster_epoch: cluster_epoch.0,
        status: Some(status::to_wire(&status)),
        resources: Some(job::resources_to_wire(Resources::default())),
    }
}
