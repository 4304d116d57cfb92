//! Compares the servers' digests of the replicated state. They differ only after a bug or damaged memory or disks.

use proto::model::{AlertKind, AlertSubject};
use proto::time::Timestamp;
use proto::view::{ServerView, StateDigest};
use server_core::alerts::conditions::{Condition, Finding, SubjectStatus, new_alert};

const REPLACE: &str = "Replace that server with an empty one, which copies the state of the others.";
const WAIT: &str =
    "No majority shows which state is right. Bring back any missing server before you replace one.";

/// Returns a finding for each server whose state is not known to equal that of the majority.
pub(super) fn compare(servers: &[ServerView], now: Timestamp) -> Vec<Finding> {
    servers.iter().filter_map(|server| judge(server, servers, now)).collect()
}

fn judge(server: &ServerView, all: &[ServerView], now: Timestamp) -> Option<Finding> {
    let subject = AlertSubject::ServerState(server.name.clone());
    let Some(own) = server.state_digest else { return Some((subject, SubjectStatus::Unknown)) };

    let is_majority = |digest: StateDigest| {
        all.iter().filter(|other| other.state_digest == Some(digest)).count() * 2 > all.len()
    };
    if is_majority(own) {
        return None;
    }

    let comparable = |other: &ServerView| other.state_digest.filter(|digest| digest.revision == own.revision);
    let differing: Vec<&str> = all
        .iter()
        .filter(|other| comparable(other).is_some_and(|digest| digest != own))
        .map(|other| other.name.as_str())
        .collect();
    let is_outvoted = all.iter().filter_map(comparable).any(is_majority);

    // A server that is still computing its digest may yet decide the vote.
    let is_undecided = !is_outvoted && all.iter().any(|other| other.reachable && comparable(other).is_none());
    if differing.is_empty() || is_undecided {
        return Some((subject, SubjectStatus::Unknown));
    }

    let summary =
        format!("the state of server {} differs from that of {}", server.name, differing.join(", "));
    let mut alert = new_alert(AlertKind::StateMismatch, subject, now, summary);
    alert.details = vec![if is_outvoted { REPLACE } else { WAIT }.to_owned()];
    alert.next = "minijob operator snapshot save".to_owned();
    Some(Condition::from(alert).into())
}

#[cfg(test)]
mod tests {
    use proto::ids::Revision;

    use super::*;
    use crate::alerts::server_checks::tests::server;

    /// Takes the revision and the checksum of each server, or `None` for an unreachable one.
    fn alerts(digests: [Option<(u64, u32)>; 3]) -> Vec<String> {
        let with_digest = |(id, digest): (u64, Option<(u64, u32)>)| ServerView {
            reachable: digest.is_some(),
            state_digest: digest.map(|(revision, crc)| StateDigest { revision: Revision(revision), crc }),
            ..server(id)
        };
        let servers: Vec<ServerView> = (1..).zip(digests).map(with_digest).collect();

        let firing = compare(&servers, Timestamp(0)).into_iter().filter_map(|(_, status)| match status {
            SubjectStatus::Firing(condition) => Some(condition.alert),
            _ => None,
        });
        firing.map(|alert| format!("{}. {}", alert.summary, alert.details[0])).collect()
    }

    #[test]
    fn outvoted_server_is_named_even_if_it_leads() {
        assert_eq!(
            alerts([Some((5, 9)), Some((5, 1)), Some((5, 1))]),
            [format!("the state of server s1 differs from that of s2, s3. {REPLACE}")]
        );
    }

    #[test]
    fn only_digests_of_one_revision_are_compared() {
        assert_eq!(alerts([Some((5, 1)), Some((5, 1)), Some((4, 7))]), [""; 0]);
        assert_eq!(alerts([Some((5, 9)), Some((5, 1)), Some((4, 7))]), [""; 0]);
    }

    #[test]
    fn tie_advises_against_a_replacement() {
        let alerts = alerts([Some((5, 9)), Some((5, 1)), None]);
        assert!(alerts.len() == 2 && alerts.iter().all(|alert| alert.ends_with(WAIT)), "{alerts:?}");
    }
}
