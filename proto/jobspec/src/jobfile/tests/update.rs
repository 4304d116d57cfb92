//! Tests of `update` and of the keys that depend on it. `errors.txt` has the invalid files.

use std::time::Duration;

use proto::model::{Job, Order, Update};

use super::super::{brief, explain, key_values, parse};

/// Parses a job, and checks that both printed forms read back unchanged.
fn job(text: &str) -> Job {
    let jobs = parse("job.yml", text).unwrap_or_else(|errors| panic!("{text}\n{errors}"));
    for printed in [brief(&jobs[0]), explain(&jobs[0])] {
        assert_eq!(parse("printed.yml", &printed).as_ref(), Ok(&jobs), "{printed}");
    }
    jobs[0].clone()
}

#[test]
fn short_form_sets_every_key() {
    let job =
        job("name: a\ncommand: b\nports: {http: {}}\nservices: [{tags: [live], canary_tags: [next]}]\n\
         update: {order: start_first, max_parallel: 2, min_healthy_time: 0s, healthy_deadline: 1s,\n  \
         progress_deadline: 2s, auto_revert: false, canary: 1, auto_promote: true, on_crash: restart,\n  \
         crash_deadline: 1s}\n");
    let expected = Update {
        order: Some(Order::StartFirst),
        max_parallel: 2,
        min_healthy_time: Duration::ZERO,
        healthy_deadline: Duration::from_secs(1),
        progress_deadline: Duration::from_secs(2),
        auto_revert: Some(false),
        canary: 1,
        auto_promote: true,
        on_crash: proto::model::OnCrash::Restart,
        crash_deadline: Some(Duration::from_secs(1)),
    };
    assert_eq!(job.groups["a"].update, expected);
    assert_eq!(job.groups["a"].services[0].canary_tags, ["next"]);
    assert!(brief(&job).contains("\nupdate:\n  order: start_first\n"), "{}", brief(&job));
}

#[test]
fn group_that_fails_on_a_crash_inherits_no_crash_deadline() {
    let job = job("name: a\nupdate: {on_crash: restart, crash_deadline: 1m}\ngroups:\n  \
         b: {tasks: {t: {command: b}}, update: {max_parallel: 2}}\n  \
         c: {tasks: {t: {command: c}}, update: {on_crash: fail}}\n");
    let deadlines = ["b", "c"].map(|name| job.groups[name].update.crash_deadline);
    assert_eq!(deadlines, [Some(Duration::from_secs(60)), None]);
}

#[test]
fn groups_override_the_job_key_by_key() {
    let job = job(
        "name: a\nupdate: {max_parallel: 3, auto_revert: true, canary: 1, auto_promote: true}\ngroups:\n  \
         web: {tasks: {t: {command: b}}}\n  \
         agent: {type: system, update: {canary: 0, auto_promote: false}, tasks: {t: {command: b}}}\n  \
         step: {type: batch, tasks: {t: {command: b}}}\n",
    );
    let shared = Update { max_parallel: 3, auto_revert: Some(true), ..Update::default() };
    assert_eq!(job.groups["web"].update, Update { canary: 1, auto_promote: true, ..shared });
    assert_eq!(job.groups["agent"].update, shared);
    assert_eq!(job.groups["step"].update, Update::default());
}

#[test]
fn explicit_values_differ_from_unset_keys() {
    let unset = job("name: a\ncommand: b\n");
    for key in ["update: {order: stop_first}", "update: {auto_revert: true}", "shutdown_delay: 0s"] {
        assert_ne!(key_values(&job(&format!("name: a\ncommand: b\n{key}\n"))), key_values(&unset), "{key}");
    }
}

#[test]
fn overlap_is_allowed_where_two_copies_can_run() {
    for keys in [
        "count: 3\nupdate: {canary: 3}",
        "count: 0\nupdate: {canary: 2}",
        "type: system\nupdate: {canary: 2}",
        "ports: {http: {static: 80}}\nupdate: {order: start_first, canary: 1}",
        "node: n1\nports: {http: {}}\nupdate: {order: start_first, canary: 1}",
        "volumes: {v: {path: /v}}\nmounts: [{volume: v, to: /v}]\nupdate: {order: start_first, canary: 1}",
        "volumes: {v: {path: /v}}\nmounts: [{volume: v, to: /v, read_only: true}]\nupdate: {canary: 1}",
    ] {
        job(&format!("name: a\ncommand: b\n{keys}\n"));
    }
}
