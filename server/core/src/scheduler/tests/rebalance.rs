//! A rebalance: which allocations it moves, and how its rollout ends.

use std::time::Duration;

use proptest::prelude::*;
use proto::model::{Affinity, Desired, Group, JobType, Order, StopReason, Volume, VolumeSource};

use super::load::{counts, with_cores};
use super::*;
use crate::scheduler::{plan_rebalance, shared_node_warnings};
use crate::state::{DrainStep, JobRecord, Obstacle, Outcome, Settings, Strategy};
use crate::testing::system;

/// Returns a service that starts first.
fn web(name: &str, count: u32) -> Job {
    edited(job(name, count), |group| {
        group.ports.insert("http".into(), Port::DYNAMIC);
        group.migrate.min_healthy_time = Duration::from_secs(1);
        group.migrate.healthy_deadline = Duration::from_secs(30);
    })
}

fn edited(mut job: Job, change: impl Fn(&mut Group)) -> Job {
    job.groups.values_mut().for_each(|group| change(group));
    job
}

fn stop_first(job: Job) -> Job {
    edited(job, |group| group.update.order = Some(Order::StopFirst))
}

fn run(world: &mut World, rounds: usize) {
    (0..rounds).for_each(|_| world.settle_healthy());
    world.check();
}

/// Starts the jobs while only the first node is eligible.
fn crowd(mut world: World, jobs: impl IntoIterator<Item = Job>) -> World {
    let others = 1..world.state.nodes.len() as u64;
    others.clone().for_each(|node| cordon(&mut world, node));
    for job in jobs {
        assert!(matches!(world.put(job), Outcome::Written { .. }));
    }
    run(&mut world, 3);
    for node in others {
        world.apply(Kind::NodeEligibility { node: world.node(node), eligibility: Eligibility::Eligible });
    }
    world
}

fn crowded(jobs: impl IntoIterator<Item = Job>) -> World {
    crowd(World::new(3), jobs)
}

/// Begins a rebalance of all jobs, and returns the number of its moves.
fn begin(world: &mut World, allow_downtime: bool) -> usize {
    let plan = plan_rebalance(&world.state, |_| true, allow_downtime);
    let moves: Vec<_> = plan.moves.iter().map(|(alloc, to)| (alloc.id, *to)).collect();
    let outcome = world.apply(Kind::Rebalance { moves: moves.clone(), allow_downtime }).outcome;
    assert!(matches!(outcome, Outcome::Written { .. }), "{outcome:?}");
    moves.len()
}

/// Runs a rebalance to its successful end, and returns the number of its moves. Calls `check` after each round.
fn rebalance(world: &mut World, allow_downtime: bool, check: impl Fn(&World)) -> usize {
    let moves = begin(world, allow_downtime);
    for _ in 0..200 {
        if world.state.jobs.iter().all(|(_, record)| !record.rebalance.is_active()) {
            assert!(world.state.jobs.iter().all(|(_, record)| record.rebalance.failure.is_none()));
            return moves;
        }
        run(world, 1);
        check(world);
    }
    panic!("the rebalance does not end");
}

fn record<'w>(world: &'w World, name: &str) -> &'w JobRecord {
    world.state.jobs.get(&JobKey::new("default", name)).expect("the job exists")
}

fn failure<'w>(world: &'w World, name: &str) -> &'w str {
    record(world, name).rebalance.failure.as_deref().unwrap_or_default()
}

fn left(world: &World) -> Vec<(String, Obstacle)> {
    let plan = plan_rebalance(&world.state, |_| true, false);
    plan.left.into_iter().map(|(alloc, obstacle)| (alloc.job.name.clone(), obstacle)).collect()
}

fn serving(world: &World, name: &str) -> usize {
    world.live(name).into_iter().filter(|id| world.alloc(*id).is_active() && world.alloc(*id).healthy).count()
}

fn warnings(world: &World, name: &str) -> String {
    shared_node_warnings(&world.state, record(world, name)).join("\n")
}

#[test]
fn eleven_copies_are_spread_again_after_two_drains() {
    let jobs = [("web", 3), ("api", 3), ("worker", 2), ("a", 1), ("b", 1), ("c", 1)];
    let mut world = World::new(3);
    jobs.iter().for_each(|(name, count)| drop(world.put(web(name, *count))));
    run(&mut world, 3);
    assert_eq!((counts(&world), begin(&mut world, false)), (vec![4, 4, 3], 0));
    for node in [1, 2] {
        world.drain(node, None);
        run(&mut world, 12);
    }
    assert_eq!(warnings(&world, "web"), "", "no other node is eligible");
    for node in [1, 2] {
        world.apply(Kind::DrainNode { node: world.node(node), step: DrainStep::Cancel });
    }
    assert_eq!(counts(&world), [11, 0, 0]);
    assert_eq!(
        warnings(&world, "web"),
        "all 3 copies of web run on node n0, although n1 is eligible too; spread them with `minijob rebalance web`"
    );
    let moves = rebalance(&mut world, false, |world| {
        for (name, count) in jobs {
            assert!(serving(world, name) >= count as usize && world.live(name).len() <= count as usize + 1);
        }
    });
    assert_eq!((moves, counts(&world), warnings(&world, "web")), (7, vec![4, 4, 3], String::new()));
    assert_eq!((begin(&mut world, false), left(&world)), (0, vec![]));
}

#[test]
fn services_that_would_be_interrupted_move_only_on_request() {
    let singleton = edited(web("singleton", 1), |group| group.singleton = true);
    let colocated = Job { colocate: true, ..web("project", 2) };
    for job in [job("bot", 1), stop_first(web("db", 1)), on_port(web("proxy", 1), 80), singleton, colocated] {
        let name = job.key.name.clone();
        let pinned = edited(web("pinned", 3), |group| group.placement.node = Some("n0".into()));
        let mut world = crowded([job, pinned]);
        assert!(matches!(&left(&world)[..], [(job, Obstacle::Downtime(_))] if *job == name), "{name}");
        assert_eq!((begin(&mut world, false), warnings(&world, "pinned")), (0, String::new()));
        let moves = rebalance(&mut world, true, |_| {});
        assert_eq!((counts(&world), serving(&world, &name)), (vec![3, moves, 0], moves), "{name}");
        assert!(moves > 0 && begin(&mut world, true) == 0, "{name}");
    }
}

#[test]
fn downtime_is_not_used_while_other_moves_suffice() {
    let mut world = crowded([job("a", 1), web("b", 1), web("c", 1)]);
    let bot = world.live("a");
    assert_eq!((rebalance(&mut world, true, |_| {}), world.live("a")), (2, bot));
}

#[test]
fn volumes_batch_jobs_and_system_jobs_never_move() {
    let data = Volume::new(VolumeSource::Docker("data".into()));
    let db = edited(web("db", 2), |group| drop(group.volumes.insert("data".into(), data.clone())));
    let mut world = crowded([db, batch("report", 4), system("agent", JobType::System)]);
    run(&mut world, 3);
    assert_eq!((begin(&mut world, true), left(&world)), (0, vec![("db".into(), Obstacle::Data)]));
    assert!(warnings(&world, "db").contains("its volumes are on that node"));
}

#[test]
fn stop_first_group_keeps_a_copy_whatever_its_max_parallel() {
    let job = edited(stop_first(web("web", 2)), |group| group.migrate.max_parallel = 5);
    let prefers_others = edited(job, |group| {
        group.placement.affinities.push(Affinity { when: "node.name != 'n0'".into(), weight: 50 });
    });
    let mut world = crowded([prefers_others]);
    rebalance(&mut world, false, |world| assert!(serving(world, "web") >= 1));
    assert_eq!(counts(&world), [0, 1, 1]);
}

#[test]
fn placement_rules_and_the_selection_limit_the_moves() {
    let excluded = edited(web("a", 4), |group| group.placement.constraints.push("node.name != 'n1'".into()));
    let attracted = edited(web("b", 2), |group| {
        group.placement.affinities.push(Affinity { when: "node.name == 'n0'".into(), weight: 50 });
    });
    let world = crowded([excluded, attracted, web("c", 3)]);
    let plan = plan_rebalance(&world.state, |record| record.key.name != "c", false);
    let moves: Vec<_> =
        plan.moves.iter().map(|(alloc, to)| (alloc.job.name.as_str(), world.index_of(*to))).collect();
    assert_eq!((moves, warnings(&world, "b")), (vec![("a", 2); 2], String::new()));
}

#[test]
fn packing_cluster_only_separates_copies() {
    let mut world = crowded([web("a", 1), web("b", 1), web("c", 1), web("web", 2)]);
    world.apply(Kind::PutSettings(Settings { placement: Strategy::Pack, ..Settings::default() }));
    assert_eq!((rebalance(&mut world, false, |_| {}), counts(&world)), (1, vec![4, 1, 0]));
}

#[test]
fn larger_nodes_take_more() {
    let mut world = crowd(with_cores(&[4, 4, 8]), (0..12).map(|number| web(&format!("job-{number}"), 1)));
    assert_eq!((rebalance(&mut world, false, |_| {}), counts(&world)), (9, vec![3, 3, 6]));
}

#[test]
fn jobs_with_a_deployment_or_a_drain_are_left_alone() {
    let mut world = crowded([web("web", 3)]);
    world.put(with_resources(web("web", 3), 200, 1 << 20));
    assert_eq!(left(&world), [("web".into(), Obstacle::Deployment)]);
    let mut world = crowded([web("web", 3)]);
    world.drain(0, None);
    assert_eq!((left(&world), begin(&mut world, true)), (vec![("web".into(), Obstacle::Rollout)], 0));
}

#[test]
fn plan_that_is_out_of_date_is_rejected() {
    let mut world = crowded([web("web", 3)]);
    let moves = vec![(world.live("web")[0], world.node(1))];
    world.put(with_resources(web("web", 3), 200, 1 << 20));
    let outcome = world.apply(Kind::Rebalance { moves, allow_downtime: true }).outcome;
    assert!(matches!(outcome, Outcome::Rejected(_)) && !record(&world, "web").rebalance.is_active());
}

#[test]
fn old_copies_stay_if_the_move_fails() {
    type Fault = fn(&mut World, AllocId);
    let faults: [(Fault, &str); 5] = [
        (|world, _| world.advance(31_000), "did not start within 30s"),
        (|world, new| report_exit(world, new, ExitReason::Exit(1)), "the old allocation keeps running"),
        (|world, new| world.lose(world.alloc(new).node), "node n1 is no longer available"),
        (|world, _| drop(world.drain(1, None)), "node n1 is no longer available"),
        (|world, _| drop(world.put(Job { priority: 60, ..web("web", 3) })), "the job has a new version"),
    ];
    for (fault, expected) in faults {
        let mut world = crowded([web("web", 3)]);
        let old = world.live("web");
        assert_eq!(begin(&mut world, false), 2);
        world.settle();
        let new = *world.live("web").last().expect("the replacement");
        fault(&mut world, new);
        world.settle();
        run(&mut world, 30);
        assert!(failure(&world, "web").contains(expected), "{expected}: {}", failure(&world, "web"));
        let active: Vec<_> =
            world.live("web").into_iter().filter(|id| world.alloc(*id).is_active()).collect();
        assert_eq!(active, old, "{expected}");
        assert_eq!(record(&world, "web").group("web").and_then(|group| group.wait.as_ref()), None);
    }
}

#[test]
fn stop_first_move_that_stays_unhealthy_cancels_the_others() {
    let mut world = crowded([stop_first(web("web", 3))]);
    let old = world.live("web");
    begin(&mut world, false);
    run(&mut world, 2);
    world.advance(31_000);
    world.settle();
    assert_eq!(failure(&world, "web"), "web.1 on n1 did not become healthy within 30s");
    let stopped = old.iter().filter(|id| world.alloc(**id).desired == Desired::Stop(StopReason::Rebalanced));
    assert_eq!((stopped.count(), serving(&world, "web")), (1, 2));
}

#[test]
fn colocated_job_stays_if_its_new_node_is_cordoned() {
    let mut world = crowded(["a", "b"].map(|name| Job { colocate: true, ..web(name, 1) }));
    let old = (world.live("a"), world.live("b"));
    assert_eq!(begin(&mut world, true), 1);
    cordon(&mut world, 1);
    run(&mut world, 3);
    assert!(failure(&world, "a").contains("node n1 is no longer available"));
    assert_eq!((world.live("a"), world.live("b")), old);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn second_rebalance_moves_nothing(
        cores in proptest::collection::vec(prop_oneof![Just(8u64), Just(16)], 2..5),
        jobs in proptest::collection::vec((1u32..5, 0u64..200), 1..8),
    ) {
        let sized = |(number, (count, cpu)): (usize, &(u32, u64))| {
            with_resources(web(&format!("job-{number}"), *count), *cpu, (200 - cpu) << 20)
        };
        let mut world = crowd(with_cores(&cores), jobs.iter().enumerate().map(sized));
        let before = counts(&world)[0];
        let moves = rebalance(&mut world, false, |_| {});
        prop_assert_eq!((moves, begin(&mut world, false)), (before - counts(&world)[0], 0));
    }
}
