//! The invariants that hold after every command. The tests and the simulation check them after each step.

use std::collections::BTreeSet;
use std::fmt;

use proto::catalog::{GroupKey, Selector};
use proto::ids::{AllocId, NodeId};
use proto::model::{Desired, Group, Port, Resources, RunStatus};

use super::networking::addresses::needs;
use super::nodes::store::row;
use super::{Alloc, Dependents, JobRecord, NodeRecord, Role, State};

/// The description of a violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation(pub String);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl State {
    /// Checks all invariants and returns the violations. Scans the whole state.
    #[must_use]
    pub fn check(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        for (id, node) in self.nodes.iter() {
            self.check_node(*id, node, &mut violations);
        }
        for (key, job) in self.jobs.iter() {
            self.check_job(job, &mut violations);
            ensure(&mut violations, self.job_uids.get(key).is_some(), || format!("job {key} has no UID"));
        }
        ensure(
            &mut violations,
            self.job_indexes.system.iter().all(|key| self.jobs.get(key).is_some()),
            || "the system job index lists a job that does not exist".to_owned(),
        );
        ensure(&mut violations, self.audit.is_consistent(), || {
            "the audit quotas are inconsistent".to_owned()
        });
        let is_overused = self
            .credentials
            .join_tokens
            .values()
            .any(|token| token.uses.is_some_and(|uses| token.used > uses));
        ensure(&mut violations, !is_overused, || "a join token was used too often".to_owned());
        let mut dependents = Dependents::default();
        self.jobs.iter().for_each(|(_, job)| dependents.replace(None, Some(&job.current().job)));
        ensure(&mut violations, dependents == self.job_indexes.dependents, || {
            format!("the dependency index is inconsistent: {:?}", self.job_indexes.dependents)
        });
        for (id, alloc) in self.allocs.iter() {
            self.check_alloc(id, alloc, &mut violations);
        }
        for (since, id) in &self.stabilizing {
            let is_stabilizing = self
                .allocs
                .get(*id)
                .is_some_and(|alloc| alloc.passing_since == Some(*since) && !alloc.healthy);
            ensure(&mut violations, is_stabilizing, || {
                format!("{id} is wrongly listed as stabilizing since {since}")
            });
        }
        let due = self.jobs.iter().filter_map(|(key, job)| Some((job.runs.cursor?.due()?, key.clone())));
        ensure(&mut violations, self.job_indexes.due_schedules == due.collect(), || {
            "the schedule index is inconsistent".to_owned()
        });
        self.check_secrets(&mut violations);
        violations.extend(self.check_addresses());
        let current = || self.credentials.tokens.values().filter(|token| !token.is_replaced);
        let names: BTreeSet<_> = current().map(|token| &token.spec.name).collect();
        ensure(&mut violations, names.len() == current().count(), || {
            "two tokens have the same name".to_owned()
        });
        violations.into_iter().map(Violation).collect()
    }

    /// I1: the node is not overcommitted, and its usage totals equal the sums over its allocations.
    fn check_node(&self, id: NodeId, node: &NodeRecord, violations: &mut Vec<String>) {
        let mut sum =
            node.orphans.values().map(|it| it.resources).fold(Resources::default(), Resources::plus);
        let (mut ports, mut fixed) = (Vec::new(), Vec::<(Port, &Alloc)>::new());
        for alloc in
            node.allocs.iter().filter_map(|id| self.allocs.get(*id)).filter(|alloc| alloc.holds_resources)
        {
            sum = sum.plus(alloc.resources);
            ports.extend(alloc.ports.iter().map(|(_, port)| *port));
            // The servers do not choose dynamic ports, so only static ones are certain to differ.
            let spec = self.jobs.get(&alloc.job).and_then(|record| record.spec_of(alloc));
            for port in alloc.ports.iter().filter_map(|(name, _)| spec?.reserved_port(name)) {
                // A replacement on hold may reserve more protocols or addresses than the allocation it waits for.
                let waits_for = |old: &Alloc| !alloc.is_occupant() && alloc.previous == Some(old.id);
                let duplicate =
                    fixed.iter().find(|(held, old)| held.conflicts_with(&port) && !waits_for(old));
                let duplicate = duplicate.map(|(_, other)| other.id);
                ensure(violations, duplicate.is_none(), || {
                    format!("I1: {port:?} of node {id} is assigned to both {} and {duplicate:?}", alloc.id)
                });
                fixed.push((port, alloc));
            }
        }
        let counted = node
            .allocs
            .iter()
            .filter_map(|id| self.allocs.get(*id))
            .filter(|alloc| alloc.holds_resources)
            .count();
        ensure(violations, counted == node.alloc_count, || {
            format!("node {id} has an allocation count of {}, expected {counted}", node.alloc_count)
        });
        ensure(violations, sum == node.used, || {
            format!("I1: node {id} records a usage of {:?}, but its allocations use {sum:?}", node.used)
        });
        ports.sort_unstable();
        ensure(violations, node.ports.iter().eq(ports), || {
            format!("I1: the port table of node {id} is inconsistent")
        });
        ensure(violations, self.nodes.is_draining(id) == node.is_draining(), || {
            format!("the index of draining nodes is inconsistent for node {id}")
        });
        let seen = self.nodes.table().index_of(id).map(|row_index| self.nodes.table().row(row_index));
        ensure(violations, seen == Some(row(node)), || {
            format!("the node table has the stale row {seen:?} for node {id}")
        });
        // Usage may exceed capacity only if it already did when the node registered.
        let limit = node.identity.capacity.max_each(node.usage_at_register);
        ensure(violations, node.used.fits(limit), || {
            format!("I1: node {id} is over-committed: {:?} of {:?}", node.used, node.identity.capacity)
        });
    }

    /// I2: a slot has at most one occupant that is not lost, and at most one replacement.
    fn check_job(&self, job: &JobRecord, violations: &mut Vec<String>) {
        let (mut slots, mut replacements) = (BTreeSet::new(), 0);
        for id in &job.live {
            let Some(alloc) = self.allocs.get(*id) else {
                violations.push(format!("job {} lists {id}, which does not exist", job.key));
                continue;
            };
            ensure(violations, !alloc.is_terminal(), || format!("{id} is terminal but listed as live"));
            let fills = alloc.is_occupant() && !alloc.lost;
            ensure(violations, !fills || slots.insert((alloc.group.clone(), alloc.index)), || {
                format!("I2: slot {} is filled twice, also by {id}", alloc.name())
            });
            ensure(violations, (job.occupant_of(&alloc.group, alloc.index) == Some(*id)) == fills, || {
                format!("the index of filled slots is inconsistent for {}", alloc.name())
            });
            let replaces = alloc.replacement().is_some();
            replacements += usize::from(replaces);
            let is_listed = job.replacement_of(&alloc.group, alloc.index) == Some(*id);
            ensure(violations, is_listed == replaces && (!replaces || alloc.is_active()), || {
                format!("I2: the replacement {id} of slot {} is inconsistent", alloc.name())
            });
            ensure(violations, alloc.role != Role::Leaving || alloc.desired != Desired::Run, || {
                format!("I2: {id} has left slot {}, but is not stopping", alloc.name())
            });
        }
        ensure(violations, job.filled.values().map(imbl::OrdMap::len).sum::<usize>() == slots.len(), || {
            format!("job {} lists empty slots as filled", job.key)
        });
        ensure(
            violations,
            job.replacements.values().map(imbl::OrdMap::len).sum::<usize>() == replacements,
            || format!("job {} lists replacements that have no allocation", job.key),
        );
        let deployment = &job.current().deployment;
        ensure(violations, deployment.referenced_versions().all(|it| job.version(it).is_some()), || {
            format!("the deployment of job {} needs a version that is no longer stored", job.key)
        });
        let is_known = |id| job.live.contains(id) || job.terminal.contains(id);
        ensure(violations, job.exits.keys().all(is_known), || {
            format!("job {} keeps the exits of a removed allocation", job.key)
        });
        self.check_system_groups(job, violations);
        self.check_volume_bindings(job, violations);
        self.check_colocation(job, violations);
        self.check_runs(job, violations);
        for id in &job.terminal {
            ensure(violations, self.allocs.get(*id).is_some_and(Alloc::is_terminal), || {
                format!("{id} is wrongly listed as terminal")
            });
        }
    }

    /// Checks that no scheduled time has two records, and that no run is forgotten.
    fn check_runs(&self, job: &JobRecord, violations: &mut Vec<String>) {
        let (runs, spec, mut times) = (&job.runs, &job.current().job, BTreeSet::new());
        ensure(violations, runs.cursor.is_some() == (spec.schedule.is_some() && !job.stopped), || {
            format!("the cursor of job {} does not match its schedule", job.key)
        });
        // A user can repeat earlier times by starting the job again after the clock was set back.
        let current = runs.iter().filter(|run| runs.cursor.is_some() && run.id > runs.last_id_before_cursor);
        for at in current.filter_map(|run| run.scheduled_at) {
            ensure(violations, times.insert(at), || format!("job {} has two records for {at}", job.key));
        }
        let is_below_limit = runs.admitted().count() < spec.run_limit() as usize;
        for open in runs.open.values() {
            let alloc = open.run.alloc.and_then(|id| self.allocs.get(id)).filter(|it| !it.is_terminal());
            let is_consistent = match open.run.status {
                RunStatus::Pending | RunStatus::Running if open.is_unreachable => {
                    let is_lost_in_slot = alloc.is_some_and(|it| it.lost && Some(it.index) == open.slot);
                    is_lost_in_slot && self.run_given_up_at(open).is_some() && !job.stopped
                }
                _ if open.is_unreachable => false,
                RunStatus::Queued => open.slot.is_none() && !is_below_limit && !job.stopped,
                RunStatus::Pending => {
                    open.slot.is_some() && (!job.stopped || alloc.is_some_and(|it| !it.lost))
                }
                RunStatus::Running => alloc.is_some_and(|it| !it.lost && Some(it.index) == open.slot),
                RunStatus::Lost => alloc.is_some_and(|it| it.lost),
                _ => false,
            };
            ensure(violations, is_consistent, || {
                format!("job {} has an inconsistent run: {open:?}", job.key)
            });
        }
    }

    /// Checks that every volume binding names a known node, and that allocations with local volumes run on
    /// their bound node.
    fn check_volume_bindings(&self, job: &JobRecord, violations: &mut Vec<String>) {
        for (group, index, bound_node) in job.volumes.iter() {
            ensure(violations, self.nodes.get(&bound_node).is_some(), || {
                format!(
                    "the volumes of {}.{group}.{index} are bound to {bound_node}, which does not exist",
                    job.key.name
                )
            });
        }
        let live = job.live.iter().filter_map(|id| self.allocs.get(*id)).filter(|alloc| self.has_data(alloc));
        for alloc in live {
            let bound_node = job.volumes.get(&alloc.group, job.data_slot(alloc.index));
            ensure(violations, bound_node == Some(alloc.node), || {
                format!(
                    "{} runs on {}, but its volumes are bound to {bound_node:?}",
                    alloc.name(),
                    alloc.node
                )
            });
        }
    }

    /// Checks that a colocated job is on one node, which is the job's node unless all allocations are stopping.
    fn check_colocation(&self, job: &JobRecord, violations: &mut Vec<String>) {
        let colocate = job.current().job.colocate;
        let is_listed = self.job_indexes.colocated.contains(job.key.as_ref());
        ensure(violations, is_listed == colocate && (colocate || job.node.is_none()), || {
            format!("the colocation of job {} is inconsistent", job.key)
        });

        let is_bound = job.volumes.iter().any(|(group, index, _)| job.bound_node(group, index).is_some());
        ensure(violations, !(colocate || is_bound) || self.job_indexes.bindable.contains(&*job.key), || {
            format!("job {} is tied to a node, but missing from the index", job.key)
        });

        let active = self.colocated_allocs(job).filter(|alloc| alloc.is_active());
        let nodes: BTreeSet<Option<NodeId>> =
            self.colocated_allocs(job).map(|it| Some(it.node)).chain(active.map(|_| job.node)).collect();
        ensure(violations, nodes.len() <= 1, || format!("colocated job {} is split over {nodes:?}", job.key));
    }

    /// Checks the system job index, and that each system allocation is in the slot assigned to its node.
    fn check_system_groups(&self, job: &JobRecord, violations: &mut Vec<String>) {
        let current = job.current();
        let is_system = |group: &Group| group.kind.is_per_node();
        let listed = self.job_indexes.system.contains(job.key.as_ref());
        ensure(violations, listed == current.job.groups.values().any(|group| is_system(group)), || {
            format!("the system job index is inconsistent for {}", job.key)
        });
        let live = job
            .live
            .iter()
            .filter_map(|id| self.allocs.get(*id))
            .filter(|alloc| !alloc.lost && alloc.is_occupant());
        let up_to_date =
            live.filter(|alloc| current.spec_version.get(&*alloc.group) == Some(&alloc.spec_version));
        let system_allocs = up_to_date
            .filter(|alloc| current.job.groups.get(&*alloc.group).is_some_and(|group| is_system(group)));
        for alloc in system_allocs {
            let slot = job.group(&alloc.group).and_then(|group| group.node_slots.slot_of(alloc.node));
            ensure(violations, slot == Some(alloc.index), || {
                format!("{} is on node {}, whose slot is {slot:?}", alloc.name(), alloc.node)
            });
        }
    }

    fn check_alloc(&self, id: AllocId, alloc: &Alloc, violations: &mut Vec<String>) {
        ensure(violations, id.0 < self.next_id, || format!("{id} is not below next_id {}", self.next_id));
        let listed = self
            .jobs
            .get(alloc.job.as_ref())
            .is_some_and(|job| job.live.contains(&id) || job.terminal.contains(&id));
        ensure(violations, listed, || format!("{id} is not listed by its job"));
        let placed = self.nodes.get(&alloc.node).is_some_and(|node| node.allocs.contains(&id));
        ensure(violations, placed, || format!("{id} is not listed by its node"));
        ensure(violations, !(alloc.holds_resources && alloc.is_terminal()), || {
            format!("{id} is terminal but holds resources")
        });
        ensure(violations, alloc.holds_resources || alloc.is_terminal() || alloc.lost, || {
            format!("{id} is live but holds no resources")
        });
        ensure(violations, alloc.passing_since.is_none() || alloc.running_since.is_some(), || {
            format!("{id} passes its checks but is not running")
        });
        let stabilizing = alloc.passing_since.filter(|_| !alloc.healthy && !alloc.is_terminal());
        ensure(violations, stabilizing.is_none_or(|since| self.stabilizing.contains(&(since, id))), || {
            format!("I4: {id} passes its checks but is neither healthy nor listed as stabilizing")
        });
        let known = self.jobs.get(alloc.job.as_ref()).and_then(|job| job.version(alloc.version));
        ensure(violations, alloc.is_terminal() || alloc.lost || known.is_some(), || {
            format!("{id} runs a job version that is no longer stored")
        });
    }

    /// Returns the violated invariants of the addresses.
    fn check_addresses(&self) -> Vec<String> {
        let (mut violations, mut rebuilt) = (Vec::new(), self.addresses.clone());
        if !rebuilt.reindex(self.settings.service_range) || rebuilt != self.addresses {
            violations.push("an address is assigned twice, outside the range, or wrongly indexed".to_owned());
        }
        let needs = self.jobs.iter().flat_map(|(_, record)| needs(&record.current().job));
        let lacking = needs.filter(|(group, count)| self.addresses.missing(group, *count) > 0);
        violations.extend(
            lacking.map(|(group, _)| format!("{} lacks an address", group.host_name(Selector::Group))),
        );
        let leaked = self.addresses.groups.keys().filter(|GroupKey { job, .. }| {
            self.jobs.get(job).is_some() == self.addresses.removed_jobs.contains(job)
        });
        violations.extend(
            leaked.map(|group| format!("the address of {} has no job", group.host_name(Selector::Group))),
        );
        violations
    }

    /// Checks that the data key exists, and that every pin that may still be placed has a value.
    fn check_secrets(&self, violations: &mut Vec<String>) {
        if self.secrets.key.is_none() && self.secrets.all.values().any(|secret| secret.digest.is_some()) {
            violations.push("secrets exist without a data key".to_owned());
        }
        for (key, record) in self.jobs.iter() {
            for (name, pin) in self.needed_pins(record) {
                let secret = self.secrets.get(&key.namespace, name);
                if !secret.is_some_and(|it| it.digest.is_none() || it.resolve(pin).is_some()) {
                    violations.push(format!("job {key} pins version {pin} of the missing secret {name}"));
                }
            }
        }
    }
}

fn ensure(violations: &mut Vec<String>, holds: bool, message: impl FnOnce() -> String) {
    if !holds {
        violations.push(message());
    }
}
