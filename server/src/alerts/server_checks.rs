//! The alert conditions of servers: quorum at risk, low disk space, expiring certificates, clock skew and overdue backups.

use std::time::Duration;

use pki::ca::EXPIRY_WARNING_THRESHOLD;
use proto::model::{AlertKind, AlertSubject};
use proto::time::Timestamp;
use proto::units::show_size;
use proto::view::ServerView;
use server_core::alerts::REBOOT_GRACE;
use server_core::alerts::conditions::{Condition, Finding, SubjectStatus, new_alert};
use server_core::alerts::hosts::{HOST_DELAY, nodes_of_server};
use server_core::membership::leadership_transfer::FREE_DISK_BYTES;
use server_core::state::{NodeRecord, State};
use tokio::sync::watch;

use super::Alerting;
use super::clock_checks::ClockChecks;
use crate::status;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum number of voters for the quorum alert. A smaller cluster never tolerates a server failure.
const MIN_VOTERS: usize = 3;

/// Marks the server alerts that an earlier leader opened as unknown, so that they do not resolve before the
/// first poll.
pub(super) fn initial_findings(state: &State) -> Vec<Finding> {
    let is_of_server = |kind| {
        matches!(
            kind,
            AlertKind::QuorumAtRisk
                | AlertKind::DiskPressure
                | AlertKind::CertificateExpiring
                | AlertKind::CertificateFailing
                | AlertKind::ClockSkew
                | AlertKind::SnapshotOverdue
                | AlertKind::StateMismatch
        )
    };
    let open = state.alerts.open.values().filter(|alert| is_of_server(alert.kind));
    open.map(|alert| (alert.subject.clone(), SubjectStatus::Unknown)).collect()
}

pub(super) async fn run(alerting: Alerting, findings: watch::Sender<Vec<Finding>>) {
    let (cluster, membership) = (&alerting.cluster, alerting.membership.as_ref());
    let mut clocks = ClockChecks::new(cluster);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let list = status::servers(cluster, membership, &alerting.name, "").await;
        let now = cluster.now();
        let each = list.items.iter().flat_map(|server| check_server(server, now));
        let each = each.chain(clocks.check(&list.items)).chain(super::route_checks::check(&alerting));
        let each = each.chain(super::state_checks::compare(&list.items, now));
        let quorum = quorum_at_risk(&cluster.snapshot(), &list.items, now);
        findings.send_replace(quorum.into_iter().chain(each).collect());
    }
}

fn quorum_at_risk(state: &State, servers: &[ServerView], now: Timestamp) -> Option<Finding> {
    let voters: Vec<_> = servers.iter().filter(|server| server.voter).collect();
    let unreachable: Vec<&str> =
        voters.iter().filter(|server| !server.reachable).map(|server| server.name.as_str()).collect();
    let majority = voters.len() / 2 + 1;
    if voters.len() < MIN_VOTERS || unreachable.is_empty() || voters.len() - unreachable.len() > majority {
        return None;
    }
    let subject = AlertSubject::Quorum;
    if voters.len() - unreachable.len() < majority {
        // This server is about to lose its leadership, and the no-leader alert reports that.
        return Some((subject, SubjectStatus::Unknown));
    }
    let summary = format!(
        "cannot reach server {}: the cluster of {} servers still has a quorum, but cannot survive another server failure",
        unreachable.join(", "),
        voters.len()
    );
    let mut alert = new_alert(AlertKind::QuorumAtRisk, subject, now, summary);
    alert.next = "minijob server members".to_owned();
    let away = voters.iter().filter(|server| !server.reachable);
    let node =
        away.clone().flat_map(|it| nodes_of_server(state, &it.name, &it.address)).min_by_key(|it| it.is_up());
    alert.node = node.map(|node| node.identity.name.clone());

    let planned_until = away.map(|server| planned_until(state, server, now)).min().flatten();
    let mut condition = Condition::with_causes(alert, unreachable).planned_until(planned_until);
    condition.causes.iter_mut().for_each(|cause| cause.grace = node.map(|_| HOST_DELAY));
    Some(condition.into())
}

/// Returns the end of the maintenance or the reboot of a server's host. The node's own alert reports a reboot.
fn planned_until(state: &State, server: &ServerView, now: Timestamp) -> Option<Timestamp> {
    let on_host = nodes_of_server(state, &server.name, &server.address);
    let rebooted_by = |node: &NodeRecord| {
        let left_at = if node.is_up() { now } else { node.since };
        node.identity.is_shutting_down().then(|| left_at.plus(REBOOT_GRACE))
    };
    on_host.filter_map(|node| node.planned_until(now).max(rebooted_by(node))).max()
}

pub(super) fn check_server(server: &ServerView, now: Timestamp) -> Vec<Finding> {
    let name = &server.name;
    let disk = AlertSubject::ServerDisk(name.clone());
    let certificate = AlertSubject::ServerCertificate(name.clone());
    let snapshots = AlertSubject::ServerSnapshots(name.clone());
    if !server.reachable {
        return [disk, certificate, snapshots].map(|subject| (subject, SubjectStatus::Unknown)).into();
    }
    let full = server.free_disk.filter(|free| *free < FREE_DISK_BYTES * 2).map(|free| {
        let level = if free < FREE_DISK_BYTES { "full" } else { "nearly full" };
        let (free, minimum) = (show_size(free >> 20 << 20), show_size(FREE_DISK_BYTES));
        let place = server.data_dir.as_ref().map(|dir| format!(" in {dir}")).unwrap_or_default();
        let summary = format!(
            "server {name} has only {free} of free disk space{place}; it rejects writes below {minimum}"
        );
        Condition::with_causes(new_alert(AlertKind::DiskPressure, disk, now, summary), [level])
    });
    let expiring = server.certificate_expires_at.filter(|expires_at| expires_at.since(now) < EXPIRY_WARNING_THRESHOLD).map(|expires_at| {
        let summary =
            format!("a certificate of server {name} expires at {expires_at} and has not been renewed; see the server log for the cause");
        let level = if expires_at <= now { "expired" } else { "" };
        Condition::with_causes(new_alert(AlertKind::CertificateExpiring, certificate, now, summary), [level])
    });
    let overdue = server.snapshot_failure.as_ref().map(|failure| {
        Condition::from(new_alert(
            AlertKind::SnapshotOverdue,
            snapshots,
            now,
            format!("server {name} {failure}"),
        ))
    });
    full.into_iter().chain(expiring).chain(overdue).map(Finding::from).collect()
}

/// Returns a condition if the leader cannot upload snapshots to the bucket.
pub(super) fn upload_failing(state: &server_core::state::State, now: Timestamp) -> Option<Condition> {
    let failure = state.snapshot_bucket()?.1.failure.as_ref()?;
    let summary = format!("new snapshots of the cluster state do not reach the bucket: {failure}");
    let mut alert = new_alert(AlertKind::SnapshotOverdue, AlertSubject::Bucket, now, summary);
    "minijob operator snapshot bucket URL".clone_into(&mut alert.next);
    Some(alert.into())
}

#[cfg(test)]
pub(super) mod tests {
    use proto::ids::ServerId;

    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    pub(in crate::alerts) fn server(id: u64) -> ServerView {
        ServerView {
            id: ServerId(id),
            name: format!("s{id}"),
            address: String::new(),
            leader: id == 1,
            voter: true,
            reachable: true,
            lag: None,
            version: None,
            free_disk: Some(1 << 40),
            data_dir: None,
            snapshot_failure: None,
            state_digest: None,
            certificate_expires_at: Some(NOW.plus(EXPIRY_WARNING_THRESHOLD * 2)),
            clock_offset_ms: Some(0),
        }
    }

    #[test]
    fn disk_certificate_and_snapshot_problems_fire_for_followers() {
        assert_eq!(check_server(&server(2), NOW), []);
        let ends = Some(NOW.plus(EXPIRY_WARNING_THRESHOLD / 2));
        let bad = ServerView {
            free_disk: Some(FREE_DISK_BYTES),
            certificate_expires_at: ends,
            snapshot_failure: Some("cannot write".into()),
            ..server(2)
        };
        let alerts: Vec<_> = check_server(&bad, NOW)
            .into_iter()
            .map(|(_, status)| match status {
                SubjectStatus::Firing(condition) => (condition.alert.kind, condition.alert.summary),
                other => panic!("{other:?}"),
            })
            .collect();
        let kinds: Vec<AlertKind> = alerts.iter().map(|(kind, _)| *kind).collect();
        assert_eq!(
            kinds,
            [AlertKind::DiskPressure, AlertKind::CertificateExpiring, AlertKind::SnapshotOverdue]
        );
        assert!(alerts.iter().all(|(_, summary)| summary.contains("server s2")), "{alerts:?}");
    }

    #[test]
    fn unreachable_server_has_unknown_status() {
        let unreachable =
            ServerView { reachable: false, free_disk: None, certificate_expires_at: None, ..server(2) };
        let unknown =
            |subject: fn(String) -> AlertSubject| (subject("s2".to_owned()), SubjectStatus::Unknown);
        assert_eq!(
            check_server(&unreachable, NOW),
            [
                unknown(AlertSubject::ServerDisk),
                unknown(AlertSubject::ServerCertificate),
                unknown(AlertSubject::ServerSnapshots)
            ]
        );
    }

    #[test]
    fn quorum_risk_is_planned_only_if_all_unreachable_servers_are_on_drained_hosts() {
        let mut world = server_core::testing::World::new(2);
        let mut identity = server_core::testing::node_identity(0);
        identity.address = "10.0.0.7".into();
        world.apply(server_core::state::Kind::RegisterNode { identity, reported: vec![], seen: None });
        world.drain(0, None);
        let away = |name: &str, address: &str| ServerView {
            name: name.into(),
            address: address.into(),
            reachable: false,
            ..server(9)
        };
        let is_planned = |servers: &[ServerView]| match quorum_at_risk(&world.state, servers, world.state.now)
        {
            Some((_, SubjectStatus::Firing(condition))) => condition.causes[0].planned_until.is_some(),
            other => panic!("{other:?}"),
        };
        assert!(is_planned(&[server(1), server(2), away("n0", "")]));
        assert!(is_planned(&[server(1), server(2), away("s3", "10.0.0.7:4650")]));
        assert!(!is_planned(&[server(1), server(2), away("n1", "10.0.0.8:4650")]));
        assert!(!is_planned(&[server(1), server(2), server(3), away("n0", ""), away("n1", "")]));
    }

    #[test]
    fn quorum_risk_waits_for_a_rebooting_host_but_not_for_a_crashed_one() {
        let mut world = server_core::testing::World::new(2);
        let mut identity = server_core::testing::node_identity(0);
        identity.attributes.insert(proto::model::NodeIdentity::SHUTTING_DOWN.into(), "true".into());
        world.apply(server_core::state::Kind::RegisterNode { identity, reported: vec![], seen: None });
        world.lose(world.node(1));
        world.lose(world.node(0));
        let deadline = world.state.now.plus(REBOOT_GRACE);
        let on = |name: &str| {
            planned_until(&world.state, &ServerView { name: name.into(), ..server(9) }, deadline)
        };
        assert_eq!((on("n0"), on("n1")), (Some(deadline), None));
    }

    #[test]
    fn quorum_is_at_risk_when_no_further_failure_is_tolerated() {
        let unreachable = |id| ServerView { reachable: false, ..server(id) };
        assert!(quorum_at_risk(&State::default(), &[server(1), server(2), server(3)], NOW).is_none());
        assert!(
            quorum_at_risk(&State::default(), &[server(1), unreachable(2)], NOW).is_none(),
            "two servers never tolerate a failure"
        );
        assert_eq!(
            quorum_at_risk(&State::default(), &[server(1), unreachable(2), unreachable(3)], NOW),
            Some((AlertSubject::Quorum, SubjectStatus::Unknown)),
            "the quorum is lost"
        );
        let Some((_, SubjectStatus::Firing(condition))) =
            quorum_at_risk(&State::default(), &[server(1), server(2), unreachable(3)], NOW)
        else {
            panic!("the quorum is at risk");
        };
        assert!(
            condition
                .alert
                .summary
                .starts_with("cannot reach server s3: the cluster of 3 servers still has a quorum"),
            "{condition:?}"
        );
        let five = [server(1), server(2), server(3), server(4), unreachable(5)];
        assert!(
            quorum_at_risk(&State::default(), &five, NOW).is_none(),
            "five servers tolerate two failures"
        );
    }
}
