//! Turns assignments from the servers into actions on local allocations.
//!
//! A missing assignment never stops an allocation. Only an explicit stop does, and only from a position at
//! least as new as the newest one that the agent has seen. A message from an older position is ignored
//! entirely, including its starts: those allocations may since have been stopped and replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{AllocId, ClusterEpoch, Revision};
use proto::model::{Auth, SecretValues};
use proto::wire::{BadMessage, v1};

use crate::spec::{self, Spec};

/// A point in the history of the cluster state. Positions are comparable only within one cluster epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The cluster epoch, which changes when the state is restored from a backup.
    pub cluster_epoch: ClusterEpoch,
    /// The revision at which the leader established its leadership.
    pub leader_epoch: Revision,
    /// The revision of the latest change.
    pub revision: Revision,
}

impl Position {
    /// Returns whether this position is in the same cluster epoch as `other` and at least as new. A later leader
    /// epoch with an earlier revision comes from a server that was started from an old copy of its data.
    #[must_use]
    pub fn is_not_older_than(self, other: Self) -> bool {
        self.cluster_epoch == other.cluster_epoch
            && self.leader_epoch >= other.leader_epoch
            && self.revision >= other.revision
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the servers belong to cluster {theirs}, but this agent belongs to cluster {ours} and the servers were not restored from it"
)]
pub struct ForeignClusterError {
    /// The cluster epoch of the servers.
    pub theirs: ClusterEpoch,
    /// The cluster epoch that this agent has stored.
    pub ours: ClusterEpoch,
}

/// Checks the position in a registration response and returns the newest position to remember.
///
/// # Errors
/// [`ForeignClusterError`] if the servers are in a different cluster epoch and `previous` is not the agent's
/// epoch.
pub fn accept_position(
    newest: Option<Position>,
    theirs: Position,
    previous: Option<ClusterEpoch>,
) -> Result<Position, ForeignClusterError> {
    match newest {
        None => Ok(theirs),
        Some(ours) if theirs.is_not_older_than(ours) => Ok(theirs),
        Some(ours) if theirs.cluster_epoch == ours.cluster_epoch => Ok(ours),
        Some(ours) if previous == Some(ours.cluster_epoch) => Ok(theirs),
        Some(ours) => Err(ForeignClusterError { theirs: theirs.cluster_epoch, ours: ours.cluster_epoch }),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DesiredStatus {
    Run(Box<Spec>),
    /// Stop the allocation. Holds the shutdown delay for a group that sets none.
    Stop(Duration),
    /// Another copy has replaced the allocation's data, so it must not acknowledge another write.
    Superseded,
    /// This version of the agent cannot decode the assignment.
    Unreadable(BadMessage),
}

/// A decoded assignment message: a complete set, one part of it, or an increment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignmentUpdate {
    /// The position of the state from which the message was built.
    pub position: Position,
    /// The revision that an increment builds on. `None` for a complete set.
    pub base: Option<Revision>,
    /// Whether more parts of this complete set follow.
    pub more: bool,
    pub desired: BTreeMap<AllocId, DesiredStatus>,
    /// Terminal allocations whose final status the servers have recorded.
    pub released: BTreeSet<AllocId>,
    /// The secrets of the allocations that have any.
    pub secrets: BTreeMap<AllocId, Secrets>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Secrets {
    pub values: SecretValues,
    /// The reasons why the servers cannot provide a secret, by its name.
    pub errors: BTreeMap<String, String>,
    /// The logins to the registries of the allocation's images, by host.
    pub logins: BTreeMap<String, Auth>,
}

impl Secrets {
    /// Takes the confidential parts out of an assignment.
    #[must_use]
    pub fn take(assignment: &mut v1::Assignment) -> Self {
        let logins = std::mem::take(&mut assignment.logins).into_iter();
        Self {
            values: SecretValues(std::mem::take(&mut assignment.secrets)),
            errors: std::mem::take(&mut assignment.secret_errors),
            logins: logins
                .map(|(host, v1::Auth { username, password })| (host, Auth { username, password }))
                .collect(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAlloc {
    pub spec: Arc<Spec>,
    pub has_ended: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Start(AllocId, Box<Spec>),
    Update(AllocId, Box<Spec>),
    /// Stop an allocation. Holds the shutdown delay for a group that sets none.
    Stop(AllocId, Duration),
    /// Stop an allocation without any delay, stop signal or poststop task.
    Kill(AllocId),
    /// The servers have recorded the final status. Remove the allocation after its log retention.
    Release(AllocId),
    /// Report an allocation that does not exist on this node as stopped, because the servers are waiting for
    /// it to stop.
    ReportAbsent(AllocId),
    /// Report the allocation as failed, because this version of the agent cannot decode its spec.
    ReportUnreadable(AllocId, BadMessage),
    /// The servers assigned this ID to a different slot. Log the conflict and leave the local allocation
    /// unchanged.
    KeepConflicting(AllocId),
}

impl AssignmentUpdate {
    /// Returns whether this message is the last part of a complete set. After a reboot, the agent starts no
    /// task until it has received a complete set.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.base.is_none() && !self.more
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Perform the actions, then store the position as the newest one and its revision as the base for
    /// increments.
    Apply(Vec<Action>),
    /// The message was already applied.
    Duplicate,
    /// The message has the wrong base or an outdated position. Request a complete set.
    Resync,
    /// The message is from a different cluster epoch than the one accepted at registration.
    Ignore,
}

/// Decides how an assignment message affects the local allocations.
///
/// `newest` is the newest position that the agent has seen, and persists across restarts. `base` is the
/// revision of the last message applied in this session, or `None` before the first one.
#[must_use]
pub fn decide(
    newest: Position,
    base: Option<Revision>,
    local: &BTreeMap<AllocId, LocalAlloc>,
    update: AssignmentUpdate,
) -> Decision {
    if update.position.cluster_epoch != newest.cluster_epoch {
        return Decision::Ignore;
    }
    if let Some(builds_on) = update.base {
        if base.is_some_and(|base| update.position.revision <= base) {
            return Decision::Duplicate;
        }
        if base != Some(builds_on) {
            return Decision::Resync;
        }
    }
    if !update.position.is_not_older_than(newest) {
        return Decision::Resync;
    }
    let action = |(id, status)| action_for(id, status, local.get(&id), update.released.contains(&id));
    let mut actions: Vec<Action> = update.desired.into_iter().filter_map(action).collect();
    let may_release = |id: &&AllocId| local.get(*id).is_some_and(|local| local.has_ended);
    actions.extend(update.released.iter().filter(may_release).map(|id| Action::Release(*id)));
    Decision::Apply(actions)
}

fn action_for(
    id: AllocId,
    status: DesiredStatus,
    local: Option<&LocalAlloc>,
    is_released: bool,
) -> Option<Action> {
    match (status, local) {
        // The allocation is already terminal. The assignment was sent before the servers received its final
        // status.
        (_, None) if is_released => None,
        (DesiredStatus::Run(spec), None) => Some(Action::Start(id, spec)),
        (DesiredStatus::Run(spec), Some(local)) if !local.spec.same_slot(&spec) => {
            Some(Action::KeepConflicting(id))
        }
        (DesiredStatus::Run(mut spec), Some(local)) => {
            // An assignment has no ports, and that is not a change.
            spec.ports.clone_from(&local.spec.ports);
            (!local.has_ended && *local.spec != *spec).then_some(Action::Update(id, spec))
        }
        (DesiredStatus::Stop(_) | DesiredStatus::Superseded, None) => Some(Action::ReportAbsent(id)),
        (DesiredStatus::Superseded, Some(local)) => (!local.has_ended).then_some(Action::Kill(id)),
        (DesiredStatus::Stop(delay), Some(local)) => (!local.has_ended).then_some(Action::Stop(id, delay)),
        (DesiredStatus::Unreadable(error), None) => Some(Action::ReportUnreadable(id, error)),
        (DesiredStatus::Unreadable(_), Some(_)) => None,
    }
}

/// Decodes a complete set. An invalid assignment becomes [`DesiredStatus::Unreadable`] and does not affect
/// the others.
///
/// # Errors
/// [`BadMessage`] if the position is missing.
pub fn complete_from_wire(set: v1::CompleteSet) -> Result<AssignmentUpdate, BadMessage> {
    let whole = update_from_wire(set.position, None, set.assignments, set.released)?;
    Ok(AssignmentUpdate { more: set.more, ..whole })
}

/// Decodes an increment in the same way as [`complete_from_wire`].
///
/// # Errors
/// [`BadMessage`] if the position is missing.
pub fn increment_from_wire(increment: v1::Increment) -> Result<AssignmentUpdate, BadMessage> {
    let base = Some(Revision(increment.base));
    update_from_wire(increment.position, base, increment.assignments, increment.released)
}

fn update_from_wire(
    position: Option<v1::Position>,
    base: Option<Revision>,
    mut assignments: Vec<v1::Assignment>,
    released: Vec<u64>,
) -> Result<AssignmentUpdate, BadMessage> {
    let secrets = assignments.iter_mut().map(|item| (AllocId(item.alloc_id), Secrets::take(item)));
    let secrets = secrets.filter(|(_, secrets)| *secrets != Secrets::default()).collect();
    let status = |assignment: v1::Assignment| match v1::DesiredStatus::try_from(assignment.desired_status) {
        Ok(v1::DesiredStatus::Stop) if assignment.is_superseded => DesiredStatus::Superseded,
        Ok(v1::DesiredStatus::Stop) => {
            DesiredStatus::Stop(Duration::from_millis(assignment.default_shutdown_delay_ms))
        }
        Ok(v1::DesiredStatus::Run) => {
            let spec = assignment.spec.ok_or(BadMessage { field: "spec" }).and_then(spec::from_wire);
            spec.map(Box::new).map_or_else(DesiredStatus::Unreadable, DesiredStatus::Run)
        }
        _ => DesiredStatus::Unreadable(BadMessage { field: "order" }),
    };
    Ok(AssignmentUpdate {
        position: position_from_wire(position)?,
        base,
        more: false,
        secrets,
        desired: assignments.into_iter().map(|item| (AllocId(item.alloc_id), status(item))).collect(),
        released: released.into_iter().map(AllocId).collect(),
    })
}

/// # Errors
/// [`BadMessage`] if the position is missing or its cluster epoch is zero.
pub fn position_from_wire(position: Option<v1::Position>) -> Result<Position, BadMessage> {
    let position = position.filter(|at| at.cluster_epoch != 0).ok_or(BadMessage { field: "position" })?;
    Ok(Position {
        cluster_epoch: ClusterEpoch(position.cluster_epoch),
        leader_epoch: Revision(position.leader_epoch),
        revision: Revision(position.revision),
    })
}

#[must_use]
pub fn position_to_wire(position: Position) -> v1::Position {
    v1::Position {
        cluster_epoch: position.cluster_epoch.0,
        leader_epoch: position.leader_epoch.0,
        revision: position.revision.0,
    }
}

#[cfg(test)]
mod tests;
