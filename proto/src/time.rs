//! Clocks and time types. Only this module reads a clock. Other code takes `now` as a parameter.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Wall-clock time in milliseconds since 1970-01-01 UTC. Use it for display and records, never for leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

/// Milliseconds since the host booted, including suspend (CLOCK_BOOTTIME). Use it for leases, delays and
/// deadlines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BootTime(pub u64);

#[must_use]
pub fn now() -> Timestamp {
    Timestamp(u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0))
}

/// Returns the time since boot, suspend included.
#[must_use]
pub fn boottime() -> BootTime {
    #[cfg(target_os = "linux")]
    let at = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    // On macOS, this clock includes sleep.
    #[cfg(not(target_os = "linux"))]
    let at = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    BootTime(at.tv_sec as u64 * 1000 + at.tv_nsec as u64 / 1_000_000)
}

/// Returns the time since boot, excluding suspend (CLOCK_MONOTONIC). systemd uses this clock for its
/// timestamps.
#[must_use]
pub fn monotonic() -> Duration {
    let at = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    Duration::new(at.tv_sec as u64, at.tv_nsec as u32)
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
#[must_use]
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

macro_rules! arithmetic {
    ($name:ident) => {
        impl $name {
            /// Adds `duration`, saturating on overflow.
            #[must_use]
            pub fn plus(self, duration: Duration) -> Self {
                Self(self.0.saturating_add(millis(duration)))
            }
            /// Returns the time elapsed since `earlier`, or zero if `earlier` is in the future.
            #[must_use]
            pub fn since(self, earlier: Self) -> Duration {
                Duration::from_millis(self.0.saturating_sub(earlier.0))
            }
        }
    };
}
arithmetic!(Timestamp);
arithmetic!(BootTime);

impl Timestamp {
    /// Returns how many milliseconds this time is after `other`. The result is negative if it is before.
    #[must_use]
    pub fn offset_from(self, other: Self) -> i64 {
        let distance = i64::try_from(self.0.abs_diff(other.0)).unwrap_or(i64::MAX);
        if self < other { -distance } else { distance }
    }

    /// Adds a signed number of milliseconds, saturating at both ends of the range.
    #[must_use]
    pub const fn shifted(self, by_ms: i64) -> Self {
        Self(self.0.saturating_add_signed(by_ms))
    }
}

impl fmt::Display for Timestamp {
    /// RFC 3339, UTC, with milliseconds: `2026-11-21T09:30:00.125Z`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = i64::try_from(self.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        match shown {
            Some(at) => write!(f, "{at:.3}"),
            None => write!(f, "{}ms", self.0),
        }
    }
}

impl JsonSchema for Timestamp {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "Timestamp".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "date-time" })
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { to.collect_str(self) } else { to.serialize_u64(self.0) }
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if !from.is_human_readable() {
            return u64::deserialize(from).map(Self);
        }
        let text = String::deserialize(from)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl FromStr for Timestamp {
    type Err = jiff::Error;

    /// Parses RFC 3339 with any offset. Times before 1970 are clamped to the Unix epoch.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let at: jiff::Timestamp = text.parse()?;
        Ok(Self(u64::try_from(at.as_millisecond()).unwrap_or(0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_round_trips_as_utc_with_milliseconds() {
        let at = Timestamp(1_700_000_000_125);
        assert_eq!(at.to_string(), "2023-11-14T22:13:20.125Z");
        let json = serde_json::to_string(&at).expect("serializes");
        assert_eq!(serde_json::from_str::<Timestamp>(&json).expect("parses"), at);
    }

    #[test]
    fn time_since_boot_moves_forward() {
        let first = boottime();
        assert!(boottime() >= first);
    }
}
