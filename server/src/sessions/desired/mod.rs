//! Computes the difference between a node's desired allocations and those already sent to its agent.
//!
//! Omitting an allocation never stops it. Stops and releases are always explicit.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::ids::{AllocId, ClusterEpoch, JobVersion, NodeId};
use proto::model::{AllocStatus, Desired, Group, Job, StopReason};
use proto::time::millis;
use proto::wire::{job, status, v1};
use server_core::state::{Alloc, Role, State, Touched, VersionRecord};

/// Tracks the allocations that an agent has reported and the assignments sent to it in one session.
#[derive(Clone, Debug)]
pub struct DesiredSet {
    node: NodeId,
    cluster_epoch: Option<ClusterEpoch>,
    sent: BTreeMap<AllocId, SentAlloc>,
    reported: BTreeMap<AllocId, ReportedAlloc>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SentAlloc {
    Run {
        version: JobVersion,
        is_occupant: bool,
        is_held: bool,
        is_canary: bool,
        /// The sum of the versions of its secrets, which increases when any of them changes.
        secrets: u64,
        /// Changes when an operator accepts other data.
        data: u64,
        /// Changes with each login to one of its registries.
        logins: u64,
    },
    Stop,
}

#[derive(Clone, Copy, Debug)]
struct ReportedAlloc {
    /// The cluster epoch in which it was placed.
    epoch: Option<ClusterEpoch>,
    is_terminal: bool,
    /// Whether it writes to a volume. Only a registration says so.
    has_data: bool,
}

#[derive(Debug, Default, PartialEq)]
pub struct Delta {
    /// New or changed assignments.
    pub assignments: Vec<v1::Assignment>,
    /// Terminal allocations whose records the agent may delete.
    pub released: Vec<u64>,
}

impl Delta {
    pub fn is_empty(&self) -> bool {
        self.assignments.is_empty() && self.released.is_empty()
    }
}

impl DesiredSet {
    /// Starts tracking a session from the allocations in the agent's registration.
    pub fn new<'a>(
        node: NodeId,
        cluster_epoch: Option<ClusterEpoch>,
        reported: impl IntoIterator<Item = (ClusterEpoch, &'a AllocStatus)>,
    ) -> Self {
        let reported = reported.into_iter().map(|(epoch, status)| {
            let has_data = !status.data.is_empty();
            (
                status.id,
                ReportedAlloc { epoch: Some(epoch), is_terminal: status.state.is_terminal(), has_data },
            )
        });
        Self { node, cluster_epoch, sent: BTreeMap::new(), reported: reported.collect() }
    }

    /// Records a status report. An allocation that is reported as terminal again is released again.
    pub fn record_report(&mut self, id: AllocId, is_terminal: bool) {
        let first = ReportedAlloc { epoch: self.cluster_epoch, is_terminal, has_data: false };
        self.reported.entry(id).or_insert(first).is_terminal = is_terminal;
    }

    /// Returns the number of allocations that the agent has reported and that have not been released.
    pub fn reported_count(&self) -> usize {
        self.reported.len()
    }

    /// Clears the sent assignments, so that the next diff contains the complete set.
    pub fn reset(&mut self) {
        self.sent.clear();
    }

    /// Returns the changes that bring the agent up to date with `state`, and records them as sent.
    pub fn diff(&mut self, state: &State) -> Delta {
        let mut delta = Delta::default();
        let Some(node) = state.nodes.get(&self.node) else { return delta };
        for id in &node.allocs {
            if let Some(alloc) = state.allocs.get(*id) {
                self.diff_alloc(state, alloc, &mut delta);
            }
        }
        let reported: Vec<AllocId> = self.reported.keys().copied().collect();
        reported.into_iter().for_each(|id| self.diff_missing(state, id, &mut delta));
        let reported = &self.reported;
        self.sent.retain(|id, _| node.allocs.contains(id) || reported.contains_key(id));
        delta
    }

    /// Like [`DesiredSet::diff`], but checks only the allocations that changed since the last call.
    pub fn diff_touched(&mut self, state: &State, touched: &Touched) -> Delta {
        let ids = match touched {
            Touched::One(id) => &[*id],
            Touched::Some(ids) => &ids[..],
            Touched::All => return self.diff(state),
        };
        let mut delta = Delta::default();
        let ids: BTreeSet<AllocId> = ids.iter().copied().collect();
        for id in ids {
            match state.allocs.get(id).filter(|alloc| alloc.node == self.node) {
                Some(alloc) => self.diff_alloc(state, alloc, &mut delta),
                None => self.diff_missing(state, id, &mut delta),
            }
        }
        delta
    }

    /// Handles an allocation that the agent reported but that may be missing from the state.
    fn diff_missing(&mut self, state: &State, id: AllocId, delta: &mut Delta) {
        let known = state.allocs.get(id).is_some();
        let is_stop_sent = self.sent.get(&id) == Some(&SentAlloc::Stop);
        match self.reported.get(&id).copied() {
            Some(reported) if reported.epoch.is_some_and(|epoch| state.has_removed(epoch, id)) => {
                if reported.is_terminal {
                    self.release(id, delta)
                } else if reported.has_data {
                    self.kill(id, delta)
                } else {
                    self.stop(id, Duration::ZERO, delta)
                }
            }
            Some(reported) if reported.is_terminal && is_stop_sent && !known => self.release(id, delta),
            Some(_) if state.nodes.get(&self.node).is_some_and(|node| node.orphans_to_stop.contains(&id)) => {
                self.stop(id, Duration::ZERO, delta);
            }
            Some(_) => {}
            None if !known => drop(self.sent.remove(&id)),
            None => {}
        }
    }

    fn diff_alloc(&mut self, state: &State, alloc: &Alloc, delta: &mut Delta) {
        match (alloc.is_terminal(), self.reported.get(&alloc.id)) {
            (true, Some(reported)) if reported.is_terminal => self.release(alloc.id, delta),
            // The state has it as terminal and may have replaced it, but the agent still runs it.
            (true, Some(_)) => self.stop(alloc.id, Duration::ZERO, delta),
            (true, None) => {}
            (false, _) => match alloc.desired {
                Desired::Run if !alloc.lost => self.run(state, alloc, delta),
                Desired::Run => {}
                Desired::Stop(_) if state.is_superseded(alloc) => self.kill(alloc.id, delta),
                Desired::Stop(_) => self.stop(alloc.id, default_shutdown_delay(state, alloc), delta),
            },
        }
    }

    fn run(&mut self, state: &State, alloc: &Alloc, delta: &mut Delta) {
        let secrets = state.secrets_of(alloc).into_iter().filter_map(|(_, version)| Some(version?.version));
        let sent = SentAlloc::Run {
            version: alloc.version,
            is_occupant: alloc.is_occupant(),
            is_held: alloc.is_held(),
            is_canary: alloc.is_canary(),
            secrets: secrets.sum(),
            data: data_checksum(state, alloc),
            logins: login_checksum(state, alloc),
        };
        if self.sent.get(&alloc.id) == Some(&sent) {
            return;
        }
        let Some(spec) = spec(state, alloc) else {
            tracing::error!(alloc = %alloc.id, "cannot send an allocation to its agent because its job version or run is no longer stored");
            return;
        };
        self.sent.insert(alloc.id, sent);
        let desired_status = v1::DesiredStatus::Run.into();
        let (alloc_id, spec) = (alloc.id.0, Some(spec));
        delta.assignments.push(v1::Assignment { alloc_id, desired_status, spec, ..Default::default() });
    }

    fn stop(&mut self, id: AllocId, default_delay: Duration, delta: &mut Delta) {
        if self.sent.insert(id, SentAlloc::Stop) != Some(SentAlloc::Stop) {
            let desired_status = v1::DesiredStatus::Stop.into();
            delta.assignments.push(v1::Assignment {
                alloc_id: id.0,
                desired_status,
                default_shutdown_delay_ms: millis(default_delay),
                ..v1::Assignment::default()
            });
        }
    }

    /// Stops an allocation whose slot has gone on with other data.
    fn kill(&mut self, id: AllocId, delta: &mut Delta) {
        let sent = delta.assignments.len();
        self.stop(id, Duration::ZERO, delta);
        if let Some(stop) = delta.assignments.get_mut(sent) {
            stop.is_superseded = true;
        }
    }

    fn release(&mut self, id: AllocId, delta: &mut Delta) {
        self.reported.remove(&id);
        self.sent.remove(&id);
        delta.released.push(id.0);
    }
}

/// Returns the stops for an agent whose registration as `node` was refused. A clone stops everything, because
/// its original runs the same allocations. Any other agent stops what the servers no longer want.
pub(super) fn stops_for_refused(
    state: &State,
    node: NodeId,
    reported: &[(ClusterEpoch, AllocStatus)],
    is_clone: bool,
) -> Delta {
    let is_unwanted = |alloc: &Alloc| {
        let job = state.jobs.get(alloc.job.as_ref());
        let occupant = job.and_then(|job| job.occupant_of(&alloc.group, alloc.index));
        let is_replaced = alloc.lost && occupant.is_some_and(|other| other != alloc.id);
        let is_stopped =
            alloc.is_terminal() || alloc.desired != Desired::Run || job.is_some_and(|job| job.stopped);
        alloc.node == node && (is_replaced || is_stopped)
    };
    let (mut set, mut delta) = (DesiredSet::new(node, None, []), Delta::default());
    for (epoch, AllocStatus { id, data, .. }) in
        reported.iter().filter(|(_, status)| !status.state.is_terminal())
    {
        let alloc = state.allocs.get(*id).filter(|alloc| alloc.node == node);
        let is_surplus = is_clone || state.has_removed(*epoch, *id);
        let has_moved = |alloc: &Alloc| {
            let bound = state.jobs.get(&alloc.job).and_then(|job| job.bound_node(&alloc.group, alloc.index));
            state.is_superseded(alloc) && (bound.is_some() || is_unwanted(alloc))
        };

        if (is_surplus && !data.is_empty()) || alloc.is_some_and(has_moved) {
            set.kill(*id, &mut delta);
        } else if is_surplus || alloc.is_some_and(is_unwanted) {
            set.stop(*id, Duration::ZERO, &mut delta);
        }
    }
    delta
}

fn login_checksum(state: &State, alloc: &Alloc) -> u64 {
    let logins =
        state.spec_of(alloc).into_iter().flat_map(|spec| state.registry_logins(&alloc.job.namespace, spec));
    // The end of a ciphertext is its authentication tag, which differs for each encryption.
    let tags = logins.filter_map(|(_, login)| login.password.sealed.last_chunk().copied());
    tags.map(u64::from_le_bytes).fold(0, u64::wrapping_add)
}

fn data_checksum(state: &State, alloc: &Alloc) -> u64 {
    let Some((record, spec)) = state.jobs.get(&alloc.job).zip(state.spec_of(alloc)) else { return 0 };
    let ids = state.expected_data(record, &alloc.group, spec, alloc.index, alloc.node);
    ids.values().filter_map(|id| id.mark.or(id.file_system)).fold(0, u64::wrapping_add)
}

/// Builds the spec of an allocation for its agent. Returns `None` if its job version or run is no longer stored.
fn spec(state: &State, alloc: &Alloc) -> Option<v1::AllocSpec> {
    let record = state.jobs.get(alloc.job.as_ref())?;
    let version = record.version(alloc.version)?;
    let group = version.job.groups.get(alloc.group.as_ref())?;
    let run = match alloc.run {
        Some(id) => Some(record.runs.get(id)?),
        None => None,
    };
    // A version that is newer than the run may have added parameters.
    let defaults = default_parameters(&version.job);
    let group = with_canary_tags(group, alloc);
    Some(v1::AllocSpec {
        run: run.map(|run| v1::RunSpec {
            id: run.id,
            scheduled_at_ms: run.scheduled_at.unwrap_or(run.created_at).0,
            parameters: defaults.chain(run.parameters.clone()).collect(),
        }),
        fence_ms: alloc.fence.map_or(0, millis),
        fence_token: alloc.created.0,
        hold: alloc.is_held(),
        ..group_spec(state, version, (&alloc.group, &group), (alloc.index, alloc.node))
    })
}

/// Builds the part of a spec that follows from the job version and the slot.
pub(crate) fn group_spec(
    state: &State,
    version: &VersionRecord,
    (name, group): (&str, &Group),
    (index, node): (u32, proto::ids::NodeId),
) -> v1::AllocSpec {
    let key = &version.job.key;
    let resolved = state.with_borrowed_volumes(&key.namespace, group, node);
    let data = state.jobs.get(key).map(|record| state.expected_data(record, name, group, index, node));
    v1::AllocSpec {
        namespace: key.namespace.clone(),
        job: key.name.clone(),
        version: version.version.0,
        group: name.to_owned(),
        index,
        meta: version.job.meta.clone(),
        spec: Some(job::group_to_wire(resolved.as_ref().unwrap_or(group))),
        data: status::data_to_wire(&data.unwrap_or_default()),
        uid: state.job_uids.get(key).unwrap_or(0),
        dependencies: version.job.dependencies_of(name).into_iter().collect(),
        ..v1::AllocSpec::default()
    }
}

pub(crate) fn default_parameters(job: &Job) -> impl Iterator<Item = (String, String)> {
    job.parameters.iter().flatten().filter_map(|(name, it)| Some((name.clone(), it.default.clone()?)))
}

/// Gives the services of a canary their `canary_tags`.
fn with_canary_tags<'g>(group: &'g Group, alloc: &Alloc) -> Cow<'g, Group> {
    let mut group = Cow::Borrowed(group);
    if alloc.is_canary() {
        let tagged = group.to_mut().services.iter_mut().filter(|service| !service.canary_tags.is_empty());
        tagged.for_each(|service| service.tags = service.canary_tags.clone());
    }
    group
}

/// Returns the delay for a group that sets no `shutdown_delay`. It applies only if other allocations serve in
/// the meantime, because it would otherwise just prolong the outage.
fn default_shutdown_delay(state: &State, alloc: &Alloc) -> Duration {
    let is_surplus = alloc.role == Role::Leaving || alloc.desired == Desired::Stop(StopReason::ScaledDown);
    state.spec_of(alloc).filter(|_| is_surplus).map(Group::default_shutdown_delay).unwrap_or_default()
}

#[cfg(test)]
mod tests;
