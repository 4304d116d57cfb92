//! `update.crash_deadline`, with agents that restart a crashed task after a growing delay.

use DeploymentStatus::{RolledBack, Running};
use proto::model::{JobType, OnCrash, Order};

use super::*;
use crate::scheduler::schedule;

/// Returns a job with the policy of a Compose service whose `healthcheck` allows a long start.
fn service(program: &str) -> Job {
    with(web(program, 1), |group| {
        group.update = Update {
            order: Some(Order::StopFirst),
            on_crash: OnCrash::Restart,
            crash_deadline: Some(Duration::from_secs(60)),
            healthy_deadline: Duration::from_secs(900),
            progress_deadline: Duration::from_secs(900),
            ..Update::default()
        };
    })
}

/// Adds the group `web` of `other` as `name`, and lets `dependent` wait for it.
fn depend(mut job: Job, dependent: &str, name: &str, condition: Condition, mut other: Job) -> Job {
    job.groups.insert(name.into(), other.groups.remove("web").unwrap());
    let dependency = Dependency { job: None, group: Some(name.into()), condition };
    job.groups.get_mut(dependent).unwrap().depends_on.push(dependency);
    job
}

/// Deploys `job` until its allocations have started. The program `sick` then runs without passing its check.
fn deploy(job: Job) -> Cluster {
    let mut cluster = Cluster::new(1, service("good"));
    cluster.put(job);
    cluster.run(2);
    cluster
}

impl Cluster {
    fn alloc_of(&self, group: &str) -> Alloc {
        self.world.state.active_allocs(self.record(), group).last().unwrap().clone()
    }

    /// Reports the state of the group's task in its `attempt`.
    fn report_task(&mut self, group: &str, attempt: u32, change: impl FnOnce(&mut TaskStatus)) {
        let alloc = self.alloc_of(group);
        let mut task = TaskStatus { attempt, ..alloc.tasks[0].clone() };
        change(&mut task);
        let status = AllocStatus::new(alloc.id, alloc.reported.1 + 1, AllocState::Running, vec![task]);
        self.world.report_on(alloc.node, status);
    }

    fn end_attempt(&mut self, group: &str, attempt: u32, reason: ExitReason) {
        let now = self.world.state.now;
        let exit = TaskExit { reason, at: now, ran: Duration::from_millis(100), tail: "boom\n".into() };
        self.report_task(group, attempt, |task| {
            (task.phase, task.last_exit, task.health) = (TaskPhase::Backoff(now), Some(exit), None);
        });
    }

    /// Reports one crash before each of the delays, which are in seconds.
    fn crash(&mut self, group: &str, delays: &[u64]) {
        for delay in delays {
            let task = &self.alloc_of(group).tasks[0];
            self.end_attempt(group, task.attempt + u32::from(task.last_exit.is_some()), ExitReason::Exit(1));
            self.wait(*delay);
        }
    }

    /// Lets time pass without a report, and returns the status of version 2.
    fn wait(&mut self, seconds: u64) -> DeploymentStatus {
        self.world.advance(seconds * 1000);
        self.world.settle();
        self.world.check();
        self.status(2)
    }
}

#[test]
fn crash_loop_fails_at_the_deadline_without_a_further_crash() {
    let mut cluster = deploy(service("sick"));
    cluster.crash("web", &[1, 2, 4, 8, 16, 28]);
    let (state, now) = (&cluster.world.state, cluster.world.state.now);
    assert_eq!(
        (cluster.status(2), schedule(state, &[key()], now).wake_at[&key()]),
        (Running, now.shifted(1000))
    );
    assert_eq!(cluster.wait(1), RolledBack);
    let failure = cluster.view(2).failure.unwrap();
    assert_eq!(failure.message, "web.0 on n0: exit code 1; still crashing after 1m (`crash_deadline`)");
    assert_eq!(failure.tail, "boom\n");
}

#[test]
fn slow_start_does_not_shorten_the_deadline() {
    let mut cluster = deploy(service("sick"));
    assert_eq!(cluster.wait(300), Running);
    cluster.crash("web", &[1, 2, 4]);
    cluster.world.apply(Kind::StepClock { to: cluster.world.state.now.shifted(86_400_000) });
    cluster.crash("web", &[52]);
    assert_eq!([cluster.wait(0), cluster.wait(1)], [Running, RolledBack]);
}

#[test]
fn single_crash_slow_last_attempt_and_registry_outage_are_no_crash_loop() {
    let mut cluster = deploy(service("sick"));
    cluster.crash("web", &[120]);
    assert_eq!(cluster.status(2), Running);
    let reason =
        ExitReason::StartFailed { step: "pull".into(), errno: 0, message: "down".into(), job_fault: false };
    cluster.end_attempt("web", 2, reason);
    assert_eq!(cluster.wait(120), Running);

    let mut cluster = deploy(service("sick"));
    cluster.crash("web", &[1, 2, 4]);
    let health = Some(CheckResult {
        status: CheckStatus::Unknown,
        since: cluster.world.state.now,
        message: "".into(),
    });
    cluster.report_task("web", 4, |task| (task.phase, task.health) = (TaskPhase::Running, health));
    assert_eq!(cluster.wait(300), Running);
}

#[test]
fn deadline_counts_from_when_indirect_dependencies_became_healthy() {
    let job = depend(service("sick"), "web", "api", Condition::Started, service("api"));
    let mut cluster = Cluster::new(1, service("good"));
    cluster.put(depend(job, "api", "db", Condition::Started, service("sick")));
    cluster.run(4);
    cluster.crash("web", &[1, 30, 30, 30, 30]);
    cluster.report_task("db", 1, |task| task.health = None);
    assert_eq!(cluster.wait(70), Running, "no attempt has seen the healthy database");
    cluster.report_task("db", 1, |task| task.phase = TaskPhase::Starting);
    cluster.report_task("db", 1, |task| task.phase = TaskPhase::Running);
    cluster.crash("web", &[30, 29]);
    assert_eq!([cluster.wait(0), cluster.wait(1)], [Running, RolledBack]);
}

#[test]
fn crashing_step_fails_at_the_deadline_of_its_dependent_and_is_stopped() {
    let step = with(web("step", 1), |group| group.kind = JobType::Batch);
    let mut cluster = deploy(depend(service("new"), "web", "migrate", Condition::Completed, step));
    let id = cluster.alloc_of("migrate").id;
    cluster.crash("migrate", &[1, 2, 56]);
    assert_eq!([cluster.wait(0), cluster.wait(1)], [Running, RolledBack]);
    assert_ne!(cluster.world.alloc(id).desired, Desired::Run);
}

#[test]
fn paused_deployment_has_no_deadline() {
    let mut cluster = deploy(service("sick"));
    cluster.act(DeploymentAction::Pause);
    cluster.crash("web", &[1, 2, 120]);
    cluster.act(DeploymentAction::Resume);
    cluster.crash("web", &[30, 29]);
    assert_eq!([cluster.wait(0), cluster.wait(1)], [Running, RolledBack]);
}
