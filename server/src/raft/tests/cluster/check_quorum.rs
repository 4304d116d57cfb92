use super::*;
use crate::raft::ReadError;

/// How long a leader may hear nobody before it says so: the longest silence before others stand, two heartbeats, and whoever else is on this
/// machine. Far less than a proposal waits for its outcome.
const SOON: Duration = Duration::from_millis(2500);

/// Promise: a leader that no majority hears lets go of whoever waits with it, at once. What it says is true whatever follows: refused is never
/// applied, acknowledged always, and the rest is called unknown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_no_majority_answers_keeps_nobody_waiting() {
    let cluster = TestCluster::formed().await;
    let old = cluster.leader().await;
    let mut writers = Vec::new();
    for number in 0..60u32 {
        if number == 20 {
            cluster.set_cut_off(old, true);
        }
        let handle = cluster.servers[&old].handle.clone();
        writers.push(tokio::spawn(async move {
            let asked_at = Instant::now();
            let answer = handle.propose(add(1 << number)).await;
            (answer, asked_at.elapsed())
        }));
        sleep(Duration::from_millis(20)).await;
    }
    let (mut acknowledged, mut refused, mut unknown) = (0, 0, 0);
    for (number, writer) in writers.into_iter().enumerate() {
        let (answer, took) = writer.await.unwrap();
        assert!(took < SOON, "{number}: {answer:?} after {took:?}");
        match answer {
            Ok(_) => acknowledged |= 1 << number,
            Err(ProposeError::Unknown) => unknown |= 1 << number,
            Err(ProposeError::NotLeader { addr: None }) => refused |= 1 << number,
            Err(error) => panic!("{number}: {error:?}"),
        }
    }
    assert!(acknowledged != 0 && unknown != 0 && refused != 0, "{acknowledged:b} {unknown:b} {refused:b}");
    assert!(!cluster.servers[&old].leads(), "it knows that another one may lead; seen: {}", cluster.seen());
    let asked_at = Instant::now();
    assert_eq!(cluster.servers[&old].handle.read_index().await, Err(ReadError::NotLeader { addr: None }));
    assert!(asked_at.elapsed() < TIMINGS.heartbeat, "nobody asks in vain");

    let last = 1 << 60;
    cluster
        .wait_for("the others have elected one", |cluster| {
            cluster.others(old).iter().any(|id| cluster.servers[id].leads())
        })
        .await;
    cluster.set_cut_off(old, false);
    cluster.add(last).await;
    cluster
        .wait_for("all have the last write", |cluster| {
            cluster.servers.values().all(|one| one.sum().total >= last)
        })
        .await;
    let total = cluster.servers[&old].sum().total;
    cluster.all_have(total).await;
    assert_eq!(total & acknowledged, acknowledged, "{total:b}");
    assert_eq!(total & refused, 0, "{total:b}");
}

/// Promise: where nobody could take its place, a leader that was alone for a while leads again as soon as it is heard, or another one does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_that_do_not_hear_each_other_have_no_leader_until_they_do() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.all_have(1).await;
    (1..=3).for_each(|id| cluster.set_cut_off(id, true));
    cluster
        .wait_for("nobody leads, as far as anybody knows", |cluster| {
            cluster.servers.values().all(|server| {
                let now = server.handle.leadership().borrow().clone();
                !now.leading && now.leader.is_none() && now.is_cut_off
            })
        })
        .await;
    let (server, asked_at) = (&cluster.servers[&1].handle, Instant::now());
    assert_eq!(server.propose(add(2)).await, Err(ProposeError::NotLeader { addr: None }));
    assert!(asked_at.elapsed() < TIMINGS.heartbeat, "{:?}", asked_at.elapsed());
    (1..=3).for_each(|id| cluster.set_cut_off(id, false));
    // The old one may be confirmed by one of the others while the third stands already.
    cluster
        .wait_for("all hear the same leader", |cluster| {
            let leader_of = |id| cluster.servers[&id].handle.leadership().borrow().leader.clone();
            leader_of(1)
                .is_some_and(|leader| [2, 3].iter().all(|id| leader_of(*id).as_ref() == Some(&leader)))
        })
        .await;
    cluster.add(4).await;
    cluster.all_have(5).await;
}

/// Promise: a leader that has given itself up, and is answered again before it asks anybody, leads on: the others hear it and elect nobody.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_answered_again_leads_again() {
    let cluster = TestCluster::formed().await;
    let leader = cluster.leader().await;
    let handle = &cluster.servers[&leader].handle;
    for _ in 0..20 {
        handle.lose_followers(TIMINGS.election_min);
        cluster.wait_for("it leads again", |cluster| cluster.servers[&leader].leads()).await;
        sleep(TIMINGS.heartbeat / 3).await;
    }
    cluster.add(1).await;
}
