//! Deploys a 500 MB image to two nodes with `build`, and with `docker push` and `docker pull` through a registry.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::json;
use support::cluster::Cluster;
use support::docker::{DockerDaemon, Registry};
use support::process::anonymous_memory;

use crate::report::{self, Row};
use crate::{Options, Result};

const JOB: &str =
    "name: web\ntype: system\nupdate: {min_healthy_time: 100ms, max_parallel: 2}\ndocker: {network: none}\n";

struct Deployment {
    seconds: f64,
    sent_mb: f64,
    /// The largest growth of a daemon's memory.
    growth_mb: f64,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let (own, baseline) = (measure(options, false)?, measure(options, true)?);

    let mut rows = ["first deployment", "one-line change"]
        .map(|name| Row::new(format!("{name}, and through a registry"), "s"));
    for (round, (own, baseline)) in own.iter().zip(&baseline).enumerate() {
        rows[round.min(1)].add_with(own.seconds, baseline.seconds);
    }
    report::print(&rows);
    report::print(&[
        Row::of("sent at first".into(), "MB", &[own[0].sent_mb]),
        Row::of("sent for the change".into(), "MB", &[own[1].sent_mb]),
        Row::of("largest growth of a daemon's memory".into(), "MB", &[own[0].growth_mb]),
    ]);
    Ok(())
}

fn measure(options: &Options, uses_registry: bool) -> Result<Vec<Deployment>> {
    let laptop = DockerDaemon::start(&[]);
    let _netns = laptop.enter();
    let registry = Registry::start(&laptop, false);
    let network = Path::new("/proc/thread-self").canonicalize()?.join("ns/net");
    let nodes = [(); 2].map(|()| DockerDaemon::start_on_host(&network, Path::new("/etc")));

    let mut cluster = Cluster::start_with_long_timeout(0);
    for node in &nodes {
        cluster.add_agent_with(&["--docker-socket", &node.socket().to_string_lossy()]);
    }
    cluster.wait_for_nodes(nodes.len());

    // Programs and libraries compress like a real image.
    let dir = cluster.dir().join("app");
    let shell = |dir: &Path, script: &str| {
        let mut command = Command::new("sh");
        command
            .args(["-ec", script])
            .current_dir(dir)
            .env("DOCKER_HOST", format!("unix://{}", laptop.socket().display()));
        let output = command.output().expect("a shell");
        assert!(output.status.success(), "{script}: {output:?}");
    };
    let fill = format!("tar -c /usr/bin /usr/lib | head -c {}MB | split -b 100k -a 4", options.size(500));
    laptop.image_with("base:1", &json!({"Cmd": ["sleep", "100000"]}), |root| shell(root, &fill));
    shell(cluster.dir(), "mkdir app; printf 'FROM base:1\nCOPY page /\n' >app/Dockerfile");

    let mut deployments = Vec::new();
    for round in 0..=options.rounds {
        let image = format!("{}/web:{round}", registry.addr());
        let source = if uses_registry { format!("image: {image}") } else { "build: .".to_owned() };
        std::fs::write(dir.join("web.yml"), format!("{JOB}{source}"))?;
        shell(&dir, &format!("echo {round} >page; sync"));

        deployments.push(observe(&cluster, || {
            if uses_registry {
                shell(&dir, &format!("docker build --tag {image} .; docker push {image}"));
            }
            let output =
                cluster.run(&["run", "--docker-socket", &laptop.socket().to_string_lossy(), "app/web.yml"]);
            assert_eq!(output.code, 0, "{output:?}");
            output.stdout
        }));
        wait_for_copies(&cluster, usize::from(round) + 1)?;
    }
    Ok(deployments)
}

/// The copies of a pulled image are made in the background, and must not slow the next round down.
fn wait_for_copies(cluster: &Cluster, images: usize) -> Result<()> {
    crate::wait::until(Duration::from_secs(300), || {
        let files = (0..2)
            .flat_map(|node| cluster.agent_dir(node).join("images/default").read_dir())
            .flatten()
            .flatten();
        let copies = files.filter(|file| file.path().extension().is_some_and(|it| it == "json")).count();
        if copies == 2 * images { Ok(()) } else { Err(format!("{copies} copies exist").into()) }
    })
}

fn observe(cluster: &Cluster, deploy: impl FnOnce() -> String) -> Deployment {
    let pids = [cluster.server_pid(), cluster.agent_pid(0), cluster.agent_pid(1)];
    let memory = move || pids.map(|pid| anonymous_memory(pid).unwrap_or_default());
    let (running, ended) = std::sync::mpsc::sync_channel::<()>(0);
    let sampler = std::thread::spawn(move || {
        let (before, mut growth) = (memory(), 0);
        while ended.recv_timeout(Duration::from_millis(100)).is_err() {
            growth = memory()
                .iter()
                .zip(before)
                .map(|(now, before)| now.saturating_sub(before))
                .fold(growth, Ord::max);
        }
        growth as f64 / 1e6
    });

    let start = Instant::now();
    let output = deploy();
    let seconds = start.elapsed().as_secs_f64();
    running.send(()).expect("the sampler runs");

    let sent = output.split_once(" MB sent)").and_then(|(before, _)| before.rsplit('(').next()?.parse().ok());
    Deployment { seconds, sent_mb: sent.unwrap_or(f64::NAN), growth_mb: sampler.join().expect("no panic") }
}
