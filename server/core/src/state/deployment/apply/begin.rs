//! Creates the deployment of a new version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::ids::{JobVersion, Revision};
use proto::model::Group;

use crate::state::deployment::{is_same_spec, steps_of};
use crate::state::secrets::is_same_program;
use crate::state::{Alloc, Deployment, GroupDeployment, JobRecord, Phase, State, VersionRecord};

/// The command that creates a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state) enum Origin {
    Submit,
    /// Only a count changes, so an unfinished or failed deployment carries over unchanged.
    Scale,
    /// A user restores a stable version.
    Revert,
    /// The current deployment has failed.
    Rollback,
    /// A secret changes and its older values are destroyed, so a rollback of that change is pointless.
    RevokedSecret,
}

impl State {
    /// Returns the deployment for `next`, which is about to become the current version of `record`.
    pub(in crate::state) fn begin_deployment(
        &self,
        record: &JobRecord,
        next: &VersionRecord,
        origin: Origin,
    ) -> Deployment {
        let previous = record.current();
        if origin == Origin::Scale && !previous.deployment.is_successful() {
            return previous.deployment.after_scaling(self.now);
        }
        let mut deployment = next.deployment.clone();
        deployment.rollback_of = (origin == Origin::Rollback).then_some(previous.version);
        let Some(base) = self.base_version(record).filter(|_| !record.stopped) else { return deployment };
        deployment.previous_counts = record.settled_counts();
        let is_restart = origin == Origin::Rollback
            || is_same_spec(&base.job, &next.job)
            || (origin == Origin::RevokedSecret && is_same_program(&base.job, &next.job));
        let fallback = (!is_restart).then_some(base);
        deployment.has_written_data =
            !is_same_spec(&base.job, &previous.job) && self.has_written_data(record);
        let services = || next.job.groups.iter().filter(|(_, spec)| !spec.kind.is_batch());
        let occupants_of =
            |name| self.active_allocs(record, name).filter(|it| it.is_occupant()).collect::<Vec<&Alloc>>();
        let fallback_of = |name: &str, spec: &Group| {
            fallback.filter(|old| old.job.groups.get(name).is_some_and(|it| it.kind == spec.kind))
        };
        let canaries_of = |name, spec: &Group| {
            let occupants = occupants_of(name);
            let outdated = occupants.iter().filter(|alloc| alloc.healthy && !next.has_spec_of(alloc)).count();
            // A submission with impossible canaries is refused, but a revert or a new image can still ask for them.
            let is_possible = fallback_of(name, spec).is_some()
                && !record.volumes.has_kept(spec, name)
                && occupants.iter().all(|alloc| alloc.fence.is_none());
            let canaries = spec.update.canary.min(u32::try_from(outdated).unwrap_or(u32::MAX));
            if is_possible && spec.count > 0 { canaries } else { 0 }
        };
        let has_canaries = services().any(|(name, spec)| canaries_of(name, spec) > 0);
        let is_stable_spec = |name: &str| base.spec_version.get(name) == next.spec_version.get(name);
        let is_changed = |name: &str| {
            // After a failure, the group may have no allocation left to replace.
            let is_down = previous.deployment.groups.get(name).is_some_and(|it| it.down_since.is_some());
            let is_outdated = |alloc: &Alloc| alloc.is_occupant() && !next.has_spec_of(alloc);
            !is_stable_spec(name) || is_down || self.active_allocs(record, name).any(is_outdated)
        };
        // A deployment without a health gate waits for all groups anyway, including the untried ones.
        let may_be_gated = fallback.is_some() || services().any(|(name, _)| is_changed(name));

        for (name, spec) in services() {
            // A specification that became stable with a count of 0 may never have run.
            let is_untried = spec.count > 0 && base.job.groups.get(name).is_some_and(|old| old.count == 0);
            if !(is_changed(name) || (is_untried && may_be_gated)) {
                continue;
            }

            let occupants = occupants_of(name);
            let healthy = occupants.iter().filter(|alloc| alloc.healthy).count();
            let mut group = GroupDeployment {
                since: if is_stable_spec(name) { next.revision } else { Revision(0) },
                healthy_at_start: u32::try_from(healthy).unwrap_or(u32::MAX),
                canaries: canaries_of(name, spec),
                ..GroupDeployment::default()
            };
            if let Some(old) = fallback_of(name, spec) {
                // A slot whose data a newer version has opened must not go back to the fallback.
                let keeps_own = deployment.has_written_data && record.writes_to_volume(spec, name);
                group.protect(spec, old.version, &occupants, has_canaries, keeps_own);
                let updated = occupants.iter().filter(|alloc| next.has_spec_of(alloc));
                group.slots.extend(updated.map(|alloc| (alloc.index, None)));
            }
            deployment.groups.insert(name.clone(), group);
            if !deployment.skips_steps {
                let steps = steps_of(&next.job, name).into_iter();
                deployment.groups.extend(steps.map(|step| (step.to_owned(), GroupDeployment::default())));
            }
        }
        if deployment.is_gated() {
            deployment.fallback = fallback.map(|old| old.version);
            deployment.phase = deployment.running_phase();
        }
        if origin == Origin::Rollback {
            inherit_downtime(&mut deployment.groups, &previous.deployment.groups);
        }
        deployment
    }

    /// Returns the last stable version, or else the version that was running healthily.
    fn base_version<'r>(&self, record: &'r JobRecord) -> Option<&'r Arc<VersionRecord>> {
        let healthy = || {
            let serving =
                self.live_allocs(record).filter(|it| it.is_active() && it.is_occupant() && it.healthy);
            let is_service = |alloc: &&Alloc| record.spec_of(alloc).is_some_and(|spec| !spec.kind.is_batch());
            let is_rejected = |version: &JobVersion| {
                let deployment = record.version(*version).map(|it| &it.deployment);
                deployment.is_some_and(Deployment::is_rejected)
            };
            let versions = serving.filter(is_service).map(|alloc| alloc.version);
            let oldest = versions.filter(|it| !is_rejected(it)).min();
            oldest.filter(|it| record.version(*it).is_some_and(|version| has_passed_steps(record, version)))
        };
        // During a rollback, the oldest healthy allocations may be those of the failed version.
        let current = record.current();
        let restored = current.deployment.rollback_of.map(|_| current.version);
        let unstable = || record.version(current.deployment.fallback.or(restored).or_else(healthy)?);
        record.last_stable().filter(|stable| !stable.job.is_batch()).or_else(unstable)
    }
}

/// Returns false while a service of `version` still waits for a step. A rollback to that version would skip the
/// step and start the service without it.
fn has_passed_steps(record: &JobRecord, version: &VersionRecord) -> bool {
    let mut services = version.job.groups.iter().filter(|(_, spec)| !spec.kind.is_batch() && spec.count > 0);
    services.all(|(name, _)| {
        record.filled.contains_key(name.as_str())
            || record.group(name).is_some_and(|it| !it.done.is_empty() || !it.failed.is_empty())
            || steps_of(&version.job, name).is_empty()
    })
}

impl GroupDeployment {
    /// Makes `fallback` the version for empty slots, except for those that have nothing to lose now.
    fn protect(
        &mut self,
        spec: &Group,
        fallback: JobVersion,
        occupants: &[&Alloc],
        has_canaries: bool,
        keeps_own: bool,
    ) {
        // A node that is new to a system group may not meet the constraints of the fallback.
        self.refill = (!spec.kind.is_per_node()).then_some(fallback);
        let is_open = !has_canaries || keeps_own;
        for alloc in occupants {
            let version = if keeps_own { alloc.version } else { fallback };
            let version = (alloc.healthy || !is_open).then_some(version);
            if version != self.refill {
                self.slots.insert(alloc.index, version);
            }
        }
        if is_open && !spec.kind.is_per_node() {
            let filled: BTreeSet<u32> = occupants.iter().map(|alloc| alloc.index).collect();
            let missing = (spec.count as usize).saturating_sub(filled.len());
            self.slots
                .extend((0..).filter(|index| !filled.contains(index)).take(missing).map(|it| (it, None)));
        }
    }
}

/// Lets a rollback report the downtime of the whole incident.
fn inherit_downtime(
    groups: &mut BTreeMap<String, GroupDeployment>,
    failed: &BTreeMap<String, GroupDeployment>,
) {
    for (group, before) in groups.iter_mut().filter_map(|(name, group)| Some((group, failed.get(name)?))) {
        (group.downtime, group.down_since) = (before.downtime, before.down_since);
        group.healthy_at_start = before.healthy_at_start;
    }
}

impl Deployment {
    /// Returns this unfinished deployment as that of a version which changes only a count.
    fn after_scaling(&self, now: proto::time::Timestamp) -> Self {
        if self.is_gated() || !self.may_succeed() {
            return self.clone();
        }

        // The new count may remove the cause of a failure or a wait.
        Self { phase: Phase::Ungated, resumed_at: now, progress_at: now, ended_at: None, ..self.clone() }
    }

    /// Returns the deployment of a version that has nothing to protect. A batch job is stable at once.
    pub(in crate::state) fn first(is_batch: bool, now: proto::time::Timestamp) -> Self {
        if is_batch {
            Self { phase: Phase::Successful, ended_at: Some(now), ..Self::new(now) }
        } else {
            Self::new(now)
        }
    }
}
