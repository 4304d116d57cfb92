use std::sync::atomic::Ordering::SeqCst;

use super::*;
use crate::raft::ReadError;
use crate::raft::reads::READ_INDEX_TIMEOUT;

/// Promise: a reader is answered only by a leader that a majority confirms, and sees all that was acknowledged before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_waits_for_a_majority_and_fails_without_one() {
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
    assert!(cluster.servers[&old].leads(), "it does not know yet, which is why it must ask");
    let asked_at = Instant::now();
    let refused = cluster.servers[&old].handle.read_index().await;
    assert_eq!(refused, Err(ReadError::NotLeader { addr: None }));
    assert!(asked_at.elapsed() < READ_INDEX_TIMEOUT, "{:?}", asked_at.elapsed());
    cluster
        .wait_for("the others have elected one", |cluster| {
            cluster.others(old).iter().any(|id| cluster.servers[id].leads())
        })
        .await;
    let new = cluster.others(old).into_iter().find(|id| cluster.servers[id].leads()).unwrap();
    cluster.servers[&new].handle.propose(add(2)).await.unwrap().unwrap();
    cluster.servers[&new].handle.read_index().await.unwrap();
    assert_eq!(cluster.servers[&new].sum().total, 3);
    assert_eq!(cluster.servers[&old].handle.read_index().await, Err(ReadError::NotLeader { addr: None }));

    cluster.set_cut_off(old, false);
    cluster.all_have(3).await;
    cluster.wait_for("it follows", |cluster| !cluster.servers[&old].leads()).await;
    assert!(matches!(cluster.servers[&old].handle.read_index().await, Err(ReadError::NotLeader { .. })));
}

/// Promise: a leader that was killed and leads on when it is back, before anybody else was elected, knows all that it had acknowledged before it answers.
/// A majority confirms it with small messages, and how far the log is committed it learns only when they have taken its end once more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_comes_back_answers_nobody_before_it_knows_what_it_had_acknowledged() {
    let mut cluster = TestCluster::formed().await;
    let (mut total, mut answered) = (0, 0);
    for number in 1..=5u64 {
        let leader = cluster.leader().await;
        let command = [&add(number)[..], &[0; 100_000]].concat();
        cluster.servers[&leader].handle.propose(command.into()).await.unwrap().unwrap();
        total += number;
        let lines = cluster.others(leader).into_iter().map(|other| cluster.lines.line(leader, other));
        let lines: Vec<_> = lines.collect();
        // How far it is committed is not on disk yet, and a server that is dropped would write it.
        let image = tempfile::tempdir().unwrap();
        let dir = cluster.dirs[&leader].path().to_owned();
        copy(&dir.join("raft"), image.path());
        // Keep the followers from electing a new leader, however long the restart takes.
        let followers = cluster.others(leader);
        cluster.lines.set_cut(followers[0], followers[1], true);
        cluster.kill(leader);
        cluster.wait_closed(leader).await;
        std::fs::remove_dir_all(dir.join("raft")).unwrap();
        copy(&image.path().join("raft"), &dir);
        lines.iter().for_each(|line| line.log_rate.store(400_000, SeqCst));
        cluster.start(leader).await;
        let server = &cluster.servers[&leader];
        let until = Instant::now() + Duration::from_secs(1);
        while Instant::now() < until {
            if server.handle.read_index().await.is_ok() {
                assert_eq!(server.sum().total, total, "after kill {number}");
                answered += 1;
                break;
            }
            sleep(Duration::from_millis(1)).await;
        }
        lines.iter().for_each(|line| line.log_rate.store(0, SeqCst));
        cluster.lines.set_cut(followers[0], followers[1], false);
    }
    assert!(answered > 0, "another one was always faster");
}

/// Copies a directory into another one. A file that got its name meanwhile is copied the next time.
fn copy(from: &std::path::Path, into: &std::path::Path) {
    let copied = || std::process::Command::new("cp").arg("-a").args([from, into]).status().unwrap().success();
    assert!((0..10).any(|_| copied()), "{} cannot be copied", from.display());
}
