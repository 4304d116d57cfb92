use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use support::cluster::{Cluster, live, pids};
use support::docker::DockerDaemon;
use support::markers::Markers;
use support::wait::until;

const IMAGE: &str = "e2e/box:1";

/// Timeout for bulk operations. Docker needs about 0.3s per container start on a shared two-core host.
const BULK_TIMEOUT: Duration = Duration::from_secs(240);

fn cluster(docker: &DockerDaemon) -> Cluster {
    docker.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    let socket = docker.socket().to_str().expect("valid UTF-8");
    let dir = cluster.dir().display().to_string();
    cluster.add_agent_with(&[
        "--docker-socket",
        socket,
        "--capacity",
        "cpu=8,memory=16GiB",
        "--allow-path",
        &dir,
        "--allow-root",
    ]);
    cluster.wait_for_nodes(1);
    cluster
}

/// Every container starts exactly once and is removed after the stop.
#[test]
fn hundred_containers_start_concurrently() {
    let docker = DockerDaemon::start(&[]);
    let _netns = docker.enter();
    let cluster = cluster(&docker);
    cluster.submit(&format!(
        "name: crowd\ncount: 100\nimage: {IMAGE}\nargs: [sleep, '1000']\nresources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}\n"
    ));
    let status = cluster.wait_job_within(BULK_TIMEOUT, "crowd", "all allocations are running", |status| {
        status["running"] == 100
    });
    assert_eq!(pids(&status).iter().collect::<BTreeSet<_>>().len(), 100, "{status}");
    let is_first = |alloc: &Value| alloc["tasks"][0]["attempt"] == 1;
    assert!(live(&status).all(is_first), "all must start on the first attempt: {status}");
    let running = docker.call("GET /containers/json", &Value::Null).expect("Docker responds");
    assert_eq!(running.as_array().map(Vec::len), Some(100));
    assert_eq!(cluster.run(&["stop", "crowd"]).code, 0);
    cluster.wait_ended(BULK_TIMEOUT, "crowd");
    until(BULK_TIMEOUT, "all containers are removed", || {
        let left = docker.call("GET /containers/json?all=1", &Value::Null)?;
        if left.as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(left.to_string()) }
    });
}

/// The Docker daemon is killed repeatedly while containers start, run and exit. Running containers must
/// survive, and all jobs must converge. Each container listens on a port unique to its slot, so a duplicate
/// would fail to bind and record that.
#[test]
fn docker_crash_under_load_loses_and_duplicates_nothing() {
    let docker = DockerDaemon::start(&["--live-restore"]);
    let _netns = docker.enter();
    let cluster = cluster(&docker);
    let notes = Markers::new(cluster.dir());
    let notes_dir = notes.path("twice");
    let notes_dir = std::path::Path::new(&notes_dir).parent().expect("a directory").display().to_string();
    let job = |name: &str, count: u32, kind: &str, port: u16, after: &str| {
        let script = format!(
            "httpd -h / -p $(({port} + MINIJOB_ALLOC_INDEX)) || echo $MINIJOB_ALLOC_ID >> /notes/twice; {after}"
        );
        format!(
            "name: {name}\ntype: {kind}\ncount: {count}\nimage: {IMAGE}\nargs: [sh, -c, {}]\nresources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}\n\
             volumes: {{notes: {{path: {notes_dir}, multi_writer: true}}}}\nmounts: [{{volume: notes, to: /notes}}]\ndocker: {{network: host}}\nrestart: {{attempts: -1, delay: 200ms}}\n",
            json!(script)
        )
    };
    cluster.submit(&job("steady", 5, "service", 21000, "exec sleep 1000"));
    let before =
        pids(&cluster.wait_job_within(BULK_TIMEOUT, "steady", "all allocations are running", |status| {
            status["running"] == 5
        }));
    cluster.submit(&job("new", 10, "service", 21100, "exec sleep 1000"));
    cluster.submit(&job("short", 10, "batch", 21200, "sleep 1; echo $MINIJOB_ALLOC_INDEX >> /notes/done"));
    for pause in [300, 1500, 3000] {
        std::thread::sleep(Duration::from_millis(pause));
        docker.kill();
        std::thread::sleep(Duration::from_millis(500));
        docker.ensure_running();
    }
    let status = cluster.wait_job_within(BULK_TIMEOUT, "new", "all allocations are running", |status| {
        status["running"] == 10
    });
    assert_eq!(pids(&status).len(), 10, "{status}");
    cluster.wait_job_within(BULK_TIMEOUT, "short", "the job is complete", |status| {
        status["health"] == "complete"
    });
    assert_eq!(
        pids(&cluster.status("steady").expect("job status")),
        before,
        "running containers must keep their PIDs"
    );
    let twice = std::fs::read_to_string(notes.path("twice")).unwrap_or_default();
    assert_eq!(twice, "", "no slot may run twice at the same time");
    let done: BTreeSet<u64> = notes.numbers("done").into_iter().collect();
    assert_eq!(done.len(), 10, "every batch allocation must complete: {done:?}");
    let expected = 15;
    until(BULK_TIMEOUT, "only the expected containers are running", || {
        let running = docker.call("GET /containers/json", &Value::Null)?;
        if running.as_array().is_some_and(|all| all.len() == expected) {
            Ok(())
        } else {
            Err(running.to_string())
        }
    });
}
