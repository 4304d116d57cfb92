//! The `restart` and `reschedule` policies.

use std::time::Duration;

use proto::model::{Backoff, Interval, Job, JobType, OnExhausted, Reschedule, Restart, RestartOn};
use proto::units::show_duration;

use super::emit::{YamlWriter, keyword_for};
use super::keys::Shape::{Either, Keywords, Percent, Time};
use super::keys::{Key, Level, integer, key};
use super::table::Table;
use crate::validate::ATTEMPTS;
use crate::yaml::{Node, Reader, Value, describe_node};

pub(super) const RESTART_KEYS: &[Key] = &[
    key(
        "attempts",
        integer(ATTEMPTS),
        "Maximum restarts per interval, not counting the first start; -1 is unlimited",
    ),
    key("interval", Either(&Time, &Keywords(&["forever"])), "The window in which restarts are counted"),
    key("delay", Time, "Delay before the first restart, at least 100ms"),
    key("backoff", Keywords(&["constant", "exponential"]), "How the delay grows between attempts"),
    key("max_delay", Time, "Maximum delay between attempts"),
    key("jitter", Percent, "Random variation of the delay"),
    key("on_exhausted", Keywords(&["move", "stay", "fail"]), "What to do when the attempts are exhausted"),
    key(
        "on",
        Keywords(&["any", "failure", "never"]),
        "Which exits cause a restart (default: `any`); a batch task that exits with code 0 is never restarted",
    ),
];

pub(super) const RESCHEDULE_KEYS: &[Key] = &[
    key("attempts", integer(ATTEMPTS), "Maximum number of reschedules; -1 is unlimited"),
    key("delay", Time, "Delay before the first reschedule, at least 100ms"),
    key("backoff", Keywords(&["constant", "exponential"]), "How the delay grows between attempts"),
    key("max_delay", Time, "Maximum delay between attempts"),
];

const BACKOFF: &[(&str, Backoff)] = &[("constant", Backoff::Constant), ("exponential", Backoff::Exponential)];
const ON_EXHAUSTED: &[(&str, OnExhausted)] =
    &[("move", OnExhausted::Move), ("stay", OnExhausted::Stay), ("fail", OnExhausted::Fail)];

const ON: &[(&str, RestartOn)] =
    &[("any", RestartOn::Any), ("failure", RestartOn::Failure), ("never", RestartOn::Never)];

/// Returns the default policies of a group of type `kind`. A run is not retried unless the job asks for that.
pub(super) const fn defaults(job: &Job, kind: JobType) -> (Restart, Reschedule) {
    match kind {
        _ if job.has_runs() => (
            Restart { attempts: Some(0), interval: Interval::Forever, ..Restart::BATCH },
            Reschedule { attempts: Some(0), ..Reschedule::BATCH },
        ),
        JobType::Service | JobType::System => (Restart::SERVICE, Reschedule::SERVICE),
        JobType::Batch | JobType::SysBatch => (Restart::BATCH, Reschedule::BATCH),
    }
}

/// Decodes `restart`. Omitted keys take their values from `default`.
pub(super) fn restart(reader: &mut Reader<'_>, node: &Node, default: Restart) -> Restart {
    let hint = "for example `restart: {attempts: -1, delay: 5s}`, where `attempts: -1` means unlimited";
    if !expect_mapping(reader, node, "restart", hint) {
        return default;
    }
    let table = Table::read(reader, node, &[Level::Restart], "restart");
    let (delay, max_delay) = delays(reader, &table, default.delay, default.max_delay);
    Restart {
        attempts: attempts_or(reader, node, &table, default.attempts),
        interval: table.get("interval").and_then(|node| interval(reader, node)).unwrap_or(default.interval),
        delay,
        backoff: table.keyword(reader, "backoff", BACKOFF).unwrap_or(default.backoff),
        max_delay,
        jitter_percent: table
            .get("jitter")
            .and_then(|node| reader.percent(node, "jitter"))
            .unwrap_or(default.jitter_percent),
        on_exhausted: table.keyword(reader, "on_exhausted", ON_EXHAUSTED).unwrap_or(default.on_exhausted),
        on: table.keyword(reader, "on", ON).unwrap_or(default.on),
    }
}

/// Decodes `reschedule`. Omitted keys take their values from `default`.
pub(super) fn reschedule(reader: &mut Reader<'_>, node: &Node, default: Reschedule) -> Reschedule {
    if !expect_mapping(reader, node, "reschedule", "for example `reschedule: {attempts: 3, delay: 10s}`") {
        return default;
    }
    let table = Table::read(reader, node, &[Level::Reschedule], "reschedule");
    let (delay, max_delay) = delays(reader, &table, default.delay, default.max_delay);
    Reschedule {
        attempts: attempts_or(reader, node, &table, default.attempts),
        delay,
        backoff: table.keyword(reader, "backoff", BACKOFF).unwrap_or(default.backoff),
        max_delay,
    }
}

/// Returns whether a policy is a mapping. Reports an error with an example for values such as `restart:
/// always`.
fn expect_mapping(reader: &mut Reader<'_>, node: &Node, key: &str, hint: &str) -> bool {
    let mapping = matches!(node.value, Value::Map(_) | Value::Null);
    if !mapping {
        reader.error(node.at, format!("`{key}` is {}, expected a mapping", describe_node(node)), hint);
    }
    mapping
}

/// Decodes `attempts`. If the default is 0, the other keys of the policy have no effect without it.
fn attempts_or(
    reader: &mut Reader<'_>,
    policy: &Node,
    table: &Table<'_>,
    default: Option<u32>,
) -> Option<u32> {
    let node = table.get("attempts");
    if node.is_none() && default == Some(0) && matches!(&policy.value, Value::Map(keys) if !keys.is_empty()) {
        let message = "`attempts` is missing, and a run is not retried by default";
        table.report_missing(reader, "attempts", message, "add the number of retries, such as `attempts: 2`");
    }
    node.and_then(|node| attempts(reader, node)).unwrap_or(default)
}

fn attempts(reader: &mut Reader<'_>, node: &Node) -> Option<Option<u32>> {
    const ENDLESS: [&str; 7] = ["inf", "infinity", "infinite", "unlimited", "forever", "always", ".inf"];
    if matches!(&node.value, Value::Text { text, .. } if ENDLESS.contains(&text.to_ascii_lowercase().as_str()))
    {
        return reader.expected(node, "attempts", "a whole number", "write `-1` for unlimited attempts");
    }
    let number = reader.integer(node, "attempts", ATTEMPTS)?;
    Some(u32::try_from(number).ok())
}

fn interval(reader: &mut Reader<'_>, node: &Node) -> Option<Interval> {
    if matches!(&node.value, Value::Text { text, .. } if text == "forever") {
        return Some(Interval::Forever);
    }
    reader.duration(node, "interval", Duration::ZERO).map(Interval::Window)
}

/// Decodes `delay` and `max_delay`. The default `max_delay` is raised to `delay` if necessary.
fn delays(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    default_delay: Duration,
    default_max: Duration,
) -> (Duration, Duration) {
    let delay = table.duration(reader, "delay").unwrap_or(default_delay);
    (delay, table.duration(reader, "max_delay").unwrap_or(default_max.max(delay)))
}

pub(super) fn render_restart(out: &mut YamlWriter, indent: usize, restart: &Restart, default: &Restart) {
    if !out.should_write(restart != default) {
        return;
    }
    out.open(indent, "restart");
    if out.should_write(restart.attempts != default.attempts || default.attempts == Some(0)) {
        out.yaml(indent + 2, "attempts", &render_attempts(restart.attempts));
    }
    let interval = match restart.interval {
        Interval::Window(length) => show_duration(length),
        Interval::Forever => "forever".to_owned(),
    };
    if out.should_write(restart.interval != default.interval) {
        out.yaml(indent + 2, "interval", &interval);
    }
    out.duration(indent + 2, "delay", restart.delay, default.delay);
    if out.should_write(restart.backoff != default.backoff) {
        out.yaml(indent + 2, "backoff", keyword_for(BACKOFF, &restart.backoff));
    }
    // The default `max_delay` is raised to `delay`.
    out.duration(indent + 2, "max_delay", restart.max_delay, default.max_delay.max(restart.delay));
    if out.should_write(restart.jitter_percent != default.jitter_percent) {
        out.yaml(indent + 2, "jitter", &format!("{}%", restart.jitter_percent));
    }
    if out.should_write(restart.on_exhausted != default.on_exhausted) {
        out.yaml(indent + 2, "on_exhausted", keyword_for(ON_EXHAUSTED, &restart.on_exhausted));
    }
    if out.should_write(restart.on != default.on) {
        // Write the key `on` unquoted. It is not a boolean in YAML 1.2.
        let on = keyword_for(ON, &restart.on);
        out.line(indent + 2, Some(("on", on)), &format!("on: {on}"));
    }
}

pub(super) fn render_reschedule(out: &mut YamlWriter, reschedule: &Reschedule, default: &Reschedule) {
    if !out.should_write(reschedule != default) {
        return;
    }
    out.open(4, "reschedule");
    if out.should_write(reschedule.attempts != default.attempts || default.attempts == Some(0)) {
        out.yaml(6, "attempts", &render_attempts(reschedule.attempts));
    }
    out.duration(6, "delay", reschedule.delay, default.delay);
    if out.should_write(reschedule.backoff != default.backoff) {
        out.yaml(6, "backoff", keyword_for(BACKOFF, &reschedule.backoff));
    }
    out.duration(6, "max_delay", reschedule.max_delay, default.max_delay.max(reschedule.delay));
}

fn render_attempts(attempts: Option<u32>) -> String {
    attempts.map_or_else(|| "-1".to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn common_misspellings_of_attempts_and_units_get_hints() {
        for word in ["inf", "unlimited", "Infinity"] {
            let text = format!("name: web\ncommand: /bin/web\nrestart: {{attempts: {word}}}\n");
            let errors = crate::jobfile::parse("web.yml", &text).expect_err("not a number");
            assert_eq!(errors.0[0].hint, "write `-1` for unlimited attempts", "{word}");
        }
        let text = "name: web\ncommand: /bin/web\nresources: {memory: 64M}\nrestart: {delay: 5min}\n";
        let errors = crate::jobfile::parse("web.yml", text).expect_err("invalid units");
        let hints: Vec<&str> = errors.0.iter().map(|error| error.hint.as_str()).collect();
        assert_eq!(hints, ["did you mean `64MiB`?", "did you mean `5m`?"]);
    }
}
