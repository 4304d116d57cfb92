use std::time::Duration;

use faults::cluster::Cluster;
use faults::services::jobs::SMALL;

/// After a reboot, an agent starts no tasks until the servers have sent its full set of allocations. The
/// allocations in its local state may have been rescheduled in the meantime.
#[test]
fn rebooted_agent_starts_nothing_before_contacting_servers() {
    let mut cluster = Cluster::new(3, 1);
    cluster.bootstrap();
    cluster.serve("web", 3);
    cluster.kill_host(2);
    cluster.wait_settled_elsewhere("web", &[0, 1], 3);
    cluster.cut(2, 0);
    cluster.power_on(2);
    cluster.start_agent(2);
    std::thread::sleep(Duration::from_secs(8));
    let (here, tasks) = (cluster.hosts[2].netns.pids(), cluster.task_pids());
    assert!(!here.is_empty(), "the agent is running");
    assert_eq!(
        cluster.hosts[2].local_pids(&tasks),
        [0u32; 0],
        "the agent must not start tasks without a server"
    );
    cluster.heal();
    cluster.wait_for_nodes(3);
    cluster.wait_settled("web", &[0, 1, 2], 3);
    assert_eq!(
        cluster.hosts[2].local_pids(&cluster.task_pids()),
        [0u32; 0],
        "rescheduled allocations must not move back"
    );
}

#[test]
fn name_of_a_job_means_the_replacement_of_its_lost_allocation() {
    let mut cluster = Cluster::new(2, 1);
    cluster.bootstrap();
    cluster.run_ok(&["node", "cordon", "n0"]);
    cluster.deploy(&[format!("name: web\ncommand: sleep\nargs: [1000]\n{SMALL}")]);
    cluster.run_ok(&["node", "uncordon", "n0"]);

    cluster.kill_host(1);
    cluster.wait_output(&["exec", "web", "--", "sh", "-c", "echo on $MINIJOB_NODE_NAME."], &["on n0."]);
}

/// The fourth reboot in a row delays the start by 30 seconds.
#[test]
fn task_that_waits_after_a_reboot_is_not_shown_as_healthy() {
    let mut cluster = Cluster::new(2, 1);
    cluster.bootstrap();
    cluster.run_ok(&["operator", "settings", "set", "node_timeout=2m"]);
    cluster.deploy(&[format!("name: web\ncommand: sleep\nargs: [1000]\nnode: n1\n{SMALL}")]);

    for attempt in 1..=4 {
        cluster.wait_job("web", "the task runs", |status| {
            let task = &status["allocs"][0]["tasks"][0];
            task["attempt"] == attempt && task["phase"] == "running"
        });
        cluster.kill_host(1);
        cluster.power_on(1);
        cluster.start_agent(1);
    }

    cluster.wait_job("web", "the task waits", |status| {
        let alloc = &status["allocs"][0];
        alloc["tasks"][0]["phase"] == "waiting" && alloc["healthy"] == false
    });
}
