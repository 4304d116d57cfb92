//! Decides which members have a wrong clock.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::{AlertKind, AlertSubject, MemberName};
use proto::time::Timestamp;

use super::conditions::{Condition, Finding, SubjectStatus, new_alert};
use crate::format::approx_duration;

/// The largest difference between two clocks that raises no alert. An alert resolves at half of it.
const SKEW_MAX_MS: u64 = 5000;
/// The number of consecutive checks that must show a skew. A paused process distorts a single check.
const CHECKS_MIN: u32 = 3;

#[derive(Clone, Debug)]
pub struct MemberClock {
    pub member: MemberName,
    pub is_leader: bool,
    /// Milliseconds by which the clock is ahead of the leader's. `None` if the member is unreachable.
    pub offset_ms: Option<i64>,
}

/// Remembers for how many checks each member's clock has been wrong, and since when.
#[derive(Debug, Default)]
pub struct SkewDetector {
    skewed: BTreeMap<AlertSubject, (u32, Timestamp)>,
}

impl SkewDetector {
    /// Returns a finding for each member whose clock is wrong or unknown.
    ///
    /// The reference is the leader's clock, unless more than half of the measured members agree on another
    /// time. The leader is then reported, and the members of that majority are not.
    pub fn check(&mut self, clocks: &[MemberClock], now: Timestamp) -> Vec<Finding> {
        let majority = majority_offset(clocks).filter(|offset| offset.unsigned_abs() > SKEW_MAX_MS);
        let leader = clocks.iter().find(|clock| clock.is_leader);
        let leader = leader.map(|clock| clock.member.to_string()).unwrap_or_default();
        let before = std::mem::take(&mut self.skewed);
        // A reinstalled host leaves a second node of the same name, which has no measurement.
        let mut members = BTreeMap::new();
        for clock in clocks {
            let known: &mut &MemberClock = members.entry(&clock.member).or_insert(clock);
            if known.offset_ms.is_none() {
                *known = clock;
            }
        }
        let finding = |clock: &MemberClock| {
            let subject = AlertSubject::Clock(clock.member.clone());
            let Some(offset_ms) = clock.offset_ms else { return Some((subject, SubjectStatus::Unknown)) };
            let skew_ms = offset_ms.saturating_sub(majority.unwrap_or(0));
            let (checks, since) = before.get(&subject).copied().unwrap_or((0, now));
            if skew_ms.unsigned_abs() <= if checks < CHECKS_MIN { SKEW_MAX_MS } else { SKEW_MAX_MS / 2 } {
                return None;
            }
            self.skewed.insert(subject.clone(), (checks.saturating_add(1), since));
            if checks.saturating_add(1) < CHECKS_MIN {
                return Some((subject, SubjectStatus::Unknown));
            }
            let reference = match majority {
                Some(_) => "the clocks of most other members".to_owned(),
                None => format!("the clock of the leader, {leader}"),
            };
            let mut alert =
                new_alert(AlertKind::ClockSkew, subject, since, summary(clock, skew_ms, &reference));
            if let MemberName::Node(name) = &clock.member {
                alert.node = Some(name.clone());
            }
            alert.next = "timedatectl".to_owned();
            Some(Condition::from(alert).into())
        };
        members.into_values().filter_map(finding).collect()
    }
}

/// Returns the offset on which more than half of the measured clocks agree.
fn majority_offset(clocks: &[MemberClock]) -> Option<i64> {
    let mut offsets: Vec<i64> = clocks.iter().filter_map(|clock| clock.offset_ms).collect();
    offsets.sort_unstable();
    let median = *offsets.get(offsets.len() / 2)?;
    let agreeing = offsets.iter().filter(|offset| offset.abs_diff(median) <= SKEW_MAX_MS).count();
    (agreeing * 2 > offsets.len()).then_some(median)
}

fn summary(clock: &MemberClock, skew_ms: i64, reference: &str) -> String {
    // Whole minutes or hours are common, and a measurement that is slightly short would show as `24d 23h`.
    let amount = approx_duration(Duration::from_secs(skew_ms.unsigned_abs().saturating_add(999) / 1000));
    let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
    let role = if clock.is_leader { ", the leader," } else { "" };
    format!(
        "the clock of {}{role} is {amount} {direction} {reference}; synchronize the clocks with NTP",
        clock.member
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    /// Checks the offsets of servers s0, s1 and so on, of which s0 leads. Returns the alerts.
    fn check(detector: &mut SkewDetector, offsets: &[i64]) -> Vec<String> {
        let clock = |(number, offset): (usize, &i64)| MemberClock {
            member: MemberName::Server(format!("s{number}")),
            is_leader: number == 0,
            offset_ms: Some(*offset),
        };
        let findings =
            detector.check(&offsets.iter().enumerate().map(clock).collect::<Vec<_>>(), Timestamp(1));
        let summaries = findings.into_iter().filter_map(|(_, status)| match status {
            SubjectStatus::Firing(condition) => Some(condition.alert.summary.split_once(';')?.0.to_owned()),
            _ => None,
        });
        summaries.collect()
    }

    fn lasting(offsets: &[i64]) -> Vec<String> {
        let mut detector = SkewDetector::default();
        (0..CHECKS_MIN).map(|_| check(&mut detector, offsets)).fold(Vec::new(), |_, last| last)
    }

    #[test]
    fn alert_names_member_direction_and_amount() {
        assert_eq!(
            lasting(&[0, 25 * DAY_MS - 3, 40, -60_000]),
            [
                "the clock of server s1 is 25d 0h ahead of the clock of the leader, server s0",
                "the clock of server s3 is 1m 0s behind the clock of the leader, server s0"
            ]
        );
        assert!(lasting(&[0, 3000, -3000]).is_empty());
    }

    #[test]
    fn leader_is_reported_once_if_the_majority_disagrees() {
        assert_eq!(
            lasting(&[0, -DAY_MS, -DAY_MS + 20, -DAY_MS]),
            ["the clock of server s0, the leader, is 1d 0h ahead of the clocks of most other members"]
        );
    }

    #[test]
    fn skew_must_last_and_resolves_without_flapping() {
        let mut detector = SkewDetector::default();
        let counts =
            [-9000, -9000, 0, 6000, 6000, 6000, 4000, 100].map(|it| check(&mut detector, &[0, it]).len());
        assert_eq!(counts, [0, 0, 0, 0, 0, 1, 1, 0]);
    }
}
