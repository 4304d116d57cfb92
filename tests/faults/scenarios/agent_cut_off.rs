use faults::cluster::Cluster;

/// A partition cuts off one agent while its tasks keep running. Its allocations are rescheduled, and no
/// duplicates remain after the network heals. A one-way partition has the same result.
fn assert_rescheduled_without_duplicates(cut: impl Fn(&mut Cluster, usize, usize)) {
    // Host 2 has no server, so only its agent is cut off.
    let mut cluster = Cluster::new(3, 1);
    cluster.bootstrap();
    cluster.serve("web", 3);
    let before = cluster.task_pids();
    cut(&mut cluster, 2, 0);
    cluster.wait_settled_elsewhere("web", &[0, 1], 3);
    let kept = cluster.hosts[2].local_pids(&before);
    assert_eq!(kept.len(), 1, "the partitioned task keeps running");
    cluster.heal();
    cluster.wait_for_nodes(3);
    cluster.wait_settled("web", &[0, 1, 2], 3);
    let after = cluster.task_pids();
    let same = before.iter().filter(|pid| after.contains(pid)).count();
    assert!(same >= 2, "tasks on the other hosts must not restart: {before:?} {after:?}");
    assert_eq!(cluster.elections(), 0, "a single server needs no election");
}

#[test]
fn partitioned_agent_is_replaced_without_duplicates() {
    assert_rescheduled_without_duplicates(Cluster::cut);
}

#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn agent_that_cannot_send_is_replaced_without_duplicates() {
    assert_rescheduled_without_duplicates(Cluster::cut_one_way);
}

#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn agent_that_cannot_receive_is_replaced_without_duplicates() {
    assert_rescheduled_without_duplicates(|cluster, agent, server| cluster.cut_one_way(server, agent));
}
