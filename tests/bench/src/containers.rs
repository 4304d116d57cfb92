//! Time from `minijob run` until containers run. The baseline starts the same containers directly on the same Docker daemon.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::cluster::Cluster;
use support::docker::DockerDaemon;

use crate::report::{self, Row};
use crate::task::{Task, time_to_last};
use crate::{Options, Result};

const IMAGE: &str = "bench:latest";
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn run(options: &Options) -> Result<()> {
    let docker = DockerDaemon::start(&[]);
    docker.image(IMAGE, &json!({"StopSignal": "SIGKILL"}));
    let mut cluster = Cluster::start(0);
    let dir = cluster.dir().join("shared");
    std::fs::create_dir(&dir)?;
    let (task, dir) = (Task::create(&dir)?, dir.display().to_string());
    let script = task.script().display().to_string();
    cluster.add_agent_with(&["--docker-socket", &docker.socket().to_string_lossy(), "--allow-path", &dir]);
    cluster.wait_for_nodes(1);

    let direct = json!({
        "Image": IMAGE,
        "Cmd": [script],
        "HostConfig": {"Binds": [format!("{dir}:{dir}")], "NetworkMode": "none"},
    });
    let mut rows = Vec::new();
    for count in [1, options.size(20)] {
        let mut row = Row::new(format!("`run` until the last container runs (count: {count})"), "ms");
        for round in 0..options.rounds {
            let name = format!("containers-{}-{round}", rows.len());
            let start = Instant::now();
            cluster.submit(&format!(
                "name: {name}\ncount: {count}\nimage: {IMAGE}\nargs: [{script}]\nresources: {{cpu: 1m}}\n\
                 docker: {{network: none}}\nvolumes: {{pipe: {{path: {dir}, multi_writer: true}}}}\n\
                 mounts: [{{volume: pipe, to: {dir}}}]\n"
            ));
            let elapsed = time_to_last(start, &task.starts(count, TIMEOUT)?);
            let stopped = cluster.run(&["stop", &name]);
            if stopped.code != 0 {
                return Err(stopped.stderr.into());
            }
            cluster.wait_ended(TIMEOUT, &name);
            let baseline = start_directly(&docker, &task, &direct, count)?;
            row.add_with(elapsed.as_secs_f64() * 1e3, baseline.as_secs_f64() * 1e3);
        }
        rows.push(row);
    }
    report::print(&rows);
    Ok(())
}

/// Starts `count` containers in parallel, removes them again, and returns the time until the last one ran.
fn start_directly(docker: &DockerDaemon, task: &Task, config: &Value, count: usize) -> Result<Duration> {
    let start_one = || {
        let created = docker.call("POST /containers/create", config)?;
        let id = created["Id"].as_str().ok_or("Docker returned no container id")?.to_owned();
        docker.call(&format!("POST /containers/{id}/start"), &Value::Null).map(|_| id)
    };
    let start = Instant::now();
    let ids: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|_| scope.spawn(start_one)).collect();
        threads.into_iter().map(|thread| thread.join().expect("a Docker call does not panic")).collect()
    });
    let ids = ids.into_iter().collect::<Result<Vec<String>, String>>()?;
    let elapsed = time_to_last(start, &task.starts(count, TIMEOUT)?);
    for id in ids {
        docker.call(&format!("DELETE /containers/{id}?force=1"), &Value::Null)?;
    }
    Ok(elapsed)
}
