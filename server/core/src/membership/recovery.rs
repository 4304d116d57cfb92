//! Decides whether a server may continue alone after the permanent loss of the quorum.

use proto::error::Error;

/// The advice in every message about a lost quorum.
pub const RECOVERY_ADVICE: &str =
    "if the other servers are permanently lost, run `minijob operator raft recover` on a surviving server";

/// The response of another member to the surviving server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The member did not respond, for this reason.
    Unreachable(String),
    /// The member's log is not newer than the survivor's.
    NotAhead,
    /// The member's log is newer than the survivor's.
    Ahead,
    /// The member receives heartbeats from a leader.
    HasLeader,
    /// The member belongs to another cluster, because it has been recovered.
    Recovered,
}

/// A member of the cluster other than the survivor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherServer {
    pub name: String,
    pub addr: String,
    pub is_voter: bool,
    pub contact: Contact,
}

#[must_use]
pub fn has_quorum_error() -> Error {
    Error::refused("nothing to recover: this server can reach a quorum").hint(
        "run `minijob server members`; to remove a lost server, run `minijob operator raft remove NAME`",
    )
}

/// Checks that a recovery is necessary and that this server is the best one to run it.
///
/// # Errors
/// `refused` if a quorum is reachable, or if another server has a newer log, has a leader or was
/// already recovered.
pub fn may_recover(is_voter: bool, others: &[OtherServer]) -> Result<(), Error> {
    let find =
        |contact: Contact| others.iter().find(|other| other.contact == contact).map(|other| &other.name);
    let refuse = |message: String, hint: String| Err(Error::refused(message).hint(hint));
    if let Some(name) = find(Contact::Recovered) {
        return refuse(
            format!("the cluster has already been recovered on server {name}"),
            "empty this server's data directory and start it, so that it joins that cluster".to_owned(),
        );
    }
    let voters = others.iter().filter(|other| other.is_voter);
    let reachable = voters.clone().filter(|other| !matches!(other.contact, Contact::Unreachable(_))).count();
    let own = usize::from(is_voter);
    if reachable + own > (voters.count() + own) / 2 {
        return Err(has_quorum_error());
    }
    let better = find(Contact::Ahead).map(|name| (name, "has newer data than this server"));
    match better.or_else(|| find(Contact::HasLeader).map(|name| (name, "is in contact with a leader"))) {
        Some((name, reason)) => refuse(
            format!("server {name} {reason}"),
            format!("run `minijob operator raft recover` on {name} instead"),
        ),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::Contact::{Ahead, HasLeader, NotAhead, Recovered};
    use super::*;

    const GONE: Contact = Contact::Unreachable(String::new());

    fn refusal(contacts: &[Contact]) -> Option<String> {
        let other = |(index, contact): (usize, &Contact)| OtherServer {
            name: format!("s{index}"),
            addr: String::new(),
            is_voter: true,
            contact: contact.clone(),
        };
        may_recover(true, &contacts.iter().enumerate().map(other).collect::<Vec<_>>())
            .err()
            .map(|it| it.message)
    }

    #[test]
    fn minority_may_recover() {
        for others in [&[GONE][..], &[GONE, GONE], &[GONE, GONE, GONE, NotAhead]] {
            assert_eq!(refusal(others), None, "{others:?}");
        }
    }

    #[test]
    fn reachable_quorum_is_not_recovered() {
        for others in [&[][..], &[NotAhead], &[GONE, HasLeader], &[GONE, GONE, Ahead, NotAhead]] {
            assert_eq!(refusal(others), Some(has_quorum_error().message), "{others:?}");
        }
    }

    #[test]
    fn only_the_newest_survivor_recovers_and_only_once() {
        assert!(refusal(&[GONE, GONE, GONE, Ahead]).is_some_and(|text| text.contains("s3 has newer data")));
        assert!(refusal(&[Recovered, NotAhead]).is_some_and(|text| text.contains("recovered on server s0")));
    }
}
