//! Quiet hours: a daily period during which low-severity notifications are held back.

use std::time::Duration;

use jiff::civil::Time;
use jiff::tz::TimeZone;
use proto::model::Severity;
use proto::time::Timestamp;
use proto::units::parse_duration;

use crate::yaml::{Entries, Node, Reader};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_hours(24);

/// A daily period during which only severe alerts are sent. Other alerts are sent at the end of the period if
/// they are still firing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuietHours {
    from: Time,
    to: Time,
    zone: TimeZone,
    /// Alerts of at least this severity are sent during quiet hours too.
    pub except: Severity,
}

impl QuietHours {
    /// Returns the end of the quiet period that contains `now`, or `None` outside quiet hours.
    #[must_use]
    pub fn until(&self, now: Timestamp) -> Option<Timestamp> {
        let at = jiff::Timestamp::from_millisecond(i64::try_from(now.0).ok()?).ok()?;
        let local = at.to_zoned_datetime(self.zone.clone());
        let time = local.time();
        let over_midnight = self.from > self.to;
        let is_quiet = match over_midnight {
            true => time >= self.from || time < self.to,
            false => time >= self.from && time < self.to,
        };
        if !is_quiet {
            return None;
        }
        let day =
            if over_midnight && time >= self.from { local.date().tomorrow().ok()? } else { local.date() };
        let end = day.to_datetime(self.to).to_zoned_datetime(self.zone.clone()).ok()?;
        // When daylight saving time ends, an hour repeats and the computed end can be in the past.
        u64::try_from(end.timestamp().as_millisecond()).ok().map(|end| Timestamp(end).max(now.plus(MINUTE)))
    }
}

/// Reads `{from: 23h, to: 7h, timezone: Europe/Moscow, except: critical}`.
pub(super) fn quiet_hours(reader: &mut Reader<'_>, node: &Node) -> Option<QuietHours> {
    const EXCEPT: [(&str, Severity); 2] = [("critical", Severity::Critical), ("warning", Severity::Warning)];
    let table = Entries::read(reader, node, "quiet_hours", &["from", "to", "timezone", "except"]);
    let from = table.require(reader, "from", "for example `from: 23h`");
    let from = from.and_then(|node| time_of_day(reader, node, "from"));
    let to =
        table.require(reader, "to", "for example `to: 7h`").and_then(|node| time_of_day(reader, node, "to"));
    let zone = match table.get("timezone") {
        None => Some(TimeZone::UTC),
        Some(node) => {
            let name = reader.text(node, "timezone")?;
            crate::schedule::zone(name).map_err(|error| reader.error(node.at, error.message, error.hint)).ok()
        }
    };
    let except = table.get("except").and_then(|node| reader.keyword(node, "except", &EXCEPT));
    Some(QuietHours { from: from?, to: to?, zone: zone?, except: except.unwrap_or(Severity::Critical) })
}

/// Reads `23h`, `7h 30m` or `23:00`.
fn time_of_day(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Time> {
    let text = reader.text(node, key)?;
    let clock_time = || text.contains(':').then(|| text.parse::<Time>().ok()).flatten();
    let since_midnight = || {
        let past = parse_duration(text).ok().filter(|past| *past < DAY)?;
        let minutes = past.as_secs() / 60;
        Time::new(i8::try_from(minutes / 60).ok()?, i8::try_from(minutes % 60).ok()?, 0, 0).ok()
    };
    let time = clock_time().or_else(since_midnight);
    time.or_else(|| reader.expected(node, key, "a time of day such as `23h` or `22:30`", ""))
}
