//! The value of `--since`: a duration or a point in time.

use std::time::Duration;

use jiff::ZonedDateTime;
use jiff::civil::{DateTime, Time};
use proto::api::DurationParam;
use proto::time::Timestamp;
use proto::units::parse_duration;

/// The longest duration that [`parse_duration`] accepts.
const MAX_AGE: Duration = Duration::from_hours(3650 * 24);

/// The start of a time range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    Ago(Duration),
    At(Timestamp),
}

impl Since {
    /// Parses a duration or a timestamp.
    pub fn parse(text: &str) -> Result<Self, String> {
        if let Ok(ago) = parse_duration(text) {
            return Ok(Self::Ago(ago));
        }
        let at = text.parse().ok().or_else(|| local_time(text, &ZonedDateTime::now()));
        at.map(Self::At).ok_or_else(|| {
            "expected a duration like 30s, 10m or 2h, or a time like 03:10, '2026-11-21 03:10' or 2026-11-21T09:30:00Z".to_owned()
        })
    }

    pub fn time(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Ago(ago) => Timestamp(now.0.saturating_sub(proto::time::millis(ago))),
            Self::At(at) => at,
        }
    }

    /// Returns the age, up to the longest duration that a request may have. Requests carry an age instead of a
    /// timestamp so that clock skew between hosts does not matter.
    pub fn age(self, now: Timestamp) -> DurationParam {
        let ago = match self {
            Self::Ago(ago) => ago,
            Self::At(at) => now.since(at),
        };
        DurationParam(ago.min(MAX_AGE))
    }
}

/// Parses a time in the zone of `now`. Without a date, it is the latest such time, or one within the next hour, so that
/// a range around the present works.
fn local_time(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let time_of_day = || {
        let time = ["%H:%M", "%H:%M:%S"].into_iter().find_map(|format| Time::strptime(format, text).ok())?;
        let latest = now.datetime().checked_add(Duration::from_hours(1)).ok()?;
        let date = if time <= latest.time() { latest.date() } else { latest.date().yesterday().ok()? };
        Some(date.to_datetime(time))
    };
    let zoned = text
        .parse::<DateTime>()
        .ok()
        .or_else(time_of_day)?
        .to_zoned_datetime(now.time_zone().clone())
        .ok()?;
    Some(Timestamp(zoned.timestamp().as_millisecond().try_into().ok()?))
}

#[cfg(test)]
mod tests {
    #[test]
    fn time_of_day_is_the_latest_one_in_the_local_zone() {
        let now = "2026-11-21T09:00+01:00[Europe/Berlin]".parse().expect("valid");
        for (text, utc) in
            [("3:10", "21T02:10:00"), ("23:00:05", "20T22:00:05"), ("2026-11-02 03:10", "02T02:10:00")]
        {
            assert_eq!(super::local_time(text, &now), format!("2026-11-{utc}Z").parse().ok(), "{text}");
        }
        assert_eq!(["25:00", "0310", "night"].map(|text| super::local_time(text, &now)), [None; 3]);
    }
}
