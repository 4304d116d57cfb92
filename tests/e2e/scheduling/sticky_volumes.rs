use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use support::cluster::{Cluster, live};

const LONG: Duration = Duration::from_secs(25);

/// A node's own directory of the volume `pg`, which its agent declares.
fn data(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.dir().join(format!("data{node}"))
}

fn flags(cluster: &Cluster, node: usize) -> Vec<String> {
    let dir = data(cluster, node);
    std::fs::create_dir_all(&dir).expect("ours");
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o777)).expect("ours");
    vec!["--volume".into(), format!("pg={}", dir.display())]
}

fn start(cluster: &mut Cluster, node: usize) {
    let flags = flags(cluster, node);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    cluster.start_agent_with(node, &flags);
}

/// How often it has begun with the data of a node.
fn begun(cluster: &Cluster, node: usize) -> usize {
    std::fs::read_to_string(data(cluster, node).join("begun")).unwrap_or_default().lines().count()
}

fn runs_on(status: &Value, node: usize) -> bool {
    let healthy = live(status).filter(|alloc| alloc["healthy"] == true && alloc["lost"] == false);
    healthy.filter(|alloc| alloc["node_name"] == format!("n{node}")).count() == 1
}

/// Data stays where it is: a database whose machine is gone waits for it and says so, never begins with an empty volume on another one, and is let
/// go by a person only.
#[test]
fn a_database_waits_for_its_data_and_never_begins_empty_elsewhere() {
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
    let status = cluster.wait_job("db", "it is healthy", |status| runs_on(status, 0) || runs_on(status, 1));
    let (home, other) = if runs_on(&status, 0) { (0, 1) } else { (1, 0) };

    cluster.kill_node(home);
    let why = format!("its data is on n{home}, which is down");
    let waits = |status: &Value| status["groups"]["db"]["waiting"]["why"] == why.as_str();
    cluster.wait_job_within(LONG, "db", "it waits for its data", waits);
    let shown = cluster.run(&["status", "db"]).stdout;
    assert!(shown.contains(&why) && shown.contains("minijob volume forget db"), "{shown}");
    let told = cluster.run(&["events", "db"]).stdout;
    assert!(told.contains(&why), "{told}");
    let purge = cluster.run(&["node", "purge", &format!("n{home}")]);
    assert!(purge.code == 1 && purge.stderr.contains("has data of `db`"), "{purge:?}");

    start(&mut cluster, home);
    cluster.wait_job_within(LONG, "db", "it runs beside its data", |status| runs_on(status, home));
    assert_eq!((begun(&cluster, home), begun(&cluster, other)), (2, 0));

    // A drain does not wait for what cannot move.
    let drain = cluster.run(&["node", "drain", &format!("n{home}")]);
    assert_eq!(drain.code, 0, "{drain:?}");
    assert_eq!(begun(&cluster, other), 0);
    let given_up = cluster.run(&["volume", "forget", "db"]);
    assert!(given_up.code == 0 && given_up.stdout.contains("may begin anywhere"), "{given_up:?}");
    cluster.wait_job_within(LONG, "db", "it begins anew elsewhere", |status| runs_on(status, other));
    assert_eq!((begun(&cluster, home), begun(&cluster, other)), (2, 1), "what it had is untouched");
    let refused = cluster.run(&["volume", "forget", "db"]);
    assert!(refused.code == 1 && refused.stderr.contains("is in use"), "{refused:?}");
}
