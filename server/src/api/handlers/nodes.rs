//! Lists, shows, cordons, drains and purges nodes, and resumes rescheduling after a mass node loss.

use std::time::Duration;

use proto::api::Capability;
use proto::api::nodes::{
    CancelDrain, CordonNode, DrainNode, GetNode, ListNodes, PurgeNode, ResumeRescheduling, StopUnknown,
    UncordonNode,
};
use proto::error::Error;
use proto::ids::{DEFAULT_NAMESPACE, JobKey, NodeId};
use proto::model::Eligibility;
use proto::units::show_duration;
use proto::view::{AllocView, Explanation, NodeList, NodeStatus, WriteResult};
use server_core::state::volumes::Evacuation;
use server_core::state::{DrainStep, Kind, Setting, SettingChange, SettingValue};
use tokio::time::timeout;

use super::{Call, Handler, resolve, wait_for};
use crate::api::views;
use crate::cluster::Cluster;

/// Default drain deadline. It gives batch jobs a chance to finish.
const DRAIN_DEADLINE: Duration = Duration::from_hours(1);
/// Longest drain deadline. Longer drains use no deadline.
const DRAIN_DEADLINE_MAX: Duration = Duration::from_hours(365 * 24);
/// Maximum size of a drain message, which is stored with the node and in an event.
const DRAIN_MESSAGE_BYTES: usize = 1024;

/// Lists all nodes, sorted by name.
impl Handler for ListNodes {
    async fn handle(self, Call { cluster, .. }: Call<'_>) -> Result<NodeList, Error> {
        let mut list = views::node_list(&*wait_for(cluster, self.revision, self.wait).await?);
        list.items.iter_mut().for_each(|node| cluster.usage().add_to(node));
        Ok(list)
    }
}

/// Lists the non-terminal allocations of all nodes that the caller may access.
///
/// # Errors
/// `forbidden` without the `read` capability.
pub fn list_running(Call { cluster, caller, .. }: Call<'_>) -> Result<Vec<AllocView>, Error> {
    caller.require(Capability::Read)?;
    let state = cluster.snapshot();
    let all = state.nodes.values().flat_map(|node| node.allocs.iter()).filter_map(|id| state.allocs.get(*id));
    let running = all.filter(|alloc| !alloc.is_terminal() && caller.can_see(&alloc.job));
    Ok(running.map(|alloc| views::alloc(&state, alloc)).collect())
}

/// Explains the state of a node, even if a job has the same name.
///
/// # Errors
/// The errors of [`GetNode`], or `forbidden` for a token with a scope, because the text can name any job.
pub fn explain_node(Call { cluster, caller, .. }: Call<'_>, text: &str) -> Result<Explanation, Error> {
    caller.require(Capability::Read)?;
    if caller.is_scoped() {
        return Err(caller.refusal("to explain a node, which needs a token without a scope"));
    }
    let state = cluster.snapshot();
    Ok(views::of_node(&state, resolve::node(&state, text)?))
}

/// Returns the status of a node, identified by name, ID or unique ID prefix. Includes only allocations that
/// the caller may access.
///
/// # Errors
/// `invalid` with the candidates if the name is ambiguous.
impl Handler for GetNode {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<NodeStatus, Error> {
        let state = cluster.snapshot();
        let mut status = views::node_status(&state, resolve::node(&state, &self.name)?);
        cluster.usage().add_to(&mut status.node);
        status.running.retain(|alloc| caller.can_see(&JobKey::new(&alloc.namespace, &alloc.job)));
        let job_of = |slot: &str| slot.split('.').next().unwrap_or_default().to_owned();
        status.waiting.retain(|slot| caller.can_see(&JobKey::new(&slot.namespace, job_of(&slot.name))));
        status.drain_blockers.retain(|it| caller.can_see(&JobKey::new(&it.namespace, &it.job)));
        if caller.is_scoped() {
            // Both can name any job or container.
            status.events.clear();
            status.monitored.clear();
        }
        Ok(status)
    }
}

impl Handler for CordonNode {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let node = resolve::node(&call.cluster.snapshot(), &self.name)?.identity.id;
        call.write(Kind::NodeEligibility { node, eligibility: Eligibility::Cordoned }).await
    }
}

impl Handler for UncordonNode {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let node = resolve::node(&call.cluster.snapshot(), &self.name)?.identity.id;
        call.write(Kind::NodeEligibility { node, eligibility: Eligibility::Eligible }).await
    }
}

/// Removes a down node and its lost allocations from the state, and ends its enrollment.
///
/// # Errors
/// `refused` if the node is up.
impl Handler for PurgeNode {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let node = resolve::node(&call.cluster.snapshot(), &self.name)?.identity.id;
        call.write(Kind::PurgeNode { node }).await
    }
}

/// Stops the allocations that run on a node but are unknown to the servers. Changes nothing if there are none.
///
/// # Errors
/// `refused` if the node is down, and `not_found` if it runs no unknown allocation of the given job.
impl Handler for StopUnknown {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let node = resolve::node(&call.cluster.snapshot(), &self.name)?.identity.id;
        let job = self.job.map(|job| match job.split_once('/') {
            Some((namespace, name)) => JobKey::new(namespace, name),
            None => JobKey::new(DEFAULT_NAMESPACE, job),
        });
        call.write(Kind::StopUnknown { node, job }).await
    }
}

/// Starts migrating a node's allocations to other nodes. For a drain in progress, resets the deadline
/// relative to now. For a drained node, only renews the maintenance timeout, if one is given or the old one has passed.
///
/// # Errors
/// `invalid` if the deadline options conflict or the deadline or message is too long.
impl Handler for DrainNode {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let node = resolve::node(&call.cluster.snapshot(), &self.name)?.identity.id;
        let Self { deadline_ms, no_deadline, maintenance_timeout_ms, message, .. } = self;
        let deadline = deadline_ms.map(Duration::from_millis);
        if no_deadline && deadline.is_some() {
            let error = Error::invalid("a drain cannot have both a deadline and no deadline");
            return Err(error.hint("set only one of `deadline_ms` and `no_deadline`"));
        }
        if deadline.is_some_and(|length| length > DRAIN_DEADLINE_MAX) {
            let max = show_duration(DRAIN_DEADLINE_MAX);
            let error = Error::invalid(format!("the drain deadline must be at most {max}"));
            return Err(error.hint("use `--no-deadline` to wait indefinitely"));
        }
        if message.len() > DRAIN_MESSAGE_BYTES {
            let (bytes, max) = (message.len(), DRAIN_MESSAGE_BYTES);
            let message = format!("the message has {bytes} bytes, which exceeds the limit of {max}");
            return Err(Error::invalid(message));
        }
        let deadline = (!no_deadline).then(|| deadline.unwrap_or(DRAIN_DEADLINE));
        let maintenance_timeout = maintenance_timeout_ms.map(Duration::from_millis);
        if let Some(value) = maintenance_timeout.map(SettingValue::Time) {
            let change = SettingChange { setting: Setting::MaintenanceTimeout, value };
            let changed = call.cluster.snapshot().settings.with_changes(&[change]);
            changed.map_err(|it| Error::new(it.kind, it.message))?;
        }

        // Such a task cannot move, and is often a migration that a reboot would interrupt.
        let is_forced = deadline == Some(Duration::ZERO);
        if !is_forced && let Some(job) = call.context.hub.one_off_on(node) {
            let error = Error::refused(format!("a one-off task of job `{job}` runs on node {}", self.name));
            return Err(
                error.hint("wait until it ends, or use `--force`; `minijob audit` shows who has started it")
            );
        }

        let step = if self.move_volumes {
            check_evacuation(call, node, self.replace).await?;
            let actor = call.caller.requester().token;
            DrainStep::Evacuate(Evacuation {
                actor,
                replace: self.replace,
                deadline,
                maintenance_timeout,
                message,
            })
        } else if self.replace {
            return Err(Error::invalid("`replace` needs `move_volumes`"));
        } else {
            DrainStep::Begin { deadline, maintenance_timeout, message }
        };
        call.write(Kind::DrainNode { node, step }).await
    }
}

/// Finds the obstacles to all moves before the first one stops a job.
async fn check_evacuation(call: Call<'_>, node: NodeId, replace: bool) -> Result<(), Error> {
    let state = call.cluster.snapshot();
    let agents = super::transfers::agents(call.context, call.caller, "")?;
    let idle: Vec<_> =
        state.volumes_on(node).filter(|(record, _)| record.active_transfer().is_none()).collect();
    for (record, volume) in idle {
        agents.plan_evacuation(record, &volume, replace).await?;
    }
    Ok(())
}

/// Cancels a drain. Allocations that have not migrated stay, and the node becomes eligible again unless it
/// was cordoned before. Changes nothing if the node has no drain.
impl Handler for CancelDrain {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let node = resolve::node(&call.cluster.snapshot(), &self.name)?.identity.id;
        call.write(Kind::DrainNode { node, step: DrainStep::Cancel }).await
    }
}

/// Ends the reschedule pause, so that all lost allocations are replaced now. Changes nothing if rescheduling
/// is not paused.
impl Handler for ResumeRescheduling {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        wait_for_pending_expiries(call.cluster).await;
        call.write(Kind::ResumeRescheduling).await
    }
}

/// Time allowed for a lease expiry to be committed to the state.
const EXPIRY_COMMIT_MARGIN: Duration = Duration::from_millis(500);

/// Waits until every node that triggered the pause is either marked down or has had time to reconnect.
///
/// The pause starts when the first lease expires and the other leases are within half a timeout of expiring.
/// A node that is marked down after the resume would start a new pause.
async fn wait_for_pending_expiries(cluster: &Cluster) {
    let mut revisions = cluster.revisions();
    loop {
        revisions.mark_unchanged();
        let state = cluster.snapshot();
        let Some(pause) = &state.reschedule_pause else { return };
        let is_up = |id: &NodeId| state.nodes.is_up(*id);
        let deadline = pause.since.plus(state.settings.node_timeout / 2).plus(EXPIRY_COMMIT_MARGIN);
        let remaining = deadline.since(cluster.now());
        if remaining.is_zero() || !pause.nodes.iter().any(is_up) {
            return;
        }
        let _ = timeout(remaining, revisions.changed()).await;
    }
}
