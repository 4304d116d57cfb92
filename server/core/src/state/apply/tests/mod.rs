//! Tests of `apply`. Each builds its state from commands.

mod addresses;
mod checks;
mod images;
mod ingress;
mod jobs;
mod members;
mod nodes;
mod operator_commands;
mod plans;
mod ports;
mod restore;
mod settings;
mod statuses;
mod time;

use proto::ids::{
    AllocId, ClusterEpoch, Generation, JobKey, JobVersion, NodeId, RequestId, Revision, ServerId,
};
use proto::model::{
    AllocState, AllocStatus, Desired, EventKind, ExitReason, Liveness, OnExhausted, Port, Resources,
    StopReason, TaskExit, TaskPhase, TaskStatus,
};
use proto::time::Timestamp;

use crate::scheduler::schedule;
use crate::state::{
    Applied, Command, Kind, LivenessChange, Outcome, PlaceReason, Plan, PlanItem, Settings, SlotRange, State,
    read_snapshot, write_snapshot,
};
use crate::testing::{CLUSTER_EPOCH, World, job, node_identity};

fn status(
    id: AllocId,
    seq: u64,
    state: AllocState,
    phase: TaskPhase,
    exit: Option<ExitReason>,
) -> AllocStatus {
    let last_exit = exit.map(|reason| TaskExit {
        reason,
        at: Timestamp(1),
        ran: Default::default(),
        tail: "boom".into(),
    });
    let task = TaskStatus {
        name: "web".into(),
        phase,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: Some(4),
        pid: 7,
        started_at: None,
        last_exit,
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    };
    AllocStatus::new(id, seq, state, vec![task])
}
