//! Polls the servers for alert conditions: quorum at risk, low disk space and expiring certificates.

use std::time::Duration;

use pki::ca::CERTIFICATE_LEAST;
use proto::model::AlertKind;
use proto::time::Timestamp;
use proto::units::show_size;
use proto::view::ServerView;
use server_core::alerts::conditions::{Condition, Finding, SubjectStatus, new_alert};
use server_core::membership::leadership_transfer::FREE_DISK_BYTES;
use server_core::state::State;
use tokio::sync::watch;

use super::Alerting;
use crate::status;

/// Between two looks.
const EVERY: Duration = Duration::from_secs(5);
/// Fewer servers bear no loss anyway, and who has so few knows that.
const SERVERS_LEAST: usize = 3;

/// Returns what an earlier leader has told of servers: nobody has asked yet whether it is still so.
pub(super) fn not_asked_yet(state: &State) -> Vec<Finding> {
    let is_of_server = |kind| {
        matches!(kind, AlertKind::QuorumInDanger | AlertKind::DiskPressure | AlertKind::CertificateOverdue)
    };
    let open = state.alerts.open.values().filter(|alert| is_of_server(alert.kind));
    open.map(|alert| (alert.subject.clone(), SubjectStatus::Unknown)).collect()
}

pub(super) async fn run(alerting: Alerting, said: watch::Sender<Vec<Finding>>) {
    let (cluster, forming) = (&alerting.cluster, alerting.forming.as_ref());
    loop {
        tokio::time::sleep(EVERY).await;
        // While nobody is told nobody need ask.
        if cluster.snapshot().alerts.channels.is_empty() {
            said.send_replace(Vec::new());
            continue;
        }
        let list = status::servers(cluster, forming, &alerting.name, "").await;
        let now = cluster.now();
        let each = list.items.iter().flat_map(|server| of_one(server, now));
        said.send_replace(quorum(&list.items, now).into_iter().map(Finding::from).chain(each).collect());
    }
}

fn quorum(servers: &[ServerView], now: Timestamp) -> Option<Condition> {
    let voters: Vec<_> = servers.iter().filter(|server| server.voter).collect();
    let away: Vec<&str> =
        voters.iter().filter(|server| !server.reachable).map(|server| server.name.as_str()).collect();
    let majority = voters.len() / 2 + 1;
    if voters.len() < SERVERS_LEAST || away.is_empty() || voters.len() - away.len() > majority {
        return None;
    }
    let summary = format!(
        "server {} does not answer: one more lost of {}, and nothing can be changed or moved any more",
        away.join(", "),
        voters.len()
    );
    let mut alert = new_alert(AlertKind::QuorumInDanger, "cluster quorum".to_owned(), now, summary);
    alert.next = "minijob server members".to_owned();
    Some(alert.into())
}

fn of_one(server: &ServerView, now: Timestamp) -> Vec<Finding> {
    let name = &server.name;
    let (disk, certificate) = (format!("disk {name}"), format!("certificate {name}"));
    if !server.reachable {
        return vec![(disk, SubjectStatus::Unknown), (certificate, SubjectStatus::Unknown)];
    }
    let full = server.free_disk.filter(|free| *free < FREE_DISK_BYTES * 2).map(|free| {
        let (free, least) = (show_size(free >> 20 << 20), show_size(FREE_DISK_BYTES));
        let summary =
            format!("server {name} has {free} of disk left; with less than {least} it takes no changes");
        new_alert(AlertKind::DiskPressure, disk, now, summary)
    });
    let overdue = server.certificate_ends.filter(|ends| ends.since(now) < CERTIFICATE_LEAST).map(|ends| {
        let summary =
            format!("the certificate of server {name} ends at {ends} and is not renewed: its log says why");
        new_alert(AlertKind::CertificateOverdue, certificate, now, summary)
    });
    full.into_iter().chain(overdue).map(|alert| Condition::from(alert).into()).collect()
}

#[cfg(test)]
mod tests {
    use proto::ids::ServerId;

    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn server(id: u64) -> ServerView {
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
            certificate_ends: Some(NOW.plus(CERTIFICATE_LEAST * 2)),
        }
    }

    #[test]
    fn a_server_without_disk_or_certificate_is_told_whoever_leads() {
        assert_eq!(of_one(&server(2), NOW), []);
        let ends = Some(NOW.plus(CERTIFICATE_LEAST / 2));
        let bad = ServerView { free_disk: Some(FREE_DISK_BYTES), certificate_ends: ends, ..server(2) };
        let told: Vec<_> = of_one(&bad, NOW)
            .into_iter()
            .map(|(_, standing)| match standing {
                SubjectStatus::Firing(trouble) => (trouble.alert.kind, trouble.alert.summary),
                other => panic!("{other:?}"),
            })
            .collect();
        let kinds: Vec<AlertKind> = told.iter().map(|(kind, _)| *kind).collect();
        assert_eq!(kinds, [AlertKind::DiskPressure, AlertKind::CertificateOverdue]);
        assert!(told.iter().all(|(_, summary)| summary.contains("server s2")), "{told:?}");
    }

    #[test]
    fn a_server_that_does_not_answer_is_not_called_well() {
        let away = ServerView { reachable: false, free_disk: None, certificate_ends: None, ..server(2) };
        let of = |what: &str| (format!("{what} s2"), SubjectStatus::Unknown);
        assert_eq!(of_one(&away, NOW), [of("disk"), of("certificate")]);
    }

    #[test]
    fn quorum_is_in_danger_when_the_next_loss_ends_it() {
        let away = |id| ServerView { reachable: false, ..server(id) };
        assert!(quorum(&[server(1), server(2), server(3)], NOW).is_none());
        assert!(quorum(&[server(1), away(2)], NOW).is_none(), "two bear no loss anyway");
        let told = quorum(&[server(1), server(2), away(3)], NOW).expect("one more ends it");
        assert!(told.alert.summary.starts_with("server s3 does not answer"), "{told:?}");
        let five = [server(1), server(2), server(3), server(4), away(5)];
        assert!(quorum(&five, NOW).is_none(), "five bear two");
    }
}
