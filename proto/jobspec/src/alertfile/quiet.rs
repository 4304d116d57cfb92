//! When nobody is woken.

use std::time::Duration;

use jiff::civil::Time;
use jiff::tz::TimeZone;
use proto::model::Severity;
use proto::time::Timestamp;
use proto::units::parse_duration;

use super::entries::Entries;
use crate::yaml::{Node, Reader, quote};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A time of every day in which only what matters much is told; the rest waits, and is told at its end if it lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuietHours {
    from: Time,
    to: Time,
    zone: TimeZone,
    /// What is told all the same: what matters at least so much.
    pub except: Severity,
}

impl QuietHours {
    /// Returns when the quiet time ends in which `now` is; none: it is none.
    #[must_use]
    pub fn until(&self, now: Timestamp) -> Option<Timestamp> {
        let at = jiff::Timestamp::from_millisecond(i64::try_from(now.0).ok()?).ok()?;
        let here = at.to_zoned(self.zone.clone());
        let time = here.time();
        let over_midnight = self.from > self.to;
        let is_quiet = match over_midnight {
            true => time >= self.from || time < self.to,
            false => time >= self.from && time < self.to,
        };
        if !is_quiet {
            return None;
        }
        let day = if over_midnight && time >= self.from { here.date().tomorrow().ok()? } else { here.date() };
        let end = day.to_datetime(self.to).to_zoned(self.zone.clone()).ok()?;
        // An hour that comes twice ends twice.
        u64::try_from(end.timestamp().as_millisecond()).ok().map(|end| Timestamp(end).max(now.plus(MINUTE)))
    }
}

/// Reads `{from: 23h, to: 7h, timezone: Europe/Moscow, except: critical}`.
pub(super) fn quiet_hours(reader: &mut Reader<'_>, node: &Node) -> Option<QuietHours> {
    const EXCEPT: [(&str, Severity); 2] = [("critical", Severity::Critical), ("warning", Severity::Warning)];
    let table = Entries::read(reader, node, &["from", "to", "timezone", "except"], "quiet_hours");
    let from = table.need(reader, "from", "for example `from: 23h`");
    let from = from.and_then(|node| time_of_day(reader, node, "from"));
    let to =
        table.need(reader, "to", "for example `to: 7h`").and_then(|node| time_of_day(reader, node, "to"));
    let zone = match table.get("timezone") {
        None => Some(TimeZone::UTC),
        Some(node) => {
            let name = reader.text(node, "timezone")?;
            let zone = TimeZone::get(name).ok();
            if zone.is_none() {
                let message = format!("{} is no time zone that this machine knows", quote(name));
                reader.fault(
                    node.at,
                    message,
                    "for example `Europe/Berlin`; Debian has them in the package tzdata",
                );
            }
            zone
        }
    };
    let except = table.get("except").and_then(|node| reader.word(node, "except", &EXCEPT));
    Some(QuietHours { from: from?, to: to?, zone: zone?, except: except.unwrap_or(Severity::Critical) })
}

/// Reads `23h`, `7h 30m` or `23:00`.
fn time_of_day(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<Time> {
    let text = reader.text(node, key)?;
    let of_clock = || text.contains(':').then(|| text.parse::<Time>().ok()).flatten();
    let since_midnight = || {
        let past = parse_duration(text).ok().filter(|past| *past < DAY)?;
        let minutes = past.as_secs() / 60;
        Time::new(i8::try_from(minutes / 60).ok()?, i8::try_from(minutes % 60).ok()?, 0, 0).ok()
    };
    let time = of_clock().or_else(since_midnight);
    time.or_else(|| reader.expected(node, key, "a time of the day such as `23h` or `22:30`", ""))
}
