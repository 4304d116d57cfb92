//! The keys and the resolutions of the usage history. See `docs/design/history.md`.

use std::fmt;

use crate::ids::JobKey;
use crate::names::group_name;
use crate::wire::v1::UsageTotals;

/// The seconds between two samples.
pub const SAMPLE_SECONDS: u64 = 10;

/// A resolution at which agents store the history. All fields are in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tier {
    pub step: u64,
    /// The time that one file covers.
    pub file: u64,
    pub retention: u64,
}

pub const FINE: Tier = Tier { step: 60, file: 3600, retention: 25 * 3600 };
pub const COARSE: Tier = Tier { step: 600, file: 24 * 3600, retention: 31 * 24 * 3600 };

impl Tier {
    /// Returns the finest tier that still has data of this age.
    #[must_use]
    pub const fn for_age(seconds: u64) -> Self {
        if seconds <= FINE.retention { FINE } else { COARSE }
    }
}

/// The key of the node itself.
pub const NODE: &str = "node";
/// A disk's key is this prefix and a path.
pub const DISK: &str = "disk ";

/// Returns the key of a route. It ends with a space, so that it is no prefix of another key.
#[must_use]
pub fn route_key(name: &str) -> String {
    format!("route {name} ")
}

/// Returns the start of the keys of a job's tasks.
#[must_use]
pub fn job_prefix(job: &JobKey) -> String {
    format!("task {} {} ", job.namespace, job.name)
}

/// A task in one slot, or in all slots of its group. It outlives the slot's allocations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskKey<'a> {
    pub job: JobKey,
    pub group: &'a str,
    pub task: &'a str,
    pub index: Option<u32>,
}

impl<'a> TaskKey<'a> {
    #[must_use]
    pub fn to_key(&self) -> String {
        let index = self.index.map(|index| format!(" {index}")).unwrap_or_default();
        format!("{}{} {}{index}", job_prefix(&self.job), self.group, self.task)
    }

    /// Turns the key of one slot into that of all slots. The key of another subject stays the same.
    #[must_use]
    pub fn without_index(key: &str) -> &str {
        if !key.starts_with("task ") {
            return key;
        }
        key.rsplit_once(' ').map_or(key, |(rest, _)| rest)
    }

    /// Returns `None` for the key of another subject.
    #[must_use]
    pub fn parse(key: &'a str) -> Option<Self> {
        let mut words = key.strip_prefix("task ")?.split(' ');
        Some(Self {
            job: JobKey::new(words.next()?, words.next()?),
            group: words.next()?,
            task: words.next()?,
            index: words.next().and_then(|index| index.parse().ok()),
        })
    }
}

/// The name for users, such as `web.0` or `prod/shop.api/proxy`.
impl fmt::Display for TaskKey<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        JobKey::new(&self.job.namespace, group_name(&self.job.name, self.group)).fmt(out)?;
        if let Some(index) = self.index {
            write!(out, ".{index}")?;
        }
        if self.task != self.group {
            write!(out, "/{}", self.task)?;
        }
        Ok(())
    }
}

impl UsageTotals {
    /// Returns one sample of memory or disk space.
    #[must_use]
    pub fn of_space(seconds: u64, bytes: u64, limit_bytes: u64) -> Self {
        let kib = bytes >> 10;
        Self {
            seconds,
            kib_seconds: kib.saturating_mul(seconds),
            peak_kib: kib,
            limit_kib: limit_bytes >> 10,
            ..Self::default()
        }
    }

    /// Adds another period, or the same period of another copy.
    pub fn add(&mut self, other: &Self) {
        for (sum, part) in [
            (&mut self.seconds, other.seconds),
            (&mut self.cpu_ms, other.cpu_ms),
            (&mut self.throttled_ms, other.throttled_ms),
            (&mut self.kib_seconds, other.kib_seconds),
            (&mut self.oom_kills, other.oom_kills),
            (&mut self.requests, other.requests),
            (&mut self.client_errors, other.client_errors),
            (&mut self.server_errors, other.server_errors),
            (&mut self.latency_us, other.latency_us),
        ] {
            *sum = sum.saturating_add(part);
        }

        for (peak, value) in [
            (&mut self.peak_cpu_millis, other.peak_cpu_millis),
            (&mut self.peak_kib, other.peak_kib),
            (&mut self.peak_latency_us, other.peak_latency_us),
            (&mut self.limit_cpu_millis, other.limit_cpu_millis),
            (&mut self.limit_kib, other.limit_kib),
        ] {
            *peak = value.max(*peak);
        }
    }
}
