//! Planned work sends no notification. Everything else does, also during a maintenance.

use proto::model::{
    Condition, Dependency, Eligibility, Group, Health, IfMissed, JobType, NodeIdentity, Overlap, Port,
    Schedule, Times, Volume, VolumeSource,
};

use super::*;
use crate::controllers::ScheduleController;
use crate::controllers::mass_loss::mass_loss;
use crate::health::drain_blockers;
use crate::state::DrainStep;
use crate::testing::{batch, node_identity, system};

const TIMEOUT: u64 = 1800;
const NOTHING: [&str; 0] = [];

fn with(mut job: Job, change: impl Fn(&mut Group)) -> Job {
    job.groups.values_mut().for_each(|group| change(group));
    job
}

fn pinned(job: Job, node: &str) -> Job {
    with(job, |group| group.placement.node = Some(node.into()))
}

fn with_data(job: Job) -> Job {
    with(job, |group| {
        drop(group.volumes.insert("data".into(), Volume::new(VolumeSource::Docker("data".into()))))
    })
}

fn on_port(job: Job) -> Job {
    with(job, |group| group.ports.extend([("http".into(), Port::fixed(80))]))
}

fn depending(job: Job, other: Option<&str>, group: Option<&str>) -> Job {
    let (other, group) = (other.map(Into::into), group.map(Into::into));
    let dependency = Dependency { job: other, group, condition: Condition::Healthy };
    with(job, |group| group.depends_on.push(dependency.clone()))
}

fn periodic(overlap: Overlap) -> Job {
    let (mut job, times) = (pinned(batch("cron", 1), "n0"), Times::Every(Duration::from_secs(60)));
    job.schedule = Some(Box::new(Schedule { times, overlap, if_missed: IfMissed::RunOnce }));
    job
}

fn changed(job: Job) -> Job {
    with(job, |group| group.tasks.values_mut().for_each(|task| task.resources.cpu_millis += 1))
}

impl Cluster {
    /// Starts two nodes and the jobs.
    fn with_jobs(jobs: Vec<Job>) -> Self {
        let mut cluster = Self::new(2, job("web", 0), ONE_CHANNEL);
        for job in jobs {
            cluster.world.put(job);
        }
        cluster.work(40);
        assert_eq!(cluster.take(), NOTHING);
        cluster
    }

    /// Lets time pass while the agents start and stop allocations at once.
    fn work(&mut self, seconds: u64) {
        for _ in 0..seconds / 2 {
            self.evaluate();
            self.world.settle();
            self.evaluate();
            self.world.settle_healthy();
        }
        self.evaluate();
    }

    /// Lets time pass while the agents report nothing.
    fn idle(&mut self, seconds: u64) {
        for _ in 0..seconds / 10 {
            self.world.advance(9000);
            for kind in ScheduleController.decide(&self.world.state, self.world.state.now).proposals {
                self.world.apply(kind);
            }
            self.world.settle();
            self.wait(1);
        }
    }

    fn drain(&mut self, number: u64) {
        self.world.drain(number, Some(Duration::from_secs(20)));
        self.work(30);
        assert_eq!(self.world.allocs_on(number), []);
    }

    fn uncordon(&mut self, number: u64) {
        let node = self.world.node(number);
        self.world.apply(Kind::NodeEligibility { node, eligibility: Eligibility::Eligible });
        self.evaluate();
    }

    /// Reboots n0, and returns it to service. Its jobs are slow to start.
    fn reboot(&mut self) {
        self.world.lose(self.world.node(0));
        self.idle(600);
        self.observed = Observed::default();
        self.idle(600);
        self.world.register(0, Vec::new());
        self.idle(60);
        self.uncordon(0);
        self.idle(200);
        self.work(80);
    }

    fn kinds(&mut self) -> Vec<&'static str> {
        let mut kinds: Vec<_> = self.sent.drain(..).map(|(_, alert)| alert.kind.as_str()).collect();
        kinds.sort_unstable();
        kinds.dedup();
        kinds
    }
}

/// Each case has jobs that cannot run, or not fully, without n0.
fn waiting_jobs() -> Vec<Vec<Job>> {
    let db = || pinned(job("db", 1), "n0");
    let mut project = with_data(pinned(job("web", 1), "n0"));
    project.groups.extend(depending(job("app", 1), None, Some("web")).groups);
    project.colocate = true;
    vec![
        vec![db()],
        vec![with_data(job("web", 2)), with_data(db())],
        vec![on_port(job("web", 2))],
        vec![project],
        vec![pinned(system("log", JobType::System), "n0"), system("all", JobType::System)],
        vec![db(), depending(pinned(job("web", 1), "n0"), Some("db"), None)],
    ]
}

#[test]
fn reboot_of_a_drained_node_sends_nothing() {
    for (case, jobs) in waiting_jobs().into_iter().enumerate() {
        let mut cluster = Cluster::with_jobs(jobs);
        cluster.drain(0);
        cluster.reboot();
        assert_eq!((cluster.take(), cluster.observed.firing.len()), (Vec::new(), 0), "case {case}");
    }
}

#[test]
fn node_that_stays_away_and_its_jobs_notify_at_the_timeout() {
    for (case, jobs) in waiting_jobs().into_iter().enumerate() {
        let mut cluster = Cluster::with_jobs(jobs);
        cluster.drain(0);
        cluster.world.lose(cluster.world.node(0));
        cluster.idle(TIMEOUT - 40);
        assert_eq!(cluster.take(), NOTHING, "case {case}");
        cluster.idle(40);
        let kinds = cluster.kinds();
        assert!(kinds.contains(&"node_lost") && kinds.len() > 1, "case {case}: {kinds:?}");
    }
}

#[test]
fn forgotten_maintenance_notifies_until_it_is_extended_or_ended() {
    let mut cluster = Cluster::with_jobs(Vec::new());
    cluster.drain(0);
    cluster.idle(TIMEOUT);
    assert_eq!(cluster.last().next, "minijob node uncordon n0");
    let maintenance_timeout = Some(Duration::from_secs(100));
    let step = DrainStep::Begin { deadline: None, maintenance_timeout, message: String::new() };
    cluster.world.apply(Kind::DrainNode { node: cluster.world.node(0), step });
    cluster.idle(90);
    assert_eq!(cluster.take(), ["firing a maintenance_overdue", "resolved a maintenance_overdue"]);
    cluster.idle(20);
    cluster.uncordon(0);
    cluster.idle(700);
    assert_eq!(cluster.take(), ["firing a maintenance_overdue", "resolved a maintenance_overdue"]);
}

#[test]
fn job_that_does_not_start_after_the_maintenance_notifies() {
    let mut cluster = Cluster::with_jobs(vec![pinned(job("web", 1), "n0")]);
    cluster.drain(0);
    cluster.uncordon(0);
    cluster.idle(320);
    assert_eq!(cluster.take(), ["firing a job_down"]);
}

#[test]
fn unrelated_failures_notify_during_a_maintenance() {
    fn huge(job: Job) -> Job {
        with(job, |group| group.tasks.values_mut().for_each(|task| task.resources.cpu_millis = 99_000))
    }
    type Case = (fn(&mut Cluster), &'static [&'static str]);
    let cases: [Case; 5] = [
        (|it| it.crash(it.slot(0), 1), &["job_down", "task_failed"]),
        (|it| it.world.lose(it.world.node(1)), &["node_lost"]),
        (|it| drop(it.world.put(huge(job("new", 1)))), &["unplaceable"]),
        (|it| drop(it.world.put(pinned(job("new", 1), "n7"))), &["unplaceable"]),
        (|it| drop(it.world.put(depending(job("new", 1), Some("absent"), None))), &["unplaceable"]),
    ];
    for (fail, expected) in cases {
        let mut cluster = Cluster::with_jobs(vec![job("web", 1)]);
        cluster.drain(0);
        fail(&mut cluster);
        cluster.idle(80);
        assert_eq!(cluster.kinds(), expected);
    }
}

#[test]
fn node_that_is_lost_with_running_allocations_or_without_a_drain_notifies() {
    let cases: [fn(&mut Cluster); 3] = [
        |it| drop(it.world.drain(0, None)),
        |it| {
            let node = it.world.node(0);
            it.world.apply(Kind::NodeEligibility { node, eligibility: Eligibility::Cordoned });
        },
        |it| {
            it.drain(0);
            it.uncordon(0);
        },
    ];
    for prepare in cases {
        let mut cluster = Cluster::with_jobs(vec![pinned(job("web", 1), "n0")]);
        prepare(&mut cluster);
        cluster.world.lose(cluster.world.node(0));
        cluster.idle(20);
        assert_eq!(cluster.kinds(), ["node_lost"]);
    }
}

#[test]
fn shutdown_drain_and_early_uncordon_last_until_the_node_returns() {
    for is_shutdown in [true, false] {
        let mut cluster = Cluster::with_jobs(Vec::new());
        if is_shutdown {
            let identity = NodeIdentity { leaving: Some(Duration::from_secs(60)), ..node_identity(0) };
            cluster.world.apply(Kind::RegisterNode { identity, reported: Vec::new(), seen: None });
        } else {
            cluster.drain(0);
        }
        cluster.world.lose(cluster.world.node(0));
        if !is_shutdown {
            cluster.uncordon(0);
        }
        cluster.idle(600);
        cluster.world.register(0, Vec::new());
        cluster.idle(10);
        assert_eq!(cluster.take(), NOTHING);
        cluster.world.lose(cluster.world.node(0));
        cluster.wait(1);
        assert_eq!(cluster.take(), ["firing a node_lost"]);
    }
}

#[test]
fn dependent_may_fail_while_its_dependency_waits_for_the_node() {
    let web = depending(pinned(job("web", 1), "n1"), Some("db"), None);
    let mut cluster = Cluster::with_jobs(vec![with_data(pinned(job("db", 1), "n0")), web]);
    cluster.drain(0);
    cluster.check(cluster.slot(0), CheckStatus::Failing);
    cluster.idle(600);
    cluster.uncordon(0);
    cluster.work(40);
    assert_eq!(cluster.take(), NOTHING);
    cluster.idle(40);
    assert_eq!(cluster.take(), ["firing a job_down"], "it has not recovered with its dependency");
}

#[test]
fn deployments_that_wait_for_the_node_send_nothing_and_succeed() {
    let dependent = depending(pinned(job("web", 1), "n1"), Some("db"), None);
    let replicas = with(with_data(job("web", 2)), |group| group.placement.distinct = Some("node".into()));
    for web in [dependent, replicas] {
        let mut cluster = Cluster::with_jobs(vec![with_data(pinned(job("db", 1), "n0")), web.clone()]);
        cluster.drain(0);
        cluster.world.put(changed(web));
        cluster.work(20);
        cluster.reboot();
        assert_eq!(cluster.take(), NOTHING);
        assert!(cluster.world.state.jobs.get(&key()).expect("the job").current().deployment.is_successful());
    }
}

#[test]
fn runs_that_wait_for_the_node_send_nothing_until_the_timeout() {
    for overlap in [Overlap::Skip, Overlap::Queue, Overlap::Replace] {
        let mut cluster = Cluster::with_jobs(Vec::new());
        cluster.drain(0);
        cluster.world.put(periodic(overlap));
        cluster.idle(TIMEOUT - 40);
        assert_eq!(cluster.take(), NOTHING, "{overlap:?}");
        cluster.idle(40);
        assert_eq!(cluster.kinds(), ["maintenance_overdue", "unplaceable"], "{overlap:?}");
    }
}

#[test]
fn late_run_may_overlap_the_next_times_only_briefly() {
    let mut cluster = Cluster::with_jobs(Vec::new());
    cluster.drain(0);
    cluster.world.put(periodic(Overlap::Skip));
    cluster.idle(200);
    cluster.uncordon(0);
    cluster.work(4);
    cluster.idle(200);
    assert_eq!(cluster.take(), NOTHING);
    cluster.idle(200);
    assert_eq!(cluster.take(), ["firing a run_skipped"]);
}

#[test]
fn drained_nodes_are_no_mass_loss() {
    let mut world = World::new(4);
    let nodes = [0, 1, 2].map(|number| world.node(number));
    assert!(mass_loss(&world.state, &nodes, world.state.now).is_some());
    world.drain(0, None);
    assert_eq!(mass_loss(&world.state, &nodes, world.state.now), None);
}

#[test]
fn blocked_drain_leaves_the_job_healthy_and_each_remedy_works() {
    type Case = (Job, &'static str, fn(&mut World));
    let large = |job| with(job, |it| it.tasks.values_mut().for_each(|task| task.resources.cpu_millis = 3000));
    let scale =
        |world: &mut World| drop(world.apply(Kind::ScaleJob { key: key(), group: "web".into(), count: 1 }));
    let cases: [Case; 6] = [
        (pinned(job("web", 1), "n0"), "change `node`", |it| drop(it.put(pinned(job("web", 1), "n1")))),
        (pinned(job("web", 1), "n0"), "drain n0 --force", |it| drop(it.drain(0, Some(Duration::ZERO)))),
        (on_port(job("web", 2)), "dynamic port", |it| drop(it.put(job("web", 2)))),
        (on_port(job("web", 2)), "`minijob scale web 1`", scale),
        (large(job("web", 2)), "request less", |it| drop(it.put(job("web", 2)))),
        (large(job("web", 2)), "add a node", |it| it.register(2, Vec::new())),
    ];
    for (web, advice, remedy) in cases {
        let mut cluster = Cluster::with_jobs(vec![web]);
        cluster.world.drain(0, None);
        cluster.work(100);
        let (state, health) = (&cluster.world.state, cluster.health());
        assert_eq!((health.health, health.down_since), (Health::Healthy, None), "{advice}");
        assert!(health.message.starts_with("its node is draining"), "{health:?}");
        let blockers = drain_blockers(state, state.nodes.get(&cluster.world.node(0)).expect("the node"));
        assert!(
            blockers[0].advice.contains(advice) && !blockers[0].advice.contains("node uncordon"),
            "{blockers:?}"
        );
        remedy(&mut cluster.world);
        cluster.work(100);
        assert_eq!((cluster.world.allocs_on(0), cluster.take()), (Vec::new(), Vec::new()), "{advice}");
    }
}
