use serde_json::Value;
use support::cluster::{Cluster, live};

const JOBS: [(&str, u32); 6] = [("web", 3), ("api", 3), ("worker", 2), ("a", 1), ("b", 1), ("c", 1)];

fn service(name: &str, count: u32, script: &str) -> String {
    let settings = "update: {order: start_first}\nmigrate: {min_healthy_time: 1s, healthy_deadline: 20s}\nrestart: {on: never}";
    support::job::with(name, "service", count, script, settings)
}

/// Returns the number of copies on each node, lowest first.
fn counts(cluster: &Cluster) -> Vec<usize> {
    let statuses = JOBS.map(|(name, _)| cluster.status(name).expect("the job exists"));
    let on = |node| statuses.iter().flat_map(live).filter(|alloc| alloc["node_name"] == node).count();
    let mut counts = Vec::from(["n0", "n1", "n2"].map(on));
    counts.sort_unstable();
    counts
}

fn succeed(cluster: &Cluster, args: &[&str]) -> String {
    let output = cluster.run(args);
    assert_eq!(output.code, 0, "{args:?}: {output:?}");
    output.stdout
}

#[test]
fn rebalance_spreads_the_copies_after_two_nodes_were_rebooted() {
    let mut cluster = Cluster::start(3);
    for (name, count) in JOBS {
        cluster.submit(&service(name, count, "exec sleep 100000"));
    }
    for (name, count) in JOBS {
        cluster.wait_job(name, "all are healthy", |status| status["healthy"] == count);
    }
    assert_eq!(counts(&cluster), [3, 4, 4], "the default placement spreads different jobs");
    assert_eq!(succeed(&cluster, &["rebalance"]), "nothing to move\n");

    for (number, node) in [(1, "n1"), (2, "n2")] {
        succeed(&cluster, &["node", "drain", node]);
        cluster.kill_node(number);
        cluster.start_agent(number);
    }
    cluster.wait_for_nodes(3);
    for node in ["n1", "n2"] {
        succeed(&cluster, &["node", "uncordon", node]);
    }
    for args in [&["status"][..], &["status", "web"], &["status", "--json"], &["status", "web", "--json"]] {
        let shown = cluster.run(args);
        assert!(format!("{shown:?}").contains("all 3 copies of web run on node n0"), "{shown:?}");
    }
    assert!(
        succeed(&cluster, &["rebalance", "--dry-run"])
            .ends_with("7 allocations would move; nothing was changed\n")
    );
    assert_eq!(succeed(&cluster, &["rebalance", "--namespace", "other"]), "nothing to move\n");
    assert_eq!((cluster.run(&["rebalance", "wbe"]).code, counts(&cluster)), (3, vec![0, 0, 11]));

    assert!(succeed(&cluster, &["rebalance", "--detach"]).contains("moving 7 allocations"));
    let result: Value = serde_json::from_str(&succeed(&cluster, &["rebalance", "--json"])).expect("JSON");
    assert!(result["moves"].as_array().expect("a list").iter().all(|it| it["status"] == "done"), "{result}");
    assert_eq!(counts(&cluster), [3, 4, 4]);
    assert_eq!(succeed(&cluster, &["rebalance"]), "nothing to move\n");
    assert!(!format!("{:?}", cluster.run(&["status"])).contains("copies of"));
    assert_eq!(succeed(&cluster, &["audit"]).matches("job rebalance").count(), 1);
}

#[test]
fn failed_move_keeps_the_old_copy_and_exits_with_1() {
    let cluster = Cluster::start(2);
    let broken = cluster.dir().join("broken");
    succeed(&cluster, &["node", "cordon", "n1"]);
    cluster.submit(&service("web", 2, &format!("test -e {} && exit 3; exec sleep 100000", broken.display())));
    let before = cluster.wait_job("web", "all are healthy", |status| status["healthy"] == 2);
    succeed(&cluster, &["node", "uncordon", "n1"]);

    let token = succeed(&cluster, &["token", "create", "ci", "--role", "deployer", "--scope", "default/api"]);
    let scoped = |args: &[&str]| {
        let output =
            cluster.command(args).env("MINIJOB_TOKEN", token.trim()).output().expect("the program runs");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    assert_eq!(scoped(&["rebalance"]), (Some(0), "nothing to move\n".to_owned()));
    assert_eq!(scoped(&["rebalance", "web"]).0, Some(5));

    std::fs::write(&broken, "").expect("writable");
    let failed = cluster.run(&["rebalance", "web"]);
    assert!(failed.code == 1 && failed.stdout.contains("the old allocation keeps running"), "{failed:?}");
    let after = cluster.status("web").expect("the job exists");
    assert_eq!(support::cluster::pids(&after), support::cluster::pids(&before));

    std::fs::remove_file(&broken).expect("removable");
    assert!(succeed(&cluster, &["rebalance", "web"]).ends_with("healthy on n1\nmoved 1 allocation\n"));
}
