//! A job of several services, each of which is started, restarted and read by itself.

use serde_json::{Value, json};
use support::markers::Markers;

use super::fixtures::*;

/// Returns a group whose task has the group's name and is never restarted.
fn group(name: &str, script: &str) -> Value {
    json!({
        "restart": {"on": "never", "on_exhausted": "fail"},
        "tasks": {name: {"command": "/bin/sh", "args": ["-c", script]}},
    })
}

#[test]
fn ended_services_and_steps_start_again_and_services_are_addressed_by_name() {
    let cluster = &one_node(&[]);
    let markers = Markers::new(cluster.dir());
    let (fixed, runs) = (markers.path("fixed"), markers.path("runs"));
    let script = format!("test -e {fixed} || {{ echo bad sql; exit 3; }}; sleep 1.5; echo 1 >> {runs}");
    let update = json!({"min_healthy_time": "1s"});
    let job = json!({"name": "web", "groups": {
        "db": group("db", "echo db start; exec sleep 999").with(json!({"update": update})),
        "migrate": group("migrate", &script).with(json!({"type": "batch", "rerun": true, "depends_on": ["db"]})),
        "my-api": group("my-api", "echo api start; exec sleep 999")
            .with(json!({"update": update, "depends_on": [{"group": "migrate", "condition": "completed"}]})),
    }});
    let failed = run(cluster, &job);
    assert!(failed.code == 1 && failed.stderr.contains("bad sql"), "{failed:?}");

    markers.write("fixed");
    let second = run(cluster, &job);
    assert!(second.code == 0 && second.stdout.contains("web.migrate: starting again"), "{second:?}");

    succeed(cluster, &["signal", "web/my_api", "-s", "KILL"]);
    wait(cluster, "the service has failed", |status| status["groups"]["my-api"]["failed"] == 1);
    let third = run(cluster, &job);
    assert!(third.code == 0 && third.stdout.contains("web.my-api: starting again"), "{third:?}");
    assert!(third.stdout.contains("web: unchanged: db\n"), "{third:?}");
    let fourth = run(cluster, &job);
    assert_eq!((fourth.code, markers.numbers("runs").len()), (0, 3), "`run` waits for the step: {fourth:?}");

    succeed(cluster, &["restart", "web/my-api"]);
    assert_eq!(succeed(cluster, &["logs", "--all", "default/web/db"]).stdout, "db start\n");
    assert_eq!(succeed(cluster, &["logs", "--all", "web/my-api"]).stdout, "api start\n".repeat(3));
    assert_eq!(succeed(cluster, &["exec", "web/db", "--", "echo", "hello"]).stdout, "hello\n");
    assert_eq!(cluster.run(&["logs", "web/none"]).code, 3);
    for command in ["status", "why"] {
        assert!(succeed(cluster, &[command, "web/db"]).stdout.contains("web"));
    }
    for (command, count) in [("stop", 0), ("start", 1)] {
        let refused = cluster.run(&[command, "web/db"]);
        assert!(refused.stderr.contains(&format!("`minijob scale web/db {count}`")), "{refused:?}");
    }

    succeed(cluster, &["signal", "web/my-api", "-s", "KILL"]);
    wait(cluster, "the service has failed", |status| status["groups"]["my-api"]["failed"] == 1);
    let other = succeed(cluster, &["restart", "web/db"]).stdout;
    assert!(other.contains("was deployed, but the job is failing: web.my-api"), "{other}");
    let last = run(cluster, &json!({"name": "web", "groups": {"db": job["groups"]["db"]}})).stdout;
    assert!(last.contains("web: unchanged: db\n") && last.contains("web.my-api: removed"), "{last}");
}

#[test]
fn first_version_that_keeps_crashing_fails_at_its_crash_deadline() {
    let cluster = &one_node(&[]);
    let job = crashing(1).with(json!({
        "restart": {"attempts": -1, "delay": "500ms", "backoff": "constant"},
        "update": {"on_crash": "restart", "crash_deadline": "2s", "healthy_deadline": "5m", "progress_deadline": "5m"},
    }));
    let began = std::time::Instant::now();
    let output = run(cluster, &job);
    assert!(output.code == 1 && output.stdout.contains("no database"), "{output:?}");
    assert!((2..60).contains(&began.elapsed().as_secs()), "{output:?}");
}

#[test]
fn first_version_may_crash_until_its_deadline() {
    let cluster = &one_node(&[]);
    let job = crashing(1).with(json!({
        "restart": {"attempts": -1, "delay": "100ms", "backoff": "constant"},
        "update": {"on_crash": "restart", "min_healthy_time": "1s", "healthy_deadline": "3s"},
    }));
    let began = std::time::Instant::now();
    let output = run(cluster, &job);
    assert!(output.code == 1 && output.stdout.contains("no database"), "{output:?}");
    assert!(output.stderr.contains("not healthy") && began.elapsed().as_secs() >= 3, "{output:?}");
}
