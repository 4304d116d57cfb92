//! Deployments that meet a change of the count.

use super::*;

fn without_count(program: &str) -> Job {
    with(web(program, 1), |group| group.keeps_count = true)
}

fn scale(cluster: &mut Cluster, count: u32) -> Outcome {
    cluster.world.apply(Kind::ScaleJob { key: key(), group: String::new(), count }).outcome
}

#[test]
fn file_without_a_count_keeps_the_current_one() {
    let mut cluster = Cluster::new(2, without_count("old"));
    scale(&mut cluster, 5);
    cluster.run(20);
    assert!(matches!(cluster.world.put(without_count("old")), Outcome::Written { changed: false, .. }));
    cluster.put(without_count("crash"));
    cluster.run(20);
    assert_eq!((cluster.programs().as_str(), cluster.fewest), ("old old old old old", 5));
    cluster.put(with(without_count("new"), |group| group.singleton = true));
    cluster.run(30);
    assert_eq!(cluster.programs(), "new", "a singleton cannot keep a count of 5");
}

#[test]
fn lower_count_applies_only_after_the_version_has_succeeded() {
    let mut cluster = Cluster::new(3, web("old", 4));
    cluster.put(web("late", 2));
    cluster.run(30);
    assert_eq!((cluster.programs().as_str(), cluster.fewest), ("old old old old", 4));
    cluster.put(web("new", 2));
    cluster.run(15);
    assert_eq!(cluster.programs(), "new old old old");
    cluster.run(20);
    assert_eq!((cluster.programs().as_str(), cluster.placed("new")), ("new new", 2));
    assert_ne!(cluster.node_of(0).identity.id, cluster.node_of(1).identity.id);
}

#[test]
fn rollback_and_revert_undo_a_higher_count() {
    let mut cluster = Cluster::new(2, web("old", 2));
    cluster.put(web("crash", 4));
    cluster.run(20);
    assert_eq!(cluster.programs(), "old old");
    cluster.put(web("sick", 4));
    cluster.run(5);
    cluster.world.apply(Kind::RevertJob { key: key(), to: None });
    cluster.run(20);
    assert_eq!(cluster.programs(), "old old");
}

#[test]
fn scale_during_a_deployment_applies_at_once_and_survives_the_rollback() {
    for count in [1, 2, 5] {
        let mut cluster = Cluster::new(2, web("old", 4));
        cluster.put(web("sick", 2));
        cluster.run(5);
        assert!(matches!(scale(&mut cluster, count), Outcome::Written { changed: true, .. }));
        cluster.run(5);
        assert_eq!(cluster.occupants().len(), count as usize);
        cluster.act(DeploymentAction::Fail);
        cluster.run(30);
        assert_eq!(cluster.programs(), vec!["old"; count as usize].join(" "));
    }
}

#[test]
fn surplus_allocations_do_not_wake_the_scheduler() {
    let mut cluster = Cluster::new(2, web("old", 4));
    cluster.put(web("new", 2));
    cluster.run(2);
    let state = &cluster.world.state;
    let decision = crate::scheduler::schedule(state, &[key()], state.now);
    assert!(decision.wake_at.values().all(|at| *at > state.now), "{:?}", decision.wake_at);
}

#[test]
fn slot_that_is_already_updated_needs_no_canary() {
    let job = |program, count, other| {
        let mut job = with(web(program, count), |group| group.update.canary = 1);
        job.groups.insert("other".into(), web(other, 1).groups["web"].clone());
        job
    };
    let mut cluster = Cluster::new(2, job("old", 3, "old"));
    cluster.put(job("new", 3, "old"));
    cluster.run(15);
    cluster.act(DeploymentAction::Promote);
    cluster.run(1);
    cluster.put(job("new", 1, "new"));
    cluster.run(15);
    cluster.act(DeploymentAction::Promote);
    cluster.run(30);
    assert_eq!((cluster.programs().as_str(), cluster.status(3)), ("new", DeploymentStatus::Successful));
}

#[test]
fn surplus_copies_count_toward_the_healthy_minimum() {
    let mut cluster = Cluster::new(3, static_port(web("old", 3)));
    cluster.sick = cluster.ids()[1..].to_vec();
    cluster.run(1);
    cluster.put(static_port(web("new", 1)));
    cluster.run(60);
    assert_eq!((cluster.programs().as_str(), cluster.fewest), ("new", 1));
}
