use std::time::Duration;

use serde_json::Value;
use support::cluster::{Cluster, live};
use support::wait::{DEFAULT_TIMEOUT, until};

fn job(name: &str, count: u32, cpu: &str, priority: u8) -> String {
    format!(
        "name: {name}\ncount: {count}\npriority: {priority}\ncommand: /bin/sleep\nargs: ['100000']\n\
         resources: {{cpu: {cpu}, memory: 1MiB, memory_limit: none}}\n"
    )
}

/// Starts a cluster with one agent per entry, each with that many cores.
fn cluster_with_cores(cores: &[u32]) -> Cluster {
    let mut cluster = Cluster::start(0);
    for cores in cores {
        cluster.add_agent_with(&[&format!("--capacity=cpu={cores},memory=64GiB")]);
    }
    cluster.wait_for_nodes(cores.len());
    cluster
}

/// Returns the used and total CPU of each node, in millicores.
fn cpu_usage(cluster: &Cluster) -> Vec<(u64, u64)> {
    let nodes = cluster.http("/v1/nodes").expect("nodes");
    let usage = |node: &Value| {
        let cpu = |key: &str| node[key]["cpu_millis"].as_u64().expect("a number");
        (cpu("used"), cpu("capacity"))
    };
    nodes["items"].as_array().expect("a list").iter().map(usage).collect()
}

/// 2,000 allocations compete for capacity that fits 400. No node is overcommitted, all capacity is used, and
/// the rest are counted as waiting.
#[test]
fn concurrent_placements_fill_nodes_without_overcommit() {
    const JOBS: u64 = 20;
    let cluster = cluster_with_cores(&[2, 2]);
    let files: Vec<String> = (0..JOBS).map(|number| job(&format!("race{number}"), 100, "10m", 50)).collect();
    std::thread::scope(|scope| {
        for file in &files {
            scope.spawn(|| assert_eq!(cluster.submit(file).code, 0));
        }
    });
    let count = |key: &str| -> Result<u64, String> {
        let jobs = cluster.http("/v1/jobs")?;
        Ok(jobs["items"].as_array().ok_or("no list")?.iter().filter_map(|job| job[key].as_u64()).sum())
    };
    until(DEFAULT_TIMEOUT * 4, "400 allocations are running", || {
        for (used, capacity) in cpu_usage(&cluster) {
            assert!(used <= capacity, "node is overcommitted: {used}m of {capacity}m");
        }
        match count("running")? {
            400 => Ok(()),
            other => Err(format!("{other} running")),
        }
    });
    assert_eq!(cpu_usage(&cluster), [(2000, 2000); 2]);
    let waiting = |number: u64| -> u64 {
        let status = cluster.status(&format!("race{number}")).expect("known");
        let group = &status["groups"][format!("race{number}")];
        assert_eq!(group["waiting"]["count"].as_u64().unwrap_or(0) + live(&status).count() as u64, 100);
        group["waiting"]["count"].as_u64().unwrap_or(0)
    };
    assert_eq!((0..JOBS).map(waiting).sum::<u64>(), 1600);
}

/// Ten unplaceable jobs do not delay another job. Each produces one event and no further writes.
#[test]
fn unplaceable_jobs_do_not_delay_others() {
    let cluster = cluster_with_cores(&[4]);
    for number in 0..10 {
        cluster.submit(&job(&format!("never{number}"), 3, "1000", 100));
    }
    cluster.wait_job("never9", "the last job is waiting", |status| status["health"] == "waiting");
    let start = std::time::Instant::now();
    cluster.submit(&job("web", 1, "100m", 1));
    cluster.wait_job("web", "the job is running", |status| status["running"] == 1);
    assert!(start.elapsed() < DEFAULT_TIMEOUT, "{:?}", start.elapsed());
    cluster.wait_job("web", "the job is healthy", |status| status["health"] == "healthy");
    let revision = |cluster: &Cluster| cluster.status("web").expect("job status")["revision"].as_u64();

    // The health of `web` and the end of its deployment are written once each, at times that depend on the host's load.
    // The quiet period is longer than the scheduler's longest backoff, so a job that writes on each retry prevents it.
    let quiet_period = Duration::from_secs(6);
    until(DEFAULT_TIMEOUT, "blocked jobs cause no writes", || {
        let before = revision(&cluster);
        std::thread::sleep(quiet_period);
        if revision(&cluster) == before { Ok(()) } else { Err("the revision changed".to_owned()) }
    });

    let events = cluster.run(&["events", "--json"]).stdout;
    assert_eq!(events.matches("\"unplaceable\"").count(), 10, "{events}");
}

/// With preemption enabled, a high-priority job replaces low-priority allocations. They report the reason and
/// return when capacity is free.
#[test]
fn high_priority_job_preempts_when_enabled() {
    let cluster = cluster_with_cores(&[4]);
    cluster.submit(&job("report", 4, "1", 10));
    cluster.wait_job("report", "the job is healthy", |status| status["healthy"] == 4);
    cluster.submit(&job("urgent", 2, "1", 90));
    cluster.wait_job("urgent", "the job is waiting", |status| status["health"] == "waiting");
    let set = cluster.run(&["operator", "settings", "set", "preemption=true"]);
    assert_eq!(set.code, 0, "{set:?}");
    cluster.wait_job("urgent", "the job is healthy", |status| status["healthy"] == 2);
    let report = cluster.wait_job("report", "two allocations are waiting", |status| {
        status["running"] == 2 && status["groups"]["report"]["waiting"]["count"] == 2
    });
    let preempted = |alloc: &&Value| alloc["stop_reason"] == "preempted";
    let gone = report["allocs"].as_array().expect("a list").iter().filter(preempted).count();
    assert_eq!(gone, 2, "{report}");
    let reason = cluster.run(&["why", "report"]).stdout;
    assert!(reason.contains("preempted by a higher-priority job"), "{reason}");
    assert_eq!(cluster.run(&["stop", "urgent"]).code, 0);
    cluster.wait_job("report", "all allocations are healthy again", |status| status["healthy"] == 4);
}
