//! Decides when to renew a certificate.

use std::time::Duration;

use proto::time::{Timestamp, millis};

use crate::ca::CERTIFICATE_VALIDITY;
use crate::certificate::CertificateInfo;

/// Longest sleep before the clock is read again, so that a clock change is noticed.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_hours(1);
pub const MIN_RETRY_DELAY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// No renewal is needed. Check again after this time, measured on a monotonic clock.
    Fresh(Duration),
    /// Renew with the current certificate. On failure, retry after this time.
    Due(Duration),
    /// The certificate has expired and no longer authenticates a renewal. On failure, retry after this time.
    Expired(Duration),
}

/// Returns the renewal state of a certificate.
///
/// Renewal is due when a third of [`CERTIFICATE_VALIDITY`] remains. `seed` is a per-member number that brings
/// this forward by up to a twelfth, so that members that enrolled together do not renew together.
///
/// A certificate that seems to last too long is kept. The local clock may be behind, and a replacement that
/// this clock dates would be expired for everyone else.
#[must_use]
pub fn decide(identity: &CertificateInfo, now: Timestamp, seed: u64) -> Renewal {
    let remaining = identity.expires_at.since(now);
    if remaining.is_zero() {
        return Renewal::Expired(MIN_RETRY_DELAY);
    }
    let jitter = Duration::from_millis(seed % (millis(CERTIFICATE_VALIDITY / 12) + 1));
    let wait = remaining.saturating_sub(CERTIFICATE_VALIDITY / 3 + jitter);
    if wait.is_zero() {
        return Renewal::Due((remaining / 20).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY));
    }
    Renewal::Fresh(wait.min(CLOCK_CHECK_INTERVAL))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::{Member, Role};

    const DAY: Duration = Duration::from_hours(24);
    const BEGIN: Timestamp = Timestamp(1_800_000_000_000);

    fn at(day: u32, seed: u64) -> Renewal {
        let member = Member { role: Role::Agent, name: "a".into(), id: 1 };
        let identity = CertificateInfo { member, key: [0; 32], expires_at: BEGIN.plus(DAY * 30) };
        decide(&identity, BEGIN.plus(DAY * day), seed)
    }

    #[test]
    fn renewal_is_due_in_last_third_of_validity() {
        assert_eq!(at(1, 0), Renewal::Fresh(CLOCK_CHECK_INTERVAL));
        assert_eq!(at(19, 0), Renewal::Fresh(CLOCK_CHECK_INTERVAL));
        assert_eq!(at(20, 0), Renewal::Due(MAX_RETRY_DELAY));
        assert_eq!(at(29, 0), Renewal::Due(MAX_RETRY_DELAY));
        assert_eq!(at(30, 0), Renewal::Expired(MIN_RETRY_DELAY));
        assert_eq!(at(300, 0), Renewal::Expired(MIN_RETRY_DELAY));
    }

    #[test]
    fn renewal_time_is_jittered_per_member() {
        let due = |seed| (0..31).find(|day| matches!(at(*day, seed), Renewal::Due(_))).unwrap();
        let days: std::collections::BTreeSet<u32> =
            (0..100u64).map(|n| due(n.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect();
        assert!(days.len() >= 3, "{days:?}");
        assert!(days.iter().all(|day| (18..=20).contains(day)), "{days:?}");
        assert_eq!(due(77), due(77));
        assert!(matches!(at(17, u64::MAX), Renewal::Fresh(_)));
    }

    #[test]
    fn clock_that_is_behind_triggers_no_renewal() {
        let member = Member { role: Role::Agent, name: "a".into(), id: 1 };
        let identity = CertificateInfo { member, key: [0; 32], expires_at: BEGIN.plus(DAY * 30) };
        for wrong in [Timestamp(0), Timestamp(BEGIN.0 - 1)] {
            assert_eq!(decide(&identity, wrong, 0), Renewal::Fresh(CLOCK_CHECK_INTERVAL));
        }
    }

    #[test]
    fn retry_delay_shrinks_near_expiry() {
        let member = Member { role: Role::Agent, name: "a".into(), id: 1 };
        let identity = CertificateInfo { member, key: [0; 32], expires_at: BEGIN.plus(DAY * 30) };
        let left = |left: Duration| {
            decide(&identity, Timestamp(identity.expires_at.0 - proto::time::millis(left)), 0)
        };
        assert_eq!(left(DAY), Renewal::Due(MAX_RETRY_DELAY));
        assert_eq!(left(Duration::from_secs(7200)), Renewal::Due(Duration::from_secs(360)));
        assert_eq!(left(Duration::from_secs(10)), Renewal::Due(MIN_RETRY_DELAY));
    }
}
