//! A colocated job runs on one node and moves as a whole.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::model::{Condition, Dependency, Group, OnExhausted, OnLoss, Volume, VolumeSource};

use super::*;
use crate::controllers::{Controller, GcController};
use crate::format::colocation;
use crate::scheduler::{check_canaries, simulate_loss};
use crate::state::{
    DeploymentAction, MoveCause, Outcome, RolloutStep, Settings, read_snapshot, write_snapshot,
};

/// Returns a job in which `web` waits for the step `migrate`, which waits for `db`. It requests 2.4 of a node's
/// 4 cores.
fn shop(name: &str) -> Job {
    let mut all = Job { colocate: true, groups: Default::default(), ..job(name, 1) };
    for part in [job("db", 1), batch("migrate", 1), job("web", 2)] {
        all.groups.extend(part.groups);
    }
    for (from, to, condition) in
        [("migrate", "db", Condition::Healthy), ("web", "migrate", Condition::Completed)]
    {
        group(&mut all, from).depends_on.push(Dependency { job: None, group: Some(to.into()), condition });
    }
    with_resources(all, 600, 1 << 20)
}

fn group<'j>(job: &'j mut Job, name: &str) -> &'j mut Group {
    job.groups.get_mut(name).expect("the group exists")
}

fn with_data(mut job: Job) -> Job {
    group(&mut job, "db").volumes.insert("data".into(), Volume::new(VolumeSource::Docker("data".into())));
    job
}

fn key() -> JobKey {
    JobKey::new("default", "shop")
}

/// Runs the cluster until it is stable, and returns the new allocations in the order of their placement.
fn run(world: &mut World) -> String {
    let first = world.state.next_id;
    for _ in 0..12 {
        world.settle_healthy();
        world.check();
        let allocs = world.state.allocs.iter().map(|(_, alloc)| alloc);
        let steps =
            allocs.filter(|it| *it.group == *"migrate" && it.state == AllocState::Running && !it.lost);
        for id in steps.map(|it| it.id).collect::<Vec<_>>() {
            let status = AllocStatus::new(id, u64::MAX, AllocState::Complete, Vec::new());
            world.report_on(world.alloc(id).node, status);
        }
    }
    let new = world.state.allocs.iter().filter(|(id, _)| id.0 >= first);
    new.map(|(_, it)| format!("{}@n{}", it.group, world.index_of(it.node))).collect::<Vec<_>>().join(" ")
}

fn running(nodes: u64, job: Job) -> World {
    let mut world = World::new(nodes);
    world.put(job);
    assert_eq!(run(&mut world), "db@n0 migrate@n0 web@n0 web@n0");
    world
}

fn wait(world: &World, group: &str) -> String {
    let record = world.state.jobs.get(&key()).expect("the job exists");
    record.group(group).and_then(|it| it.wait.as_ref()).map(|it| it.message.clone()).unwrap_or_default()
}

fn active(world: &World) -> usize {
    world.live("shop").iter().filter(|id| world.alloc(**id).is_active()).count()
}

const ON_N1: &str = "db@n1 migrate@n1 web@n1 web@n1";

#[test]
fn nothing_starts_unless_the_whole_job_fits() {
    let mut world = World::new(2);
    world.put(with_resources(shop("shop"), 1100, 1));
    assert_eq!(run(&mut world), "");
    assert_eq!(
        wait(&world, "db"),
        "no node fits the whole job (`colocate`): 2 of 2 nodes lack cpu (4400m requested)"
    );
}

#[test]
fn node_must_provide_the_ports_and_meet_the_constraints_of_later_groups() {
    let mut world = World::new(3);
    world.put(on_port(job("other", 1), 80));
    run(&mut world);
    let mut job = shop("shop");
    group(&mut job, "migrate").ports.insert("http".into(), Port::fixed(80));
    group(&mut job, "web").placement.constraints.push("node.name != \"n1\"".into());
    world.put(job);
    assert_eq!(run(&mut world), "db@n2 migrate@n2 web@n2 web@n2");
}

#[test]
fn capacity_is_held_for_groups_that_wait_for_a_dependency() {
    for is_same_decision in [true, false] {
        let mut world = World::new(2);
        world.put(shop("shop"));
        if !is_same_decision {
            world.settle();
        }
        world.put(shop("blog"));
        run(&mut world);
        assert_eq!((world.allocs_on(0).len(), world.allocs_on(1).len()), (3, 3));
    }
}

#[test]
fn job_without_data_moves_and_starts_in_order() {
    let causes: [fn(&mut World); 4] = [
        |world| world.lose(world.node(0)),
        |world| drop(world.drain(0, None)),
        |world| {
            let mut job = shop("shop");
            group(&mut job, "db").placement.node = Some("n1".into());
            world.put(job);
        },
        |world| {
            world.apply(Kind::StopJob { key: key(), purge: false });
            run(world);
            cordon(world, 0);
            world.apply(Kind::StartJob { key: key() });
        },
    ];
    for (number, cause) in causes.into_iter().enumerate() {
        let mut world = running(2, shop("shop"));
        cause(&mut world);
        assert_eq!((run(&mut world).as_str(), active(&world)), (ON_N1, 3), "cause {number}");
    }
}

/// Reports that the given attempt of the newest allocation of `group` has failed to start.
fn fail_start(world: &mut World, group: &str, state: AllocState, attempt: u32) {
    let id =
        world.live("shop").into_iter().rfind(|id| *world.alloc(*id).group == *group).expect("it is placed");
    let reason =
        ExitReason::StartFailed { step: "pull".into(), errno: 0, message: String::new(), job_fault: false };
    let phase = if state.is_terminal() { TaskPhase::Ended } else { TaskPhase::Backoff(Timestamp(1)) };
    let task = TaskStatus { phase, attempt, ..ended_task(group, reason) };
    let seq = world.alloc(id).reported.1 + 1;
    world.report_on(world.alloc(id).node, AllocStatus::new(id, seq, state, vec![task]));
}

/// Lets the job move if it is going to, and returns its node. The new allocations do not start.
fn settle_move(world: &mut World) -> u64 {
    world.settle();
    for id in world.live("shop") {
        let alloc = world.alloc(id).clone();
        if !alloc.is_active() {
            // The stop interrupts an attempt, so the start failure is no longer the last exit.
            let task = ended_task(&alloc.group, ExitReason::Stopped);
            world.report_on(alloc.node, AllocStatus::new(id, u64::MAX, AllocState::Stopped, vec![task]));
        }
    }
    world.settle();
    world.check();
    world.index_of(world.state.jobs.get(&key()).and_then(|it| it.node).expect("the job has a node"))
}

#[test]
fn job_that_cannot_start_tries_each_node_once() {
    for (state, attempt) in [(AllocState::Starting, 3), (AllocState::Failed, 1)] {
        let mut job = shop("shop");
        group(&mut job, "db").restart.on_exhausted = OnExhausted::Fail;
        let mut world = World::new(3);
        world.apply(Kind::PutSettings(Settings { alloc_history_limit: 1, ..Settings::default() }));
        cordon(&mut world, 2);
        world.put(job);
        world.settle();
        fail_start(&mut world, "db", AllocState::Starting, 2);
        assert_eq!(settle_move(&mut world), 0);
        for _ in 0..2 {
            fail_start(&mut world, "db", state, attempt);
            assert_eq!(settle_move(&mut world), 1);
        }
        assert!(decide(&world.state).blocked.contains(&key()), "a new node must wake the job");
        world.apply(Kind::NodeEligibility { node: world.node(2), eligibility: Eligibility::Eligible });
        assert_eq!(settle_move(&mut world), 2);
        fail_start(&mut world, "db", state, attempt);
        for proposal in GcController.decide(&world.state, world.state.now).proposals {
            world.apply(proposal);
        }
        assert_eq!(settle_move(&mut world), 2);
        world.advance(3_600_000);
        assert_eq!(settle_move(&mut world), 2);
    }
}

#[test]
fn start_failures_of_all_groups_count() {
    let mut job = shop("shop");
    job.groups.remove("migrate");
    group(&mut job, "web").depends_on.clear();
    let mut world = World::new(2);
    world.put(job);
    world.settle();
    for group in ["db", "web"] {
        fail_start(&mut world, group, AllocState::Starting, 3);
        assert_eq!(settle_move(&mut world), 1);
    }
}

#[test]
fn step_that_cannot_start_moves_only_a_job_without_data() {
    for (job, node) in [(shop("shop"), 1), (with_data(shop("shop")), 0)] {
        let mut world = World::new(2);
        world.put(job);
        world.settle_healthy();
        world.settle();
        fail_start(&mut world, "migrate", AllocState::Starting, 3);
        assert_eq!(settle_move(&mut world), node);
    }
}

#[test]
fn failed_restart_or_new_version_does_not_move_the_job() {
    let mut world = running(2, shop("shop"));
    fail_start(&mut world, "db", AllocState::Running, 9);
    assert_eq!(settle_move(&mut world), 0);

    let (mut world, mut next) = (running(2, shop("shop")), shop("shop"));
    next.groups.extend(job("cache", 1).groups);
    world.put(next);
    world.settle();
    fail_start(&mut world, "cache", AllocState::Starting, 3);
    assert!(!decide(&world.state).plan.steps.iter().any(|it| matches!(it.step, RolloutStep::Move(..))));
}

#[test]
fn stopped_job_follows_its_volumes() {
    let mut world = running(2, with_data(shop("shop")));
    world.apply(Kind::StopJob { key: key(), purge: false });
    run(&mut world);
    world.apply(Kind::RebindVolume { key: key(), group: None, index: None, to: Some(world.node(1)) });
    world.apply(Kind::StartJob { key: key() });
    assert_eq!(run(&mut world), ON_N1);
}

#[test]
fn job_leaves_a_purged_node_unless_its_data_is_there() {
    for (job, expected) in [(shop("shop"), ON_N1), (with_data(shop("shop")), "")] {
        let mut world = running(2, job);
        world.lose(world.node(0));
        let outcome = world.apply(Kind::PurgeNode { node: world.node(0) }).outcome;
        assert_eq!(matches!(outcome, Outcome::Rejected(_)), expected.is_empty());
        assert_eq!(run(&mut world), expected);
    }
}

#[test]
fn snapshot_preserves_a_move_and_the_held_capacity() {
    let mut world = running(3, shop("shop"));
    world.drain(0, None);
    world.settle();
    let mut bytes = Vec::new();
    write_snapshot(&world.state, &mut bytes).expect("written");
    world.state = read_snapshot(&mut bytes.as_slice()).expect("read");
    assert!(world.state.is_moving(world.state.jobs.get(&key()).expect("the job exists")));
    world.put(with_resources(job("other", 1), 3000, 1));
    assert_eq!(run(&mut world), format!("other@n2 {ON_N1}"));
}

#[test]
fn drained_job_keeps_running_until_another_node_fits() {
    let mut world = running(1, shop("shop"));
    world.drain(0, None);
    assert_eq!((run(&mut world).as_str(), active(&world)), ("", 3));
    assert!(wait(&world, "web").contains("no other node fits the whole job"), "{}", wait(&world, "web"));
    world.register(1, Vec::new());
    assert_eq!(run(&mut world), ON_N1);
}

#[test]
fn failures_replacements_and_new_slots_stay_on_the_node() {
    let mut world = running(2, shop("shop"));
    let db = world.live("shop")[0];
    report_exit(&mut world, db, ExitReason::Exit(1));
    assert_eq!(run(&mut world), "db@n0");
    let mut job = shop("shop");
    group(&mut job, "web").count = 6;
    world.put(job.clone());
    assert_eq!(run(&mut world), "web@n0 web@n0 web@n0");
    assert_eq!(wait(&world, "web"), "the job is colocated on n0, which lacks cpu (600m requested)");
    group(&mut job, "db").tasks.values_mut().for_each(|task| task.resources.cpu_millis = 700);
    world.put(job);
    assert_eq!(run(&mut world), "db@n0");
}

#[test]
fn one_group_that_awaits_its_node_keeps_the_whole_job() {
    let mut job = shop("shop");
    group(&mut job, "db").on_loss = OnLoss::Wait;
    let mut world = running(2, job);
    world.lose(world.node(0));
    assert_eq!(run(&mut world), "");
    assert!(wait(&world, "web").contains("`disconnect.replace` is false"), "{}", wait(&world, "web"));
}

#[test]
fn returning_node_stops_allocations_whose_slots_are_still_empty() {
    let mut world = running(2, shop("shop"));
    let reported =
        world.live("shop").into_iter().map(|id| (crate::testing::CLUSTER_EPOCH, super::running(id)));
    world.lose(world.node(0));
    world.settle();
    world.register(0, reported.collect());
    world.check();
    assert_eq!(world.allocs_on(0).iter().map(|(_, runs)| *runs).collect::<Vec<_>>(), [false; 3]);
}

#[test]
fn data_of_one_group_keeps_the_job_until_it_is_released() {
    let causes: [fn(&mut World); 2] = [|world| world.lose(world.node(0)), |world| drop(world.drain(0, None))];
    for (cause, state) in causes.into_iter().zip(["down", "cordoned"]) {
        let mut world = running(2, with_data(shop("shop")));
        let note = colocation(&world.state, world.state.jobs.get(&key()).expect("the job exists"));
        assert_eq!(
            note.expect("a note"),
            "the job stays on n0 and does not fail over: the volumes of db are there"
        );
        cause(&mut world);
        assert_eq!((run(&mut world).as_str(), active(&world)), ("", 0));
        assert_eq!(wait(&world, "db"), format!("its volumes are on n0, which is {state}"));
        world.apply(Kind::RebindVolume { key: key(), group: None, index: None, to: None });
        assert_eq!(run(&mut world), ON_N1);
    }
}

#[test]
fn spread_job_cannot_become_colocated() {
    for (job, problem) in
        [(job("shop", 2), "it runs on"), (with_data(shop("shop")), "its volumes would be on")]
    {
        let mut job = Job { colocate: false, ..job };
        job.groups.values_mut().for_each(|group| group.count = 2);
        let mut world = World::new(2);
        world.put(job.clone());
        run(&mut world);
        let Outcome::Rejected(rejection) = world.put(Job { colocate: true, ..job }) else {
            panic!("accepted")
        };
        assert_eq!(rejection.message, format!("job `shop` sets `colocate`, but {problem} n0, n1"));
    }
}

#[test]
fn predicted_loss_includes_the_dependent_groups() {
    let world = running(2, shop("shop"));
    let loss = simulate_loss(&world.state, Vec::new(), &BTreeSet::from([world.node(0)]), world.state.now);
    assert_eq!(loss.map(|loss| (loss.moves(), loss.unplaced())).ok(), Some((3, 0)));
}

#[test]
fn renamed_group_starts_after_the_old_one_has_exited() {
    let mut world = running(1, with_data(shop("shop")));
    let mut job = with_data(shop("shop"));
    let db = job.groups.remove("db").expect("the group exists");
    job.groups.insert("sql".into(), db);
    group(&mut job, "migrate").depends_on.clear();
    world.put(job);
    world.settle();
    assert!(world.live("shop").iter().all(|id| *world.alloc(*id).group != *"sql"));
    assert_eq!(run(&mut world), "sql@n0");
}

#[test]
fn advice_suggests_a_move_only_if_it_can_help() {
    fn ports(job: &mut Job, numbers: [u16; 2]) {
        for (name, number) in ["db", "web"].into_iter().zip(numbers) {
            group(job, name).ports.insert("p".into(), Port::fixed(number));
        }
    }
    let path = Volume::new(VolumeSource::Path("/srv".into()));
    for expected in ["minijob stop", "allow_paths", "two steps"] {
        let (mut world, mut job) = (World::new(2), shop("shop"));
        group(&mut job, "web").count = 1;
        group(&mut job, "web").depends_on.clear();
        ports(&mut job, [80, 81]);
        world.put(job.clone());
        run(&mut world);
        match expected {
            "minijob stop" => {
                group(&mut job, "web").tasks.values_mut().for_each(|it| it.resources.cpu_millis = 3900)
            }
            "allow_paths" => drop(group(&mut job, "web").volumes.insert("srv".into(), path.clone())),
            _ => ports(&mut job, [81, 80]),
        }
        world.put(job);
        world.settle();
        let record = world.state.jobs.get(&key()).expect("the job exists");
        let advice = crate::scheduler::advice(&world.state, record, "web");
        assert!(advice.contains(expected), "{expected}: {advice}");
    }
}

#[test]
fn rebalance_restarts_the_job_in_order_on_the_planned_node() {
    let mut world = running(3, shop("shop"));
    let mut neighbor = with_resources(job("neighbor", 1), 1500, 1 << 20);
    group(&mut neighbor, "neighbor").placement.node = Some("n0".into());
    world.put(neighbor);
    run(&mut world);
    let plan = crate::scheduler::plan_rebalance(&world.state, |_| true, true);
    let moves = plan.moves.iter().map(|(alloc, _)| (alloc.id, world.node(2))).collect();
    world.apply(Kind::Rebalance { moves, allow_downtime: true });
    assert_eq!(run(&mut world), "db@n2 migrate@n2 web@n2 web@n2");
    let rebalance = &world.state.jobs.get(&key()).expect("the job exists").rebalance;
    assert_eq!(rebalance.moves.values().filter(|it| it.is_done).count(), 3, "{rebalance:?}");
}

/// The ways in which a user releases a job from `n0`. The argument is the number of the node that it may use.
const RULES: [fn(&mut Job, u64); 4] = [
    |job, node| job.groups.values_mut().for_each(|group| group.placement.node = Some(format!("n{node}"))),
    |job, node| group(job, "db").placement.node = Some(format!("n{node}")),
    |job, node| group(job, "web").placement.node = Some(format!("n{node}")),
    |job, node| group(job, "web").placement.constraints = vec![format!("node.name == \"n{node}\"")],
];

/// The ways in which `n0` becomes unavailable.
const DEPARTURES: [fn(&mut World); 4] = [
    |world| drop(world.drain(0, None)),
    |world| drop(world.drain(0, Some(Duration::from_secs(1)))),
    |world| world.lose(world.node(0)),
    |world| {
        world.lose(world.node(0));
        world.apply(Kind::PurgeNode { node: world.node(0) });
    },
];

fn is_deployed(world: &World) -> bool {
    world.state.jobs.get(&key()).is_some_and(|record| record.current().deployment.is_successful())
}

#[test]
fn job_leaves_an_unavailable_node_with_the_version_that_allows_another_one() {
    let mut failures = Vec::new();
    for (rule, restrict) in RULES.into_iter().enumerate() {
        let on_node = |node| {
            let mut job = shop("shop");
            restrict(&mut job, node);
            job
        };

        for (departure, leave) in DEPARTURES.into_iter().enumerate() {
            // The job can be running, partly stopped or down when the new version arrives.
            for rounds in [None, Some(0), Some(1), Some(5)] {
                let mut world = running(2, on_node(0));
                if let Some(rounds) = rounds {
                    leave(&mut world);
                    (0..rounds).for_each(|_| world.settle_healthy());
                    world.put(on_node(1));
                } else {
                    world.put(on_node(1));
                    leave(&mut world);
                }

                let placed = run(&mut world) + &run(&mut world);
                if placed != ON_N1 || !is_deployed(&world) {
                    failures.push(format!("rule {rule}, departure {departure}, {rounds:?}: {placed}"));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn slots_of_two_versions_do_not_split_the_job_between_their_nodes() {
    // The slot of an allocation that is not healthy receives the new version, and the others keep the old one.
    for failed in 0..3 {
        let mut world = running(2, pinned(0));
        world.drain(0, None);
        let id = world.live("shop")[failed];
        report_exit(&mut world, id, ExitReason::Exit(1));
        world.put(pinned(1));

        assert_eq!(run(&mut world) + &run(&mut world), ON_N1, "allocation {failed}");
        assert!(is_deployed(&world), "allocation {failed}");
    }
}

#[test]
fn smaller_version_unblocks_a_drain() {
    let mut world = running(1, shop("shop"));
    world.register(1, Vec::new());
    let mut neighbor = with_resources(job("neighbor", 1), 2000, 1);
    group(&mut neighbor, "neighbor").placement.node = Some("n1".into());
    world.put(neighbor);
    world.drain(0, None);
    assert_eq!(run(&mut world), "neighbor@n1");

    world.put(with_resources(shop("shop"), 400, 1 << 20));
    assert_eq!(run(&mut world), ON_N1);
}

#[test]
fn job_leaves_with_its_stable_version_if_that_fits() {
    let mut world = running(2, shop("shop"));
    world.put(with_resources(shop("shop"), 400, 1 << 20));
    world.drain(0, None);

    let steps = decide(&world.state).plan.steps;
    assert!(
        steps.iter().any(|it| it.step == RolloutStep::Move(world.node(1), MoveCause::Drain)),
        "{steps:?}"
    );
}

#[test]
fn new_version_waits_for_its_step_when_the_job_moves_during_the_deployment() {
    let mut world = running(2, shop("shop"));

    // The slot of an allocation that is not healthy receives the new version.
    let web = *world.live("shop").last().expect("the job runs");
    let restarting = vec![ended_task("web", ExitReason::Exit(1))];
    world.report_on(world.node(0), AllocStatus::new(web, 99, AllocState::Running, restarting));
    assert!(world.alloc(web).is_active() && !world.alloc(web).healthy);

    world.put(with_resources(shop("shop"), 400, 1 << 20));
    let updated = world.state.jobs.get(&key()).expect("the job exists").current().version;
    world.lose(world.node(0));
    run(&mut world);

    let allocs = world.state.allocs.iter().map(|(_, alloc)| alloc);
    let groups: Vec<&str> = allocs.filter(|it| it.spec_version == updated).map(|it| &*it.group).collect();
    assert_eq!(groups, ["db", "migrate", "web", "web"]);
    assert!(is_deployed(&world));
}

/// Returns a version of the job whose groups are pinned to one node.
fn pinned(node: u64) -> Job {
    let mut job = shop("shop");
    RULES[0](&mut job, node);
    job
}

#[test]
fn canary_is_refused_if_its_version_moves_the_job() {
    let check = |world: &World, job: Job, name: &str| {
        let mut job = with_resources(job, 400, 1 << 20);
        group(&mut job, name).update.canary = 1;
        check_canaries(&world.state, &job, world.state.now).map_err(|it| it.message)
    };

    for name in ["db", "web"] {
        let refusal =
            format!("group `{name}` cannot have a canary, because the job must move off node n0 as a whole");
        let mut world = running(2, pinned(0));
        assert_eq!(check(&world, pinned(0), name), Ok(()));
        assert_eq!(check(&world, pinned(1), name), Err(refusal.clone()));

        world.drain(0, None);
        assert_eq!(check(&world, pinned(1), name), Err(refusal.clone()));
        assert_eq!(check(&world, shop("shop"), name), Err(refusal));

        // This job moves with its stable version first.
        let mut world = running(2, shop("shop"));
        world.drain(0, None);
        assert_eq!(check(&world, shop("shop"), name), Ok(()));
    }
}

#[test]
fn rollback_pauses_while_the_node_of_its_version_is_unavailable() {
    let mut world = running(2, pinned(0));
    world.put(pinned(1));
    (0..3).for_each(|_| world.settle_healthy());
    assert!(world.allocs_on(0).is_empty());

    cordon(&mut world, 0);
    world.apply(Kind::ChangeDeployment { key: key(), version: None, action: DeploymentAction::Fail });
    run(&mut world);
    let record = world.state.jobs.get(&key()).expect("the job exists");
    assert!(record.current().deployment.is_blocked(), "{:?}", record.current().deployment);

    world.apply(Kind::NodeEligibility { node: world.node(0), eligibility: Eligibility::Eligible });
    run(&mut world);
    assert!(is_deployed(&world) && world.allocs_on(1).is_empty());
}
