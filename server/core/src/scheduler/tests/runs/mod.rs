//! Periodic and parameterized jobs: scheduled times, overlap, failures and clock steps.

use std::time::Duration;

use proto::ids::{AllocId, JobKey};
use proto::model::{
    AllocState, AllocStatus, Desired, ExitReason, IfMissed, Job, OnLoss, Overlap, Parameter, Schedule, Times,
};
use proto::time::Timestamp;

use super::{ended_task, report_exit};
use crate::controllers::{Controller, ScheduleController};
use crate::state::{Kind, Outcome, Runs};
use crate::testing::{World, batch, job};

mod lost;

/// The time at which each test starts, in minutes since 1970.
const START: u64 = 30_000_000;

fn key() -> JobKey {
    JobKey::new("default", "cron")
}

/// A job that runs every minute and asks for no retries.
fn periodic(overlap: Overlap, if_missed: IfMissed) -> Job {
    let mut job = batch("cron", 1);
    job.schedule =
        Some(Box::new(Schedule { times: Times::Every(Duration::from_secs(60)), overlap, if_missed }));
    for group in job.groups.values_mut() {
        (group.reschedule.attempts, group.on_loss) = (Some(0), OnLoss::Wait);
    }
    job
}

fn start(job: Job) -> World {
    let mut world = World::new(2);
    world.advance(START * 60_000);
    world.put(job);
    pass(&mut world, 0);
    world
}

/// Lets time pass, and then runs the controller and the scheduler.
fn pass(world: &mut World, seconds: u64) {
    world.advance(seconds * 1000);
    for kind in ScheduleController.decide(&world.state, world.state.now).proposals {
        // A second leader may have proposed the same step.
        world.apply(kind.clone());
        world.apply(kind);
    }
    world.settle();
    world.check();
}

fn step(world: &mut World, seconds: i64) {
    world.apply(Kind::StepClock { to: world.state.now.shifted(seconds * 1000) });
    pass(world, 0);
}

fn runs(world: &World) -> &Runs {
    &world.state.jobs.get(&key()).expect("the job exists").runs
}

/// Lists the records as `MINUTE:STATUS`, with `-` for a run without a scheduled time.
fn records(world: &World) -> String {
    let mut all: Vec<_> = runs(world).iter().collect();
    all.sort_by_key(|run| run.id);
    let minute = |at: Timestamp| (at.offset_from(Timestamp(START * 60_000)) / 60_000).to_string();
    let all = all
        .iter()
        .map(|run| format!("{}:{}", run.scheduled_at.map_or("-".into(), minute), run.status.as_str()));
    all.collect::<Vec<_>>().join(" ")
}

fn status(id: AllocId, state: AllocState) -> AllocStatus {
    let mut task = ended_task("cron", ExitReason::Stopped);
    if state == AllocState::Running {
        (task.phase, task.last_exit) = (proto::model::TaskPhase::Running, None);
    }
    AllocStatus::new(id, u64::from(state as u8), state, vec![task])
}

fn report(world: &mut World, id: AllocId, state: AllocState) {
    world.report_on(world.alloc(id).node, status(id, state));
    pass(world, 0);
}

fn exit_all(world: &mut World, code: i32) {
    world.live("cron").into_iter().for_each(|id| report_exit(world, id, ExitReason::Exit(code)));
    pass(world, 0);
}

#[test]
fn overlap_policy_decides_what_happens_during_a_run() {
    for (overlap, during, after) in [
        (Overlap::Skip, "1:running 2:skipped 3:skipped", "1:succeeded 2:skipped 3:skipped"),
        (Overlap::Queue, "1:running 2:queued 3:skipped", "1:succeeded 2:pending 3:skipped"),
        (Overlap::Allow, "1:running 2:pending 3:pending", "1:succeeded 2:pending 3:pending"),
        (Overlap::Replace, "1:running 2:canceled 3:queued", "1:canceled 2:canceled 3:pending"),
    ] {
        let mut world = start(periodic(overlap, IfMissed::RunOnce));
        pass(&mut world, 60);
        let first = world.live("cron")[0];
        report(&mut world, first, AllocState::Running);
        pass(&mut world, 60);
        pass(&mut world, 60);
        assert_eq!(records(&world), during);
        assert_eq!(world.live("cron").len(), if overlap == Overlap::Allow { 3 } else { 1 });
        let is_stopped = world.alloc(first).desired != Desired::Run;
        report(&mut world, first, if is_stopped { AllocState::Stopped } else { AllocState::Complete });
        assert_eq!(records(&world), after);
    }
}

#[test]
fn only_the_latest_of_several_due_times_can_run() {
    for (if_missed, seconds, expected) in [
        (IfMissed::RunOnce, 200, "1:missed 2:missed 3:pending"),
        (IfMissed::Skip, 200, "1:missed 2:missed 3:missed"),
        (IfMissed::Skip, 185, "1:missed 2:missed 3:pending"),
    ] {
        let mut world = start(periodic(Overlap::Skip, if_missed));
        pass(&mut world, seconds);
        assert_eq!(records(&world), expected);
    }
}

#[test]
fn run_is_retried_only_if_the_job_asks() {
    for (attempts, expected) in [(0, "1:failed"), (1, "1:pending")] {
        let mut job = periodic(Overlap::Skip, IfMissed::RunOnce);
        job.groups.values_mut().for_each(|group| group.reschedule.attempts = Some(attempts));
        let mut world = start(job);
        pass(&mut world, 60);
        exit_all(&mut world, 3);
        pass(&mut world, 10);
        assert_eq!((records(&world), world.live("cron").len()), (expected.into(), attempts as usize));
        exit_all(&mut world, 3);
        assert_eq!((records(&world), runs(&world).ended[0].exit_code), ("1:failed".into(), Some(3)));
    }
}

#[test]
fn new_version_neither_kills_nor_doubles_a_run() {
    let mut job = periodic(Overlap::Queue, IfMissed::RunOnce);
    let mut world = start(job.clone());
    pass(&mut world, 60);
    let first = world.live("cron")[0];
    job.groups = job.groups.into_values().map(|group| ("renamed".to_owned(), group)).collect();
    world.put(job);
    pass(&mut world, 60);
    assert_eq!((world.live("cron"), world.alloc(first).desired), (vec![first], Desired::Run));
    for refused in [batch("cron", 1), self::job("cron", 1)] {
        assert!(matches!(world.put(refused), Outcome::Rejected(_)));
    }
    exit_all(&mut world, 0);
    assert_eq!(records(&world), "1:succeeded 2:pending");
    assert_eq!(&*world.alloc(world.live("cron")[0]).group, "renamed");
}

#[test]
fn stop_cancels_runs_and_start_does_not_catch_up() {
    let mut world = start(periodic(Overlap::Queue, IfMissed::RunOnce));
    pass(&mut world, 60);
    pass(&mut world, 60);
    world.apply(Kind::StopJob { key: key(), purge: false });
    pass(&mut world, 600);
    let first = world.live("cron")[0];
    report(&mut world, first, AllocState::Stopped);
    world.apply(Kind::StartJob { key: key() });
    pass(&mut world, 60);
    assert_eq!(records(&world), "1:canceled 2:canceled 13:pending");
}

#[test]
fn corrected_clock_suppresses_no_runs() {
    let mut world = start(periodic(Overlap::Skip, IfMissed::RunOnce));
    let year = 365 * 86_400;
    pass(&mut world, 60);
    exit_all(&mut world, 0);
    step(&mut world, year);
    assert_eq!(runs(&world).iter().count(), 101);
    exit_all(&mut world, 0);
    pass(&mut world, 30);
    step(&mut world, -year);
    pass(&mut world, 30);
    assert_eq!(records(&world), "1:succeeded -:succeeded 2:pending");
}

#[test]
fn run_that_was_slightly_early_is_not_repeated() {
    let mut world = start(periodic(Overlap::Skip, IfMissed::RunOnce));
    step(&mut world, 180);
    exit_all(&mut world, 0);
    step(&mut world, -180);
    for _ in 0..4 {
        pass(&mut world, 60);
        exit_all(&mut world, 0);
    }
    assert_eq!(records(&world), "3:succeeded 1:succeeded 2:succeeded 4:succeeded");
}

#[test]
fn clock_that_goes_back_repeats_no_time() {
    // A time before the start of the schedule has no record yet, so it runs.
    for (back, during) in [(90, "1:succeeded 2:succeeded"), (3600, "1:succeeded 2:succeeded -57:succeeded")] {
        let mut world = start(periodic(Overlap::Skip, IfMissed::RunOnce));
        for index in 0..3 {
            if index == 2 {
                step(&mut world, -back);
            }
            pass(&mut world, 60);
            exit_all(&mut world, 0);
        }
        assert_eq!(records(&world), during);
        step(&mut world, back);
        assert_eq!(records(&world), format!("{during} 3:pending"));
    }
}

#[test]
fn clock_that_goes_back_repeats_no_time_after_downtime_or_a_pause() {
    for is_paused in [false, true] {
        let mut world = start(periodic(Overlap::Skip, IfMissed::RunOnce));
        // Downtime looks like a clock that is 15 seconds ahead.
        step(&mut world, 15);
        pass(&mut world, 45);
        for _ in 0..10 {
            exit_all(&mut world, 0);
            pass(&mut world, 60);
        }
        exit_all(&mut world, 0);
        if is_paused {
            world.apply(Kind::StopJob { key: key(), purge: false });
            world.apply(Kind::StartJob { key: key() });
        }
        let before = records(&world);
        step(&mut world, -15);
        pass(&mut world, 30);
        assert_eq!(records(&world), before);
    }
}

#[test]
fn dispatch_checks_parameters_queues_and_is_idempotent() {
    let parameters = [("day", None), ("mode", Some("fast".to_owned()))];
    let parameters = Some(parameters.map(|(name, default)| (name.to_owned(), Parameter { default })).into());
    let base = periodic(Overlap::Skip, IfMissed::RunOnce);
    let mut world = start(Job { schedule: None, parameters, max_concurrent_runs: Some(2), ..base });
    let mut dispatch = |name: &str, value: &str, once: Option<&str>| {
        let (parameters, idempotency_key) = ([(name.into(), value.into())].into(), once.map(str::to_owned));
        match world.apply(Kind::StartRun { key: key(), parameters, idempotency_key }).outcome {
            Outcome::Run { id, .. } => id.to_string(),
            other => format!("{other:?}"),
        }
    };
    for (name, value, once, expected) in [
        ("day", "1", Some("k"), "1"),
        ("day", "1", Some("k"), "1"),
        ("day", "2", Some("k"), "other parameters"),
        ("mode", "slow", None, "needs a value for `day`"),
        ("dya", "1", None, "no parameter `dya`"),
        ("day", "a\0", None, "NUL"),
        ("day", "2", None, "2"),
        ("day", "3", None, "3"),
    ] {
        let outcome = dispatch(name, value, once);
        assert!(outcome == expected || (expected.len() > 1 && outcome.contains(expected)), "{outcome}");
    }
    pass(&mut world, 0);
    assert_eq!((records(&world), world.live("cron").len()), ("-:pending -:pending -:queued".into(), 2));
    exit_all(&mut world, 0);
    assert_eq!(records(&world), "-:succeeded -:succeeded -:pending");
    assert_eq!(runs(&world).ended[0].parameters["mode"], "fast");
}

#[test]
fn new_required_parameter_is_refused_while_a_run_without_it_may_be_placed() {
    for (count, attempts, default, is_refused) in
        [(1, 0, None, false), (1, 1, None, true), (2, 0, None, true), (2, 1, Some("tmp".to_owned()), false)]
    {
        let base = periodic(Overlap::Skip, IfMissed::RunOnce);
        let mut job =
            Job { schedule: None, parameters: Some([].into()), max_concurrent_runs: Some(1), ..base };
        job.groups.values_mut().for_each(|group| group.reschedule.attempts = Some(attempts));
        let mut world = start(job.clone());
        (0..count).for_each(|_| drop(trigger(&mut world)));
        let first = world.live("cron")[0];
        report(&mut world, first, AllocState::Running);
        job.parameters = Some([("dir".to_owned(), Parameter { default })].into());
        let outcome = format!("{:?}", world.put(job));
        assert_eq!(outcome.contains("cannot require `dir`"), is_refused, "{count} {attempts}: {outcome}");
    }
}

/// Requests a run, and returns the outcome in its debug format.
fn trigger(world: &mut World) -> String {
    let outcome =
        world.apply(Kind::StartRun { key: key(), parameters: [].into(), idempotency_key: None }).outcome;
    world.settle();
    format!("{outcome:?}")
}

#[test]
fn messages_name_the_queue_and_the_newer_run() {
    let job = |overlap| periodic(overlap, IfMissed::RunOnce);
    for (job, count, expected) in [
        (job(Overlap::Queue), 3, "another run is already queued"),
        (job(Overlap::Replace), 2, "replaced by a newer run"),
        (
            Job { schedule: None, parameters: Some([].into()), ..job(Overlap::Skip) },
            111,
            "queue of 100 runs is full",
        ),
    ] {
        let mut world = start(job);
        let outcome = (0..count).fold(String::new(), |_, _| trigger(&mut world));
        let text = format!("{outcome} {:?}", world.state.jobs.get(&key()).expect("the job").events);
        assert!(text.contains(expected), "{text}");
    }
}
