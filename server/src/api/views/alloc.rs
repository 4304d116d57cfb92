//! The allocation document.

use std::collections::BTreeMap;

use proto::model::{AllocState, Desired, Protocol, TaskExit, TaskPhase, TaskStatus};
use proto::view::{AllocRole, AllocView, DesiredState, TaskPhaseView, TaskView};
use server_core::format::approx_duration;
use server_core::health::{RescheduleInfo, after_failure};
use server_core::state::{Alloc, Role, State};

use super::prometheus::bracketed;

#[must_use]
pub fn alloc(state: &State, alloc: &Alloc) -> AllocView {
    let record = state.jobs.get(alloc.job.as_ref());
    let reschedule = record.and_then(|record| RescheduleInfo::new(state, record, &alloc.group));
    alloc_of(state, alloc, reschedule.as_ref())
}

/// Like `alloc`, but reuses the reschedule information of the allocation's group.
pub(super) fn alloc_of(state: &State, alloc: &Alloc, reschedule: Option<&RescheduleInfo<'_>>) -> AllocView {
    let (desired, stop_reason) = match alloc.desired {
        Desired::Run => (DesiredState::Run, ""),
        Desired::Stop(reason) => (DesiredState::Stop, reason.as_str()),
    };
    let next = after_failure(alloc, reschedule);
    AllocView {
        id: alloc.id,
        name: alloc.name(),
        namespace: alloc.job.namespace.clone(),
        job: alloc.job.name.clone(),
        version: alloc.version,
        group: alloc.group.to_string(),
        index: alloc.index,
        role: match alloc.role {
            Role::Occupant => AllocRole::Occupant,
            Role::Replacement(_) => AllocRole::Replacement,
            Role::Leaving => AllocRole::Leaving,
        },
        replication_role: alloc.current_role(),
        canary: alloc.is_canary(),
        held: alloc.is_held(),
        node: alloc.node,
        node_name: state.node_name(alloc.node),
        desired,
        stop_reason: stop_reason.to_owned(),
        state: alloc.state,
        healthy: alloc.healthy,
        lost: alloc.lost,
        draining: alloc.is_active() && state.nodes.is_draining(alloc.node),
        created_at: alloc.created_at,
        ended_at: alloc.ended_at,
        reserved: alloc.resources,
        ports: alloc.ports.iter().cloned().collect(),
        addresses: addresses(state, alloc).unwrap_or_default(),
        replaces: alloc.previous,
        replacements: alloc.replacements,
        next_at: next.as_ref().and_then(|next| next.at),
        next: next.map(|next| next.to_string()).unwrap_or_default(),
        tasks: alloc.tasks.iter().map(task).collect(),
    }
}

fn addresses(state: &State, alloc: &Alloc) -> Option<BTreeMap<String, String>> {
    if alloc.ports.is_empty() || alloc.state != AllocState::Running || alloc.lost {
        return None;
    }
    let group = state.spec_of(alloc)?;
    let node = &state.nodes.get(&alloc.node)?.identity.address;
    let address = |(name, number): &(String, u16)| {
        let port = group.ports.get(name).filter(|port| port.protocol != Protocol::Udp)?;
        let host = match port.address.filter(|address| !address.is_unspecified()) {
            Some(address) if address.is_loopback() && address.to_string() != *node => return None,
            Some(address) => bracketed(&address.to_string()),
            None => bracketed(node),
        };
        Some((name.clone(), format!("{host}:{number}")))
    };
    Some(alloc.ports.iter().filter_map(address).collect())
}

fn task(task: &TaskStatus) -> TaskView {
    let next_start_at = match task.phase {
        TaskPhase::Backoff(until) => Some(until),
        _ => None,
    };
    TaskView {
        name: task.name.clone(),
        phase: TaskPhaseView::from(&task.phase),
        attempt: task.attempt,
        restart_attempt: task.restart_attempt,
        max_attempts: task.max_attempts,
        pid: Some(task.pid).filter(|pid| *pid != 0),
        started_at: task.started_at,
        next_start_at,
        last_exit: task.last_exit.clone(),
        last_exit_text: task.last_exit.as_ref().map_or(String::new(), exit_text),
        oom_kills: task.oom_kills,
        health: task.health.clone(),
        usage: None,
        pull: None,
    }
}

/// Describes an exit, such as `exit code 7 after 2.3s`.
fn exit_text(end: &TaskExit) -> String {
    let ran = end.known_duration().map(|ran| format!(" after {}", approx_duration(ran)));
    format!("{}{}", end.reason, ran.unwrap_or_default())
}
