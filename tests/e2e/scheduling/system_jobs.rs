use std::collections::BTreeMap;

use serde_json::Value;
use support::cluster::{Cluster, live};
use support::wait::{DEFAULT_TIMEOUT, until};

fn daemon(name: &str, kind: &str, script: &str, rules: &str) -> String {
    support::job::with(name, kind, 1, script, rules)
}

/// Returns the job's slot index on each node, by node name.
fn slots(status: &Value) -> BTreeMap<String, u64> {
    let slot = |alloc: &Value| {
        (alloc["node_name"].as_str().expect("a name").to_owned(), alloc["index"].as_u64().expect("an index"))
    };
    live(status).map(slot).collect()
}

fn node_slots(slots: &[(&str, u64)]) -> BTreeMap<String, u64> {
    slots.iter().map(|(node, slot)| ((*node).to_owned(), *slot)).collect()
}

#[test]
fn system_task_is_restarted_after_exit_code_0() {
    let cluster = Cluster::start(1);
    let script = "[ -e ran ] && exec sleep 100000; touch ran";
    assert_eq!(cluster.submit_with(&daemon("exporter", "system", script, ""), &["--detach"]).code, 0);
    cluster.wait_job("exporter", "the second attempt runs", |status| {
        status["running"] == 1 && live(status).any(|alloc| alloc["tasks"][0]["last_exit"].is_object())
    });
}

/// A system job runs on every eligible node, including nodes that join later. A lost node that returns gets
/// its previous slot.
#[test]
fn system_job_runs_on_every_eligible_node() {
    let mut cluster = Cluster::start(2);
    cluster.wait_for_nodes(2);
    let file = daemon("exporter", "system", "exec sleep 100000", "constraints: [meta.role != \"db\"]");
    let result = cluster.submit(&file);
    assert_eq!(result.code, 0, "{result:?}");
    let status = cluster.wait_job("exporter", "two are healthy", |status| status["healthy"] == 2);
    assert_eq!((slots(&status), &status["desired"]), (node_slots(&[("n0", 0), ("n1", 1)]), &2.into()));

    cluster.add_agent_with(&["--meta", "role=db"]);
    cluster.add_agent_with(&["--meta", "role=web"]);
    cluster.wait_for_nodes(4);
    let three = |status: &Value| status["healthy"] == 3 && status["desired"] == 3;
    let status =
        cluster.wait_job("exporter", "the job runs on the new web node but not on the db node", three);
    assert_eq!(slots(&status), node_slots(&[("n0", 0), ("n1", 1), ("n3", 2)]));

    cluster.kill_node(1);
    let status =
        cluster.wait_job("exporter", "the desired count drops to 2", |status| status["desired"] == 2);
    assert_eq!(status["health"], "healthy", "the remaining allocations must be healthy: {status}");
    cluster.start_agent(1);
    let status = cluster.wait_job("exporter", "three allocations are healthy again", three);
    assert_eq!(
        slots(&status),
        node_slots(&[("n0", 0), ("n1", 1), ("n3", 2)]),
        "the node must get its previous slot"
    );

    let reason = cluster.run(&["why", "exporter.2"]).stdout;
    assert!(reason.contains("was placed on n3; it runs on every eligible node"), "{reason}");
    let refused = cluster.run(&["scale", "exporter", "5"]);
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(refused.stderr.contains("it runs once on every node"), "{refused:?}");
    let stopped = cluster.run(&["stop", "exporter"]);
    assert_eq!(stopped.code, 0, "{stopped:?}");
    cluster.wait_ended(DEFAULT_TIMEOUT, "exporter");
}

/// A sysbatch job also runs on nodes that join later, and never runs twice on a node.
#[test]
fn sysbatch_job_runs_once_on_every_node() {
    let mut cluster = Cluster::start(2);
    cluster.wait_for_nodes(2);
    let marks = cluster.dir().join("marks");
    std::fs::create_dir(&marks).expect("made");
    std::fs::set_permissions(&marks, std::os::unix::fs::PermissionsExt::from_mode(0o777))
        .expect("set permissions");
    let script = format!("echo done >> {}/$MINIJOB_NODE_NAME", marks.display());
    let result = cluster.submit_with(&daemon("tune", "sysbatch", &script, ""), &["--wait"]);
    assert_eq!(result.code, 0, "{result:?}");
    let done = |count: usize| {
        until(DEFAULT_TIMEOUT, "the job ran once on every node", || {
            let lines = std::fs::read_dir(&marks).expect("list the directory").flatten();
            let lines: Vec<_> = lines.map(|entry| std::fs::read_to_string(entry.path())).collect();
            let once = lines.iter().all(|line| line.as_deref().is_ok_and(|line| line == "done\n"));
            if lines.len() == count && once { Ok(()) } else { Err(format!("{lines:?}")) }
        });
    };
    done(2);
    let again = cluster.submit_with(&daemon("tune", "sysbatch", &script, ""), &["--wait"]);
    assert_eq!(again.code, 0, "resubmitting must be a no-op: {again:?}");
    cluster.add_agent();
    done(3);
    let complete = |status: &Value| status["health"] == "complete" && status["desired"] == 3;
    cluster.wait_job("tune", "complete on three nodes", complete);
}

#[test]
fn system_job_without_eligible_node_reports_reason() {
    let mut cluster = Cluster::start(1);
    cluster.wait_for_nodes(1);
    cluster.submit(&daemon("gpu", "system", "exec sleep 100000", "constraints: [meta.gpu == \"yes\"]"));
    let status = cluster.wait_job("gpu", "the job is waiting", |status| status["health"] == "waiting");
    let reason = status["message"].as_str().expect("a reason");
    assert!(reason.contains("gpu has no node to run on: the only node is excluded by"), "{reason}");
    cluster.add_agent_with(&["--meta", "gpu=yes"]);
    cluster.wait_job("gpu", "one allocation is running", |status| {
        status["healthy"] == 1 && status["health"] == "healthy"
    });
}
