//! Tests of `schedule` and `parameters`. Their errors are in `errors.txt`.

use proto::model::{Job, JobType, OnExhausted, OnLoss};

use super::super::{job::render_brief, key_values, parse};

fn job(keys: &str) -> Job {
    let text = format!("{{name: a, command: b, {keys}}}");
    let job = parse("job.yml", &text).unwrap_or_else(|errors| panic!("{errors}")).remove(0);
    assert_eq!(parse("brief.yml", &render_brief(&job)), Ok(vec![job.clone()]), "{keys}");
    job
}

#[test]
fn short_forms_equal_their_long_forms() {
    for (short, long) in [
        ("schedule: '@daily'", "type: batch, schedule: {cron: ['@daily'], timezone: UTC, overlap: skip}"),
        (
            "schedule: ['@daily', '0 5 * * *']",
            "schedule: {cron: ['@daily', '0 5 * * *'], if_missed: run_once}",
        ),
        ("parameters: [x, z]", "parameters: {x: {}, z: }"),
        ("parameters: {x: 1.10, z: ''}", "parameters: {x: {default: '1.10'}, z: {default: ''}}"),
        ("schedule: none", "type: service"),
    ] {
        assert_eq!(job(short), job(long));
    }
}

#[test]
fn runs_are_retried_and_replaced_only_on_request() {
    for (keys, expected) in [
        ("singleton: true", (0, 0, OnLoss::Wait)),
        ("disconnect: {stop_after: 10s}", (0, 0, OnLoss::Wait)),
        ("restart: {attempts: 2}", (2, 0, OnLoss::Wait)),
        ("restart: {attempts: 0, delay: 1s}, reschedule: {attempts: 1}", (0, 1, OnLoss::Wait)),
        ("disconnect: {replace: true}", (0, 0, OnLoss::KeepReplacement)),
    ] {
        let job = job(&format!("parameters: {{}}, {keys}"));
        let group = &job.groups["a"];
        assert_eq!((group.kind, group.restart.on_exhausted), (JobType::Batch, OnExhausted::Move));
        let attempts = (group.restart.attempts.unwrap(), group.reschedule.attempts.unwrap(), group.on_loss);
        assert_eq!(attempts, expected, "{keys}");
    }
}

#[test]
fn diffs_see_schedules_and_parameters() {
    let values =
        key_values(&job("schedule: {every: 90s}, parameters: {x-y: b}, args: ['${env.MINIJOB_PARAM_X_Y}']"));
    for path in ["schedule.every", "schedule.overlap", "parameters.x-y.default"] {
        assert!(values[&path.split('.').map(str::to_owned).collect::<Vec<_>>()].is_some(), "{path}");
    }
}
