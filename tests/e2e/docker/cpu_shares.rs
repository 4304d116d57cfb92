use serde_json::json;
use support::cluster::{Cluster, pids};
use support::docker::DockerDaemon;
use support::wait::{DEFAULT_TIMEOUT, until};

const IMAGE: &str = "e2e/box:1";
const BUSY: &str = "sh, -c, 'trap exit TERM; while :; do :; done'";

/// Returns the CPU time of a process in seconds.
fn cpu_time(pid: u32) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/schedstat")).expect("the process is running");
    text.split(' ').next().and_then(|time| time.parse::<f64>().ok()).expect("nanoseconds") / 1e9
}

#[test]
fn processes_and_containers_share_a_core_in_proportion() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    let process = format!("command: taskset\nargs: [-c, '0', {BUSY}]");
    let container = format!("image: {IMAGE}\nargs: [{BUSY}]\ndocker: {{cpuset: '0', init: false}}");
    let tasks =
        [(&process, 500), (&process, 10), (&container, 200), (&container, 20)].map(|(program, millis)| {
            let name = format!("busy{millis}");
            cluster.submit(&format!("name: {name}\n{program}\nresources: {{cpu: {millis}m}}\n"));
            let status = cluster.wait_job(&name, "the task is running", |status| pids(status).len() == 1);
            (pids(&status)[0], f64::from(millis))
        });

    let before = tasks.map(|(pid, _)| cpu_time(pid));
    until(DEFAULT_TIMEOUT, "the CPU times follow the reservations", || {
        let used: Vec<f64> =
            tasks.iter().zip(before).map(|((pid, _), before)| cpu_time(*pid) - before).collect();
        let expected = tasks.map(|(_, millis)| used[0] * millis / tasks[0].1);
        let is_fair =
            used.iter().zip(expected).all(|(used, expected)| (0.67..1.5).contains(&(used / expected)));
        if used[0] > 1.0 && is_fair { Ok(()) } else { Err(format!("{used:?} instead of {expected:?}")) }
    });
    for pid in [cluster.agent_pid(0), cluster.server_pid()] {
        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("the daemon is running");
        assert!(
            !groups.contains("minijob.slice"),
            "a daemon must not compete inside the tasks' share: {groups}"
        );
    }
}
