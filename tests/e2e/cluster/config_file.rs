use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::{Cluster, pids};
use support::process::signal;
use support::wait::{DEFAULT_TIMEOUT, until};

fn node(cluster: &Cluster) -> Result<Value, String> {
    let nodes = cluster.http("/v1/nodes")?;
    let node = &nodes["items"][0];
    if node["liveness"] == "up" { Ok(node.clone()) } else { Err(nodes.to_string()) }
}

fn wait_for_node(cluster: &Cluster, description: &str, condition: impl Fn(&Value) -> bool) -> Value {
    until(DEFAULT_TIMEOUT, description, || {
        let node = node(cluster)?;
        if condition(&node) { Ok(node) } else { Err(node.to_string()) }
    })
}

fn wait_for_log(cluster: &Cluster, words: &str) {
    until(DEFAULT_TIMEOUT, words, || {
        let logs = cluster.logs();
        if logs.contains(words) { Ok(()) } else { Err(logs) }
    });
}

/// SIGHUP applies the reloadable settings without affecting tasks and logs the settings that need a restart.
/// An invalid file changes nothing.
#[test]
fn agent_reloads_its_config_without_affecting_tasks() {
    let mut cluster = Cluster::start(0);
    let file = cluster.dir().join("agent.yml");
    let write = |text: &str| std::fs::write(&file, text).expect("writable");
    let config = file.display().to_string();
    write("meta: {rack: r1}\ncapacity: {cpu: 8, memory: 4GiB}\nallow_paths: [/srv]\n");
    cluster.add_agent_with(&["--config", &config]);
    let before = wait_for_node(&cluster, "the configuration is applied", |node| {
        node["attributes"]["meta.rack"] == "r1"
    });
    assert_eq!(before["capacity"]["cpu_millis"], 8000, "{before}");
    let running = cluster.serve("steady", 2, "exec sleep 1000");

    write(
        "name: other\nmeta: {rack: r2}\ncapacity: {cpu: 8, memory: 4GiB}\nreserve: {cpu: 500m, memory: 1GiB}\n\
         volumes: {pgdata: /srv/pg}\nallow_paths: [/srv]\nhttp: 127.0.0.1:1\n",
    );
    signal(cluster.agent_pid(0), Signal::SIGHUP);
    let after = wait_for_node(&cluster, "the reloadable settings are applied", |node| {
        node["attributes"]["meta.rack"] == "r2" && node["attributes"]["volume.pgdata"] == "1"
    });
    assert_eq!(
        (&after["id"], &after["name"]),
        (&before["id"], &before["name"]),
        "a reload does not change the name"
    );
    assert_eq!(after["capacity"]["cpu_millis"], 7500, "{after}");
    assert_eq!(after["capacity"]["memory_bytes"], 3_u64 << 30, "{after}");
    // The `--name` flag overrides the file, so the name is not logged as needing a restart.
    wait_for_log(&cluster, "changing http from not set to 127.0.0.1:1 requires a restart");
    wait_for_log(&cluster, "meta is now {rack: r2}, was {rack: r1}");

    write("meta: {rack: r3}\nreserv: {cpu: 1}\n");
    signal(cluster.agent_pid(0), Signal::SIGHUP);
    wait_for_log(&cluster, "did you mean `reserve`?");
    let still = wait_for_node(&cluster, "the node is up", |_| true);
    assert_eq!(still["attributes"]["meta.rack"], "r2", "an invalid file changes nothing: {still}");

    let status = cluster.wait_job("steady", "the job is running", |status| status["running"] == 2);
    assert_eq!(pids(&status), running, "no task was restarted");
}
