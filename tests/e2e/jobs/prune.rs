use support::cluster::Cluster;
use support::job;

/// `run --prune DIR` stops and reports jobs whose files were removed from the directory. Other jobs are
/// unaffected.
#[test]
fn prune_stops_jobs_removed_from_directory() {
    let cluster = Cluster::start(1);
    let dir = cluster.dir().join("jobs");
    std::fs::create_dir(&dir).expect("a directory");
    for name in ["stays", "goes"] {
        let text = job::shell(name, 1, "exec sleep 1000");
        std::fs::write(dir.join(format!("{name}.yml")), text).expect("written");
    }
    cluster.submit(&job::shell("alone", 1, "exec sleep 1000"));
    let first = cluster.run(&["run", "--prune", "--detach", "jobs"]);
    assert_eq!(first.code, 0, "{first:?}");
    std::fs::remove_file(dir.join("goes.yml")).expect("removed");
    let second = cluster.run(&["run", "--prune", "--detach", "jobs"]);
    assert_eq!(second.code, 0, "{second:?}");
    assert!(second.stdout.contains("goes: stopping, no longer defined in the directory"), "{second:?}");
    cluster.wait_job("goes", "the job is stopped", |status| status["health"] == "stopped");
    for name in ["stays", "alone"] {
        cluster.wait_job(name, "the task keeps running", |status| status["healthy"] == 1);
    }
}
