use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use support::cluster::{Cluster, live};

const TIMEOUT: Duration = Duration::from_secs(25);

/// Returns the directory that backs the host volume `pg` on a node.
fn volume_dir(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.dir().join(format!("data{node}"))
}

fn flags(cluster: &Cluster, node: usize) -> Vec<String> {
    let dir = volume_dir(cluster, node);
    std::fs::create_dir_all(&dir).expect("create the directory");
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o777))
        .expect("set permissions");
    vec!["--volume".into(), format!("pg={}", dir.display())]
}

fn start(cluster: &mut Cluster, node: usize) {
    let flags = flags(cluster, node);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    cluster.start_agent_with(node, &flags);
}

/// Returns how many times the task has started with a node's volume.
fn start_count(cluster: &Cluster, node: usize) -> usize {
    std::fs::read_to_string(volume_dir(cluster, node).join("begun")).unwrap_or_default().lines().count()
}

fn runs_on(status: &Value, node: usize) -> bool {
    let healthy = live(status).filter(|alloc| alloc["healthy"] == true && alloc["lost"] == false);
    healthy.filter(|alloc| alloc["node_name"] == format!("n{node}")).count() == 1
}

/// A database whose node is down waits for that node and reports why. It never starts with an empty volume on
/// another node unless an operator releases the binding.
#[test]
fn job_waits_for_its_volume_until_released() {
    let mut cluster = Cluster::start(0);
    for node in 0..2 {
        let flags = flags(&cluster, node);
        cluster.add_agent_with(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    }
    cluster.wait_for_nodes(2);
    let volume = "volumes: {data: {host: pg}}\nmounts: [{volume: data, to: /tmp/data}]";
    cluster.submit(&support::job::with(
        "db",
        "service",
        1,
        "echo x >> /tmp/data/begun; exec sleep 1000",
        volume,
    ));
    let status =
        cluster.wait_job("db", "the job is healthy", |status| runs_on(status, 0) || runs_on(status, 1));
    let (bound_node, other) = if runs_on(&status, 0) { (0, 1) } else { (1, 0) };

    cluster.kill_node(bound_node);
    let reason = format!("its volumes are on n{bound_node}, which is down");
    let is_waiting = |status: &Value| status["groups"]["db"]["waiting"]["message"] == reason.as_str();
    cluster.wait_job_within(TIMEOUT, "db", "the job waits for its volume", is_waiting);
    let shown = cluster.run(&["status", "db"]).stdout;
    assert!(shown.contains(&reason) && shown.contains("minijob volume restore db --from FILE"), "{shown}");
    let output = cluster.run(&["events", "db"]).stdout;
    assert!(output.contains(&reason), "{output}");
    let purge = cluster.run(&["node", "purge", &format!("n{bound_node}")]);
    assert!(purge.code == 1 && purge.stderr.contains("holds volumes of `db`"), "{purge:?}");

    start(&mut cluster, bound_node);
    cluster.wait_job_within(TIMEOUT, "db", "the job runs on the node with its volume", |status| {
        runs_on(status, bound_node)
    });
    assert_eq!((start_count(&cluster, bound_node), start_count(&cluster, other)), (2, 0));

    // A drain does not wait for allocations that cannot move.
    let drain = cluster.run(&["node", "drain", &format!("n{bound_node}")]);
    assert_eq!(drain.code, 0, "{drain:?}");
    assert_eq!(start_count(&cluster, other), 0);
    let released = cluster.run(&["volume", "release", "db"]);
    assert!(released.code == 0 && released.stdout.contains("it can start on any node"), "{released:?}");
    cluster
        .wait_job_within(TIMEOUT, "db", "the job starts on the other node", |status| runs_on(status, other));
    assert_eq!(
        (start_count(&cluster, bound_node), start_count(&cluster, other)),
        (2, 1),
        "the old volume must be unchanged"
    );
    let refused = cluster.run(&["volume", "release", "db"]);
    assert!(refused.code == 1 && refused.stderr.contains("are in use"), "{refused:?}");
}
