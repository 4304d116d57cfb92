//! Restart, reschedule and migration policies.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::named::named_enum;
use crate::encoding::{is_default, millis};

/// Minimum delay before a restart. Prevents a busy loop when a program exits immediately.
pub const MIN_DELAY: Duration = Duration::from_millis(100);

named_enum! {
    /// How the delay grows from one attempt to the next.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum Backoff {
        /// The delay does not change.
        Constant = "constant",
        /// The delay doubles after each attempt, up to `max_delay`.
        Exponential = "exponential",
    }
}

/// The window in which restarts are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Interval {
    /// A window of this length that starts with the first restart.
    Window(#[serde(with = "millis")] Duration),
    /// The restart count is never reset.
    Forever,
}

named_enum! {
    /// The action to take when the restart attempts on a node are exhausted.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum OnExhausted {
        /// Fail the allocation and reschedule it, on another node if possible.
        Move = "move",
        /// Wait until the window ends, then try again on the same node.
        Stay = "stay",
        /// Fail the allocation and wait for an operator.
        Fail = "fail",
    }
}

named_enum! {
    /// Which exits cause a restart. A batch task that exits with code 0 is complete and is never restarted.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    pub enum RestartOn {
        /// Restart after every exit.
        #[default]
        Any = "any",
        /// Restart only after a failure. A service that exits with code 0 is not restarted.
        Failure = "failure",
        /// Never restart. A task failure fails the allocation.
        Never = "never",
    }
}

/// The policy by which an agent restarts tasks on the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    /// Maximum restarts per window, so 3 allows 4 starts. `None` means unlimited.
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempts: Option<u32>,
    pub interval: Interval,
    /// The initial delay, at least [`MIN_DELAY`].
    #[serde(with = "millis")]
    pub delay: Duration,
    pub backoff: Backoff,
    /// The maximum delay. A task that runs for this long also resets the backoff.
    #[serde(with = "millis")]
    pub max_delay: Duration,
    /// Random variation of each delay, from 0 to 100 percent, so that tasks do not all restart at the same
    /// time.
    pub jitter_percent: u8,
    pub on_exhausted: OnExhausted,
    pub on: RestartOn,
}

impl Restart {
    /// The default for services: 3 restarts in 5 minutes, with a delay that doubles from 1 s to 30 s, then
    /// reschedule.
    pub const SERVICE: Self = Self {
        attempts: Some(3),
        interval: Interval::Window(Duration::from_secs(300)),
        delay: Duration::from_secs(1),
        backoff: Backoff::Exponential,
        max_delay: Duration::from_secs(30),
        jitter_percent: 10,
        on_exhausted: OnExhausted::Move,
        on: RestartOn::Any,
    };
    /// The default for batch jobs: 3 restarts in 24 hours, with a delay that doubles from 5 s.
    pub const BATCH: Self = Self {
        interval: Interval::Window(Duration::from_hours(24)),
        delay: Duration::from_secs(5),
        ..Self::SERVICE
    };
}

/// The policy by which the servers replace a failed allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reschedule {
    /// Maximum replacements per slot. `None` means unlimited.
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempts: Option<u32>,
    /// The initial delay.
    #[serde(with = "millis")]
    pub delay: Duration,
    pub backoff: Backoff,
    #[serde(with = "millis")]
    pub max_delay: Duration,
}

impl Reschedule {
    /// The default for services: unlimited attempts, with a delay that doubles from 5 s to 10 minutes.
    pub const SERVICE: Self = Self {
        attempts: None,
        delay: Duration::from_secs(5),
        backoff: Backoff::Exponential,
        max_delay: Duration::from_secs(600),
    };
    /// The default for batch jobs: one attempt.
    pub const BATCH: Self = Self { attempts: Some(1), ..Self::SERVICE };

    /// Returns the delay before the next replacement, given the number of earlier replacements.
    #[must_use]
    pub fn delay_after(&self, previous: u32) -> Duration {
        backoff_delay(self.delay, self.backoff, self.max_delay, previous)
    }
}

/// What the servers do with the allocations of a lost node, which may still be running there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnLoss {
    /// Replace the allocation, and stop the original if its node returns after the replacement has become healthy.
    #[default]
    KeepReplacement,
    /// Replace the allocation, and stop the replacement if the original returns in working order.
    KeepOriginal,
    /// Leave the slot empty until the node returns or an operator intervenes.
    Wait,
}

impl OnLoss {
    /// The values of `disconnect.on_return` in job files.
    pub const ON_RETURN: [(&'static str, Self); 2] =
        [("keep_replacement", Self::KeepReplacement), ("keep_original", Self::KeepOriginal)];
}

/// Controls how quickly a group's allocations migrate off a draining node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migrate {
    /// Maximum number of concurrent migrations, at least 1. The group may temporarily exceed its count by
    /// this number.
    pub max_parallel: u32,
    /// How long a replacement must be healthy before the old allocation is stopped.
    #[serde(with = "millis")]
    pub min_healthy_time: Duration,
    /// How long a replacement may take to become healthy before it is stopped and another is tried. Must
    /// exceed `min_healthy_time`.
    #[serde(with = "millis")]
    pub healthy_deadline: Duration,
}

impl Default for Migrate {
    fn default() -> Self {
        Self {
            max_parallel: 1,
            min_healthy_time: Duration::from_secs(5),
            healthy_deadline: Duration::from_secs(300),
        }
    }
}

/// Returns the backoff delay after `previous` earlier attempts, without jitter.
#[must_use]
pub fn backoff_delay(first: Duration, backoff: Backoff, max: Duration, previous: u32) -> Duration {
    match backoff {
        Backoff::Constant => first,
        Backoff::Exponential => {
            let factor = 1u32.checked_shl(previous).unwrap_or(u32::MAX);
            first.saturating_mul(factor).min(max.max(first))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit() {
        let policy = Reschedule::SERVICE;
        let seconds: Vec<u64> = (0..9).map(|previous| policy.delay_after(previous).as_secs()).collect();
        assert_eq!(seconds, [5, 10, 20, 40, 80, 160, 320, 600, 600]);
        assert_eq!(policy.delay_after(u32::MAX), policy.max_delay);
    }
}
