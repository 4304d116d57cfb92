//! Invariant: a group never has more occupants than its count, or more than one per node for system groups.
//! Lost allocations are not counted. Every other allocation is either stopping or the only replacement of its
//! slot. A replacement needs a cause, and a rollout replaces at most `max_parallel` healthy allocations at a
//! time.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, NodeId};
use proto::model::Desired;
use server_core::state::{Alloc, JobRecord, Kind, Replacement, Role, RolloutReason, Stage, State};

use crate::invariants::{Step, ensure};
use crate::sim::Violation;

const INVARIANT: &str = "group_count";

#[derive(Default)]
pub struct Count {
    /// The allocations that have been healthy since the last plan. The next plan was made after that one, so
    /// the scheduler cannot have seen them as unhealthy.
    pub known_healthy: BTreeSet<AllocId>,
    /// The replacements to which `max_parallel` applies.
    limited: BTreeSet<AllocId>,
}

/// A group name, with a node for system groups.
type Scope = (String, Option<NodeId>);

impl Count {
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        for (_, record) in step.after.jobs.iter() {
            check_roles(step.after, record)?;
            // A returning node may bring back lost allocations. The module `runs` checks the number of runs.
            if !matches!(step.command.kind, Kind::RegisterNode { .. }) && !record.current().job.has_runs() {
                check_growth(step, record)?;
            }
            for new in present(step.after, record) {
                let was_replacement =
                    step.before.allocs.get(new.id).is_some_and(|it| it.replacement().is_some());
                if let Some(replacement) = new.replacement().filter(|_| !was_replacement) {
                    self.check_replacement(step, record, new, replacement)?;
                }
            }
        }
        let is_plan = matches!(step.command.kind, Kind::ApplyPlan(_));
        let healthy = step.after.allocs.iter().filter(|(_, alloc)| alloc.healthy).map(|(id, _)| id);
        self.known_healthy = healthy.filter(|id| is_plan || self.known_healthy.contains(id)).collect();
        Ok(())
    }

    /// Checks a replacement that has just appeared.
    fn check_replacement(
        &mut self,
        step: &Step<'_>,
        record: &JobRecord,
        new: &Alloc,
        Replacement { cause, stage }: Replacement,
    ) -> Result<(), Violation> {
        let peers = || present(step.after, record).filter(|alloc| alloc.group == new.group);
        let old = peers().find(|old| old.is_occupant() && old.index == new.index);
        let has_cause = old.is_some_and(|old| match cause {
            RolloutReason::Drain => step.before.nodes.is_draining(old.node),
            RolloutReason::Deployment => old.spec_version != new.spec_version,
            RolloutReason::Template => old.tasks.iter().any(|task| task.templates_changed),
            RolloutReason::Hang => old.hangs() || step.before.is_cut_off(record, old),
            RolloutReason::Rebalance => record.rebalance.moves.contains_key(&old.id),
        });
        // An original that returns to a flapping node turns its successor into a replacement. That adds no copy.
        let has_returned = matches!(step.command.kind, Kind::RegisterNode { .. });
        if has_returned && cause == RolloutReason::Hang && step.before.allocs.get(new.id).is_some() {
            return Ok(());
        }

        ensure(INVARIANT, has_cause && matches!(step.command.kind, Kind::ApplyPlan(_)), || {
            format!("{} (alloc {}) is a replacement without its cause {cause:?}", new.name(), new.id.0)
        })?;
        let group = &record.current().job.groups[&*new.group];
        let (running, limit) = if stage == Stage::Canary {
            (peers().filter(|alloc| alloc.is_canary()).count(), group.update.canary)
        } else if cause == RolloutReason::Drain || old.is_some_and(|old| self.known_healthy.contains(&old.id))
        {
            self.limited.insert(new.id);
            let same = peers().filter(|alloc| alloc.replacement().is_some_and(|it| it.cause == cause));
            let limit = if matches!(cause, RolloutReason::Drain | RolloutReason::Hang) {
                group.migrate.max_parallel
            } else {
                group.update.max_parallel
            };
            (same.filter(|alloc| self.limited.contains(&alloc.id)).count(), limit)
        } else {
            return Ok(());
        };
        ensure(INVARIANT, running <= limit as usize, || {
            format!("{} is one of {running} replacements for {cause:?}, but the limit is {limit}", new.name())
        })
    }
}

/// Returns the allocations of a job that are neither terminal nor lost.
pub fn present<'s>(state: &'s State, record: &'s JobRecord) -> impl Iterator<Item = &'s Alloc> {
    record.live.iter().filter_map(|id| state.allocs.get(*id)).filter(|alloc| !alloc.lost)
}

fn check_roles(state: &State, record: &JobRecord) -> Result<(), Violation> {
    let mut taken = BTreeSet::new();
    for alloc in present(state, record) {
        let holds = match alloc.role {
            Role::Leaving => alloc.desired != Desired::Run,
            Role::Occupant | Role::Replacement(_) => {
                taken.insert((&alloc.group, alloc.index, alloc.is_occupant()))
            }
        };
        ensure(INVARIANT, holds, || {
            format!(
                "{} (alloc {}) is a surplus allocation with role {:?}",
                alloc.name(),
                alloc.id.0,
                alloc.role
            )
        })?;
    }
    Ok(())
}

fn check_growth(step: &Step<'_>, record: &JobRecord) -> Result<(), Violation> {
    let before = step.before.jobs.get(&record.key).map(|before| occupants(step.before, before, record));
    for (scope, now) in occupants(step.after, record, record) {
        let desired = record.count(&scope.0);
        let previous = before.as_ref().and_then(|before| before.get(&scope)).copied().unwrap_or_default();
        ensure(INVARIANT, now <= desired.max(previous), || {
            format!(
                "{}.{} grew from {previous} to {now}, but the desired count is {desired}",
                record.key, scope.0
            )
        })?;
    }
    Ok(())
}

/// Counts the occupants of each group. Groups that are system groups in `by` are counted per node.
fn occupants(state: &State, record: &JobRecord, by: &JobRecord) -> BTreeMap<Scope, u32> {
    let mut counts = BTreeMap::new();
    let groups = &by.current().job.groups;
    for alloc in present(state, record).filter(|alloc| alloc.is_occupant()) {
        let per_node = groups.get(&*alloc.group).is_some_and(|group| group.kind.is_per_node());
        *counts.entry((alloc.group.to_string(), per_node.then_some(alloc.node))).or_default() += 1;
    }
    counts
}
