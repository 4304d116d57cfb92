use std::sync::atomic::Ordering::SeqCst;

use super::*;

/// A server that bootstraps late follows the leader that the others have elected, regardless of its id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_bootstrap_does_not_disrupt_the_leader() {
    let cluster = TestCluster::unbootstrapped().await;
    cluster.set_cut_off(3, true);
    cluster.servers[&1].handle.bootstrap(&cluster.members()).await.unwrap();
    cluster.add(1).await;
    let leader = cluster.leader().await;
    let term = cluster.servers[&leader].handle.metrics().term;
    cluster.servers[&3].handle.bootstrap(&cluster.members()).await.unwrap();
    cluster.set_cut_off(3, false);
    cluster.wait_for_total(1).await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.servers[&leader].handle.metrics().term, term);
}

/// A server that hears from the leader during its pre-vote does not start an election, even if delayed
/// responses grant it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_pre_vote_grant_does_not_depose_the_leader() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.wait_for_total(1).await;
    let leader = cluster.leader().await;
    let term = cluster.servers[&leader].handle.metrics().term;
    let [candidate, voter] = cluster.others(leader)[..] else {
        unreachable!("the cluster has three servers")
    };
    let is_silent = |id| cluster.servers[&id].handle.leadership().borrow().silent_since.is_some();
    cluster.network.link(voter, candidate).is_cut.store(true, SeqCst);
    cluster.network.link(candidate, voter).holds_responses.store(true, SeqCst);
    cluster.set_cut_off(leader, true);
    cluster
        .wait_for("both followers lose contact with the leader", |_| is_silent(candidate) && is_silent(voter))
        .await;

    cluster.network.link(leader, candidate).is_cut.store(false, SeqCst);
    cluster.wait_for("the candidate hears from the leader again", |_| !is_silent(candidate)).await;
    cluster.network.link(candidate, voter).holds_responses.store(false, SeqCst);
    // Wait longer than the vote timeout.
    sleep(TIMINGS.election_min).await;
    assert_eq!(
        cluster.servers[&candidate].handle.metrics().term,
        term,
        "no election was started; seen: {}",
        cluster.dump()
    );
    assert_eq!(cluster.leader().await, leader);
}

/// A leader that was replaced during a partition does not mistake responses about its successor for support
/// of itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_leader_does_not_resume_after_partition() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.wait_for_total(1).await;
    let old = cluster.leader().await;
    let is_cut_off = || cluster.servers[&old].handle.leadership().borrow().is_cut_off;
    cluster.set_cut_off(old, true);
    cluster.wait_for("the old leader detects the partition", |_| is_cut_off()).await;
    cluster.leader().await;
    // Let its pre-vote requests through, but stall its entries and heartbeats, whose rejections would reveal
    // the new term.
    for link in cluster.others(old).into_iter().map(|other| cluster.network.link(old, other)) {
        link.log_rate.store(1, SeqCst);
        link.heartbeat_rate.store(1, SeqCst);
        link.is_cut.store(false, SeqCst);
    }
    cluster.wait_for("the old leader gets responses", |_| !is_cut_off()).await;
    sleep(TIMINGS.heartbeat).await;
    assert!(!cluster.servers[&old].is_leader(), "seen: {}", cluster.dump());
}
