//! Rollouts of a group with a `primary` check. No copy passes the script `wrong`.

use proto::model::{Probe, ReplicationRole, RoleCheck};

use super::*;
use crate::scheduler::{RestoreRequest, plan_restore};
use crate::state::TrialResult;

fn script(name: &str) -> Probe {
    Probe::Script(vec![name.into()])
}

fn checked_by(name: &str, job: Job) -> Job {
    with(job, |group| {
        let task = group.tasks.keys().next().unwrap().clone();
        group.primary = Some(Box::new(RoleCheck::new(script(name), task, None)));
    })
}

fn database(program: &str) -> Job {
    checked_by("is-primary", volume(web(program, 3)))
}

impl Cluster {
    /// Replaces an ended primary with the oldest copy, which is the worst choice for a rollout.
    pub(super) fn elect_primary(&mut self) {
        let running = self.world.state.active_allocs(self.record(), "web").filter(|alloc| alloc.is_passing());
        let running: Vec<AllocId> = running.map(|alloc| alloc.id).collect();
        if self.primaries.last().is_none_or(|last| !running.contains(last)) {
            self.primaries.extend(running.into_iter().min());
        }
    }

    pub(super) fn role_of(&self, alloc: &Alloc) -> Option<ReplicationRole> {
        let check = self.record().spec_of(alloc)?.primary.as_ref()?;
        let passes = self.primaries.last() == Some(&alloc.id) && check.probe != script("wrong");
        Some(if passes { ReplicationRole::Primary } else { ReplicationRole::Replica })
    }
}

#[test]
fn deployment_and_template_change_move_the_role_once() {
    let mut cluster = Cluster::new(3, database("old"));
    cluster.put(database("new"));
    cluster.run(60);
    assert_eq!(cluster.status(2), DeploymentStatus::Successful);
    assert_eq!((cluster.primaries.len(), cluster.fewest), (2, 2));

    cluster.stale = cluster.ids();
    cluster.run(60);
    assert!(cluster.ids().iter().all(|id| !cluster.stale.contains(id)));
    assert_eq!(cluster.primaries.len(), 3);
    assert_eq!(cluster.record().roles("web").unwrap().failover, None);
}

#[test]
fn replica_that_is_promoted_during_its_preparation_goes_last() {
    let mut cluster = Cluster::new(3, database("old"));
    cluster.put(database("new"));
    cluster.world.settle();
    let next = (0..3).find(|slot| cluster.record().replacement_of("web", *slot).is_some()).unwrap();

    cluster.primaries = vec![cluster.ids()[next as usize]];
    cluster.run(60);
    assert_eq!(cluster.status(2), DeploymentStatus::Successful);
    assert_eq!(cluster.primaries.len(), 2);
}

#[test]
fn unhealthy_primary_does_not_block_its_fix() {
    let mut cluster = Cluster::new(3, database("old"));
    cluster.sick = cluster.ids();
    cluster.run(2);
    cluster.put(database("new"));
    cluster.run(60);
    assert_eq!(cluster.status(2), DeploymentStatus::Successful);
}

#[test]
fn version_without_a_primary_fails() {
    let mut cluster = Cluster::new(3, checked_by("is-primary", web("old", 3)));
    cluster.put(checked_by("wrong", web("new", 3)));
    cluster.run(150);
    assert_eq!(cluster.status(2), DeploymentStatus::RolledBack);
    assert!(
        cluster.view(2).failure.unwrap().message.contains("no copy passes `script wrong`"),
        "{:?}",
        cluster.view(2)
    );
    assert!(cluster.world.state.primary_of(cluster.record(), "web").is_some());

    // After a stop, there is nothing to roll back to.
    cluster.world.apply(Kind::StopJob { key: key(), purge: false });
    cluster.run(2);
    cluster.put(checked_by("wrong", database("old")));
    cluster.run(310);
    assert!(
        cluster.record().current().deployment.failure().is_some_and(|it| it.message.contains("no primary"))
    );
}

impl Cluster {
    /// Returns the refusal of `job`, given whether its check passes on the primary and on the replicas.
    fn refusal_of(&self, job: &Job, on_primary: bool, on_replicas: bool) -> String {
        let state = &self.world.state;
        let [trial] = &state.role_trials(job)[..] else { panic!("one group has a new check") };

        let passes = |id| if self.primaries.last() == Some(&id) { on_primary } else { on_replicas };
        let result = |id| if passes(id) { TrialResult::Passed } else { TrialResult::Failed("404".into()) };
        let results: Vec<TrialResult> = trial.copies.iter().map(|(id, _)| result(*id)).collect();
        state.reject_role_check(trial, &results).map(|rejection| rejection.message).unwrap_or_default()
    }
}

#[test]
fn new_check_must_pass_on_exactly_the_primary() {
    let cluster = Cluster::new(3, database("old"));
    assert!(cluster.world.state.role_trials(&database("new")).is_empty());

    let changed = checked_by("other", database("new"));
    assert_eq!(cluster.refusal_of(&changed, true, false), "");
    assert!(cluster.refusal_of(&changed, false, false).contains("no running copy passes it (web.0 on"));
    assert!(cluster.refusal_of(&changed, true, true).contains("several copies"));

    let pair = Cluster::new(3, with(database("old"), |group| group.count = 2));
    assert!(pair.refusal_of(&changed, false, true).contains("a replica passes it"));
}

#[test]
fn added_or_corrected_check_replaces_no_copy() {
    let mut cluster = Cluster::new(3, volume(web("old", 3)));
    let copies = cluster.ids();
    assert!(cluster.refusal_of(&database("new"), true, false).contains("before their roles are known"));
    assert_eq!(cluster.refusal_of(&database("old"), true, false), "");

    cluster.put(checked_by("wrong", database("old")));
    cluster.run(5);
    assert!(
        cluster.refusal_of(&database("old"), false, false).contains("no running copy"),
        "also in an election"
    );

    cluster.put(database("old"));
    cluster.run(5);
    assert!(cluster.world.state.primary_of(cluster.record(), "web").is_some());
    assert_eq!(cluster.ids(), copies);
    assert_eq!(cluster.world.state.removed_role_checks(&volume(web("old", 3))).len(), 1);
}

#[test]
fn drain_of_all_nodes_stops_one_replica_and_waits() {
    for slot in 0..3 {
        let mut cluster = Cluster::new(3, database("old"));
        cluster.primaries = vec![cluster.ids()[slot]];
        cluster.run(1);

        (0..3).for_each(|node| drop(cluster.world.drain(node, None)));
        cluster.run(20);
        assert_eq!((cluster.primaries.len(), cluster.occupants().len()), (1, 2));
    }
}

#[test]
fn dependent_needs_only_the_primary() {
    let mut cluster = Cluster::new(3, database("old"));
    let replica =
        cluster.occupants().into_iter().find(|alloc| alloc.id != cluster.primaries[0]).unwrap().node;
    cluster.world.lose(replica);

    let mut shop = job("shop", 1);
    let dependency = Dependency { job: Some("web".into()), group: None, condition: Condition::Healthy };
    shop.groups.get_mut("shop").unwrap().depends_on.push(dependency);
    cluster.world.put(shop);
    cluster.world.settle();
    assert_eq!(cluster.world.live("shop").len(), 1);
}

#[test]
fn more_members_than_nodes_are_refused() {
    let outcome = World::new(2).put(database("old"));
    assert!(format!("{outcome:?}").contains("3 copies, but the cluster has 2"), "{outcome:?}");
}

#[test]
fn lower_count_never_removes_the_primary() {
    let mut cluster = Cluster::new(3, database("old"));
    cluster.primaries = vec![cluster.ids()[1]];
    cluster.run(1);

    let outcome = cluster.world.put(with(database("old"), |group| group.count = 1));
    assert!(format!("{outcome:?}").contains("web.1, which is the primary"), "{outcome:?}");

    cluster.put(with(database("old"), |group| group.count = 2));
    cluster.run(20);
    assert_eq!((cluster.primaries.len(), cluster.occupants().len()), (1, 2));
}

#[test]
fn lower_count_is_refused_in_a_version_that_moves_the_primary() {
    let mut cluster = Cluster::new(3, database("old"));
    cluster.primaries = vec![cluster.ids()[0]];
    cluster.run(1);

    let smaller = with(database("new"), |group| group.count = 2);
    let outcome = cluster.world.put(smaller.clone());
    assert!(format!("{outcome:?}").contains("could then remove its successor"), "{outcome:?}");

    let key = smaller.key.clone();
    cluster.world.apply(Kind::ScaleJob { key, group: "web".into(), count: 2 });
    cluster.put(smaller);
    cluster.run(120);
    assert!(cluster.record().current().deployment.is_successful());
    assert_eq!((cluster.primaries.len(), cluster.occupants().len()), (2, 2), "the role moves once");
}

#[test]
fn rollback_of_a_higher_count_stops_the_primary_last() {
    let mut cluster = Cluster::new(3, checked_by("is-primary", web("old", 1)));
    let larger = checked_by("is-primary", web("new", 3));
    cluster.put(with(larger, |group| group.update.min_healthy_time = Duration::from_secs(20)));
    cluster.run(3);
    let [_, replica, primary] = cluster.ids()[..] else { panic!("three copies run") };
    cluster.primaries = vec![primary];
    cluster.run(1);

    let action = crate::state::DeploymentAction::Fail;
    cluster.world.apply(Kind::ChangeDeployment { key: key(), version: None, action });
    cluster.world.settle();
    let is_active = |id| cluster.world.state.allocs.get(id).unwrap().is_active();
    assert!(is_active(primary) && !is_active(replica));

    cluster.run(60);
    assert_eq!(cluster.occupants().len(), 1);
}

#[test]
fn one_member_cannot_be_restored_by_hand() {
    let cluster = Cluster::new(3, database("old"));
    let state = &cluster.world.state;

    let request = RestoreRequest { target: "web.1".into(), ..Default::default() };
    let error = plan_restore(state, cluster.record(), &request, state.now).unwrap_err();
    assert!(error.message.contains("is replicated"), "{error:?}");
}
