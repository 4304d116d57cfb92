//! The health and the alerts of a periodic job.

use proto::model::{Health, IfMissed, Overlap, Schedule, Times};

use super::*;
use crate::controllers::ScheduleController;
use crate::testing::batch;

/// Returns a cluster whose job runs every second, but only when the test calls [`Cluster::tick`].
fn periodic(overlap: Overlap, alert_file: &str) -> Cluster {
    let mut job = batch("web", 1);
    job.groups.values_mut().for_each(|group| group.reschedule.attempts = Some(0));
    job.groups.values_mut().for_each(|group| group.on_loss = proto::model::OnLoss::Wait);
    let times = Times::Every(Duration::from_secs(1));
    job.schedule = Some(Box::new(Schedule { times, overlap, if_missed: IfMissed::RunOnce }));
    let mut cluster = Cluster::new(1, job, alert_file);
    cluster.restart_schedule();
    cluster
}

impl Cluster {
    fn restart_schedule(&mut self) {
        let job = self.world.state.jobs.get(&key()).expect("the job").current().job.as_ref().clone();
        self.world.apply(Kind::StopJob { key: key(), purge: false });
        self.world.put(job);
    }

    /// Lets time pass and starts the run that is due. Alerts are not evaluated.
    fn tick(&mut self, seconds: u64) {
        self.world.advance(seconds * 1000);
        for kind in ScheduleController.decide(&self.world.state, self.world.state.now).proposals {
            self.world.apply(kind);
        }
        self.world.settle();
    }

    fn trigger(&mut self) {
        self.world.apply(Kind::StartRun { key: key(), parameters: BTreeMap::new(), idempotency_key: None });
        self.world.settle();
    }

    /// Ends the run in progress. Alerts are not evaluated.
    fn end(&mut self, reason: ExitReason) {
        let state = match reason {
            ExitReason::Exit(0) => AllocState::Complete,
            ExitReason::Stopped => AllocState::Stopped,
            _ => AllocState::Failed,
        };
        let task = TaskStatus {
            name: "web".to_owned(),
            phase: TaskPhase::Ended,
            attempt: 1,
            restart_attempt: 1,
            max_attempts: Some(1),
            pid: 0,
            started_at: None,
            last_exit: self.exit(reason),
            health: None,
            templates_changed: false,
            kept_volumes: Vec::new(),
            oom_kills: None,
        };
        self.seq += 1;
        self.world.report(0, AllocStatus::new(self.world.live("web")[0], self.seq, state, vec![task]));
        self.world.settle();
    }

    fn run(&mut self, code: i32) {
        self.trigger();
        self.end(ExitReason::Exit(code));
    }
}

#[test]
fn normal_run_changes_neither_health_nor_alerts() {
    let mut cluster = periodic(Overlap::Skip, ONE_CHANNEL);
    cluster.tick(1);
    for _ in 0..2 {
        cluster.wait(1000);
        assert_eq!((cluster.health().health, cluster.take()), (Health::Healthy, Vec::new()));
        cluster.world.settle_healthy();
    }
    cluster.end(ExitReason::Exit(0));
    assert_eq!(cluster.health().health, Health::Healthy);
}

#[test]
fn problem_that_ends_before_a_new_leader_evaluates_it_is_notified_once() {
    type Case = (Overlap, fn(&mut Cluster), &'static str);
    let cases: [Case; 4] = [
        (Overlap::Skip, |it| it.tick(5), "run_missed"),
        (Overlap::Skip, |it| (0..2).for_each(|_| it.tick(1)), "run_skipped"),
        (
            Overlap::Skip,
            |it| {
                it.run(3);
                it.trigger();
            },
            "run_failed",
        ),
        (
            Overlap::Replace,
            |it| {
                (0..2).for_each(|_| it.tick(1));
                it.end(ExitReason::Stopped);
            },
            "run_failed",
        ),
    ];
    for (overlap, go_wrong, kind) in cases {
        let mut cluster = periodic(overlap, ONE_CHANNEL);
        go_wrong(&mut cluster);
        cluster.end(ExitReason::Exit(0));
        for _ in 0..2 {
            cluster.observed = Observed::default();
            cluster.wait(10);
        }
        assert!(cluster.sent[0].1.summary.ends_with("a run has succeeded since"), "{:?}", cluster.sent);
        assert_eq!(cluster.take(), [format!("firing a {kind}"), format!("resolved a {kind}")]);
    }
}

#[test]
fn run_that_never_starts_is_reported() {
    let mut cluster = periodic(Overlap::Skip, ONE_CHANNEL);
    cluster.trigger();
    cluster.wait(1000);
    assert!(cluster.observed.jobs_to_recheck().any(|job| job == key()));
    cluster.world.advance(3_600_000);
    cluster.wait(1000);
    assert_eq!(cluster.take(), ["firing a start_overdue"]);
}

#[test]
fn late_success_of_an_old_run_does_not_resolve_a_newer_failure() {
    let mut cluster = periodic(Overlap::Allow, ONE_CHANNEL);
    cluster.trigger();
    cluster.trigger();
    let newer = cluster.world.live("web")[1];
    cluster.world.report(0, AllocStatus::new(newer, 1, AllocState::Failed, Vec::new()));
    cluster.end(ExitReason::Exit(0));
    assert_eq!(cluster.health().health, Health::Failing);
}

#[test]
fn failure_notifies_each_night_but_not_each_second() {
    let mut cluster = periodic(Overlap::Skip, ONE_CHANNEL);
    for _ in 0..1000 {
        cluster.run(3);
        cluster.wait(1);
    }
    assert_eq!(cluster.last().summary, "web: run 1 failed on n0: exit code 3");
    assert_eq!(cluster.last().tail, "before exit code 3");
    assert_eq!(cluster.take(), ["firing a run_failed"]);
    assert_eq!(cluster.health().health, Health::Failing);
    for (pause, code, count) in [(60, 3, 0), (60, 4, 1), (24 * 3600, 4, 1)] {
        cluster.acknowledge();
        cluster.world.advance(pause * 1000);
        cluster.run(code);
        cluster.wait(1);
        assert_eq!(cluster.take(), vec!["firing a run_failed"; count], "{pause}s, exit code {code}");
    }
    cluster.restart_schedule();
    cluster.wait(5);
    assert_eq!(
        (cluster.take(), cluster.health().health),
        (vec!["resolved a run_failed".into()], Health::Healthy)
    );
}

#[test]
fn alternating_results_send_few_notifications() {
    let mut cluster = periodic(Overlap::Skip, ONE_CHANNEL);
    for round in 0..400 {
        cluster.run(round % 2);
        cluster.wait(5);
    }
    let sent = cluster.take();
    // Five incidents are resolved at once, and the sixth stays open.
    assert!((11..=14).contains(&sent.len()), "{sent:?}");
}

#[test]
fn rule_with_a_delay_ignores_a_short_problem() {
    let mut cluster = periodic(Overlap::Skip, &format!("{ONE_CHANNEL}\nrules: [{{for: 1m}}]"));
    for (lasts, expected) in
        [(50, &[][..]), (50, &[]), (61, &["firing a run_failed", "resolved a run_failed"])]
    {
        cluster.run(3);
        cluster.wait(lasts);
        cluster.run(0);
        cluster.wait(100);
        assert_eq!(cluster.take(), expected);
    }
}

#[test]
fn lost_and_unplaceable_runs_are_notified() {
    let rules = "rules: [{on: [run_failed, unplaceable]}]";
    let mut cluster = periodic(Overlap::Skip, &format!("{ONE_CHANNEL}\n{rules}"));
    cluster.trigger();
    cluster.world.settle_healthy();
    cluster.world.lose(cluster.world.node(0));
    cluster.wait(100);
    assert_eq!(cluster.take(), [""; 0], "the node may return");
    cluster.world.advance(600_000);
    cluster.world.settle();
    cluster.trigger();
    cluster.wait(61);
    assert_eq!(cluster.take(), ["firing a run_failed", "firing a unplaceable"]);
}

#[test]
fn schedule_that_a_clock_step_holds_is_notified() {
    let mut cluster = periodic(Overlap::Skip, ONE_CHANNEL);
    cluster.tick(500);
    cluster.end(ExitReason::Exit(0));
    cluster.wait(5);
    cluster.take();
    cluster.world.apply(Kind::StepClock { to: cluster.world.state.now.shifted(-300_000) });
    cluster.wait(1);
    assert!(cluster.last().summary.contains("`minijob stop web`"), "{:?}", cluster.sent);
    assert_eq!(
        (cluster.take(), cluster.health().health),
        (vec!["firing a schedule_held".into()], Health::Waiting)
    );
    cluster.restart_schedule();
    assert_eq!(cluster.health().health, Health::Healthy);
}

#[test]
fn each_failed_dispatch_is_notified_or_counted() {
    let mut cluster = periodic(Overlap::Skip, ONE_CHANNEL);
    let job = cluster.world.state.jobs.get(&key()).expect("the job").current().job.as_ref().clone();
    cluster.world.put(Job {
        schedule: None,
        parameters: Some([("n".to_owned(), <_>::default())].into()),
        ..job
    });
    let dispatch = |cluster: &mut Cluster, n: u32, code| {
        let parameters = [("n".to_owned(), n.to_string())].into();
        cluster.world.apply(Kind::StartRun { key: key(), parameters, idempotency_key: None });
        cluster.world.settle();
        cluster.end(ExitReason::Exit(code));
    };
    for n in 1..=108 {
        dispatch(&mut cluster, n, 3);
        cluster.wait(4);
    }
    let second = &cluster.sent[1].1;
    assert_eq!(second.summary, "web: run 2 failed on n0: exit code 3 (n=\"2\")");
    assert!(
        second.details[0].starts_with("requested by") && second.details[1] == "parameters: n=\"2\"",
        "{second:?}"
    );
    assert_eq!(cluster.take().len(), 8);
    dispatch(&mut cluster, 0, 0);
    cluster.wait(5);
    assert!(
        cluster.sent[0].1.summary.ends_with("; 100 failures since the last notification"),
        "{:?}",
        cluster.sent
    );
    assert_eq!(cluster.take(), ["firing a run_failed", "resolved a run_failed"]);
}
