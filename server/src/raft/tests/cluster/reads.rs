use std::sync::atomic::Ordering::SeqCst;

use super::*;
use crate::raft::ReadError;
use crate::raft::reads::READ_INDEX_TIMEOUT;

/// Only a leader that a quorum confirms serves reads, and those reads see all earlier acknowledged writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_requires_a_quorum() {
    let cluster = TestCluster::formed().await;
    cluster.add(1).await;
    let old = cluster.leader().await;
    let readers: Vec<_> = (0..500)
        .map(|_| {
            let handle = cluster.servers[&old].handle.clone();
            tokio::spawn(async move { handle.read_index().await })
        })
        .collect();
    for reader in readers {
        let index = reader.await.unwrap().unwrap();
        assert!(Some(index) <= cluster.servers[&old].handle.metrics().applied);
    }
    let follower = cluster.others(old)[0];
    let addr = Some(cluster.addrs[&old].to_string());
    assert_eq!(cluster.servers[&follower].handle.read_index().await, Err(ReadError::NotLeader { addr }));

    cluster.set_cut_off(old, true);
    assert!(cluster.servers[&old].is_leader(), "the leader has not noticed the partition yet");
    let started = Instant::now();
    let rejected = cluster.servers[&old].handle.read_index().await;
    assert_eq!(rejected, Err(ReadError::NotLeader { addr: None }));
    assert!(started.elapsed() < READ_INDEX_TIMEOUT, "{:?}", started.elapsed());
    cluster
        .wait_for("the other servers elect a leader", |cluster| {
            cluster.others(old).iter().any(|id| cluster.servers[id].is_leader())
        })
        .await;
    let new = cluster.others(old).into_iter().find(|id| cluster.servers[id].is_leader()).unwrap();
    cluster.servers[&new].handle.propose(add(2)).await.unwrap().unwrap();
    cluster.servers[&new].handle.read_index().await.unwrap();
    assert_eq!(cluster.servers[&new].sum().total, 3);
    assert_eq!(cluster.servers[&old].handle.read_index().await, Err(ReadError::NotLeader { addr: None }));

    cluster.set_cut_off(old, false);
    cluster.wait_for_total(3).await;
    cluster.wait_for("the old leader becomes a follower", |cluster| !cluster.servers[&old].is_leader()).await;
    assert!(matches!(cluster.servers[&old].handle.read_index().await, Err(ReadError::NotLeader { .. })));
}

/// A killed leader that is reelected at its restart serves no reads until it has applied all writes that it had
/// acknowledged. Small heartbeats confirm its leadership early, but it learns the commit index only after
/// replicating its log again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resumed_leader_serves_reads_only_after_catching_up() {
    let mut cluster = TestCluster::formed().await;
    let (mut total, mut served) = (0, 0);
    for number in 1..=5u64 {
        let leader = cluster.leader().await;
        let command = [&add(number)[..], &[0; 100_000]].concat();
        cluster.servers[&leader].handle.propose(command.into()).await.unwrap().unwrap();
        total += number;
        let links = cluster.others(leader).into_iter().map(|other| cluster.network.link(leader, other));
        let links: Vec<_> = links.collect();
        // Copy the directory before the commit index is written, because dropping the server would write it.
        let image = tempfile::tempdir().unwrap();
        let dir = cluster.dirs[&leader].path().to_owned();
        copy(&dir.join("raft"), image.path());
        // Keep the followers from electing a new leader, however long the restart takes.
        let followers = cluster.others(leader);
        cluster.network.set_cut(followers[0], followers[1], true);
        cluster.kill(leader);
        cluster.wait_closed(leader).await;
        std::fs::remove_dir_all(dir.join("raft")).unwrap();
        copy(&image.path().join("raft"), &dir);
        links.iter().for_each(|link| link.log_rate.store(400_000, SeqCst));
        cluster.start(leader).await;
        let server = &cluster.servers[&leader];
        let until = Instant::now() + Duration::from_secs(1);
        while Instant::now() < until {
            if server.handle.read_index().await.is_ok() {
                assert_eq!(server.sum().total, total, "after kill {number}");
                served += 1;
                break;
            }
            sleep(Duration::from_millis(1)).await;
        }
        links.iter().for_each(|link| link.log_rate.store(0, SeqCst));
        cluster.network.set_cut(followers[0], followers[1], false);
    }
    assert!(served > 0, "the resumed leader never served a read");
}

/// Copies a directory into another one. Retries, because a file may be renamed during the copy.
fn copy(from: &std::path::Path, into: &std::path::Path) {
    let copied = || std::process::Command::new("cp").arg("-a").args([from, into]).status().unwrap().success();
    assert!((0..10).any(|_| copied()), "{} cannot be copied", from.display());
}
