//! The order and the pace of rollouts that succeed.

use proto::model::{Check, JobType, Order, Probe, Service};

use super::*;
use crate::scheduler::tests::with_resources;
use crate::scheduler::{check_canaries, dry_run};

#[test]
fn start_first_never_drops_below_the_count_or_looks_unhealthy() {
    for count in [1, 3] {
        let mut cluster = Cluster::new(3, web("old", count));
        cluster.put(web("new", count));
        cluster.run(9);
        assert_eq!(cluster.view(2).message, format!("deploying v2: 0 of {count} updated"));
        cluster.run(40);
        assert_eq!((cluster.fewest, cluster.most), (count as usize, count as usize + 1));
        assert_eq!((cluster.worst, cluster.status(2)), (Health::Healthy, DeploymentStatus::Successful));
        assert_eq!(cluster.view(2).groups["web"].downtime_ms, 0);
        let nodes: std::collections::BTreeSet<_> = cluster.occupants().iter().map(|it| it.node).collect();
        assert_eq!(nodes.len(), count as usize, "the group stays spread");
    }
}

#[test]
fn stop_first_takes_max_parallel_out_of_service() {
    let job = |program| {
        with(web(program, 5), |group| {
            (group.update.order, group.update.max_parallel) = (Some(Order::StopFirst), 2)
        })
    };
    let mut cluster = Cluster::new(2, job("old"));
    cluster.put(job("new"));
    cluster.run(45);
    assert_eq!((cluster.fewest, cluster.most, cluster.worst), (3, 5, Health::Healthy));
    assert_eq!(cluster.status(2), DeploymentStatus::Successful);
}

#[test]
fn copies_that_cannot_coexist_never_overlap_and_the_plan_says_why() {
    type Shape = fn(Job) -> Job;
    let shapes: [(Shape, &str); 5] = [
        (static_port, "static port 80"),
        (volume, "writable volume"),
        (|job| with(job, |group| group.singleton = true), "fenced"),
        (|job| with(job, |group| group.ports.clear()), "single copy without ports"),
        (|job| with_resources(job, 3000, 1), "no node can take an additional copy"),
    ];
    for (shape, reason) in shapes {
        let mut cluster = Cluster::new(1, shape(web("old", 1)));
        let plan = dry_run(&cluster.world.state, shape(web("new", 1)), cluster.world.state.now).unwrap();
        let rollout = plan.groups["web"].rollout.clone().unwrap();
        assert!(rollout.downtime && rollout.reason.contains(reason), "{rollout:?}");
        assert_eq!(plan.groups["web"].replaced, 1);
        cluster.put(shape(web("new", 1)));
        cluster.run(15);
        assert_eq!((cluster.most, cluster.status(2)), (1, DeploymentStatus::Successful), "{reason}");
        assert_eq!(cluster.view(2).groups["web"].downtime_ms, 500, "{reason}");
    }
}

#[test]
fn plan_replaces_every_copy_at_any_moment_of_an_earlier_change() {
    let in_order = |job, order| with(job, |group| group.update.order = Some(order));

    for order in [Order::StartFirst, Order::StopFirst] {
        for (program, count) in [("old", 3), ("other", 2)] {
            let mut cluster = Cluster::new(2, in_order(web("old", 2), order));
            cluster.put(in_order(web(program, count), order));

            for tick in 0..60 {
                cluster.tick();

                let planned = kept_and_placed(&cluster, in_order(web("new", count), order));
                assert_eq!(planned, (0, count), "{order:?}, {program}, tick {tick}");
            }
        }
    }
}

#[test]
fn plan_replaces_every_copy_before_the_agents_register_with_a_new_leader() {
    let mut cluster = Cluster::new(3, web("old", 3));
    cluster.elect_leader();
    assert_eq!(kept_and_placed(&cluster, web("new", 3)), (0, 3));
}

/// Returns the numbers of unchanged and of new allocations in the plan for `job`.
fn kept_and_placed(cluster: &Cluster, job: Job) -> (u32, u32) {
    let state = &cluster.world.state;
    let plan = dry_run(state, job, state.now).unwrap();
    let group = &plan.groups["web"];
    (group.unchanged, group.placed.values().sum())
}

#[test]
fn static_port_starts_first_on_another_node() {
    let mut cluster = Cluster::new(2, static_port(web("old", 1)));
    cluster.put(static_port(web("new", 1)));
    cluster.run(15);
    assert_eq!((cluster.fewest, cluster.programs().as_str()), (1, "new"));
}

#[test]
fn no_other_job_takes_the_port_during_the_gap() {
    let mut cluster = Cluster::new(1, static_port(web("old", 1)));
    let mut rival = crate::scheduler::tests::on_port(job("rival", 1), 80);
    rival.priority = 100;
    cluster.world.put(rival);
    cluster.put(static_port(web("new", 1)));
    cluster.run(15);
    assert_eq!((cluster.programs().as_str(), cluster.world.live("rival").len()), ("new", 0));
}

#[test]
fn system_job_rolls_node_by_node() {
    let system = |program| with(static_port(web(program, 1)), |group| group.kind = JobType::System);
    let mut cluster = Cluster::new(3, system("old"));
    cluster.put(system("new"));
    cluster.run(45);
    assert_eq!((cluster.fewest, cluster.programs().as_str()), (2, "new new new"));
    assert_eq!(cluster.status(2), DeploymentStatus::Successful);
}

#[test]
fn unplaceable_canary_is_rejected() {
    let cluster = Cluster::new(1, static_port(web("old", 1)));
    let job = with(static_port(web("new", 1)), |group| group.update.canary = 1);
    let rejection = check_canaries(&cluster.world.state, &job, cluster.world.state.now).unwrap_err();
    assert!(rejection.message.starts_with("a canary of web cannot be placed: the only node has port 80"));
}

#[test]
fn new_probe_replaces_allocations_and_new_tags_do_not() {
    let checked = |probe: Probe, tag: &str| {
        let service =
            Service { checks: vec![Check::new(probe)], tags: vec![tag.into()], ..Service::new("web") };
        with(web("good", 1), |group| group.services.push(service))
    };
    let mut cluster = Cluster::new(1, checked(Probe::Tcp, "a"));
    let before = cluster.ids();
    cluster.put(checked(Probe::Tcp, "b"));
    cluster.run(1);
    assert_eq!((cluster.ids(), cluster.status(2)), (before.clone(), DeploymentStatus::Successful));
    cluster.put(checked(Probe::Grpc(String::new()), "b"));
    cluster.run(15);
    assert!(cluster.ids() != before && cluster.fewest == 1);
}

#[test]
fn template_change_rolls_healthy_allocations_one_at_a_time() {
    let mut cluster = Cluster::new(2, web("good", 3));
    cluster.stale = cluster.ids();
    cluster.run(45);
    assert!(cluster.ids().iter().all(|id| !cluster.stale.contains(id)));
    assert_eq!((cluster.fewest, cluster.most), (3, 4));
}

#[test]
fn unhealthy_allocations_do_not_wait_for_each_other() {
    for order in [Order::StartFirst, Order::StopFirst] {
        let job = |program| with(web(program, 2), |group| group.update.order = Some(order));
        let mut cluster = Cluster::new(2, job("old"));
        cluster.sick = cluster.ids();
        cluster.run(1);
        cluster.stale = cluster.ids();
        cluster.run(4);
        assert!(cluster.occupants().iter().all(|alloc| alloc.healthy), "{order:?}");

        cluster.sick = cluster.ids();
        cluster.run(1);
        cluster.put(job("new"));
        cluster.run(4);
        assert_eq!(cluster.programs(), "new new", "{order:?}");
    }
}

#[test]
fn allocation_that_has_only_just_recovered_delays_a_handover_until_it_is_available() {
    let job = with(web("good", 2), |group| group.update.order = Some(Order::StopFirst));
    let mut cluster = Cluster::new(2, job);
    let ids = cluster.ids();
    cluster.stale = vec![ids[0]];
    let status = cluster.next_status(cluster.world.alloc(ids[0]));
    cluster.world.report_on(cluster.world.alloc(ids[0]).node, status);
    cluster.world.settle();
    cluster.sick = vec![ids[1]];
    cluster.run(1);
    cluster.sick.clear();
    cluster.run(3);
    assert_eq!(cluster.ids(), ids);
    let state = &cluster.world.state;
    let available_at = cluster.world.alloc(ids[1]).passing_since.unwrap().plus(Duration::from_secs(10));
    assert_eq!(
        crate::scheduler::schedule(state, &[key()], state.now).wake_at.get(&key()),
        Some(&available_at)
    );
}
