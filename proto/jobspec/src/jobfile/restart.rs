//! The `restart` and `reschedule` policies.

use std::time::Duration;

use proto::model::{Backoff, Interval, JobType, OnExhausted, Reschedule, Restart, RestartOn};
use proto::units::show_duration;

use super::emit::{Lines, word_of};
use super::keys::Shape::{Either, Percent, Time, Words};
use super::keys::{Key, Level, key, whole};
use super::table::Table;
use crate::validate::ATTEMPTS;
use crate::yaml::{Node, Reader, Value, shown};

pub(super) const RESTART_KEYS: &[Key] = &[
    key("attempts", whole(ATTEMPTS), "Restarts within one interval: 3 are 4 starts; -1 never gives up"),
    key("interval", Either(&Time, &Words(&["forever"])), "The window in which restarts are counted"),
    key("delay", Time, "Before the first restart, at least 100ms"),
    key("backoff", Words(&["constant", "exponential"]), "How delays grow"),
    key("max_delay", Time, "The most that a delay grows to"),
    key("jitter", Percent, "By how much a delay varies"),
    key("on_exhausted", Words(&["move", "stay", "fail"]), "What follows when the attempts are used up"),
    key(
        "on",
        Words(&["any", "failure", "never"]),
        "Which ends are restarted; `any` if it is not written. Exit 0 of a batch job never is",
    ),
];

pub(super) const RESCHEDULE_KEYS: &[Key] = &[
    key("attempts", whole(ATTEMPTS), "Replacements; -1 never gives up"),
    key("delay", Time, "Before the first replacement, at least 100ms"),
    key("backoff", Words(&["constant", "exponential"]), "How delays grow"),
    key("max_delay", Time, "The most that a delay grows to"),
];

const BACKOFF: &[(&str, Backoff)] = &[("constant", Backoff::Constant), ("exponential", Backoff::Exponential)];
const ON_EXHAUSTED: &[(&str, OnExhausted)] =
    &[("move", OnExhausted::Move), ("stay", OnExhausted::Stay), ("fail", OnExhausted::Fail)];

const ON: &[(&str, RestartOn)] =
    &[("any", RestartOn::Any), ("failure", RestartOn::Failure), ("never", RestartOn::Never)];

/// Returns the policy of a group that writes none.
pub(super) const fn default_restart(kind: JobType) -> Restart {
    match kind {
        JobType::Service | JobType::System => Restart::SERVICE,
        JobType::Batch | JobType::SysBatch => Restart::BATCH,
    }
}

/// Returns the policy of a group that writes none.
pub(super) const fn default_reschedule(kind: JobType) -> Reschedule {
    match kind {
        JobType::Service | JobType::System => Reschedule::SERVICE,
        JobType::Batch | JobType::SysBatch => Reschedule::BATCH,
    }
}

/// Reads `restart`; what it does not say is the default of the job's type.
pub(super) fn restart(reader: &mut Reader<'_>, node: &Node, kind: JobType) -> Restart {
    let hint = "for example `restart: {attempts: -1, delay: 5s}`; `attempts: -1` never gives up";
    if !mapping(reader, node, "restart", hint) {
        return default_restart(kind);
    }
    let table = Table::read(reader, node, &[Level::Restart], "restart");
    let default = default_restart(kind);
    let (delay, max_delay) = delays(reader, &table, default.delay, default.max_delay);
    Restart {
        attempts: table.get("attempts").and_then(|node| attempts(reader, node)).unwrap_or(default.attempts),
        interval: table.get("interval").and_then(|node| interval(reader, node)).unwrap_or(default.interval),
        delay,
        backoff: table.word(reader, "backoff", BACKOFF).unwrap_or(default.backoff),
        max_delay,
        jitter_percent: table
            .get("jitter")
            .and_then(|node| reader.percent(node, "jitter"))
            .unwrap_or(default.jitter_percent),
        on_exhausted: table.word(reader, "on_exhausted", ON_EXHAUSTED).unwrap_or(default.on_exhausted),
        on: table.word(reader, "on", ON).unwrap_or(default.on),
    }
}

/// Reads `reschedule`; what it does not say is the default of the job's type.
pub(super) fn reschedule(reader: &mut Reader<'_>, node: &Node, kind: JobType) -> Reschedule {
    if !mapping(reader, node, "reschedule", "for example `reschedule: {attempts: 3, delay: 10s}`") {
        return default_reschedule(kind);
    }
    let table = Table::read(reader, node, &[Level::Reschedule], "reschedule");
    let default = default_reschedule(kind);
    let (delay, max_delay) = delays(reader, &table, default.delay, default.max_delay);
    Reschedule {
        attempts: table.get("attempts").and_then(|node| attempts(reader, node)).unwrap_or(default.attempts),
        delay,
        backoff: table.word(reader, "backoff", BACKOFF).unwrap_or(default.backoff),
        max_delay,
    }
}

/// Says what a policy looks like to somebody who wrote `restart: always` or `restart: -1`.
fn mapping(reader: &mut Reader<'_>, node: &Node, key: &str, hint: &str) -> bool {
    let mapping = matches!(node.value, Value::Map(_) | Value::Null);
    if !mapping {
        reader.fault(node.at, format!("`{key}` is {}, expected a mapping", shown(node)), hint);
    }
    mapping
}

fn attempts(reader: &mut Reader<'_>, node: &Node) -> Option<Option<u32>> {
    const ENDLESS: [&str; 7] = ["inf", "infinity", "infinite", "unlimited", "forever", "always", ".inf"];
    if matches!(&node.value, Value::Text { text, .. } if ENDLESS.contains(&text.to_ascii_lowercase().as_str()))
    {
        return reader.expected(node, "attempts", "a whole number", "write `-1` for no end");
    }
    let number = reader.whole(node, "attempts", ATTEMPTS)?;
    Some(u32::try_from(number).ok())
}

fn interval(reader: &mut Reader<'_>, node: &Node) -> Option<Interval> {
    if matches!(&node.value, Value::Text { text, .. } if text == "forever") {
        return Some(Interval::Forever);
    }
    reader.duration(node, "interval", Duration::ZERO).map(Interval::Window)
}

/// Reads `delay` and `max_delay`. A `max_delay` that is not written is never below the `delay` that is.
fn delays(
    reader: &mut Reader<'_>,
    table: &Table<'_>,
    first: Duration,
    most: Duration,
) -> (Duration, Duration) {
    let delay = table.duration(reader, "delay").unwrap_or(first);
    (delay, table.duration(reader, "max_delay").unwrap_or(most.max(delay)))
}

pub(super) fn render_restart(lines: &mut Lines, at: usize, restart: &Restart, usual: &Restart) {
    if !lines.wants(restart != usual) {
        return;
    }
    lines.open(at, "restart");
    if lines.wants(restart.attempts != usual.attempts) {
        lines.yaml(at + 2, "attempts", &render_attempts(restart.attempts));
    }
    let interval = match restart.interval {
        Interval::Window(length) => show_duration(length),
        Interval::Forever => "forever".to_owned(),
    };
    if lines.wants(restart.interval != usual.interval) {
        lines.yaml(at + 2, "interval", &interval);
    }
    lines.duration(at + 2, "delay", restart.delay, usual.delay);
    if lines.wants(restart.backoff != usual.backoff) {
        lines.yaml(at + 2, "backoff", word_of(BACKOFF, &restart.backoff));
    }
    // One that is not written is raised to the delay.
    lines.duration(at + 2, "max_delay", restart.max_delay, usual.max_delay.max(restart.delay));
    if lines.wants(restart.jitter_percent != usual.jitter_percent) {
        lines.yaml(at + 2, "jitter", &format!("{}%", restart.jitter_percent));
    }
    if lines.wants(restart.on_exhausted != usual.on_exhausted) {
        lines.yaml(at + 2, "on_exhausted", word_of(ON_EXHAUSTED, &restart.on_exhausted));
    }
    if lines.wants(restart.on != usual.on) {
        // Not in quotes: since YAML 1.2 it is no word for true.
        let on = word_of(ON, &restart.on);
        lines.line(at + 2, Some(("on", on)), &format!("on: {on}"));
    }
}

pub(super) fn render_reschedule(lines: &mut Lines, reschedule: &Reschedule, usual: &Reschedule) {
    if !lines.wants(reschedule != usual) {
        return;
    }
    lines.open(4, "reschedule");
    if lines.wants(reschedule.attempts != usual.attempts) {
        lines.yaml(6, "attempts", &render_attempts(reschedule.attempts));
    }
    lines.duration(6, "delay", reschedule.delay, usual.delay);
    if lines.wants(reschedule.backoff != usual.backoff) {
        lines.yaml(6, "backoff", word_of(BACKOFF, &reschedule.backoff));
    }
    lines.duration(6, "max_delay", reschedule.max_delay, usual.max_delay.max(reschedule.delay));
}

fn render_attempts(attempts: Option<u32>) -> String {
    attempts.map_or_else(|| "-1".to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn what_means_no_end_elsewhere_is_shown_as_it_is_written_here() {
        for word in ["inf", "unlimited", "Infinity"] {
            let text = format!("name: web\ncommand: /bin/web\nrestart: {{attempts: {word}}}\n");
            let faults = crate::jobfile::parse("web.yml", &text).expect_err("no number");
            assert_eq!(faults.0[0].hint, "write `-1` for no end", "{word}");
        }
        let text = "name: web\ncommand: /bin/web\nresources: {memory: 64M}\nrestart: {delay: 5min}\n";
        let faults = crate::jobfile::parse("web.yml", text).expect_err("no units of ours");
        let hints: Vec<&str> = faults.0.iter().map(|fault| fault.hint.as_str()).collect();
        assert_eq!(hints, ["did you mean `64MiB`?", "did you mean `5m`?"]);
    }
}
