use proto::wire::v1;
use proto::wire::v1::raft_client::RaftClient;
use tokio::sync::watch;

use super::*;
use crate::raft::MembershipError;
use crate::raft::codec;
use crate::raft::election::TRANSFER_TIMEOUT;
use crate::raft::types::{LogId, TypeConfig, Vote};

/// Acknowledged writes reach all servers, and repeated bootstrap calls form only one cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_on_leader_replicates_to_all_servers() {
    let cluster = TestCluster::unbootstrapped().await;
    for id in [3, 1, 2, 3] {
        cluster.servers[&id].handle.bootstrap(&cluster.members()).await.unwrap();
    }
    for number in 1..=20 {
        cluster.add(number).await;
    }
    cluster.wait_for_total(210).await;
    let rejected = cluster.servers[&1].handle.bootstrap(&[cluster.member(1)]).await;
    assert!(
        matches!(rejected, Err(MembershipError::Refused(_))),
        "the server already belongs to a cluster: {rejected:?}"
    );
    let leader = cluster.leader().await;
    for server in cluster.servers.values() {
        let members = server.handle.members();
        assert_eq!(members.len(), 3);
        assert!(
            members.iter().all(|status| status.is_voter && status.is_leader == (status.member.id == leader))
        );
    }
    let follower = cluster.others(leader)[0];
    let rejected = cluster.servers[&follower].handle.propose(add(1)).await;
    assert_eq!(rejected, Err(ProposeError::NotLeader { addr: Some(cluster.addrs[&leader].to_string()) }));
}

/// A new leader is elected within seconds of a crash, and every acknowledged write is applied exactly once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_crash_loses_no_acknowledged_write() {
    let mut cluster = TestCluster::formed().await;
    cluster.add(1).await;
    let old = cluster.leader().await;
    let (stop, stopped) = watch::channel(false);
    let handle = cluster.servers[&old].handle.clone();
    let writers: Vec<_> = (0..8)
        .map(|_| {
            let (handle, stopped) = (handle.clone(), stopped.clone());
            tokio::spawn(async move {
                let (mut acknowledged, mut unknown) = (0, 0);
                while !*stopped.borrow() {
                    match tokio::time::timeout(Duration::from_millis(500), handle.propose(add(1))).await {
                        Ok(Ok(_)) => acknowledged += 1,
                        Ok(Err(ProposeError::Unknown)) | Err(_) => unknown += 1,
                        Ok(Err(_)) => break,
                    }
                }
                (acknowledged, unknown)
            })
        })
        .collect();
    cluster.wait_for("writes make progress", |cluster| cluster.servers[&old].sum().commands > 200).await;
    drop(handle);
    let died_at = Instant::now();
    // The writers' handles keep the node running, so partition it as well.
    cluster.set_cut_off(old, true);
    cluster.kill(old);
    let new = cluster.leader().await;
    let elected_in = died_at.elapsed();
    assert!(elected_in < Duration::from_secs(3), "it took {elected_in:?}");
    assert_ne!(new, old);
    stop.send_replace(true);
    let (mut acknowledged, mut unknown) = (1, 0);
    for writer in writers {
        let (confirmed, unconfirmed) = writer.await.unwrap();
        acknowledged += confirmed;
        unknown += unconfirmed;
    }
    let total = cluster.servers[&new].sum().total;
    assert!((acknowledged..=acknowledged + unknown).contains(&total), "{acknowledged} + {unknown}: {total}");
    cluster.set_cut_off(old, false);
    cluster.start(old).await;
    cluster.add(1000).await;
    cluster.wait_for_total(total + 1000).await;
}

/// A leader that stops cleanly transfers leadership without waiting for an election timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_leader_transfers_leadership() {
    let mut cluster = TestCluster::formed().await;
    for _ in 0..3 {
        cluster.add(1).await;
        let old = cluster.leader().await;
        // Wait for the lease that started with its election to expire.
        sleep(TIMINGS.election_min).await;
        let started = Instant::now();
        cluster.servers[&old].handle.stop().await;
        let took = started.elapsed();
        assert!(took < TRANSFER_TIMEOUT, "{took:?}");

        // A stopped server learns nothing more, so it names the leader that existed before its stop returned. That
        // leader can send its first entry before it publishes its own state.
        let followed = cluster.servers[&old].handle.members().into_iter().find(|status| status.is_leader);
        let new = followed.map(|status| status.member.id).filter(|id| *id != old);
        assert!(new.is_some(), "a new leader exists before the stop returns; seen: {}", cluster.dump());
        assert_eq!(Some(cluster.leader().await), new);

        let rejected = cluster.servers[&old].handle.propose(add(1)).await;
        assert_eq!(rejected, Err(ProposeError::Stopped));
        cluster.kill(old);
        cluster.add(1).await;
        cluster.start(old).await;
    }
    cluster.wait_for_total(6).await;
}

/// A partitioned server rejoins without causing an election, because its pre-votes failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejoining_server_does_not_cause_an_election() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.wait_for_total(1).await;
    let leader = cluster.leader().await;
    let term = cluster.servers[&leader].handle.metrics().term;
    let follower = cluster.others(leader)[0];
    cluster.set_cut_off(follower, true);
    cluster.add(2).await;
    // Wait for several election timeouts.
    sleep(TIMINGS.election_max * 4).await;
    assert_eq!(cluster.servers[&follower].sum().total, 1, "it was cut off");
    assert_eq!(cluster.servers[&follower].handle.metrics().term, term, "no election was started");
    cluster.set_cut_off(follower, false);
    cluster.wait_for_total(3).await;
    // Wait for any delayed pre-vote requests to arrive.
    sleep(TIMINGS.election_max).await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.servers[&leader].handle.metrics().term, term);
}

/// A server rejects messages addressed to another server or cluster, and its state is unchanged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_for_another_server_or_cluster_is_refused() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.servers[&1].cluster.set(0xc1);
    let route = v1::Route { wire: 1, min_wire: 1, cluster: 0xc1, from: 2, to: 1 };
    let mut client = RaftClient::connect(format!("http://{}", cluster.addrs[&1])).await.unwrap();
    let body = codec::encode(&openraft::raft::VoteRequest::<TypeConfig<Adder>>::new(Vote::new(99, 2), None));
    let last_log = codec::encode(&None::<LogId>);
    let misdirected = [
        (v1::Route { to: 9, ..route }, "this server is 1, the message is meant for 9"),
        (
            v1::Route { cluster: 0xc2, ..route },
            "this server belongs to cluster c1, the message came from cluster c2",
        ),
        (v1::Route { min_wire: 7, wire: 7, ..route }, "server 2 speaks wire version 7"),
    ];
    for (route, expected) in misdirected {
        let request = v1::RaftRequest { route: Some(route), body: body.clone() };
        let rejected = client.vote(request).await.unwrap_err();
        assert_eq!(rejected.code(), tonic::Code::FailedPrecondition);
        assert!(rejected.message().starts_with(expected), "{}", rejected.message());
    }
    assert!(cluster.servers[&1].handle.metrics().term < 99);
    let request = v1::PreVoteRequest { route: Some(route), last_log };
    let response = client.pre_vote(request).await.unwrap().into_inner().result();
    assert_eq!(response, v1::RaftPreVoteResult::LeaderAlive, "a correctly addressed request is answered");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_hung_disk_is_replaced() {
    let cluster = TestCluster::formed().await;
    let old = cluster.leader().await;

    let stall = cluster.servers[&old].handle.stall_disk().await;
    cluster
        .wait_for("the other servers elect a leader", |cluster| {
            cluster.others(old).iter().any(|id| cluster.servers[id].is_leader())
        })
        .await;
    cluster.add(1).await;

    drop(stall);
    cluster.wait_for_total(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_leader_does_not_depose_its_successor() {
    let mut cluster = TestCluster::formed().await;
    // Within one term, only a candidate with a higher id could depose the leader.
    loop {
        match cluster.leader().await {
            3 => break,
            other => cluster.servers[&other].handle.transfer_leadership_to(&[3].into()).await,
        }
    }
    cluster.kill(3);
    cluster.add(1).await;
    let successor = cluster.leader().await;
    let term = cluster.servers[&successor].handle.metrics().term;

    cluster.start(3).await;
    cluster.wait_for_total(1).await;
    assert_eq!(cluster.leader().await, successor);
    assert_eq!(cluster.servers[&successor].handle.metrics().term, term);
}
