use std::sync::atomic::Ordering::SeqCst;

use super::*;

/// A server whose missing entries were purged receives a snapshot in chunks. The transfer resumes after a
/// broken connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_transfer_resumes_after_broken_connection() {
    const PADDING: usize = 4 << 20;
    let mut cluster = TestCluster::unbootstrapped().await;
    for id in 1..=3 {
        cluster.kill(id);
    }
    cluster.padding = PADDING;
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.servers[&1].handle.bootstrap(&cluster.members()).await.unwrap();
    cluster.add(1).await;
    cluster.wait_for_total(1).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    cluster.kill(follower);
    for _ in 0..2 {
        for _ in 0..30 {
            cluster.add(1).await;
        }
        cluster.servers[&leader].handle.snapshot_now().await.unwrap();
    }
    cluster
        .wait_for("the log is purged", |cluster| cluster.servers[&leader].handle.metrics().purged > Some(20))
        .await;
    cluster.add(1).await;
    let link = cluster.network.link(leader, follower);
    link.breaks_at.store(3 << 20, SeqCst);
    cluster.start(follower).await;
    cluster.wait_for_total(62).await;
    assert_eq!(link.breaks_at.load(SeqCst), u64::MAX, "the connection broke");
    let sent = link.snapshot_bytes.load(SeqCst);
    assert!(
        sent < PADDING as u64 + (2 << 20),
        "{sent} bytes were sent, so the transfer restarted instead of resuming"
    );
    cluster
        .wait_for("the follower has the snapshot", |cluster| {
            cluster.servers[&follower].handle.metrics().snapshot > Some(20)
        })
        .await;
    assert_eq!(cluster.leader().await, leader, "the leader did not change");

    // The received snapshot survives a restart.
    cluster.kill(follower);
    cluster.start(follower).await;
    cluster.add(1).await;
    cluster.wait_for_total(63).await;
}

/// A write that takes longer than a heartbeat interval to send is replicated without causing an election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_write_goes_over_a_slow_link() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.wait_for_total(1).await;
    let leader = cluster.leader().await;
    let term = cluster.servers[&leader].handle.metrics().term;
    for other in cluster.others(leader) {
        cluster.network.link(leader, other).log_rate.store(300 << 10, SeqCst);
    }
    let mut large = add(2).to_vec();
    large.resize(200 << 10, 0);
    let handle = &cluster.servers[&leader].handle;
    let large = || handle.propose(large.clone().into());
    let (one, other) = tokio::join!(large(), large());
    let mut totals = [one.unwrap().unwrap(), other.unwrap().unwrap()];
    totals.sort_unstable();
    assert_eq!(totals, [3, 5]);
    cluster.wait_for_total(5).await;
    assert_eq!(cluster.servers[&leader].handle.metrics().term, term);
}

/// A cluster grows from one server to three and shrinks to two while accepting writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_and_shrinks() {
    let mut cluster = TestCluster::unbootstrapped().await;
    cluster.kill(1);
    let listener = cluster.listen(1).await;
    // Use a new directory, because only the first start bootstraps a cluster.
    cluster.dirs.insert(1, tempfile::tempdir().unwrap());
    cluster.start_with(1, listener, Bootstrap::SingleServer).await;
    cluster.add(1).await;
    let first = cluster.servers[&1].handle.clone();
    for id in [2, 3] {
        first.add_learner(&cluster.member(id)).await.unwrap();
    }
    cluster.wait_for_total(1).await;
    assert_eq!(first.members().iter().filter(|status| status.is_voter).count(), 1, "learners do not vote");
    first.promote(&[2, 3]).await.unwrap();
    first.promote(&[2, 3]).await.unwrap();
    cluster.add(2).await;
    cluster.wait_for_total(3).await;
    assert!(first.members().iter().all(|status| status.is_voter));
    assert!(first.members().iter().all(|status| status.member.id == 1 || status.matched.is_some()));

    first.remove(3).await.unwrap();
    first.remove(3).await.unwrap();
    cluster.kill(3);
    cluster.add(4).await;
    assert_eq!(first.members().len(), 2);
    cluster.wait_for_total(7).await;
    cluster.kill(2);
    assert_eq!(first.propose(add(1)).await, Err(ProposeError::Unknown), "one of two servers is not a quorum");
    cluster.start(2).await;
    cluster.wait_for_total(8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_proposed_during_a_slow_append_survives_the_leader() {
    let mut cluster = TestCluster::formed().await;
    let leader = cluster.leader().await;
    let end_of_log = |cluster: &TestCluster| cluster.servers[&leader].handle.metrics().last_log;
    let replicated = |cluster: &TestCluster| {
        cluster.servers[&leader].handle.members().iter().all(|status| status.matched == end_of_log(cluster))
    };
    cluster.wait_for("the log is replicated", replicated).await;
    for other in cluster.others(leader) {
        cluster.network.link(leader, other).log_rate.store(300 << 10, SeqCst);
    }
    let mut large = add(1).to_vec();
    large.resize(200 << 10, 0);
    let (handle, end) = (&cluster.servers[&leader].handle, end_of_log(&cluster));
    let small = async {
        cluster.wait_for("the large entry is in the log", |cluster| end_of_log(cluster) > end).await;
        handle.propose(add(2)).await
    };
    let (large, small) = tokio::join!(handle.propose(large.into()), small);
    assert_eq!((large.unwrap().unwrap(), small.unwrap().unwrap()), (1, 3));
    cluster.set_cut_off(leader, true);
    cluster.kill(leader);
    cluster.wait_for_total(3).await;
}
