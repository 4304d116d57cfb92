use super::*;
use crate::raft::ReadError;

/// How long a leader may hear nobody before it says so: the longest silence before others stand, two heartbeats, and whoever else is on this
/// machine. Far less than a proposal waits for its outcome.
const SOON: Duration = Duration::from_millis(2500);

/// Promise: a leader that no majority hears lets go of whoever waits with it, at once. What it says is true whatever follows: refused is never
/// applied, acknowledged always, and the rest is called unknown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_no_majority_answers_keeps_nobody_waiting() {
    let trio = Trio::formed().await;
    let old = trio.leader().await;
    let mut writers = Vec::new();
    for number in 0..60u32 {
        if number == 20 {
            trio.set_cut_off(old, true);
        }
        let handle = trio.servers[&old].handle.clone();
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
    assert!(!trio.servers[&old].leads(), "it knows that another one may lead; seen: {}", trio.seen());
    let asked_at = Instant::now();
    assert_eq!(trio.servers[&old].handle.read_index().await, Err(ReadError::NotLeader { addr: None }));
    assert!(asked_at.elapsed() < TIMINGS.heartbeat, "nobody asks in vain");

    let last = 1 << 60;
    trio.wait_for("the others have elected one", |trio| {
        trio.others(old).iter().any(|id| trio.servers[id].leads())
    })
    .await;
    trio.set_cut_off(old, false);
    trio.add(last).await;
    trio.wait_for("all have the last write", |trio| trio.servers.values().all(|one| one.sum().total >= last))
        .await;
    let total = trio.servers[&old].sum().total;
    trio.all_have(total).await;
    assert_eq!(total & acknowledged, acknowledged, "{total:b}");
    assert_eq!(total & refused, 0, "{total:b}");
}

/// Promise: where nobody could take its place, a leader that was alone for a while leads again as soon as it is heard, or another one does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_that_do_not_hear_each_other_have_no_leader_until_they_do() {
    let trio = Trio::formed().await;
    trio.add(1).await;
    trio.all_have(1).await;
    (1..=3).for_each(|id| trio.set_cut_off(id, true));
    trio.wait_for("nobody leads, as far as anybody knows", |trio| {
        trio.servers.values().all(|server| {
            let now = server.handle.leadership().borrow().clone();
            !now.leading && now.leader.is_none() && now.is_cut_off
        })
    })
    .await;
    let (server, asked_at) = (&trio.servers[&1].handle, Instant::now());
    assert_eq!(server.propose(add(2)).await, Err(ProposeError::NotLeader { addr: None }));
    assert!(asked_at.elapsed() < TIMINGS.heartbeat, "{:?}", asked_at.elapsed());
    (1..=3).for_each(|id| trio.set_cut_off(id, false));
    // The old one may be confirmed by one of the others while the third stands already.
    trio.wait_for("all hear the same leader", |trio| {
        let leader_of = |id| trio.servers[&id].handle.leadership().borrow().leader.clone();
        leader_of(1).is_some_and(|leader| [2, 3].iter().all(|id| leader_of(*id).as_ref() == Some(&leader)))
    })
    .await;
    trio.add(4).await;
    trio.all_have(5).await;
}

/// Promise: a leader that has given itself up, and is answered again before it asks anybody, leads on: the others hear it and elect nobody.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_answered_again_leads_again() {
    let trio = Trio::formed().await;
    let leader = trio.leader().await;
    let handle = &trio.servers[&leader].handle;
    for _ in 0..20 {
        handle.lose_followers(TIMINGS.election_min);
        trio.wait_for("it leads again", |trio| trio.servers[&leader].leads()).await;
        sleep(TIMINGS.heartbeat / 3).await;
    }
    trio.add(1).await;
}
