//! A batch group that runs once per deployment, before any allocation is replaced.

use serde_json::{Value, json};
use support::cluster::{live, pids};
use support::markers::Markers;

use super::fixtures::*;

/// Returns a job whose group `web` has the keys of `web` and waits for a migration that runs `script`.
fn with_migration(web: &Value, script: &str) -> Value {
    let task = |args: &Value| json!({"command": "/bin/sh", "args": args, "resources": web["resources"]});
    json!({"name": "web", "groups": {
        "migrate": {
            "type": "batch",
            "restart": {"attempts": 0},
            "reschedule": {"attempts": 0},
            "tasks": {"migrate": task(&json!(["-c", script]))},
        },
        "web": {
            "count": web["count"],
            "ports": web["ports"],
            "services": web["services"],
            "update": web["update"],
            "depends_on": [{"group": "migrate", "condition": "completed"}],
            "tasks": {"web": task(&web["args"])},
        },
    }})
}

#[test]
fn migration_runs_once_per_deployment_and_never_in_a_rollback() {
    let cluster = &one_node(&[]);
    let markers = Markers::new(cluster.dir());
    let (runs, gate) = (markers.path("runs"), markers.path("gate"));
    // The script is the same in all versions, so only the change to `web` can make it run again.
    let script = format!("echo 1 >> {runs}; {}; test ! -e {}", wait_for_file(&gate), markers.path("broken"));
    let version = |web: Value| with_migration(&web, &script);
    let run_count = || markers.numbers("runs").len();
    markers.write("gate");
    let first = deploy(cluster, &version(web("one", 2)));
    assert_eq!(run_count(), 1);

    std::fs::remove_file(&gate).expect("remove the file");
    cluster.submit(&version(web("two", 2)).to_string());
    wait(cluster, "the migration runs again", |_| run_count() == 2);
    std::thread::sleep(QUIET_TIME);
    let waiting = status(cluster);
    assert!(first.iter().all(|pid| pids(&waiting).contains(pid)), "{waiting}");
    assert_eq!(live(&waiting).filter(|alloc| alloc["group"] == "web").count(), 2, "{waiting}");
    markers.write("gate");
    let second = wait_stable(cluster);
    wait_serving(cluster, &["two"; 2]);
    assert_eq!(run_count(), 2);

    let failed = assert_rolled_back(cluster, &version(crashing(2)));
    assert_untouched(cluster, &second);
    let notes = format!("{} {}", failed["notes"], status(cluster)["deployment"]["notes"]);
    assert!(notes.contains("migrate"), "the rollback names the step that it did not undo: {notes}");
    assert_eq!(run_count(), 3);

    markers.write("broken");
    let started = format!("echo 1 >> {}", markers.path("started"));
    assert_rolled_back(cluster, &version(web_after(&started, "three", 2)));
    assert_untouched(cluster, &second);
    assert_eq!((run_count(), markers.numbers("started").len()), (4, 0));
}
