use std::sync::atomic::Ordering::SeqCst;

use super::*;

/// Promise: the last of those that make a cluster follows whom the others have elected meanwhile, whatever its id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_comes_late_disturbs_nobody() {
    let cluster = TestCluster::waiting().await;
    cluster.set_cut_off(3, true);
    cluster.servers[&1].handle.bootstrap(&cluster.members()).await.unwrap();
    cluster.add(1).await;
    let leader = cluster.leader().await;
    let term = cluster.servers[&leader].handle.metrics().term;
    cluster.servers[&3].handle.bootstrap(&cluster.members()).await.unwrap();
    cluster.set_cut_off(3, false);
    cluster.all_have(1).await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.servers[&leader].handle.metrics().term, term);
}

/// Promise: a server that hears a leader while it asks for votes does not stand, whatever the answers say that were on their way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_that_comes_late_deposes_nobody() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.all_have(1).await;
    let leader = cluster.leader().await;
    let term = cluster.servers[&leader].handle.metrics().term;
    let [asks, grants] = cluster.others(leader)[..] else { unreachable!("they are three") };
    let is_silent = |id| cluster.servers[&id].handle.leadership().borrow().silent_since.is_some();
    cluster.lines.line(grants, asks).is_cut.store(true, SeqCst);
    cluster.lines.line(asks, grants).holds_answers.store(true, SeqCst);
    cluster.set_cut_off(leader, true);
    cluster.wait_for("both miss the leader", |_| is_silent(asks) && is_silent(grants)).await;

    cluster.lines.line(leader, asks).is_cut.store(false, SeqCst);
    cluster.wait_for("one hears it again", |_| !is_silent(asks)).await;
    cluster.lines.line(asks, grants).holds_answers.store(false, SeqCst);
    // Longer than any answer is waited for.
    sleep(TIMINGS.election_min).await;
    assert_eq!(
        cluster.servers[&asks].handle.metrics().term,
        term,
        "it has not stood; seen: {}",
        cluster.seen()
    );
    assert_eq!(cluster.leader().await, leader);
}

/// Promise: a leader that was replaced while it was cut off does not take what it hears of its successor for news of itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_replaced_does_not_lead_again_when_it_is_answered() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.all_have(1).await;
    let old = cluster.leader().await;
    let is_cut_off = || cluster.servers[&old].handle.leadership().borrow().is_cut_off;
    cluster.set_cut_off(old, true);
    cluster.wait_for("it knows that it is alone", |_| is_cut_off()).await;
    cluster.leader().await;
    // Its questions arrive; its log, whose refusal would tell it of the new term, does not.
    for line in cluster.others(old).into_iter().map(|other| cluster.lines.line(old, other)) {
        line.log_rate.store(1, SeqCst);
        line.is_cut.store(false, SeqCst);
    }
    cluster.wait_for("it is answered", |_| !is_cut_off()).await;
    sleep(TIMINGS.heartbeat).await;
    assert!(!cluster.servers[&old].leads(), "seen: {}", cluster.seen());
}
