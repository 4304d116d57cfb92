//! Tasks that keep running after their agent or the servers have lost track of them.

use nix::sys::signal::Signal;
use serde_json::json;
use support::cluster::{Cluster, pids};
use support::consul::Consul;
use support::docker::DockerDaemon;
use support::process::{is_alive, mentioning, signal};
use support::wait::{DEFAULT_TIMEOUT, until};

use super::identity::{Running, copy, wait_for_output};

const SLEEP: &str = "exec sleep 1000";

fn wait_for_exit(cluster: &Cluster, pid: u32) {
    until(DEFAULT_TIMEOUT, "the process exits", || if is_alive(pid) { Err(cluster.logs()) } else { Ok(()) });
}

/// Returns the reaper and the executor of agent 0.
fn supervisors(cluster: &Cluster) -> Vec<u32> {
    let name = |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    mentioning(&cluster.agent_dir(0)).into_iter().filter(|pid| name(pid).starts_with("minijob ")).collect()
}

/// Damages the data directory of a stopped agent. Its task must stop gracefully before the replacement starts,
/// and the task of another agent on the same host must keep running.
fn orphan_is_reported_and_stopped(damage: impl Fn(&Cluster)) {
    orphan_is_stopped_from("", damage);
}

/// Starts the next agent with the data directory `new_dir`, or with the old one if that is empty.
fn orphan_is_stopped_from(new_dir: &str, damage: impl Fn(&Cluster)) {
    let (mut cluster, other) = (Cluster::start(1), Cluster::start(1));
    let bystander = other.serve("web", 1, SLEEP)[0];
    copy(&cluster.agent_dir(0), &cluster.dir().join("older"));
    let log = cluster.dir().join("log");
    std::fs::write(&log, "").expect("writable");
    std::fs::set_permissions(&log, std::os::unix::fs::PermissionsExt::from_mode(0o666)).expect("writable");
    let script = format!(
        "exec >> {} 2>/dev/null; trap 'sleep 1; echo stop; exit' TERM; echo start; while :; do sleep 0.1; done",
        log.display()
    );
    let wait_for_lines = |expected: &str| {
        until(DEFAULT_TIMEOUT, expected, || {
            let lines = std::fs::read_to_string(&log).expect("readable");
            if lines == expected { Ok(()) } else { Err(lines) }
        });
    };
    let orphan = cluster.serve("web", 1, &script)[0];
    wait_for_lines("start\n");
    cluster.kill_agent(0);
    let old_supervisors = supervisors(&cluster);
    damage(&cluster);
    let is_executor_kept = cluster.agent_dir(0).join("kept").exists();
    let dir = if new_dir.is_empty() { cluster.agent_dir(0) } else { cluster.dir().join(new_dir) };
    let _agent = Running::agent_with(&cluster, &dir, "n0", &[]);

    wait_for_lines("start\nstop\nstart\n");
    let events = wait_for_output(&cluster, &["events", "--json"], "orphaned tasks of job web");
    assert!(events.contains(&format!("task web (pid {orphan})")), "{events}");
    old_supervisors.into_iter().filter(|_| !is_executor_kept).for_each(|pid| wait_for_exit(&cluster, pid));
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    wait_for_lines("start\nstop\nstart\nstop\n");
    assert!(is_alive(bystander));
}

/// The executor outlives its agent, and may create a file during the deletion.
fn delete(dir: &std::path::Path) {
    until(DEFAULT_TIMEOUT, "the directory is deleted", || {
        std::fs::remove_dir_all(dir).map_err(|error| error.to_string())
    });
}

fn delete_data_dir(cluster: &Cluster) {
    delete(&cluster.agent_dir(0));
}

#[test]
fn data_directory_is_deleted() {
    orphan_is_reported_and_stopped(delete_data_dir);
}

#[test]
fn data_directory_is_deleted_and_the_agent_gets_another_one() {
    orphan_is_stopped_from("new", delete_data_dir);
}

#[test]
fn data_directory_is_copied_to_another_path_and_deleted() {
    orphan_is_stopped_from("new", |cluster| {
        copy(&cluster.agent_dir(0), &cluster.dir().join("new"));
        delete_data_dir(cluster);
    });
}

#[test]
fn data_directory_is_deleted_and_the_executor_is_killed() {
    orphan_is_reported_and_stopped(|cluster| {
        // Stop both first, because each would replace the other.
        for kind in [Signal::SIGSTOP, Signal::SIGKILL] {
            supervisors(cluster).into_iter().for_each(|pid| signal(pid, kind));
        }
        delete_data_dir(cluster);
    });
}

#[test]
fn data_directory_is_replaced_by_an_older_copy() {
    orphan_is_reported_and_stopped(|cluster| {
        delete_data_dir(cluster);
        copy(&cluster.dir().join("older"), &cluster.agent_dir(0));
    });
}

#[test]
fn executor_files_are_deleted() {
    orphan_is_reported_and_stopped(|cluster| {
        delete(&cluster.agent_dir(0).join("executor"));
        // With either of these files, the agent would reattach to the running executor instead.
        for file in ["executor.lock", "executor.sock"] {
            std::fs::remove_file(cluster.agent_dir(0).join(file)).expect("writable");
        }
    });
}

#[test]
fn allocation_record_is_lost() {
    orphan_is_reported_and_stopped(|cluster| {
        std::fs::write(cluster.agent_dir(0).join("kept"), "").expect("writable");
        for alloc in std::fs::read_dir(cluster.agent_dir(0).join("allocs")).expect("readable").flatten() {
            std::fs::remove_file(alloc.path().join("record")).expect("writable");
        }
    });
}

#[test]
fn orphan_without_its_environment_is_stopped_and_deregistered() {
    let (consul, mut cluster) = (Consul::start(), Cluster::start(0));
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    let job = support::job::shell("web", 1, "exec env -i /bin/sleep 1000");
    cluster.submit(&format!("{job}services: [{{name: web}}]\n"));
    let orphan = pids(&cluster.wait_job("web", "the task runs", |status| status["running"] == 1))[0];
    let old_node = std::fs::read_to_string(cluster.agent_dir(0).join("node_id")).expect("readable");
    let wait_for_services = |count: usize| {
        until(DEFAULT_TIMEOUT, "the old node has this many services", || {
            let all = consul.get("/v1/agent/services")?;
            let ids = all.as_object().into_iter().flat_map(|all| all.keys());
            if ids.filter(|id| id.contains(old_node.trim())).count() == count {
                Ok(())
            } else {
                Err(all.to_string())
            }
        });
    };
    wait_for_services(2);
    cluster.kill_agent(0);
    delete_data_dir(&cluster);
    cluster.start_agent_with(0, &["--consul", &consul.addr()]);
    wait_for_exit(&cluster, orphan);
    wait_for_output(&cluster, &["events", "--json"], &format!("task web (pid {orphan})"));
    wait_for_services(0);
}

#[test]
fn orphaned_container_is_stopped() {
    container_is_stopped_from(|cluster| cluster.agent_dir(0));
}

#[test]
fn orphaned_container_is_stopped_by_an_agent_with_another_data_directory() {
    container_is_stopped_from(|cluster| cluster.dir().join("new"));
}

fn container_is_stopped_from(new_dir: impl Fn(&Cluster) -> std::path::PathBuf) {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image("e2e/box:1", &json!({}));
    let flags = ["--docker-socket", docker.socket().to_str().expect("valid UTF-8")];
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&flags);
    let script = "trap exit TERM; while :; do sleep 0.1; done";
    cluster.submit(&format!(
        "name: box\nimage: e2e/box:1\nargs: [sh, -c, '{script}']\nresources: {{cpu: 1m}}\n"
    ));
    let orphan = pids(&cluster.wait_job("box", "the container runs", |status| status["running"] == 1))[0];
    cluster.kill_agent(0);
    delete_data_dir(&cluster);
    let _agent = Running::agent_with(&cluster, &new_dir(&cluster), "n0", &flags);
    wait_for_exit(&cluster, orphan);
    wait_for_output(&cluster, &["events", "--json"], "task box (container box-0-");
    cluster.wait_job("box", "the replacement runs", |status| {
        status["running"] == 1 && !pids(status).contains(&orphan)
    });
    assert_eq!(cluster.run(&["stop", "box"]).code, 0);
    cluster.wait_ended(DEFAULT_TIMEOUT, "box");
}

#[test]
fn unknown_allocation_is_shown_until_an_operator_stops_it() {
    let mut cluster = Cluster::start(1);
    let early = cluster.serve("early", 1, SLEEP)[0];
    assert_eq!(cluster.run(&["operator", "snapshot", "save", "kept"]).code, 0);
    let late = cluster.serve("late", 1, SLEEP)[0];
    assert_eq!(cluster.run(&["operator", "snapshot", "restore", "--yes", "kept"]).code, 0);
    wait_for_output(&cluster, &["status"], "unknown-allocations");
    wait_for_output(&cluster, &["events", "--json"], &format!("(task late, pid {late})"));

    // A job from before the restore is purged while its node is away, and the node is purged too.
    cluster.kill_agent(0);
    cluster.wait_for_nodes(0);
    assert_eq!(cluster.run(&["stop", "early", "--purge"]).code, 0);
    assert_eq!(cluster.run(&["node", "purge", "n0"]).code, 0);
    cluster.start_agent(0);
    wait_for_exit(&cluster, early);
    wait_for_output(&cluster, &["status"], "unknown-allocations");
    assert!(is_alive(late));

    assert_eq!(cluster.run(&["node", "stop-unknown", "n0"]).code, 0);
    wait_for_exit(&cluster, late);
    wait_for_output(&cluster, &["events", "--json"], "unknown-allocations on n0: the problem has ended");
}
