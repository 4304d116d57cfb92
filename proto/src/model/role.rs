//! The roles in a replicated group. The engine elects its primary, and minijob only observes the result. See
//! `docs/design/roles.md`.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::named::named_enum;
use super::{Check, Probe};
use crate::encoding::millis;
use crate::ids::AllocId;

/// The job file's `primary`: a check that passes only on the group's primary. It has no effect on health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleCheck {
    /// An HTTP, TCP, gRPC or script probe.
    pub probe: Probe,
    pub task: String,
    /// The name of the group's port to probe. A script has none.
    pub port: Option<String>,
    /// Time between checks, at least [`Self::MIN_INTERVAL`].
    #[serde(with = "millis")]
    pub interval: Duration,
    /// A probe that takes longer has no result.
    #[serde(with = "millis")]
    pub timeout: Duration,
}

impl RoleCheck {
    pub const MIN_INTERVAL: Duration = Duration::from_millis(100);

    /// Returns a check with the default timing. A script runs less often, because it starts a process.
    #[must_use]
    pub fn new(probe: Probe, task: String, port: Option<String>) -> Self {
        let is_script = matches!(probe, Probe::Script(_));
        let interval = Duration::from_millis(if is_script { 1_000 } else { 500 });
        Self { probe, task, port, interval, timeout: Duration::from_secs(2) }
    }

    /// Returns whether both checks differ at most in their timing.
    #[must_use]
    pub fn has_same_probe(&self, other: &Self) -> bool {
        self.probe == other.probe && self.task == other.task && self.port == other.port
    }

    /// Returns a health check with the same probe and timing.
    #[must_use]
    pub fn to_check(&self) -> Check {
        Check { interval: self.interval, timeout: self.timeout, ..Check::new(self.probe.clone()) }
    }
}

named_enum! {
    /// The result of an allocation's `primary` check.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    pub enum ReplicationRole {
        /// The task does not run, or the check has had no result yet.
        #[default]
        Unknown = "unknown",
        /// The last result was a failure.
        Replica = "replica",
        /// The last result was a success, but the check times out or cannot run now.
        Unconfirmed = "unconfirmed",
        /// The check passes.
        Primary = "primary",
    }
}

impl ReplicationRole {
    #[must_use]
    pub const fn claims_primary(self) -> bool {
        matches!(self, Self::Primary | Self::Unconfirmed)
    }

    /// Returns the role after a check without a result. That is no demotion, because a busy primary is often slow.
    #[must_use]
    pub const fn without_confirmation(self) -> Self {
        if self.claims_primary() { Self::Unconfirmed } else { self }
    }

    /// Returns the tag of the allocation's services.
    #[must_use]
    pub const fn tag(self) -> Option<&'static str> {
        match self {
            Self::Unknown => None,
            Self::Replica => Some("replica"),
            Self::Unconfirmed | Self::Primary => Some("primary"),
        }
    }

    /// Returns the text for people, unless the role is unknown.
    #[must_use]
    pub const fn label(self) -> Option<&'static str> {
        match self {
            Self::Unconfirmed => Some("unconfirmed primary"),
            _ => self.tag(),
        }
    }
}

/// Returns the copies whose claim to be the primary counts. The group has a primary if there is exactly one.
///
/// A confirmed claim overrides an unconfirmed one, because a frozen primary cannot report its demotion. `previous` is the
/// last primary that the caller has seen. No other unconfirmed claim counts, so that an overridden one never returns.
#[must_use]
pub fn claimants(roles: &[(AllocId, ReplicationRole)], previous: Option<AllocId>) -> Vec<AllocId> {
    let with_role = |wanted| roles.iter().filter(move |(_, role)| *role == wanted).map(|(id, _)| *id);

    let confirmed: Vec<AllocId> = with_role(ReplicationRole::Primary).collect();
    if !confirmed.is_empty() {
        return confirmed;
    }
    with_role(ReplicationRole::Unconfirmed)
        .filter(|id| previous.is_none_or(|previous| previous == *id))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::ReplicationRole::{Primary, Replica, Unconfirmed, Unknown};
    use super::*;

    #[test]
    fn unconfirmed_claim_counts_until_another_copy_has_been_the_primary() {
        for (roles, previous, expected) in [
            ([Replica, Unknown], Some(0), &[][..]),
            ([Primary, Primary], Some(0), &[0, 1]),
            ([Unconfirmed, Replica], None, &[0]),
            ([Unconfirmed, Replica], Some(0), &[0]),
            ([Unconfirmed, Primary], Some(0), &[1]),
            ([Unconfirmed, Unconfirmed], Some(1), &[1]),
            ([Unconfirmed, Unknown], Some(1), &[]),
        ] {
            let copies: Vec<_> = (0..).map(AllocId).zip(roles).collect();
            let found: Vec<u64> = claimants(&copies, previous.map(AllocId)).iter().map(|id| id.0).collect();
            assert_eq!(found, expected, "{roles:?} after {previous:?}");
        }
    }
}
