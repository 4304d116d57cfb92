//! The alerts of a group with a `primary` check.

use proto::model::ReplicationRole::{self, Primary, Replica, Unconfirmed};
use proto::model::{Health, Probe, RoleCheck};

use super::*;

fn replicated() -> Cluster {
    let mut job = job("web", 2);
    let group = job.groups.get_mut("web").expect("the group");
    let task = group.tasks.keys().next().expect("a task").clone();
    group.primary = Some(Box::new(RoleCheck::new(Probe::Script(vec!["is-primary".into()]), task, None)));

    let mut cluster = Cluster::new(2, job, ONE_CHANNEL);
    assert_eq!(cluster.with_roles([Primary, Replica], 60), [""; 0]);
    assert_eq!(cluster.health().health, Health::Healthy);
    cluster
}

impl Cluster {
    /// Reports the roles of both slots, and returns the notifications of the next `seconds`.
    fn with_roles(&mut self, roles: [ReplicationRole; 2], seconds: u64) -> Vec<String> {
        for (slot, role) in (0..).zip(roles) {
            let id = self.slot(slot);
            let status = AllocStatus { replication_role: Some(role), ..self.status(id, |_| {}) };
            self.world.report_on(self.world.alloc(id).node, status);
        }
        self.wait(seconds);
        self.take()
    }
}

#[test]
fn each_failover_is_one_notification() {
    let mut cluster = replicated();
    assert_eq!(cluster.with_roles([Unconfirmed, Replica], 25), [""; 0]);
    assert_eq!(cluster.health().health, Health::Pending);

    assert_eq!(cluster.with_roles([Unconfirmed, Primary], 60), ["firing a failover"]);
    assert_eq!(cluster.with_roles([Primary, Replica], 1000), ["firing a failover"]);
    assert!(cluster.world.state.alerts.open.is_empty());
}

#[test]
fn lasting_fault_is_notified_and_resolved() {
    for (roles, tolerated, kind) in [
        ([Replica, Replica], 29, "no_primary"),
        ([Unconfirmed, Replica], 29, "no_primary"),
        ([Primary, Primary], 4, "multiple_primaries"),
    ] {
        let mut cluster = replicated();
        assert_eq!(cluster.with_roles(roles, tolerated), [""; 0]);
        assert_eq!(cluster.with_roles(roles, 2), [format!("firing a {kind}")]);
        assert_eq!(cluster.health().health, Health::Failing);
        assert_eq!(cluster.with_roles([Primary, Replica], 70), [format!("resolved a {kind}")]);
    }
}
