use std::sync::atomic::Ordering::SeqCst;

use super::*;
use crate::raft::ReadError;

/// Upper bound for a leader to notice that it has lost its quorum: the election timeout, two heartbeats, and
/// slack for a busy host. Far below the proposal timeout.
const STEP_DOWN_LIMIT: Duration = Duration::from_millis(2500);

/// A leader without a quorum fails its pending proposals promptly. Rejected writes are never applied,
/// acknowledged writes always are, and the others are reported as unknown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_quorum_fails_proposals_promptly() {
    let cluster = TestCluster::formed().await;
    let old = cluster.leader().await;
    let mut writers = Vec::new();
    for number in 0..60u32 {
        if number == 20 {
            cluster.set_cut_off(old, true);
        }
        let handle = cluster.servers[&old].handle.clone();
        writers.push(tokio::spawn(async move {
            let started = Instant::now();
            let response = handle.propose(add(1 << number)).await;
            (response, started.elapsed())
        }));
        sleep(Duration::from_millis(20)).await;
    }
    let (mut acknowledged, mut rejected, mut unknown) = (0, 0, 0);
    for (number, writer) in writers.into_iter().enumerate() {
        let (response, took) = writer.await.unwrap();
        assert!(took < STEP_DOWN_LIMIT, "{number}: {response:?} after {took:?}");
        match response {
            Ok(_) => acknowledged |= 1 << number,
            Err(ProposeError::Unknown) => unknown |= 1 << number,
            Err(ProposeError::NotLeader { addr: None }) => rejected |= 1 << number,
            Err(error) => panic!("{number}: {error:?}"),
        }
    }
    assert!(acknowledged != 0 && unknown != 0 && rejected != 0, "{acknowledged:b} {unknown:b} {rejected:b}");
    assert!(
        !cluster.servers[&old].is_leader(),
        "the partitioned leader has stepped down; seen: {}",
        cluster.dump()
    );
    let started = Instant::now();
    assert_eq!(cluster.servers[&old].handle.read_index().await, Err(ReadError::NotLeader { addr: None }));
    assert!(started.elapsed() < TIMINGS.heartbeat, "the read fails immediately");

    let last = 1 << 60;
    cluster
        .wait_for("the other servers elect a leader", |cluster| {
            cluster.others(old).iter().any(|id| cluster.servers[id].is_leader())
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
    cluster.wait_for_total(total).await;
    assert_eq!(total & acknowledged, acknowledged, "{total:b}");
    assert_eq!(total & rejected, 0, "{total:b}");
}

/// When all servers are partitioned, there is no leader. After the partition heals, the old leader resumes or
/// a new one is elected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fully_partitioned_cluster_has_no_leader_until_healed() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.wait_for_total(1).await;
    (1..=3).for_each(|id| cluster.set_cut_off(id, true));
    cluster
        .wait_for("no server knows a leader", |cluster| {
            cluster.servers.values().all(|server| {
                let now = server.handle.leadership().borrow().clone();
                !now.is_leader && now.leader.is_none() && now.is_cut_off
            })
        })
        .await;
    let (server, started) = (&cluster.servers[&1].handle, Instant::now());
    assert_eq!(server.propose(add(2)).await, Err(ProposeError::NotLeader { addr: None }));
    assert!(started.elapsed() < TIMINGS.heartbeat, "{:?}", started.elapsed());
    (1..=3).for_each(|id| cluster.set_cut_off(id, false));
    // One follower may confirm the old leader while the other has already started an election.
    cluster
        .wait_for("all servers agree on the leader", |cluster| {
            let leader_of = |id| cluster.servers[&id].handle.leadership().borrow().leader.clone();
            leader_of(1)
                .is_some_and(|leader| [2, 3].iter().all(|id| leader_of(*id).as_ref() == Some(&leader)))
        })
        .await;
    cluster.add(4).await;
    cluster.wait_for_total(5).await;
}

/// A leader that was marked as lost resumes if its followers respond before the next quorum check.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_resumes_when_followers_respond_again() {
    let cluster = TestCluster::formed().await;
    let leader = cluster.leader().await;
    let handle = &cluster.servers[&leader].handle;
    for _ in 0..20 {
        handle.lose_followers(TIMINGS.election_min);
        cluster.wait_for("the leader resumes", |cluster| cluster.servers[&leader].is_leader()).await;
        sleep(TIMINGS.heartbeat / 3).await;
    }
    cluster.add(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_wait_in_order_while_the_lease_has_expired() {
    let cluster = TestCluster::formed().await;
    let leader = cluster.leader().await;
    let handle = &cluster.servers[&leader].handle;
    let hold_acks = |is_held| {
        for follower in cluster.others(leader) {
            cluster.network.link(leader, follower).holds_acks.store(is_held, SeqCst);
        }
    };
    hold_acks(true);
    sleep(TIMINGS.election_min).await;
    let end_of_log = handle.metrics().last_log;

    let second = async {
        sleep(TIMINGS.heartbeat).await;
        handle.propose(add(2)).await
    };
    let release = async {
        sleep(TIMINGS.heartbeat * 2).await;
        assert_eq!(handle.metrics().last_log, end_of_log, "openraft refuses the writes");
        hold_acks(false);
    };
    let (first, second, ()) = tokio::join!(handle.propose(add(1)), second, release);
    assert_eq!(first, Ok(Ok(1)));
    assert_eq!(second, Ok(Ok(3)));
}
