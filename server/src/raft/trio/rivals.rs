use std::sync::atomic::Ordering::SeqCst;

use super::*;

/// Promise: the last of those that make a cluster follows whom the others have elected meanwhile, whatever its id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_comes_late_disturbs_nobody() {
    let trio = Trio::waiting().await;
    trio.set_cut_off(3, true);
    trio.servers[&1].handle.bootstrap(&trio.members()).await.unwrap();
    trio.add(1).await;
    let leader = trio.leader().await;
    let term = trio.servers[&leader].handle.metrics().term;
    trio.servers[&3].handle.bootstrap(&trio.members()).await.unwrap();
    trio.set_cut_off(3, false);
    trio.all_have(1).await;
    assert_eq!(trio.leader().await, leader);
    assert_eq!(trio.servers[&leader].handle.metrics().term, term);
}

/// Promise: a server that hears a leader while it asks for votes does not stand, whatever the answers say that were on their way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_that_comes_late_deposes_nobody() {
    let trio = Trio::formed().await;
    trio.add(1).await;
    trio.all_have(1).await;
    let leader = trio.leader().await;
    let term = trio.servers[&leader].handle.metrics().term;
    let [asks, grants] = trio.others(leader)[..] else { unreachable!("they are three") };
    let is_silent = |id| trio.servers[&id].handle.leadership().borrow().silent_since.is_some();
    trio.lines.line(grants, asks).is_cut.store(true, SeqCst);
    trio.lines.line(asks, grants).holds_answers.store(true, SeqCst);
    trio.set_cut_off(leader, true);
    trio.wait_for("both miss the leader", |_| is_silent(asks) && is_silent(grants)).await;

    trio.lines.line(leader, asks).is_cut.store(false, SeqCst);
    trio.wait_for("one hears it again", |_| !is_silent(asks)).await;
    trio.lines.line(asks, grants).holds_answers.store(false, SeqCst);
    // Longer than any answer is waited for.
    sleep(TIMINGS.election_min).await;
    assert_eq!(trio.servers[&asks].handle.metrics().term, term, "it has not stood; seen: {}", trio.seen());
    assert_eq!(trio.leader().await, leader);
}

/// Promise: a leader that was replaced while it was cut off does not take what it hears of its successor for news of itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_replaced_does_not_lead_again_when_it_is_answered() {
    let trio = Trio::formed().await;
    trio.add(1).await;
    trio.all_have(1).await;
    let old = trio.leader().await;
    let is_cut_off = || trio.servers[&old].handle.leadership().borrow().is_cut_off;
    trio.set_cut_off(old, true);
    trio.wait_for("it knows that it is alone", |_| is_cut_off()).await;
    trio.leader().await;
    // Its questions arrive; its log, whose refusal would tell it of the new term, does not.
    for line in trio.others(old).into_iter().map(|other| trio.lines.line(old, other)) {
        line.log_rate.store(1, SeqCst);
        line.is_cut.store(false, SeqCst);
    }
    trio.wait_for("it is answered", |_| !is_cut_off()).await;
    sleep(TIMINGS.heartbeat).await;
    assert!(!trio.servers[&old].leads(), "seen: {}", trio.seen());
}
