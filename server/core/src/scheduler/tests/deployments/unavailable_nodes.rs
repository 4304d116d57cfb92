//! Deployments while a node is down, cordoned or draining.

use proto::model::{Eligibility, Order};

use super::*;

/// Shortens the deadlines, so that a test passes them quickly.
fn hasty(job: Job) -> Job {
    with(job, |group| {
        group.update.healthy_deadline = Duration::from_secs(20);
        group.update.progress_deadline = Duration::from_secs(30);
    })
}

fn on_port(program: &str, count: u32) -> Job {
    hasty(static_port(web(program, count)))
}

/// Loses the node of a slot, and returns its number.
fn lose(cluster: &mut Cluster, slot: usize) -> u64 {
    let node = cluster.node_of(slot).identity.id;
    cluster.world.lose(node);
    cluster.run(1);
    cluster.world.index_of(node)
}

#[test]
fn reachable_copies_are_updated_and_the_missing_one_follows() {
    let distinct = |program: &str, count| {
        with(hasty(web(program, count)), |group| group.placement.distinct = Some("node.name".into()))
    };
    for job in [&on_port as &dyn Fn(&str, u32) -> Job, &distinct] {
        let mut cluster = Cluster::new(3, job("old", 3));
        let node = lose(&mut cluster, 1);
        cluster.put(job("new", 3));
        cluster.run(60);
        assert_eq!((cluster.programs().as_str(), cluster.fewest), ("new new", 1));
        let view = cluster.view(2);
        assert_eq!((view.status, view.groups["web"].missing), (DeploymentStatus::Successful, 1));
        assert!(view.notes[0].contains(&format!("node n{node} is down")), "{:?}", view.notes);
        cluster.world.apply(Kind::RevertJob { key: key(), to: None });
        cluster.run(60);
        assert_eq!(
            (cluster.programs().as_str(), cluster.status(3)),
            ("old old", DeploymentStatus::Successful)
        );
        cluster.put(job("new", 3));
        cluster.run(60);
        cluster.register_agents();
        cluster.run(30);
        assert_eq!(cluster.programs(), "new new new");
    }
}

#[test]
fn bad_version_is_rolled_back_while_a_copy_is_missing() {
    let mut cluster = Cluster::new(3, on_port("old", 3));
    lose(&mut cluster, 0);
    cluster.put(on_port("crash", 3));
    cluster.run(40);
    assert_eq!((cluster.programs().as_str(), cluster.status(3)), ("old old", DeploymentStatus::Successful));
}

#[test]
fn quorum_and_last_copy_pause_until_the_node_returns_or_a_user_resumes() {
    let with_data = |program: &str| hasty(volume(web(program, 3)));
    let pair = |program: &str| on_port(program, 2);
    for (nodes, job) in [(3, &with_data as &dyn Fn(&str) -> Job), (2, &pair)] {
        for resumes in [false, true] {
            let mut cluster = Cluster::new(nodes, job("old"));
            lose(&mut cluster, 0);
            cluster.put(job("new"));
            cluster.run(60);
            assert_eq!((cluster.status(2), cluster.view(2).failure), (DeploymentStatus::Paused, None));
            assert!(!cluster.programs().contains("new"));
            if resumes {
                cluster.act(DeploymentAction::Resume);
            } else {
                cluster.register_agents();
            }
            cluster.run(60);
            assert_eq!(cluster.status(2), DeploymentStatus::Successful);
            assert!(!cluster.programs().contains("old"));
        }
    }
}

#[test]
fn only_copy_on_a_lost_node_pauses_the_deployment() {
    let mut cluster = Cluster::new(2, hasty(volume(web("old", 1))));
    lose(&mut cluster, 0);
    cluster.put(hasty(volume(web("new", 1))));
    cluster.run(60);
    assert_eq!(cluster.status(2), DeploymentStatus::Paused);
    assert!(matches!(cluster.act(DeploymentAction::Resume), Outcome::Rejected(_)));
    cluster.register_agents();
    cluster.run(30);
    assert_eq!((cluster.programs().as_str(), cluster.status(2)), ("new", DeploymentStatus::Successful));
}

#[test]
fn copy_on_a_cordoned_or_draining_node_pauses_the_deployment_after_the_others() {
    for drains in [false, true] {
        let mut cluster = Cluster::new(3, on_port("old", 3));
        let node = cluster.node_of(0).identity.id;
        let number = cluster.world.index_of(node);
        if drains {
            cluster.world.drain(number, None);
        } else {
            cluster.world.apply(Kind::NodeEligibility { node, eligibility: Eligibility::Cordoned });
        }
        cluster.put(on_port("new", 3));
        cluster.run(90);
        assert_eq!(
            (cluster.programs().as_str(), cluster.status(2)),
            ("old new new", DeploymentStatus::Paused)
        );
        let advice = crate::scheduler::advice(&cluster.world.state, cluster.record(), "web");
        let command =
            if drains { format!("drain n{number} --cancel") } else { format!("uncordon n{number}") };
        assert!(advice.contains(&format!("minijob node {command}")), "{advice}");
        cluster.world.cancel_drain(number);
        cluster.world.apply(Kind::NodeEligibility { node, eligibility: Eligibility::Eligible });
        cluster.run(20);
        assert_eq!(
            (cluster.programs().as_str(), cluster.status(2)),
            ("new new new", DeploymentStatus::Successful)
        );
    }
}

#[test]
fn lost_spare_node_pauses_a_start_first_deployment() {
    let job = |program| with(on_port(program, 1), |group| group.update.order = Some(Order::StartFirst));
    let mut cluster = Cluster::new(2, job("old"));
    let spare = 1 - cluster.world.index_of(cluster.node_of(0).identity.id);
    cluster.world.lose(cluster.world.node(spare));
    cluster.put(job("new"));
    cluster.run(60);
    assert_eq!((cluster.programs().as_str(), cluster.status(2)), ("old", DeploymentStatus::Paused));
}

#[test]
fn version_that_fits_on_no_node_still_fails() {
    let mut cluster = Cluster::new(3, on_port("old", 3));
    lose(&mut cluster, 0);
    cluster.put(with(on_port("new", 3), |group| {
        group.tasks.values_mut().for_each(|task| task.resources.memory_bytes = 1 << 40);
    }));
    cluster.run(60);
    assert_eq!((cluster.programs().as_str(), cluster.status(2)), ("old old", DeploymentStatus::RolledBack));
}

#[test]
fn time_within_the_stop_timeout_does_not_count_toward_the_progress_deadline() {
    for order in [Order::StartFirst, Order::StopFirst] {
        let job = |program| {
            with(hasty(web(program, 2)), |group| {
                group.update.order = Some(order);
                group.tasks.values_mut().for_each(|task| task.stop_timeout = Duration::from_secs(100));
            })
        };
        let mut cluster = Cluster::new(2, job("old"));
        cluster.slow_to_stop = cluster.ids();
        cluster.put(job("new"));
        cluster.run(95);
        cluster.slow_to_stop.clear();
        cluster.run(40);
        assert_eq!(
            (cluster.programs().as_str(), cluster.status(2)),
            ("new new", DeploymentStatus::Successful)
        );
    }
}

#[test]
fn copies_that_return_together_are_updated_one_at_a_time() {
    let mut cluster = Cluster::new(3, on_port("old", 3));
    lose(&mut cluster, 0);
    lose(&mut cluster, 0);
    cluster.put(on_port("new", 3));
    cluster.run(5);
    cluster.register_agents();
    cluster.reset();
    cluster.run(60);
    assert_eq!((cluster.programs().as_str(), cluster.fewest), ("new new new", 2));
}
