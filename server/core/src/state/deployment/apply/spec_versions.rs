//! Decides which groups a new version replaces, by giving each group its spec version.

use std::collections::{BTreeMap, BTreeSet};

use jobspec::expr::{NodeAttributes, Path, allows};
use proto::ids::JobVersion;
use proto::model::{Desired, Group, Job, Placement};

use crate::state::deployment::steps_of;
use crate::state::{Alloc, JobRecord, State, VersionRecord};

impl State {
    /// Returns the spec version of each group of `job`, which is about to become the next version of `record`.
    pub(in crate::state) fn spec_versions(
        &self,
        record: &JobRecord,
        job: &Job,
    ) -> BTreeMap<String, JobVersion> {
        let (previous, next) = (record.current(), record.current().version.next());
        let spec_version = |name: &String| {
            let reused = || self.reusable(record, job, name);
            (name.clone(), self.compatible(record, previous, job, name).or_else(reused).unwrap_or(next))
        };
        let mut versions: BTreeMap<String, JobVersion> = job.groups.keys().map(spec_version).collect();
        let is_replaced = |name: &&String| versions.get(*name) != previous.spec_version.get(*name);
        let services = job.groups.iter().filter(|(_, group)| !group.kind.is_batch()).map(|(name, _)| name);
        let steps: BTreeSet<&str> =
            services.filter(is_replaced).flat_map(|name| steps_of(job, name)).collect();
        versions.extend(steps.into_iter().map(|step| (step.to_owned(), next)));
        versions
    }

    /// Returns the older spec version that saves the most allocations from being replaced, or else that of the
    /// last stable version, if the group could be updated in place from it.
    fn reusable(&self, record: &JobRecord, job: &Job, name: &str) -> Option<JobVersion> {
        let live: Vec<&Alloc> = self.live_allocs(record).filter(|alloc| *alloc.group == *name).collect();
        let mut running: BTreeMap<JobVersion, usize> = BTreeMap::new();
        running.extend(record.last_stable().map(|stable| (stable.version, 0)));
        for alloc in live.iter().filter(|alloc| alloc.desired == Desired::Run && alloc.is_occupant()) {
            *running.entry(alloc.version).or_default() += 1;
        }
        // The slots of a system group may have been reassigned since these allocations were placed.
        let is_system = job.groups.get(name).filter(|group| !group.kind.is_batch())?.kind.is_per_node();
        let has_slot = |alloc: &&Alloc| {
            record.group(name).is_some_and(|group| group.node_slots.slot_of(alloc.node) == Some(alloc.index))
        };
        let candidate = |(version, count): (JobVersion, usize)| {
            let spec_version = self.compatible(record, record.version(version)?, job, name)?;
            let mut same = live.iter().copied().filter(|alloc| alloc.spec_version == spec_version);
            (!is_system || same.all(|alloc| has_slot(&alloc))).then_some((count, spec_version))
        };
        running.into_iter().filter_map(candidate).max().map(|(_, spec_version)| spec_version)
    }

    /// Returns the group's spec version in `older`, if its allocations can be updated to `job` in place.
    fn compatible(
        &self,
        record: &JobRecord,
        older: &VersionRecord,
        job: &Job,
        name: &str,
    ) -> Option<JobVersion> {
        let (mut old, new) = (older.job.groups.get(name)?.as_ref().clone(), job.groups.get(name)?);
        let allocs =
            self.live_allocs(record).filter(|alloc| *alloc.group == *name && older.has_spec_of(alloc));

        // As in Nomad, new constraints replace no service that already meets them.
        if older.deployment.is_successful() && !new.kind.is_batch() && allocs.clone().any(Alloc::is_active) {
            old.placement.constraints.clone_from(&new.placement.constraints);
            old.placement.node.clone_from(&new.placement.node);

            // A replacement would return to the node with its data, whatever the group prefers.
            let cannot_move = allocs.clone().all(|alloc| record.bound_node(name, alloc.index).is_some());
            if cannot_move && self.are_distinct(&new.placement, allocs.clone()) {
                old.placement.clone_from(&new.placement);
            }
        }
        let may_stay = |alloc: &Alloc| {
            record.spec_of(alloc).is_none_or(|spec| spec.placement == new.placement)
                || self.nodes.get(&alloc.node).is_some_and(|node| allows(&new.placement, &node.identity))
        };

        let is_risky = adds_probe(&old, new) || moves_service(job, name, &old, new);
        let is_in_place = older.job.meta == job.meta && old.can_update_in_place(new) && !is_risky;
        older.spec_version.get(name).copied().filter(|_| is_in_place && allocs.clone().all(may_stay))
    }

    /// Returns whether the nodes of these allocations meet `distinct`.
    fn are_distinct<'a>(&self, placement: &Placement, mut allocs: impl Iterator<Item = &'a Alloc>) -> bool {
        let Some(attribute) = &placement.distinct else { return true };
        let value_of = |alloc: &Alloc| {
            let path: Path = attribute.parse().ok()?;
            NodeAttributes::new(&self.nodes.get(&alloc.node)?.identity).value(&path)
        };

        let mut seen = BTreeSet::new();
        allocs.all(|alloc| value_of(alloc).is_some_and(|value| seen.insert(value)))
    }
}

/// Returns whether `new` replaces a registration of `old` with a different one. A registry may refuse that one,
/// and an update in place would by then have deregistered all allocations.
fn moves_service(job: &Job, name: &str, old: &Group, new: &Group) -> bool {
    let registrations = |group: &Group| -> Vec<_> {
        let name_of = |service| group.service_name(&job.key, name, service);
        let services = group.services.iter();
        services.map(|it| (name_of(it), it.port.clone(), it.address, it.register_in.clone())).collect()
    };
    let (old, new) = (registrations(old), registrations(new));
    old.iter().any(|it| !new.contains(it)) && new.iter().any(|it| !old.contains(it))
}

/// Returns whether `new` probes something that `old` does not. A wrong probe that was applied in place would
/// make all allocations unhealthy at once.
fn adds_probe(old: &Group, new: &Group) -> bool {
    new.services.iter().any(|service| {
        let same = old.services.iter().filter(|it| (&it.task, &it.port) == (&service.task, &service.port));
        let known: Vec<_> = same.flat_map(|it| &it.checks).map(|check| &check.probe).collect();
        service.checks.iter().any(|check| !known.contains(&&check.probe))
    })
}
