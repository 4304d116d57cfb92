use proptest::prelude::*;
use proto::model::JobType;

use super::*;
use crate::testing::spec;

const DELAY: Duration = Duration::from_secs(20);
const OURS: ClusterEpoch = ClusterEpoch(77);

fn position(leader_epoch: u64, revision: u64) -> Position {
    Position { cluster_epoch: OURS, leader_epoch: Revision(leader_epoch), revision: Revision(revision) }
}

fn run() -> DesiredStatus {
    DesiredStatus::Run(Box::new(spec(JobType::Service, &["web"])))
}

fn local_allocs(ids: &[(u64, bool)]) -> BTreeMap<AllocId, LocalAlloc> {
    ids.iter()
        .map(|(id, has_ended)| {
            (
                AllocId(*id),
                LocalAlloc { spec: Arc::new(spec(JobType::Service, &["web"])), has_ended: *has_ended },
            )
        })
        .collect()
}

fn complete(at: Position, desired: Vec<(u64, DesiredStatus)>) -> AssignmentUpdate {
    let desired = desired.into_iter().map(|(id, status)| (AllocId(id), status)).collect();
    AssignmentUpdate {
        position: at,
        base: None,
        more: false,
        desired,
        released: BTreeSet::new(),
        secrets: [].into(),
    }
}

fn increment(at: Position, base: u64, desired: Vec<(u64, DesiredStatus)>) -> AssignmentUpdate {
    AssignmentUpdate { base: Some(Revision(base)), ..complete(at, desired) }
}

#[test]
fn allocation_missing_from_complete_set_keeps_running() {
    let set = complete(position(1, 9), vec![]);
    assert_eq!(
        decide(position(1, 5), None, &local_allocs(&[(1, false), (2, false)]), set),
        Decision::Apply(vec![])
    );
}

#[test]
fn stop_from_older_position_is_ignored() {
    for old in [position(1, 4), position(0, 900), position(2, 4)] {
        let set = complete(old, vec![(1, DesiredStatus::Stop(DELAY))]);
        assert_eq!(decide(position(1, 5), None, &local_allocs(&[(1, false)]), set), Decision::Resync);
    }
}

#[test]
fn stop_from_current_or_newer_position_is_applied() {
    for at in [position(1, 5), position(1, 6), position(6, 6)] {
        let set = complete(at, vec![(1, DesiredStatus::Stop(DELAY))]);
        let decision = decide(position(1, 5), None, &local_allocs(&[(1, false)]), set);
        assert_eq!(decision, Decision::Apply(vec![Action::Stop(AllocId(1), DELAY)]));
    }
}

#[test]
fn start_from_older_position_is_ignored() {
    let set = complete(position(1, 4), vec![(1, run())]);
    assert_eq!(decide(position(1, 5), None, &local_allocs(&[]), set), Decision::Resync);
}

#[test]
fn increment_with_wrong_base_requests_resync() {
    let newest = position(1, 5);
    for base in [None, Some(Revision(4)), Some(Revision(7))] {
        let message = increment(position(1, 8), 5, vec![(1, run())]);
        let decision = decide(newest, base.filter(|base| base.0 != 5), &local_allocs(&[]), message);
        assert_eq!(decision, Decision::Resync, "{base:?}");
    }
    let message = increment(position(1, 8), 5, vec![(1, run())]);
    assert!(matches!(decide(newest, Some(Revision(5)), &local_allocs(&[]), message), Decision::Apply(_)));
}

#[test]
fn duplicates_are_harmless() {
    let message = increment(position(1, 8), 5, vec![(1, run()), (2, DesiredStatus::Stop(DELAY))]);
    assert_eq!(decide(position(1, 8), Some(Revision(8)), &local_allocs(&[]), message), Decision::Duplicate);
    let set = complete(position(1, 8), vec![(1, run()), (2, DesiredStatus::Stop(DELAY))]);
    let existing = local_allocs(&[(1, false), (2, true)]);
    assert_eq!(decide(position(1, 8), Some(Revision(8)), &existing, set), Decision::Apply(vec![]));
}

#[test]
fn ports_that_the_agent_chose_do_not_cause_an_update() {
    let assigned = Spec { ports: BTreeMap::new(), ..spec(JobType::Service, &["web"]) };
    let set = complete(position(1, 8), vec![(1, DesiredStatus::Run(Box::new(assigned)))]);
    assert_eq!(decide(position(1, 8), None, &local_allocs(&[(1, false)]), set), Decision::Apply(vec![]));
}

#[test]
fn stop_of_unknown_allocation_reports_it_absent() {
    let set = complete(position(1, 8), vec![(3, DesiredStatus::Stop(DELAY))]);
    let decision = decide(position(1, 8), None, &local_allocs(&[]), set);
    assert_eq!(decision, Decision::Apply(vec![Action::ReportAbsent(AllocId(3))]));
}

#[test]
fn only_terminal_allocations_are_released() {
    let mut set = complete(position(1, 8), vec![]);
    set.released = [1, 2, 3].map(AllocId).into();
    let decision = decide(position(1, 8), None, &local_allocs(&[(1, true), (2, false)]), set);
    assert_eq!(decision, Decision::Apply(vec![Action::Release(AllocId(1))]));
}

#[test]
fn conflicting_id_leaves_running_allocation_unchanged() {
    let mut other = spec(JobType::Service, &["web"]);
    other.job = "another".into();
    let set = complete(position(1, 8), vec![(1, DesiredStatus::Run(Box::new(other)))]);
    let decision = decide(position(1, 8), None, &local_allocs(&[(1, false)]), set);
    assert_eq!(decision, Decision::Apply(vec![Action::KeepConflicting(AllocId(1))]));
}

#[test]
fn unreadable_assignment_does_not_affect_others() {
    let set = v1::CompleteSet {
        position: Some(position_to_wire(position(1, 8))),
        assignments: vec![
            v1::Assignment { alloc_id: 1, desired_status: 99, ..v1::Assignment::default() },
            v1::Assignment {
                alloc_id: 2,
                desired_status: v1::DesiredStatus::Stop.into(),
                default_shutdown_delay_ms: 20_000,
                ..v1::Assignment::default()
            },
        ],
        released: vec![],
        more: false,
    };
    let update = complete_from_wire(set).expect("the set has a position");
    let decision = decide(position(1, 8), None, &local_allocs(&[(1, false), (2, false)]), update);
    assert_eq!(decision, Decision::Apply(vec![Action::Stop(AllocId(2), DELAY)]));
}

#[test]
fn new_cluster_epoch_must_name_the_previous_one() {
    let theirs = Position { cluster_epoch: ClusterEpoch(88), ..position(1, 1) };
    assert_eq!(accept_position(None, theirs, None), Ok(theirs));
    assert_eq!(accept_position(Some(position(9, 9)), theirs, Some(OURS)), Ok(theirs));
    for previous in [None, Some(ClusterEpoch(66))] {
        let rejected = accept_position(Some(position(9, 9)), theirs, previous);
        assert_eq!(rejected, Err(ForeignClusterError { theirs: ClusterEpoch(88), ours: OURS }));
    }
}

#[test]
fn lagging_server_does_not_lower_newest_position() {
    assert_eq!(accept_position(Some(position(9, 9)), position(1, 1), None), Ok(position(9, 9)));
}

proptest! {
    #[test]
    fn stops_require_a_current_stop_request(
        newest in (0u64..4, 0u64..6),
        at in (0u64..4, 0u64..6),
        base in proptest::option::of(0u64..6),
        builds_on in proptest::option::of(0u64..6),
        desired in proptest::collection::btree_map(0u64..6, any::<bool>(), 0..6),
        existing in proptest::collection::btree_map(0u64..6, any::<bool>(), 0..6),
        same_epoch in any::<bool>(),
    ) {
        let newest = position(newest.0, newest.1);
        let mut at = position(at.0, at.1);
        if !same_epoch {
            at.cluster_epoch = ClusterEpoch(1);
        }
        let named: Vec<_> =
            desired.iter().map(|(id, stop)| (*id, if *stop { DesiredStatus::Stop(DELAY) } else { run() })).collect();
        let update = AssignmentUpdate { base: builds_on.map(Revision), ..complete(at, named) };
        let existing: Vec<_> = existing.into_iter().collect();
        let decision = decide(newest, base.map(Revision), &local_allocs(&existing), update);
        if let Decision::Apply(actions) = decision {
            prop_assert!(at.is_not_older_than(newest));
            prop_assert!(builds_on.is_none() || builds_on == base);
            for action in actions {
                if let Action::Stop(id, _) = action {
                    prop_assert_eq!(desired.get(&id.0), Some(&true));
                    prop_assert!(existing.contains(&(id.0, false)));
                }
            }
        }
    }
}
