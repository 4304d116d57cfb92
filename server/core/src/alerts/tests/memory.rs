//! OOM kills that leave their task running.

use proto::model::{EventKind, Health, Oom, OomKills};

use super::*;

const AT_LIMIT: Oom = Oom { limit_bytes: Some(64 << 20), node_exhausted: false };

impl Cluster {
    fn kill_workers(&mut self, count: u64, last: Oom) {
        self.report(self.slot(0), |task| task.oom_kills = Some(OomKills { count, last }));
    }

    fn oom_events(&self) -> Vec<&str> {
        let events = self.world.state.all_events().filter(|it| it.kind == EventKind::TaskOomKilled);
        events.map(|event| event.message.as_str()).collect()
    }
}

#[test]
fn killed_workers_notify_once_for_each_cause_until_a_quiet_period_has_passed() {
    let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
    cluster.kill_workers(1, AT_LIMIT);
    assert!(cluster.last().summary.ends_with("limit of 64MiB"), "{:?}", cluster.last());
    assert_eq!(cluster.take(), ["firing a oom"]);
    assert_eq!(cluster.health().health, Health::Healthy);

    cluster.wait(300);
    cluster.kill_workers(4, AT_LIMIT);
    // A restarted agent repeats its report.
    cluster.kill_workers(4, AT_LIMIT);
    assert_eq!(cluster.take(), [""; 0]);
    assert_eq!(cluster.health().health, Health::Failing);
    let events = cluster.oom_events();
    assert!(events.len() == 2 && events[1].contains("killed 3 processes"), "{events:?}");

    cluster.kill_workers(5, Oom { node_exhausted: true, ..AT_LIMIT });
    assert!(cluster.last().summary.contains("the node ran out of memory"), "{:?}", cluster.last());
    assert_eq!(cluster.take(), ["firing a oom"]);

    // A new leader takes over.
    cluster.observed = Observed::default();
    cluster.wait(590);
    assert_eq!(cluster.health().health, Health::Healthy);
    assert_eq!(cluster.take(), [""; 0]);
    cluster.wait(80);
    assert_eq!(cluster.take(), ["resolved a oom"]);
    cluster.kill_workers(6, AT_LIMIT);
    assert!(cluster.last().summary.contains("killed a process"), "{:?}", cluster.last());
}

#[test]
fn killed_main_process_has_only_the_alert_of_its_exit() {
    let mut cluster = Cluster::new(1, job("web", 2), ONE_CHANNEL);
    let exit = cluster.exit(ExitReason::Oom(AT_LIMIT));
    cluster.report(cluster.slot(0), |task| {
        restarted(task);
        (task.last_exit, task.oom_kills) = (exit, Some(OomKills { count: 1, last: AT_LIMIT }));
    });
    assert_eq!(cluster.last().subject.to_string(), "job default/web");
    cluster.wait(900);
    assert_eq!(cluster.take(), ["firing a oom", "resolved a oom"]);
    assert_eq!(cluster.oom_events(), [""; 0]);
}

#[test]
fn mute_of_the_job_covers_its_oom_kills() {
    let oom_kills = AlertSubject::OomKills(JobKey::new("default", "web"));
    assert_eq!(oom_kills.mute_target().to_string(), "job default/web");
}
