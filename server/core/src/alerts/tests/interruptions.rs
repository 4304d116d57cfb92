//! A reboot or a restart of Docker sends one notification, and hides no service that stays down.

use proto::model::{DeploymentStatus, NodeIdentity, Resources};

use super::*;
use crate::testing::node_identity;

const NOTHING: [&str; 0] = [];

impl Cluster {
    /// Starts one node with three services.
    fn with_services() -> Self {
        let mut cluster = Self::new(1, job("web", 1), ONE_CHANNEL);
        cluster.world.put(job("db", 1));
        cluster.world.put(job("api", 2));
        (0..9).for_each(|_| cluster.world.settle_healthy());
        cluster.wait(60);
        cluster
    }

    fn live(&self) -> Vec<AllocId> {
        ["web", "db", "api"].iter().flat_map(|job| self.world.live(job)).collect()
    }

    fn interrupted(&mut self, id: AllocId, reason: &ExitReason) -> AllocStatus {
        let exit = self.exit(reason.clone());
        self.status(id, |task| {
            task.phase = TaskPhase::Waiting;
            task.last_exit = exit;
        })
    }

    fn register_as(&mut self, identity: NodeIdentity, statuses: Vec<AllocStatus>) {
        let reported = statuses.into_iter().map(|it| (CLUSTER_EPOCH, it, Resources::default())).collect();
        self.world.apply(Kind::RegisterNode { identity, reported, seen: None });
        self.world.settle();
        self.evaluate();
    }

    fn interrupt(&mut self, reason: &ExitReason) {
        let statuses: Vec<_> = self.live().into_iter().map(|id| self.interrupted(id, reason)).collect();
        if *reason == ExitReason::NodeRebooted {
            return self
                .register_as(NodeIdentity { boot_id: self.seq.to_string(), ..node_identity(0) }, statuses);
        }
        for status in statuses {
            self.world.report(0, status);
            self.evaluate();
        }
    }

    fn resume(&mut self, allocs: &[AllocId]) {
        for id in allocs {
            self.report(*id, |task| {
                task.phase = TaskPhase::Running;
                task.attempt += 1;
            });
        }
    }
}

#[test]
fn one_notification_reports_the_result_also_after_a_leader_change() {
    for (reason, text) in [
        (ExitReason::NodeRebooted, "node n0 rebooted"),
        (ExitReason::DockerRestarted, "Docker restarted on node n0"),
    ] {
        let mut cluster = Cluster::with_services();
        cluster.interrupt(&reason);
        cluster.wait(45);
        assert!(cluster.health().message.contains(&reason.to_string()), "{:?}", cluster.health());
        cluster.observed = Observed::default();
        cluster.resume(&cluster.live());
        cluster.wait(2000);
        assert_eq!(
            cluster.last().summary,
            format!("{text}: interrupted allocations: 4; every service is healthy again")
        );
        assert_eq!(cluster.take(), ["firing a node_restarted"]);
        assert!(cluster.world.state.alerts.open.is_empty());
    }
}

#[test]
fn service_that_crashes_or_stays_down_is_notified() {
    let mut cluster = Cluster::with_services();
    cluster.interrupt(&ExitReason::NodeRebooted);
    let api = cluster.world.live("api");
    cluster.resume(&[&api[..], &cluster.world.live("db")].concat());
    cluster.wait(100);
    assert_eq!(cluster.last().details[0], "still down: web.0");
    assert_eq!(cluster.take(), ["firing a node_restarted"]);
    cluster.crash(api[0], 1);
    assert_eq!(cluster.take(), ["firing a task_failed"]);
    cluster.wait(205);
    assert_eq!(cluster.take(), ["firing a job_down"]);
}

#[test]
fn slow_reboot_notifies_only_of_the_lost_node() {
    let mut cluster = Cluster::with_services();
    let mut identity = node_identity(0);
    identity.attributes.insert(NodeIdentity::SHUTTING_DOWN.into(), "true".into());
    let statuses = cluster.live().into_iter().map(|id| cluster.status(id, |_| {})).collect();
    cluster.register_as(identity, statuses);
    cluster.world.lose(cluster.world.node(0));
    cluster.world.settle();
    cluster.wait(120);
    cluster.interrupt(&ExitReason::NodeRebooted);
    cluster.wait(90);
    assert!(cluster.last().summary.contains("has shut down or is rebooting"), "{:?}", cluster.sent);
    assert_eq!(cluster.take(), ["firing a node_lost"]);
    cluster.resume(&cluster.live());
    cluster.wait(600);
    assert_eq!(cluster.take(), ["resolved a node_lost"]);
}

#[test]
fn restart_loop_is_notified_although_each_restart_is_recent() {
    let mut cluster = Cluster::with_services();
    for _ in 0..4 {
        assert_eq!(cluster.take(), NOTHING);
        cluster.interrupt(&ExitReason::NodeRebooted);
        cluster.wait(20);
    }
    assert!(
        cluster.sent.iter().any(|(_, alert)| alert.summary.contains("4 restarts in a row")),
        "{:?}",
        cluster.sent
    );
}

#[test]
fn interruption_and_the_wait_for_a_dependency_do_not_fail_a_deployment() {
    let mut cluster = Cluster::with_services();
    let mut next = job("web", 1);
    next.groups.values_mut().flat_map(|it| it.tasks.values_mut()).for_each(|it| it.resources.cpu_millis += 1);
    // The deployment must still be running when the node reboots.
    next.groups.values_mut().for_each(|it| it.update.min_healthy_time = Duration::from_secs(60));
    let old = cluster.slot(0);
    cluster.world.put(next);
    let status =
        |cluster: &Cluster| cluster.world.state.jobs.get(&key()).unwrap().current().deployment.status();
    while !cluster.world.live("web").iter().any(|id| *id != old && cluster.world.alloc(*id).has_started()) {
        cluster.world.settle_healthy();
    }
    assert_eq!(status(&cluster), DeploymentStatus::Running);
    cluster.interrupt(&ExitReason::NodeRebooted);
    cluster.wait(400);
    cluster.world.settle();
    cluster.resume(&cluster.live());
    cluster.world.settle();
    let record = cluster.world.state.jobs.get(&key()).unwrap();
    assert_eq!((record.failed_version, status(&cluster)), (None, DeploymentStatus::Running));
}

#[test]
fn docker_that_stays_stopped_reports_its_services_as_down_within_a_minute() {
    let mut cluster = Cluster::with_services();
    cluster.interrupt(&ExitReason::DockerRestarted);
    cluster.world.stop_docker(0);
    cluster.wait(30);
    assert_eq!(cluster.take(), NOTHING);

    cluster.wait(25);
    assert!(cluster.take().iter().any(|sent| sent == "firing a job_down"));

    cluster.wait(60);
    assert_eq!(cluster.take(), NOTHING);
}

#[test]
fn passing_copy_is_not_down_while_the_leader_is_late_to_mark_it_healthy() {
    let mut cluster = Cluster::with_services();
    let is_down = |cluster: &Cluster| {
        let mut causes = cluster.observed.firing.values().flat_map(|condition| &condition.causes);
        causes.any(|cause| cause.alert.kind == proto::model::AlertKind::JobDown)
    };

    cluster.interrupt(&ExitReason::DockerRestarted);
    cluster.wait(10);
    assert!(is_down(&cluster));

    cluster.resume(&cluster.live());
    assert!(!cluster.world.alloc(cluster.slot(0)).healthy && !is_down(&cluster));
}
