//! Follows failures from the agents' reports to the notifications.

mod interruptions;
mod maintenance;
mod memory;
mod roles;
mod runs;
mod tokens;

use std::collections::BTreeMap;
use std::time::Duration;

use jobspec::alertfile::{self, Alerting};
use proto::ids::{AllocId, JobKey};
use proto::model::{
    Alert, AlertKind, AlertSubject, AllocState, AllocStatus, CheckResult, CheckStatus, ExitReason, Job,
    MonitoredKind, MonitoredResource, MonitoredState, Severity, StopReason, TaskExit, TaskPhase, TaskStatus,
};

use super::Observed;
use super::routing::decide;
use crate::controllers::{AllocHealthController, Controller};
use crate::health::{JobHealth, group_counts, job_health};
use crate::state::{AlertChange, Kind, Plan, PlanStop};
use crate::testing::{CLUSTER_EPOCH, World, job};

const ONE_CHANNEL: &str = "channels: {a: {command: [/bin/a]}}";

/// A cluster that runs the job `web` and evaluates alerts after every report.
struct Cluster {
    world: World,
    file: Alerting,
    observed: Observed,
    /// Each notified alert, after the action and the channels of its message.
    sent: Vec<(String, Alert)>,
    seq: u64,
}

fn key() -> JobKey {
    JobKey::new("default", "web")
}

impl Cluster {
    fn new(nodes: u64, job: Job, text: &str) -> Self {
        let (mut world, file) = (World::new(nodes), alertfile::read("a", text).expect("a file"));
        let channels = file.channels.keys().cloned().collect();
        let put = AlertChange::Put { text: text.into(), secrets: BTreeMap::new(), channels, expected: None };
        world.apply(Kind::ChangeAlerts(Box::new(put)));
        world.put(job);
        (0..3).for_each(|_| world.settle_healthy());
        let mut cluster = Self { world, file, observed: Observed::default(), sent: Vec::new(), seq: 1000 };
        cluster.wait(600);
        assert_eq!(cluster.take(), [""; 0]);
        cluster
    }

    fn change(&mut self, change: AlertChange) {
        self.world.apply(Kind::ChangeAlerts(Box::new(change)));
    }

    fn evaluate(&mut self) {
        for _ in 0..3 {
            let (state, now) = (&self.world.state, self.world.state.now);
            state.jobs.iter().for_each(|(key, _)| self.observed.update_job(state, key, now));
            self.observed.update_cluster(state, Vec::new(), now);
            let Some(change) = decide(&self.file, &state.alerts, &self.observed, "e", now).change else {
                return;
            };
            if let AlertChange::Notify { messages, .. } = &change {
                for (channels, message) in messages {
                    let channels: String = channels.iter().map(String::as_str).collect();
                    let label = format!("{} {channels}", message.action.as_str());
                    self.sent.extend(message.alerts.iter().map(|alert| (label.clone(), alert.clone())));
                }
            }
            self.change(change);
        }
        panic!("routing does not converge");
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.world.advance(1000);
            for kind in AllocHealthController.decide(&self.world.state, self.world.state.now).proposals {
                self.world.apply(kind);
            }
            self.evaluate();
        }
    }

    /// Returns the notifications since the last call, such as `firing a task_failed`.
    fn take(&mut self) -> Vec<String> {
        self.sent.drain(..).map(|(label, alert)| format!("{label} {}", alert.kind.as_str())).collect()
    }

    fn last(&self) -> &Alert {
        &self.sent.last().expect("a notification").1
    }

    fn open(&self) -> &Alert {
        self.world.state.alerts.open.values().find(|alert| alert.job.is_some()).expect("an open alert")
    }

    fn acknowledge(&mut self) {
        self.change(AlertChange::Acknowledge { alert: self.open().id, by: None });
    }

    fn health(&self) -> JobHealth {
        let state = &self.world.state;
        let record = state.jobs.get(&key()).expect("the job");
        job_health(state, record, &group_counts(state, record), state.now)
    }

    fn slot(&self, index: u32) -> AllocId {
        self.world.state.jobs.get(&key()).and_then(|it| it.occupant_of("web", index)).expect("an occupant")
    }

    /// Returns the next status of an allocation, with a change to its first task.
    fn status(&mut self, id: AllocId, change: impl FnOnce(&mut TaskStatus)) -> AllocStatus {
        let mut tasks = self.world.alloc(id).tasks.to_vec();
        change(&mut tasks[0]);
        self.seq += 1;
        AllocStatus::new(id, self.seq, AllocState::Running, tasks)
    }

    fn report(&mut self, id: AllocId, change: impl FnOnce(&mut TaskStatus)) {
        let status = self.status(id, change);
        self.world.report_on(self.world.alloc(id).node, status);
        self.evaluate();
    }

    fn exit(&self, reason: ExitReason) -> Option<TaskExit> {
        let tail = format!("before {reason}");
        Some(TaskExit { reason, at: self.world.state.now, ran: Duration::from_millis(self.seq), tail })
    }

    fn crash(&mut self, id: AllocId, code: i32) {
        let (exit, until) = (self.exit(ExitReason::Exit(code)), self.world.state.now);
        self.report(id, |task| (task.phase, task.last_exit) = (TaskPhase::Backoff(until), exit));
    }

    fn restart(&mut self, id: AllocId) {
        self.report(id, restarted);
    }

    fn check(&mut self, id: AllocId, status: CheckStatus) {
        let result = CheckResult { status, since: self.world.state.now, message: "HTTP 500".to_owned() };
        self.report(id, |task| task.health = Some(result));
    }
}

fn restarted(task: &mut TaskStatus) {
    (task.phase, task.attempt, task.restart_attempt) =
        (TaskPhase::Running, task.attempt + 1, task.restart_attempt + 1);
}

#[test]
fn stop_resolves_the_alert_even_if_the_job_fails_again_before_an_evaluation() {
    let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
    cluster.crash(cluster.slot(0), 1);
    assert_eq!(cluster.take(), ["firing a task_failed"]);
    let first = cluster.open().id;
    let ended = cluster.status(cluster.slot(0), |task| task.phase = TaskPhase::Ended);
    cluster.world.apply(Kind::StopJob { key: key(), purge: false });
    cluster.world.settle();
    cluster.world.report(0, AllocStatus { state: AllocState::Stopped, ..ended });
    cluster.world.put(job("web", 1));
    (0..3).for_each(|_| cluster.world.settle_healthy());
    cluster.crash(cluster.slot(0), 2);
    assert_eq!(cluster.take(), ["resolved a task_failed", "firing a task_failed"]);
    assert_ne!(cluster.open().id, first);
}

#[test]
fn later_failure_and_loss_of_the_last_copy_notify_despite_an_acknowledgment() {
    let mut cluster = Cluster::new(1, job("web", 3), ONE_CHANNEL);
    cluster.crash(cluster.slot(0), 1);
    assert_eq!(cluster.take(), ["firing a task_failed"]);
    cluster.acknowledge();
    cluster.wait(4000);
    assert_eq!(cluster.take(), [""; 0], "an acknowledged cause has no reminders");
    // The leader changes.
    cluster.observed = Observed::default();
    cluster.check(cluster.slot(1), CheckStatus::Failing);
    assert!(
        cluster.last().summary.contains("HTTP 500") && cluster.last().tail.is_empty(),
        "{:?}",
        cluster.sent
    );
    assert_eq!(
        (cluster.take(), &cluster.open().acknowledged),
        (vec!["firing a check_failing".to_owned()], &None)
    );
    cluster.acknowledge();
    cluster.check(cluster.slot(2), CheckStatus::Failing);
    assert!(cluster.last().summary.starts_with("web is down, 0 of 3 healthy: "), "{:?}", cluster.sent);
    assert_eq!(
        (cluster.take(), cluster.open().severity),
        (vec!["severity_raised a job_down".to_owned()], Severity::Critical)
    );
    cluster.wait(3601);
    assert_eq!(cluster.take(), ["repeat a job_down"]);
}

#[test]
fn same_failure_in_a_new_version_notifies() {
    let mut cluster = Cluster::new(1, job("web", 2), ONE_CHANNEL);
    cluster.crash(cluster.slot(0), 1);
    cluster.take();
    let mut next = job("web", 2);
    next.groups.values_mut().flat_map(|it| it.tasks.values_mut()).for_each(|it| it.resources.cpu_millis += 1);
    cluster.world.put(next);
    // The reports of `settle_healthy` have lower sequence numbers than the crash.
    let crashed = cluster.slot(0);
    cluster.world.state.allocs.get_mut(crashed).expect("the allocation").reported.1 = 0;
    (0..100).for_each(|_| cluster.world.settle_healthy());
    assert_eq!(cluster.world.alloc(cluster.slot(0)).version.0, 2);
    cluster.crash(cluster.slot(0), 1);
    assert_eq!(cluster.take(), ["firing a task_failed"]);
}

#[test]
fn second_task_of_the_same_allocation_notifies() {
    let mut cluster = Cluster::new(1, job("web", 2), ONE_CHANNEL);
    let id = cluster.slot(0);
    cluster.crash(id, 1);
    let mut status = cluster.status(id, |_| {});
    status.tasks.push(TaskStatus { name: "shipper".to_owned(), ..status.tasks[0].clone() });
    cluster.world.report(0, status);
    cluster.evaluate();
    assert_eq!(cluster.last().task.as_deref(), Some("shipper"));
}

#[test]
fn crash_loop_with_alternating_or_ever_new_exit_codes_sends_few_notifications() {
    for (codes, limit) in [(2, 4), (200, 16)] {
        let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
        let id = cluster.slot(0);
        for round in 0..200 {
            cluster.crash(id, 1 + round % codes);
            cluster.wait(5);
            cluster.restart(id);
            cluster.wait(3);
        }
        let sent = cluster.take();
        assert!(sent.len() <= limit && sent.contains(&"severity_raised a crash_loop".to_owned()), "{sent:?}");
        assert!(cluster.open().causes.len() <= 60);
    }
}

#[test]
fn rules_are_matched_for_each_cause() {
    let text = "channels: {a: {command: [/bin/a]}, b: {command: [/bin/b]}}
rules: [{on: [task_failed], channels: [a]}, {on: [job_down], channels: [b]}]";
    let mut cluster = Cluster::new(1, job("web", 1), text);
    cluster.crash(cluster.slot(0), 1);
    cluster.wait(29);
    assert_eq!(cluster.take(), ["firing a task_failed"], "a single copy gets time to restart");
    cluster.wait(2);
    assert_eq!(cluster.take(), ["firing b job_down"]);
}

#[test]
fn rate_limited_outage_is_sent_even_if_it_is_over() {
    let mut cluster = Cluster::new(1, job("web", 2), ONE_CHANNEL);
    cluster.crash(cluster.slot(0), 1);
    cluster.take();
    let now = cluster.world.state.now;
    cluster.world.state.alerts.channels.get_mut("a").expect("the channel").recent_times = vec![now; 10];
    cluster.crash(cluster.slot(1), 1);
    cluster.acknowledge();
    cluster.restart(cluster.slot(1));
    cluster.wait(5);
    cluster.observed = Observed::default();
    cluster.wait(24);
    assert_eq!(cluster.take(), [""; 0]);
    cluster.wait(2);
    assert!(
        cluster.last().summary.contains("0 of 2 healthy") && cluster.last().summary.contains("this ended")
    );
    assert_eq!(cluster.take(), ["severity_raised a job_down"]);
}

#[test]
fn mute_ends_with_the_causes_that_still_last() {
    let mut cluster = Cluster::new(1, job("web", 2), ONE_CHANNEL);
    cluster.crash(cluster.slot(0), 1);
    cluster.take();
    let until = Some(cluster.world.state.now.plus(Duration::from_secs(100)));
    cluster.change(AlertChange::Mute {
        subject: AlertSubject::Job(JobKey::new("default", "web")),
        until,
        by: None,
    });
    cluster.check(cluster.slot(1), CheckStatus::Failing);
    assert_eq!(cluster.open().kind, AlertKind::JobDown, "the list shows the current cause");
    cluster.restart(cluster.slot(0));
    cluster.wait(99);
    assert_eq!(cluster.take(), [""; 0]);
    cluster.wait(1);
    assert_eq!(cluster.take(), ["firing a check_failing"]);
}

#[test]
fn outage_during_the_resolve_delay_is_a_new_incident_and_flapping_is_spaced_out() {
    let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
    let id = cluster.slot(0);
    let flap = |cluster: &mut Cluster| {
        cluster.check(id, CheckStatus::Failing);
        assert_eq!(cluster.open().since, cluster.world.state.now);
        cluster.wait(5);
        cluster.check(id, CheckStatus::Passing);
        cluster.wait(20);
    };
    flap(&mut cluster);
    cluster.acknowledge();
    flap(&mut cluster);
    assert_eq!(cluster.take(), ["firing a check_failing"; 2]);
    (0..100).for_each(|_| flap(&mut cluster));
    assert_eq!(cluster.take().len(), 2, "after one minute and after ten");
    cluster.wait(60);
    assert_eq!(cluster.take(), ["firing a check_failing", "resolved a check_failing"]);
}

#[test]
fn lost_node_is_one_notification_that_lists_what_it_took_down() {
    let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
    cluster.world.lose(cluster.world.node(0));
    cluster.world.settle();
    cluster.wait(400);

    assert!(cluster.last().details[0].starts_with("still down: web.0"), "{:?}", cluster.last());
    assert_eq!(cluster.take(), ["firing a node_lost"]);
}

#[test]
fn return_of_a_node_does_not_report_the_wait_that_it_ends() {
    let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
    let status = cluster.status(cluster.slot(0), |_| {});
    cluster.world.lose(cluster.world.node(0));
    cluster.world.settle();
    cluster.wait(70);
    assert_eq!(cluster.take(), ["firing a node_lost"]);

    cluster.world.register(0, vec![(CLUSTER_EPOCH, status)]);
    cluster.evaluate();
    cluster.world.settle();
    cluster.wait(120);
    assert_eq!(cluster.take(), ["resolved a node_lost"]);
}

#[test]
fn replacement_that_misses_its_deadline_is_a_second_problem() {
    let mut cluster = Cluster::new(2, job("web", 1), ONE_CHANNEL);
    cluster.world.lose(cluster.world.alloc(cluster.slot(0)).node);
    cluster.world.settle();
    cluster.wait(120);
    assert_eq!(cluster.take(), ["firing a node_lost"]);

    cluster.wait(200);
    assert_eq!(cluster.take(), ["firing a job_down"]);
}

#[test]
fn task_that_exits_every_30_seconds_is_unhealthy_until_it_is_stable() {
    let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
    let id = cluster.slot(0);

    for round in 0..5 {
        cluster.crash(id, 137);
        cluster.restart(id);
        cluster.wait(30);
        assert_eq!(cluster.health().health == proto::view::Health::Healthy, round == 0, "round {round}");
    }

    cluster.wait(30);
    assert_eq!(cluster.health().health, proto::view::Health::Healthy);
}

#[test]
fn preemption_and_drain_of_the_last_copy_notify() {
    for (reason, seconds) in
        [(StopReason::Preempted, 1), (StopReason::Drained, 300), (StopReason::Restarted, 301)]
    {
        let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
        let stops = vec![PlanStop { alloc: cluster.slot(0), reason }];
        cluster.world.plan(Plan { stops, ..Plan::default() });
        cluster.wait(seconds - 1);
        assert_eq!(cluster.take(), [""; 0], "{reason:?}");
        cluster.wait(1);
        assert_eq!(cluster.take(), ["firing a job_down"], "{reason:?}");
    }
}

/// Returns the health of `web` and the notifications for each second of a scenario. With `forgets`, the job's
/// events are erased before every step, as in a busy job.
fn timeline(forgets: bool, step: fn(&mut Cluster, u64)) -> Vec<String> {
    let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
    let second = |second| {
        step(&mut cluster, second);
        if forgets {
            cluster.world.state.jobs.get_mut(&key()).expect("the job").events = Default::default();
        }
        cluster.wait(1);
        format!("{second}: {:?} {:?}", cluster.health(), cluster.take())
    };
    (0..310).map(second).collect()
}

#[test]
fn alert_timing_does_not_depend_on_the_event_history() {
    fn stop(cluster: &mut Cluster, second: u64, reason: StopReason) {
        if second == 0 {
            let stops = vec![PlanStop { alloc: cluster.slot(0), reason }];
            cluster.world.plan(Plan { stops, ..Plan::default() });
        }
    }
    type Step = fn(&mut Cluster, u64);
    let scenarios: [(&str, Step); 5] = [
        ("job_down", |cluster, second| stop(cluster, second, StopReason::Preempted)),
        ("job_down", |cluster, second| stop(cluster, second, StopReason::Drained)),
        ("job_down", |cluster, second| stop(cluster, second, StopReason::Restarted)),
        ("node_lost", |cluster, second| match second {
            0 => cluster.world.lose(cluster.world.node(0)),
            _ => cluster.world.settle(),
        }),
        ("crash_loop", |cluster, second| match second % 8 {
            0 if second < 100 => cluster.crash(cluster.slot(0), 1),
            3 if second < 100 => cluster.restart(cluster.slot(0)),
            _ => {}
        }),
    ];
    for (kind, step) in scenarios {
        let expected = timeline(false, step);
        assert!(expected.iter().any(|line| line.contains(&format!(" a {kind}"))), "{expected:#?}");
        for (actual, expected) in timeline(true, step).iter().zip(&expected) {
            assert_eq!(actual, expected);
        }
    }
}

#[test]
fn allocation_that_never_becomes_healthy_notifies() {
    let mut cluster = Cluster::new(1, job("web", 2), ONE_CHANNEL);
    cluster.check(cluster.slot(0), CheckStatus::Starting);
    cluster.wait(299);
    assert_eq!(cluster.take(), [""; 0]);
    cluster.wait(1);
    assert_eq!(cluster.take(), ["firing a start_overdue"]);
}

#[test]
fn new_leader_does_not_restart_the_waiting_time() {
    for (count, kind) in [(1, "firing a job_down"), (2, "firing a start_overdue")] {
        let mut cluster = Cluster::new(1, job("web", count), ONE_CHANNEL);
        cluster.check(cluster.slot(0), CheckStatus::Starting);
        for _ in 0..16 {
            cluster.observed = Observed::default();
            cluster.wait(19);
        }
        assert_eq!(cluster.take(), [kind]);
    }
}

#[test]
fn crash_that_is_reported_together_with_its_restart_notifies() {
    let mut cluster = Cluster::new(1, job("web", 2), ONE_CHANNEL);
    let exit = cluster
        .exit(ExitReason::Oom(proto::model::Oom { limit_bytes: Some(64 << 20), node_exhausted: false }));
    cluster.report(cluster.slot(0), |task| {
        restarted(task);
        task.last_exit = exit;
    });
    assert_eq!(cluster.take(), ["firing a oom"]);
}

#[test]
fn disk_notifies_again_when_it_is_full_but_not_while_it_fills() {
    let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
    let (node, since) = (cluster.world.node(0), cluster.world.state.now);
    let generation = cluster.world.state.nodes.get(&node).expect("the node").generation;
    for (message, count) in
        [("nearly full: 512MiB free", 1), ("nearly full: 64KiB free", 0), ("full: no space", 1)]
    {
        let disk = MonitoredResource::new(
            MonitoredKind::Disk,
            "/".into(),
            MonitoredState::Down,
            message.into(),
            since,
        );
        cluster.world.apply(Kind::PutMonitored { node, generation, resources: vec![disk] });
        cluster.wait(1);
        assert_eq!(cluster.take().len(), count, "{message}");
    }
}

#[test]
fn channel_that_dropped_messages_gets_the_lasting_causes_again() {
    let mut cluster = Cluster::new(1, job("web", 2), ONE_CHANNEL);
    cluster.crash(cluster.slot(0), 1);
    cluster.take();
    let outbox = cluster.world.state.alerts.channels.get_mut("a").expect("the channel");
    outbox.dropped = 1;
    let message = outbox.queue[0].id.clone();
    cluster.change(AlertChange::Delivered { channel: "a".into(), message, reference: String::new() });
    cluster.wait(60);
    assert_eq!(cluster.take(), ["firing a task_failed"]);
}

#[test]
fn decision_from_before_an_acknowledgment_does_not_undo_it() {
    let mut cluster = Cluster::new(1, job("web", 2), ONE_CHANNEL);
    cluster.crash(cluster.slot(0), 1);
    let (alerts, last) = (vec![cluster.open().clone()], cluster.world.state.alerts.last_message);
    cluster.acknowledge();
    cluster.change(AlertChange::Notify {
        alerts,
        messages: Vec::new(),
        last_message: last,
        expected_last_message: last,
    });
    assert!(cluster.open().acknowledged.is_some());
}

/// Crashes the only allocation, and checks that this counts as the first exit of a new incident.
fn assert_next_crash_is_separate(cluster: &mut Cluster) {
    cluster.sent.clear();
    cluster.crash(cluster.slot(0), 7);
    let (health, now) = (cluster.health(), cluster.world.state.now);
    assert_eq!(health.down_since, Some(now));
    assert!(health.summary.contains("exit code 7") && !health.summary.contains("crash loop"), "{health:?}");
    let alert = cluster.last();
    assert_eq!((alert.kind, alert.since, &*alert.tail), (AlertKind::TaskFailed, now, "before exit code 7"));
}

#[test]
fn loss_and_late_exit_do_not_count_into_the_next_incident() {
    for (is_replaced, returns) in [(true, true), (true, false), (false, true)] {
        let mut cluster = Cluster::new(2, job("web", 1), ONE_CHANNEL);
        let id = cluster.slot(0);
        let (node, exit) = (cluster.world.alloc(id).node, cluster.exit(ExitReason::Signal(9)));
        let late = cluster.status(id, |task| {
            restarted(task);
            task.last_exit = exit;
        });
        cluster.world.lose(node);
        if is_replaced {
            cluster.world.settle_healthy();
            assert_ne!(cluster.slot(0), id);
        }
        cluster.wait(100);
        if returns {
            cluster.world.register(cluster.world.index_of(node), vec![(CLUSTER_EPOCH, late)]);
        }
        cluster.wait(5);
        assert_next_crash_is_separate(&mut cluster);
    }
}

#[test]
fn crash_before_a_stable_run_does_not_count_into_the_next_incident() {
    let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
    let id = cluster.slot(0);
    cluster.crash(id, 1);
    cluster.restart(id);
    cluster.wait(20);
    assert_next_crash_is_separate(&mut cluster);
    cluster.restart(id);
    cluster.wait(40);
    cluster.sent.clear();
    cluster.check(id, CheckStatus::Failing);
    assert_eq!(
        (cluster.last().details.len(), cluster.health().down_since),
        (0, Some(cluster.world.state.now))
    );
}

#[test]
fn first_check_waits_for_the_start_of_the_other_members() {
    for (peer_starts, notified_after) in [(true, 20), (false, 220)] {
        let mut cluster = Cluster::new(2, job("other", 1), ONE_CHANNEL);
        let tasks = cluster.world.alloc(cluster.world.live("other")[0]).tasks.to_vec();
        let start = |cluster: &mut Cluster, index| {
            let (id, since) = (cluster.slot(index), cluster.world.state.now);
            let health = Some(CheckResult { status: CheckStatus::Starting, since, message: String::new() });
            let task = TaskStatus { name: "web".into(), health, ..tasks[0].clone() };
            let status = AllocStatus::new(id, 1, AllocState::Running, vec![task]);
            cluster.world.report_on(cluster.world.alloc(id).node, status);
        };
        let mut web = job("web", 2);
        web.groups.values_mut().for_each(|group| group.update.healthy_deadline = Duration::from_secs(300));
        cluster.world.put(web);
        cluster.world.settle();

        start(&mut cluster, 0);
        cluster.wait(20);
        cluster.check(cluster.slot(0), CheckStatus::Failing);
        cluster.wait(60);
        if peer_starts {
            start(&mut cluster, 1);
        }

        cluster.wait(notified_after - 2);
        assert_eq!(cluster.take(), [""; 0]);
        cluster.wait(4);
        assert_eq!(cluster.take(), ["firing a job_down"]);
    }
}

#[test]
fn end_of_the_last_old_copy_is_an_outage_while_the_new_version_is_unplaceable() {
    for state in [AllocState::Failed, AllocState::Stopped] {
        let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
        let old = cluster.slot(0);
        let mut too_large = job("web", 1);
        for task in too_large.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
            task.resources.memory_bytes = 1 << 50;
        }
        cluster.world.put(too_large);
        cluster.world.settle();
        cluster.world.apply(Kind::NodeEligibility {
            node: cluster.world.alloc(old).node,
            eligibility: proto::model::Eligibility::Cordoned,
        });
        cluster.wait(60);
        cluster.take();

        let ended = cluster.status(old, |task| task.phase = TaskPhase::Ended);
        cluster.world.report(0, AllocStatus { state, ..ended });
        cluster.world.settle();
        cluster.wait(600);
        let sent = cluster.take();
        assert!(sent.iter().any(|it| it.ends_with("job_down")), "{state:?}: {sent:?}");
    }
}
