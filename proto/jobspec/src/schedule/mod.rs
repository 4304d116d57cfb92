//! Computes the times of a schedule.
//!
//! `croner` parses cron expressions, matches days and describes expressions. The search is done here, because that of
//! `croner` runs to the year 5000 and skips `30 2,14 * * *` when the clocks go forward.

#[cfg(test)]
mod tests;

use std::time::Duration;

use croner::parser::CronParser;
use croner::{CronPattern, Weekday};
use jiff::SignedDuration;
use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use proto::model::{Job, Schedule, Times};
use proto::names::nearest;
use proto::time::Timestamp;
use proto::view::RunsPreview;

use crate::yaml::quote;

const MAX_EXPRESSIONS: usize = 32;
const MAX_EXPRESSION_BYTES: usize = 512;
const MAX_INTERVAL: Duration = Duration::from_hours(366 * 24);
/// The rarest day, a February 29 on a given weekday, returns after 40 years at most.
const SEARCH_YEARS: i16 = 41;
/// The search for an expression's first match starts at 2030-01-01, so that validation does not depend on a clock.
const REFERENCE: jiff::Timestamp = jiff::Timestamp::constant(1_893_456_000, 0);
const FIELDS: &str =
    "write five fields: minute, hour, day of month, month and day of week, such as \"30 2 * * *\"";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}; {hint}")]
pub struct ScheduleError {
    /// The key of `schedule` that is wrong: `cron`, `every` or `timezone`.
    pub key: &'static str,
    pub message: String,
    pub hint: String,
}

fn error(key: &'static str, message: impl Into<String>, hint: impl Into<String>) -> ScheduleError {
    ScheduleError { key, message: message.into(), hint: hint.into() }
}

/// A parsed set of scheduled times. The set does not depend on the time at which a search starts.
#[derive(Clone, Debug)]
pub struct Timetable {
    zone: TimeZone,
    rule: Rule,
}

#[derive(Clone, Debug)]
enum Rule {
    Cron(Vec<Expression>),
    EveryMillis(u64),
}

impl Timetable {
    /// Parses the expressions and looks the zone up in the bundled database, so that all machines agree.
    ///
    /// # Errors
    /// If an expression is invalid or never matches, the zone is unknown, or the interval is out of range.
    pub fn new(times: &Times) -> Result<Self, ScheduleError> {
        match times {
            Times::Every(every) => {
                if every.is_zero() || every.subsec_nanos() != 0 || *every > MAX_INTERVAL {
                    let message = "`every` must be a whole number of seconds from 1s to 366d";
                    let hint = "to repeat work more often, run a loop in a service";
                    return Err(error("every", message, hint));
                }
                Ok(Self { zone: TimeZone::UTC, rule: Rule::EveryMillis(proto::time::millis(*every)) })
            }
            Times::Cron { expressions, timezone } => {
                if !(1..=MAX_EXPRESSIONS).contains(&expressions.len()) {
                    let message = format!("`cron` takes 1 to {MAX_EXPRESSIONS} expressions");
                    return Err(error("cron", message, FIELDS));
                }
                let zone = zone(timezone)?;
                let parsed = expressions.iter().map(|text| Expression::new(text, &zone));
                let rule = Rule::Cron(parsed.collect::<Result<_, _>>()?);
                Ok(Self { zone, rule })
            }
        }
    }

    /// Returns the first scheduled time that is strictly later than `time`. It is a whole second.
    #[must_use]
    pub fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        match &self.rule {
            Rule::EveryMillis(every) => (time.0 - time.0 % every).checked_add(*every).map(Timestamp),
            Rule::Cron(expressions) => {
                let time = instant(time)?;
                let next = expressions.iter().filter_map(|cron| cron.next_after(time, &self.zone)).min()?;
                u64::try_from(next.as_millisecond()).ok().map(Timestamp)
            }
        }
    }

    /// Returns the scheduled times that are strictly later than `time`, in order.
    pub fn after(&self, time: Timestamp) -> impl Iterator<Item = Timestamp> {
        std::iter::successors(self.next_after(time), |time| self.next_after(*time))
    }

    /// Formats a time as RFC 3339 in the schedule's zone: `2026-03-29T03:00:00+02:00`.
    #[must_use]
    pub fn local(&self, time: Timestamp) -> String {
        let local = |at: jiff::Timestamp| format!("{:.0}", at.display_with_offset(self.zone.to_offset(at)));
        instant(time).map_or_else(|| time.to_string(), local)
    }
}

/// Describes the times in words, such as `at 02:30 every day (Europe/Berlin)` or `every 10m`.
#[must_use]
pub fn describe(schedule: &Schedule) -> String {
    match &schedule.times {
        Times::Every(every) => format!("every {}", proto::units::show_duration(*every)),
        Times::Cron { expressions, timezone } => {
            let words: Vec<String> =
                expressions.iter().map(|text| parse(text).map_or_else(|_| text.clone(), in_words)).collect();
            format!("{} ({timezone})", words.join("; "))
        }
    }
}

/// Describes when a job runs, with its next three times. Returns `None` for a job without runs.
#[must_use]
pub fn preview(job: &Job, now: Timestamp) -> Option<RunsPreview> {
    let table = job.schedule.as_ref().and_then(|schedule| Timetable::new(&schedule.times).ok());
    let next = table.iter().flat_map(|table| table.after(now).take(3).map(|at| table.local(at))).collect();
    let schedule = job.schedule.as_deref().map(describe);
    job.has_runs().then_some(RunsPreview { schedule, next, queued: None })
}

fn in_words(mut pattern: CronPattern) -> String {
    // `croner` would describe `0-30/10` as "every 10 minutes". Without the step, it lists the values.
    for (field, length) in [(&mut pattern.minutes, 60), (&mut pattern.hours, 24), (&mut pattern.months, 0)] {
        if field.values().len() * usize::from(field.step) != length || length % usize::from(field.step) != 0 {
            field.step = 1;
        }
    }
    let words =
        pattern.describe().trim_end_matches('.').replace("At every", "every").replace(", of ", " of ");
    let mut words = words.replace("Monday, Tuesday, Wednesday, Thursday, and Friday", "Monday to Friday");
    if let Some(first) = words.get_mut(..1) {
        first.make_ascii_lowercase();
    }
    let is_daily =
        pattern.is_dom_wildcard() && pattern.is_dow_wildcard() && pattern.months.values().len() == 12;
    if is_daily && !words.contains("every") { words + " every day" } else { words }
}

fn instant(time: Timestamp) -> Option<jiff::Timestamp> {
    jiff::Timestamp::from_second(i64::try_from(time.0 / 1000).ok()?).ok()
}

/// Looks up an IANA time zone in the bundled database.
pub(crate) fn zone(name: &str) -> Result<TimeZone, ScheduleError> {
    let database = TimeZoneDatabase::bundled();
    database.get(name).ok().filter(|zone| !zone.is_unknown()).ok_or_else(|| {
        let name: String = name.chars().take(64).collect();
        let known: Vec<String> = database.available().map(|name| name.to_string()).collect();
        let known = || known.iter().map(String::as_str);
        let city = name.rsplit('/').next().unwrap_or_default().replace(' ', "_");
        let same_city =
            known().find(|zone| zone.rsplit('/').next().is_some_and(|it| it.eq_ignore_ascii_case(&city)));
        // `nearest` compares only 200 words, which is fewer than there are zones.
        let same_initial = known()
            .filter(|zone| zone.get(..1).zip(name.get(..1)).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b)));
        let hint = match same_city.or_else(|| nearest(&name, same_initial)) {
            Some(near) => format!("did you mean `{near}`?"),
            None => "use an IANA name such as `Europe/Berlin` or `UTC`".to_owned(),
        };
        error("timezone", format!("unknown time zone {}", quote(&name)), hint)
    })
}

fn parse(text: &str) -> Result<CronPattern, ScheduleError> {
    if text.len() > MAX_EXPRESSION_BYTES {
        let message = format!("a cron expression is longer than {MAX_EXPRESSION_BYTES} bytes");
        return Err(error("cron", message, FIELDS));
    }
    let refuse =
        |why: &str, hint: &str| error("cron", format!("the cron expression {} {why}", quote(text)), hint);
    let lower = text.trim().to_ascii_lowercase();
    let fields: Vec<&str> = lower.split_whitespace().collect();
    // As in Vixie cron, a day must match both day fields if one of them starts with `*`, and otherwise either.
    let (text, needs_both_days) = match fields[..] {
        ["@hourly" | "@daily" | "@midnight" | "@weekly" | "@monthly" | "@yearly" | "@annually"] => {
            (text, false)
        }
        ["@reboot", ..] => {
            let hint = "remove `schedule`: a service starts again after a reboot, and a `sysbatch` job runs once per node";
            return Err(refuse("does not name a time", hint));
        }
        ["@every", ..] => {
            return Err(refuse("is an interval", "use the key `every`, as in `schedule: {every: 10m}`"));
        }
        [name, ..] if name.starts_with('@') => {
            let hint = "use @hourly, @daily, @weekly, @monthly, @yearly or five fields";
            return Err(refuse("is unknown", hint));
        }
        [zone, ..] if zone.contains("tz=") => {
            let hint = "write it as `schedule: {cron: ..., timezone: Europe/Berlin}`";
            return Err(refuse("sets a time zone", hint));
        }
        [_, _, day, _, weekday] => (text, day.starts_with('*') || weekday.starts_with('*')),
        [_, _, _, _, _, _] | [_, _, _, _, _, _, _] => {
            let count = fields.len();
            let why =
                format!("has {count} fields, and tools disagree on whether an extra one is seconds or years");
            return Err(refuse(&why, &format!("{FIELDS}; for seconds, use `every: 30s`")));
        }
        _ => {
            let hint = format!("{FIELDS}; for an interval, use `every`");
            return Err(refuse("does not have five fields", &hint));
        }
    };
    let parsed = CronParser::builder().dom_and_dow(needs_both_days).build().parse(text);
    let pattern = parsed
        .map_err(|error| {
            let why = error.to_string();
            let why = why.split_once(": ").map_or(why.as_str(), |(_, cause)| cause).trim_end_matches('.');
            let hint = "the fields are minute (0-59), hour (0-23), day of month (1-31), month (1-12) and day of week (0-7)";
            let wrap = "; a range cannot wrap around, so write `22-2` as `22-23,0-2` and `fri-mon` as `fri-sun,mon`";
            let hint = format!("{hint}{}", if why.starts_with("Range out of") { wrap } else { "" });
            refuse(&format!("is invalid: {}", why.replace(char::is_control, "?")), &hint)
        })?
        .pattern;
    if pattern.minutes.step > 60 || pattern.hours.step > 24 {
        let hint =
            "a step starts again each hour or day; for a longer interval, use `every`, such as `every: 90m`";
        return Err(refuse("has a step that is larger than its field", hint));
    }
    Ok(pattern)
}

/// Returns whether the minute or the hour starts with `*`. As in Vixie cron, such an expression runs in both passes
/// of a repeated hour and not in a skipped one. Any other expression runs once for each of its local times.
const fn follows_elapsed_time(pattern: &CronPattern) -> bool {
    pattern.minutes.from_wildcard || pattern.hours.from_wildcard
}

#[derive(Clone, Debug)]
struct Expression {
    pattern: CronPattern,
    hours: Vec<u16>,
    minutes: Vec<u16>,
}

impl Expression {
    fn new(text: &str, zone: &TimeZone) -> Result<Self, ScheduleError> {
        let pattern = parse(text)?;
        let expression = Self { hours: pattern.hours.values(), minutes: pattern.minutes.values(), pattern };
        let never = || {
            let message = format!("the cron expression {} never matches", quote(text));
            error("cron", message, "check that the day exists in the month; `L` is the last day of any month")
        };
        expression.next_after(REFERENCE, zone).map(|_| expression).ok_or_else(never)
    }

    /// Returns the matching local times from `start` on, for [`SEARCH_YEARS`].
    fn local_times(&self, start: DateTime) -> impl Iterator<Item = DateTime> {
        let is_month = |day: &Date| self.pattern.month_match(day.month() as u32).unwrap_or(false);
        let is_day = |day: &Date| {
            let weekday = Weekday::from_days_from_sunday(day.weekday().to_sunday_zero_offset() as u32);
            self.pattern
                .day_match(day.year().into(), day.month() as u32, day.day() as u32, weekday)
                .unwrap_or(false)
        };
        let next_day =
            move |day: &Date| if is_month(day) { *day } else { day.last_of_month() }.tomorrow().ok();
        std::iter::successors(Some(start.date()), next_day)
            .take_while(move |day| day.year() <= start.year() + SEARCH_YEARS)
            .filter(move |day| is_month(day) && is_day(day))
            .flat_map(move |day| self.hours.iter().map(move |hour| (day, *hour as i8)))
            .filter(move |at| *at >= (start.date(), start.hour()))
            .flat_map(move |(day, hour)| {
                self.minutes.iter().map(move |minute| day.at(hour, *minute as i8, 0, 0))
            })
            .filter(move |at| *at >= start)
    }

    fn next_after(&self, time: jiff::Timestamp, zone: &TimeZone) -> Option<jiff::Timestamp> {
        let is_elapsed = follows_elapsed_time(&self.pattern);
        // If the clocks are about to go back, local times that have passed come again.
        let soon = time.checked_add(SignedDuration::from_hours(24)).ok()?;
        let start = zone.to_offset(time).min(zone.to_offset(soon)).to_datetime(time);
        let mut repeated = None;
        for local in self.local_times(start) {
            let first = match zone.to_ambiguous_timestamp(local).offset() {
                AmbiguousOffset::Unambiguous { offset } => offset.to_timestamp(local).ok()?,
                AmbiguousOffset::Gap { .. } if is_elapsed => continue,
                // A skipped time runs at the moment when the clocks go forward.
                AmbiguousOffset::Gap { after, .. } => {
                    zone.following(after.to_timestamp(local).ok()?).next()?.timestamp()
                }
                AmbiguousOffset::Fold { before, after } => {
                    repeated =
                        repeated.or(after.to_timestamp(local).ok().filter(|at| is_elapsed && *at > time));
                    before.to_timestamp(local).ok()?
                }
            };
            if first > time {
                return Some(repeated.map_or(first, |repeated| first.min(repeated)));
            }
        }
        repeated
    }
}
