//! The table of allocations.

use std::cmp::Reverse;

use askama::Template;
use proto::links;
use proto::model::ReplicationRole;
use proto::view::{AllocRole, AllocView, DesiredState, TaskPhaseView};

use super::{Badge, Prose, Time, job_name};

const LIVE_SHOWN: usize = 100;
const ENDED_SHOWN: usize = 5;

/// Lists the live allocations in their given order, and then the few that ended last. If too many are live, it omits
/// healthy ones. The caller provides the empty state.
#[derive(Debug, Template)]
#[template(path = "components/allocs.html")]
pub struct AllocTable<'a> {
    rows: Vec<&'a AllocView>,
    live_omitted: usize,
    ended_omitted: usize,
    has_job_names: bool,
}

impl<'a> AllocTable<'a> {
    pub fn new(allocs: &'a [AllocView]) -> Self {
        let (mut ended, mut rows): (Vec<_>, Vec<_>) = allocs.iter().partition(|it| it.state.is_terminal());
        let (live_omitted, ended_omitted) =
            (rows.len().saturating_sub(LIVE_SHOWN), ended.len().saturating_sub(ENDED_SHOWN));
        if live_omitted > 0 {
            rows.sort_by_key(|alloc| alloc.healthy && !alloc.lost);
            rows.truncate(LIVE_SHOWN);
        }
        ended.sort_by_key(|alloc| Reverse((alloc.ended_at, alloc.id)));
        rows.extend(ended.into_iter().take(ENDED_SHOWN));
        Self { rows, live_omitted, ended_omitted, has_job_names: false }
    }

    /// Shows each allocation's job instead of its node, for the page of a node.
    pub fn with_job_names(self) -> Self {
        Self { has_job_names: true, ..self }
    }
}

/// Returns a word for a live allocation that is about to enter or leave its slot, or else its replication role.
fn tag_of(alloc: &AllocView) -> Option<&'static str> {
    match alloc.role {
        _ if alloc.state.is_terminal() => None,
        _ if alloc.desired == DesiredState::Stop => Some("being stopped"),
        _ if alloc.canary => Some("canary"),
        AllocRole::Replacement => Some("replacement"),
        _ if alloc.draining => Some("draining"),
        _ => alloc.replication_role.and_then(ReplicationRole::label),
    }
}

/// Returns the failing check or the last exit of each task, and the reason for a stop.
fn notes(alloc: &AllocView) -> Vec<String> {
    let of_tasks = alloc.tasks.iter().filter_map(|task| {
        let text = match (&task.pull, task.health.as_ref().filter(|check| !check.message.is_empty())) {
            (Some(pull), _) => pull.describe(),
            (_, Some(check)) => check.message.clone(),
            _ if task.last_exit_text.is_empty() || !alloc.stop_reason.is_empty() => return None,
            _ if task.phase == TaskPhaseView::Running => {
                format!("restarted; last exit: {}", task.last_exit_text)
            }
            _ => task.last_exit_text.clone(),
        };
        Some(if alloc.tasks.len() > 1 { format!("{}: {text}", task.name) } else { text })
    });
    of_tasks.chain([alloc.stop_reason.replace('_', " ")]).filter(|text| !text.is_empty()).collect()
}
