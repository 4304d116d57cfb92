use proto::wire::v1;
use proto::wire::v1::raft_client::RaftClient;
use tokio::sync::watch;

use super::*;
use crate::raft::MembershipError;
use crate::raft::codec;
use crate::raft::election::TRANSFER_TIMEOUT;

/// Promise: what the leader acknowledges is on all servers, and the cluster is made once however often it is asked for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_on_the_leader_is_on_all_three() {
    let cluster = TestCluster::waiting().await;
    for id in [3, 1, 2, 3] {
        cluster.servers[&id].handle.bootstrap(&cluster.members()).await.unwrap();
    }
    for number in 1..=20 {
        cluster.add(number).await;
    }
    cluster.all_have(210).await;
    let refused = cluster.servers[&1].handle.bootstrap(&[cluster.member(1)]).await;
    assert!(matches!(refused, Err(MembershipError::Refused(_))), "it belongs to a cluster: {refused:?}");
    let leader = cluster.leader().await;
    for server in cluster.servers.values() {
        let members = server.handle.members();
        assert_eq!(members.len(), 3);
        assert!(members.iter().all(|status| status.votes && status.leads == (status.member.id == leader)));
    }
    let follower = cluster.others(leader)[0];
    let refused = cluster.servers[&follower].handle.propose(add(1)).await;
    assert_eq!(refused, Err(ProposeError::NotLeader { addr: Some(cluster.addrs[&leader].to_string()) }));
}

/// Promise: within seconds of the leader's death another one leads, and what was acknowledged is there, once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_leader_is_followed_by_another_one_and_nothing_acknowledged_is_lost() {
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
    cluster.wait_for("writes go on", |cluster| cluster.servers[&old].sum().commands > 200).await;
    drop(handle);
    let died_at = Instant::now();
    // Whoever still writes there holds it open, so it is cut off, too.
    cluster.set_cut_off(old, true);
    cluster.kill(old);
    let new = cluster.leader().await;
    let elected_in = died_at.elapsed();
    assert!(elected_in < Duration::from_secs(3), "it took {elected_in:?}");
    assert_ne!(new, old);
    stop.send_replace(true);
    let (mut acknowledged, mut unknown) = (1, 0);
    for writer in writers {
        let (known, open) = writer.await.unwrap();
        acknowledged += known;
        unknown += open;
    }
    let total = cluster.servers[&new].sum().total;
    assert!((acknowledged..=acknowledged + unknown).contains(&total), "{acknowledged} + {unknown}: {total}");
    cluster.set_cut_off(old, false);
    cluster.start(old).await;
    cluster.add(1000).await;
    cluster.all_have(total + 1000).await;
}

/// Promise: a leader that is stopped in order is followed at once, without a silence.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stops_hands_over() {
    let mut cluster = TestCluster::formed().await;
    for _ in 0..3 {
        cluster.add(1).await;
        let old = cluster.leader().await;
        // Its own lease, which begins with its election, has run out.
        sleep(TIMINGS.election_min).await;
        let asked_at = Instant::now();
        cluster.servers[&old].handle.stop().await;
        let took = asked_at.elapsed();
        let new: Vec<_> = cluster.others(old).into_iter().filter(|id| cluster.servers[id].leads()).collect();
        assert_eq!(new.len(), 1, "another one leads before it is gone; seen: {}", cluster.seen());
        assert!(took < TRANSFER_TIMEOUT, "{took:?}");
        let refused = cluster.servers[&old].handle.propose(add(1)).await;
        assert_eq!(refused, Err(ProposeError::Stopped));
        cluster.kill(old);
        cluster.add(1).await;
        cluster.start(old).await;
    }
    cluster.all_have(6).await;
}

/// Promise: a server that was cut off comes back without an election: it asked, nobody would have voted for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_returns_disturbs_nobody() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.all_have(1).await;
    let leader = cluster.leader().await;
    let term = cluster.servers[&leader].handle.metrics().term;
    let away = cluster.others(leader)[0];
    cluster.set_cut_off(away, true);
    cluster.add(2).await;
    // Long enough to have stood several times.
    sleep(TIMINGS.election_max * 4).await;
    assert_eq!(cluster.servers[&away].sum().total, 1, "it was cut off");
    assert_eq!(cluster.servers[&away].handle.metrics().term, term, "it has not stood");
    cluster.set_cut_off(away, false);
    cluster.all_have(3).await;
    // Nor does it later, when what it asked meanwhile has arrived.
    sleep(TIMINGS.election_max).await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.servers[&leader].handle.metrics().term, term);
}

/// Promise: a server that is reached and not meant says so, and takes nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_for_another_server_or_cluster_is_refused() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    cluster.servers[&1].cluster.set(0xc1);
    let route = v1::Route { wire: 1, wire_least: 1, cluster: 0xc1, from: 2, to: 1 };
    let mut client = RaftClient::connect(format!("http://{}", cluster.addrs[&1])).await.unwrap();
    let vote = codec::encode_vote(&openraft::Vote::new(99, 2));
    let last_log = codec::encode_mark(None);
    let strangers = [
        (v1::Route { to: 9, ..route }, "this server is 1, the message is meant for 9"),
        (
            v1::Route { cluster: 0xc2, ..route },
            "this server belongs to cluster c1, the message came from cluster c2",
        ),
        (v1::Route { wire_least: 7, wire: 7, ..route }, "server 2 speaks wire version 7"),
    ];
    for (route, sentence) in strangers {
        let (vote, last_log) = (vote.clone(), last_log.clone());
        let refused = client.vote(v1::RaftVote { route: Some(route), vote, last_log }).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
        assert!(refused.message().starts_with(sentence), "{}", refused.message());
    }
    assert!(cluster.servers[&1].handle.metrics().term < 99);
    let asked = v1::RaftPreVote { route: Some(route), last_log };
    let answer = client.pre_vote(asked).await.unwrap().into_inner().result();
    assert_eq!(answer, v1::RaftPreVoteResult::LeaderLives, "who is meant is answered");
}
