//! The keys that turn a job into a series of runs: `schedule`, `parameters` and `max_concurrent_runs`.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::{IfMissed, Job, Overlap, Parameter, Schedule, Times};
use proto::units::show_duration;

use super::emit::{YamlWriter, keyword_for};
use super::keys::Shape::{Either, Keywords, List, Text, Time};
use super::keys::{Key, Level, key};
use super::table::{Table, one_or_many};
use crate::yaml::{Node, Reader, Value, pairs, quote};

pub(super) const SCHEDULE_KEYS: &[Key] = &[
    key(
        "cron",
        Either(&Text, &List(&Text)),
        "A five-field cron expression or a name such as `@daily`, or a list of them",
    ),
    key("every", Time, "The interval between runs, in whole seconds"),
    key("timezone", Text, "The IANA time zone of `cron`, such as `Europe/Berlin` (default: UTC)"),
    key(
        "overlap",
        Keywords(&["skip", "queue", "allow", "replace"]),
        "What happens at a scheduled time while an earlier run has not ended (default: `skip`)",
    ),
    key(
        "if_missed",
        Keywords(&["run_once", "skip"]),
        "What happens after scheduled times have passed without a leader (default: `run_once`)",
    ),
];

pub(super) const PARAMETER_KEYS: &[Key] = &[key(
    "default",
    Text,
    "The value for a run that does not set one; without it, the parameter is required",
)];

const UTC: &str = "UTC";
const OVERLAP: &[(&str, Overlap)] = &[
    ("skip", Overlap::Skip),
    ("queue", Overlap::Queue),
    ("allow", Overlap::Allow),
    ("replace", Overlap::Replace),
];
const IF_MISSED: &[(&str, IfMissed)] = &[("run_once", IfMissed::RunOnce), ("skip", IfMissed::Skip)];

/// Decodes `schedule`, which is a mapping or only the value of `cron`.
pub(super) fn schedule(reader: &mut Reader<'_>, node: &Node) -> Box<Schedule> {
    if !matches!(node.value, Value::Map(_)) {
        let times = cron(reader, node, None);
        return Box::new(Schedule { times, overlap: Overlap::default(), if_missed: IfMissed::default() });
    }
    let table = Table::read(reader, node, &[Level::Schedule], "schedule");
    let times = match (table.get("cron"), table.get("every")) {
        (Some(node), every) => {
            if every.is_some() {
                reader.error(
                    table.key_at("every"),
                    "`schedule` has both `cron` and `every`",
                    "remove one of them",
                );
            }
            let timezone = table.text(reader, "timezone");
            cron(reader, node, timezone)
        }
        (None, every) => {
            if every.is_none() && !table.was_reported("every") {
                let hint = "for example `schedule: {cron: \"30 2 * * *\"}` or `schedule: {every: 10m}`";
                table.report_missing(reader, "cron", "`schedule` needs `cron` or `every`", hint);
            } else if table.get("timezone").is_some() {
                let hint = "an interval is the same in every time zone; for a local time of day, use `cron`";
                reader.error(table.key_at("timezone"), "`timezone` does not apply to `every`", hint);
            }
            Times::Every(table.duration(reader, "every").unwrap_or(Duration::from_secs(1)))
        }
    };
    let overlap = table.keyword(reader, "overlap", OVERLAP).unwrap_or_default();
    Box::new(Schedule {
        times,
        overlap,
        if_missed: table.keyword(reader, "if_missed", IF_MISSED).unwrap_or_default(),
    })
}

fn cron(reader: &mut Reader<'_>, node: &Node, timezone: Option<String>) -> Times {
    let expressions = one_or_many(reader, node, |reader, item| reader.text(item, "cron").map(str::to_owned));
    Times::Cron { expressions, timezone: timezone.unwrap_or_else(|| UTC.to_owned()) }
}

/// Decodes `parameters`, which is a mapping or a list of required names.
pub(super) fn parameters(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Parameter> {
    let mut parameters = BTreeMap::new();
    if let Value::List(items) = &node.value {
        for item in items {
            let Some(name) = reader.text(item, "parameters") else { continue };
            if parameters.insert(name.to_owned(), Parameter::default()).is_some() {
                reader.error(item.at, format!("the parameter {} is listed twice", quote(name)), "");
            }
        }
        return parameters;
    }
    for (key, value) in
        pairs(reader, node, "parameters", "write `parameters: [customer]` or `{format: {default: csv}}`")
    {
        let Some(name) = reader.text(key, "parameters") else { continue };
        let default = match value.value {
            Value::Map(_) | Value::Null => {
                Table::read(reader, value, &[Level::Parameter], name).text(reader, "default")
            }
            _ => Some(reader.text(value, name).unwrap_or_default().to_owned()),
        };
        parameters.insert(name.to_owned(), Parameter { default });
    }
    parameters
}

pub(super) fn render(out: &mut YamlWriter, job: &Job) {
    if let Some(schedule) = &job.schedule {
        out.open(0, "schedule");
        match &schedule.times {
            Times::Every(every) => out.yaml(2, "every", &show_duration(*every)),
            Times::Cron { expressions, timezone } => {
                match expressions.as_slice() {
                    [only] => out.text(2, "cron", only),
                    all => out.list(2, "cron", all),
                }
                if out.should_write(timezone != UTC) {
                    out.text(2, "timezone", timezone);
                }
            }
        }
        out.number(2, "overlap", keyword_for(OVERLAP, &schedule.overlap), "skip");
        out.number(2, "if_missed", keyword_for(IF_MISSED, &schedule.if_missed), "run_once");
    }
    match &job.parameters {
        Some(parameters) if parameters.is_empty() => out.yaml(0, "parameters", "{}"),
        Some(_) => out.open(0, "parameters"),
        None => {}
    }
    for (name, parameter) in job.parameters.iter().flatten() {
        match &parameter.default {
            Some(default) => {
                out.open(2, name);
                out.text(4, "default", default);
            }
            None => out.yaml(2, name, "{}"),
        }
    }
    if let Some(limit) = job.max_concurrent_runs {
        out.yaml(0, "max_concurrent_runs", &limit.to_string());
    }
}
