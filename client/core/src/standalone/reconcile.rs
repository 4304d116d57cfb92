//! Computes the steps that make the running allocations match the job files.
//!
//! It is level-triggered: the same input gives the same steps, and no steps remain once they are applied.
//! Unchanged allocations are never touched.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::ids::AllocId;
use proto::model::Group;

use super::slots::Slot;
use crate::spec::Spec;

/// An allocation that exists in the supervisor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAlloc {
    pub spec: Arc<Spec>,
    pub has_ended: bool,
    /// Whether the allocation was asked to stop, or ended before this supervisor process started. Its result
    /// then does not count, and its slot is filled again.
    pub is_retired: bool,
}

/// One reconciliation step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Start an allocation for the slot.
    Start(Slot),
    /// Update the allocation in place to the slot's new spec, without restarting its tasks.
    Update(AllocId, Slot),
    Stop(AllocId),
    /// Remove a terminal allocation whose result is no longer needed.
    Release(AllocId),
}

/// Returns the steps to take, with stops before starts.
///
/// An allocation whose spec changed is stopped, and its replacement starts only after it has ended, so a slot
/// never runs twice. Changes to restart, reschedule and log settings are applied in place. An allocation that
/// ended on its own runs again only when its spec changes.
#[must_use]
pub fn steps(desired: &BTreeMap<Slot, Spec>, local: &BTreeMap<AllocId, LocalAlloc>) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut filled = BTreeSet::new();
    for (id, local) in local {
        let slot = Slot::of(&local.spec);
        let desired_spec = desired.get(&slot);
        let is_same = desired_spec.is_some_and(|desired_spec| is_same(desired_spec, &local.spec));
        let may_stay = is_same
            || (!local.has_ended
                && desired_spec.is_some_and(|desired_spec| can_update_in_place(&local.spec, desired_spec)));
        if may_stay && !local.is_retired {
            if !is_same {
                steps.push(Step::Update(*id, slot.clone()));
            }
            filled.insert(slot);
        } else if local.has_ended {
            steps.push(Step::Release(*id));
        } else {
            if !local.is_retired {
                steps.push(Step::Stop(*id));
            }
            filled.insert(slot);
        }
    }
    let open = desired.keys().filter(|slot| !filled.contains(slot));
    steps.extend(open.cloned().map(Step::Start));
    steps
}

/// Returns whether two specs are equal, ignoring assigned ports, job version and group count.
fn is_same(desired_spec: &Spec, local: &Spec) -> bool {
    let group = Group { count: local.group.count, ..desired_spec.group.clone() };
    desired_spec.kind == local.kind && desired_spec.meta == local.meta && group == local.group
}

/// Returns whether a running allocation can be updated in place to the desired spec.
fn can_update_in_place(local: &Spec, desired_spec: &Spec) -> bool {
    desired_spec.kind == local.kind
        && desired_spec.meta == local.meta
        && local.group.can_update_in_place(&desired_spec.group)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proto::ids::JobVersion;
    use proto::model::Job;

    use super::super::slots::slots;
    use super::super::slots::tests::job;
    use super::*;

    fn desired_specs(jobs: &[Job]) -> BTreeMap<Slot, Spec> {
        slots(jobs, JobVersion(2))
    }

    /// Returns one running allocation per slot, with IDs from 1 and an earlier job version.
    fn running(jobs: &[Job]) -> BTreeMap<AllocId, LocalAlloc> {
        let specs = slots(jobs, JobVersion(1)).into_values();
        let local = |mut spec: Spec| {
            spec.ports.insert("http".into(), 20_001);
            LocalAlloc { spec: Arc::new(spec), has_ended: false, is_retired: false }
        };
        (1..).map(AllocId).zip(specs.map(local)).collect()
    }

    fn slot(name: &str) -> Slot {
        Slot::of(desired_specs(&[job(name, 1, "/bin/x")]).values().next().expect("one"))
    }

    #[test]
    fn unchanged_allocations_are_not_touched() {
        let jobs = [job("web", 3, "/bin/web"), job("db", 1, "/bin/db")];
        assert_eq!(steps(&desired_specs(&jobs), &running(&jobs)), []);
    }

    #[test]
    fn changed_and_removed_jobs_stop_and_new_jobs_start() {
        let before = [job("a", 1, "/bin/a"), job("b", 1, "/bin/b"), job("c", 1, "/bin/c")];
        let after = [job("a", 1, "/bin/a"), job("b", 1, "/bin/b2"), job("d", 1, "/bin/d")];
        let steps = steps(&desired_specs(&after), &running(&before));
        assert_eq!(steps, [Step::Stop(AllocId(2)), Step::Stop(AllocId(3)), Step::Start(slot("d"))]);
    }

    #[test]
    fn replacement_starts_after_old_allocation_ends() {
        let after = desired_specs(&[job("b", 1, "/bin/b2")]);
        let mut local = running(&[job("b", 1, "/bin/b")]);
        let item = local.get_mut(&AllocId(1)).expect("one");
        item.is_retired = true;
        assert_eq!(steps(&after, &local), []);
        local.get_mut(&AllocId(1)).expect("one").has_ended = true;
        assert_eq!(steps(&after, &local), [Step::Release(AllocId(1)), Step::Start(slot("b"))]);
    }

    #[test]
    fn restart_policy_is_updated_in_place() {
        let mut after = job("b", 1, "/bin/b");
        after.groups.get_mut("b").expect("there").restart.attempts = None;
        let steps = steps(&desired_specs(&[after]), &running(&[job("b", 1, "/bin/b")]));
        assert_eq!(steps, [Step::Update(AllocId(1), slot("b"))]);
    }

    #[test]
    fn terminal_allocation_reruns_only_when_spec_changes() {
        let same = [job("b", 1, "/bin/b")];
        let mut local = running(&same);
        local.get_mut(&AllocId(1)).expect("one").has_ended = true;
        assert_eq!(steps(&desired_specs(&same), &local), []);
        let mut other = job("b", 1, "/bin/b");
        other.groups.get_mut("b").expect("there").restart.attempts = None;
        assert_eq!(
            steps(&desired_specs(&[other]), &local),
            [Step::Release(AllocId(1)), Step::Start(slot("b"))]
        );
    }

    #[test]
    fn scaling_down_stops_highest_indexes() {
        let steps =
            steps(&desired_specs(&[job("web", 1, "/bin/web")]), &running(&[job("web", 3, "/bin/web")]));
        assert_eq!(steps, [Step::Stop(AllocId(2)), Step::Stop(AllocId(3))]);
    }

    proptest! {
        /// For any two sets of job files, the steps converge on the desired slots even if stops take time,
        /// and unchanged allocations keep their IDs.
        #[test]
        fn steps_converge_on_desired_slots(
            before in prop::collection::btree_map("[a-d]", (1u32..4, "[xy]"), 0..4),
            after in prop::collection::btree_map("[a-d]", (1u32..4, "[xy]"), 0..4),
        ) {
            let jobs = |all: &BTreeMap<String, (u32, String)>| {
                all.iter().map(|(name, (count, command))| job(name, *count, command)).collect::<Vec<_>>()
            };
            let (desired, mut local) = (desired_specs(&jobs(&after)), running(&jobs(&before)));
            let at_first = local.clone();
            let mut next = 100;
            for _ in 0..4 {
                for step in steps(&desired, &local) {
                    match step {
                        Step::Start(slot) => {
                            next += 1;
                            prop_assert!(!local.values().any(|local| Slot::of(&local.spec) == slot), "twice: {slot}");
                            let spec = Arc::new(desired[&slot].clone());
                            local.insert(AllocId(next), LocalAlloc { spec, has_ended: false, is_retired: false });
                        }
                        Step::Update(id, slot) => {
                            local.get_mut(&id).expect("the allocation exists").spec = Arc::new(desired[&slot].clone());
                        }
                        Step::Stop(id) => local.get_mut(&id).expect("the allocation exists").is_retired = true,
                        Step::Release(id) => drop(local.remove(&id)),
                    }
                }
                local.values_mut().filter(|local| local.is_retired).for_each(|local| local.has_ended = true);
            }
            prop_assert_eq!(steps(&desired, &local), []);
            let have: BTreeSet<Slot> = local.values().map(|local| Slot::of(&local.spec)).collect();
            prop_assert_eq!(have, desired.keys().cloned().collect::<BTreeSet<_>>());
            for (id, old) in at_first {
                let stays = desired.get(&Slot::of(&old.spec)).is_some_and(|desired_spec| can_update_in_place(&old.spec, desired_spec));
                prop_assert_eq!(local.contains_key(&id), stays);
            }
        }
    }
}
