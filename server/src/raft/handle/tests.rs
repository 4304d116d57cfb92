use std::path::Path;
use std::sync::Mutex;

use super::*;
use crate::raft::config::Timings;
use crate::raft::testing::{Adder, Sum, add};

const TIMEOUT: Duration = Duration::from_secs(20);

struct Server {
    handle: Handle<Adder>,
    published: Arc<Mutex<Sum>>,
}

fn config(dir: &Path) -> Config {
    Config {
        timings: Timings {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
        },
        ..Config::new(dir, 7, "127.0.0.1:4650", "s1")
    }
}

async fn start(config: Config) -> Server {
    let fsm = Adder::default();
    let published = fsm.published.clone();
    Server { handle: Handle::start(config, fsm).await.unwrap(), published }
}

impl Server {
    fn sum(&self) -> Sum {
        *self.published.lock().unwrap()
    }

    async fn wait_until_leader(&self) {
        let mut leadership = self.handle.leadership();
        let leads =
            tokio::time::timeout(TIMEOUT, leadership.wait_for(|leadership| leadership.is_leader)).await;
        assert!(
            leads.is_ok(),
            "a single server becomes the leader; got {:?}",
            self.handle.leadership().borrow()
        );
    }

    async fn wait_for(&self, description: &str, condition: impl Fn(&Metrics) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition(&self.handle.metrics()) {
            assert!(Instant::now() < deadline, "{description}; seen: {:?}", self.handle.metrics());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

#[tokio::test]
async fn restart_restores_acknowledged_writes_before_leading() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(config(dir.path())).await;
    server.wait_until_leader().await;
    let leader = server.handle.leadership().borrow().leader.clone();
    assert_eq!(leader.as_deref(), Some("127.0.0.1:4650"));
    for number in 1..=50u64 {
        assert_eq!(server.handle.propose(add(number)).await.unwrap(), Ok(number * (number + 1) / 2));
    }
    let before = server.sum();
    assert_eq!(before.total, 1275, "readers see what was acknowledged");
    server.handle.stop().await;
    assert_eq!(server.handle.propose(add(1)).await, Err(ProposeError::Stopped));
    assert_eq!(*server.handle.fatal().borrow(), None, "a requested stop is not a failure");

    let server = start(config(dir.path())).await;
    assert_eq!(server.sum(), before);
    server.wait_until_leader().await;
    assert_eq!(server.handle.propose(add(5)).await.unwrap(), Ok(1280));
    assert_eq!(server.handle.metrics().blobs, 0);
    server.handle.stop().await;
}

/// The commit index is persisted after the write is acknowledged, so a server killed in between restarts with
/// an older state.
#[tokio::test]
async fn killed_server_is_sole_leader_only_after_catching_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = start(config(dir.path())).await;
    for number in 1..=20u64 {
        server.wait_until_leader().await;
        server.handle.propose(add(1)).await.unwrap().unwrap();
        drop(server);
        server = loop {
            let fsm = Adder::default();
            let published = fsm.published.clone();
            match Handle::start(config(dir.path()), fsm).await {
                Ok(handle) => break Server { handle, published },
                // The previous instance is still closing its store.
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        };
        let deadline = Instant::now() + TIMEOUT;
        while !server.handle.is_sole_leader() {
            assert!(Instant::now() < deadline, "the server becomes the leader again");
            tokio::task::yield_now().await;
        }
        assert_eq!(server.sum().total, number);
    }
}

#[tokio::test]
async fn state_is_restored_from_snapshot_and_log() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(config(dir.path())).await;
    server.wait_until_leader().await;
    let mut taken = Vec::new();
    for round in 0..3 {
        for number in 0..40 {
            server.handle.propose(add(round * 100 + number)).await.unwrap().unwrap();
        }
        taken.push(server.handle.snapshot_now().await.unwrap());
    }
    assert!(taken.is_sorted() && taken[0] < taken[2], "{taken:?}");
    assert_eq!(server.handle.snapshot_now().await.unwrap(), taken[2], "nothing new, no new snapshot");
    server.wait_for("the log is purged up to the older snapshot", |seen| seen.purged == taken[1]).await;
    server.handle.propose(add(1)).await.unwrap().unwrap();
    let before = server.sum();
    server.handle.stop().await;

    let server = start(config(dir.path())).await;
    assert_eq!(server.sum(), before);
    server.handle.stop().await;
    damage_newest_snapshot(dir.path());
    let server = start(config(dir.path())).await;
    assert_eq!(server.sum(), before, "the older snapshot and the log are enough");
    server.handle.stop().await;
    damage_newest_snapshot(dir.path());
    let error = Handle::start(config(dir.path()), Adder::default()).await.err().unwrap();
    let cause = std::error::Error::source(&error).unwrap().to_string();
    assert!(cause.contains("no intact snapshot") && cause.contains("join again"), "{cause}");
}

fn damage_newest_snapshot(dir: &Path) {
    let files = std::fs::read_dir(dir.join("raft/snapshots")).unwrap().map(|entry| entry.unwrap().path());
    let newest = files.filter(|path| path.extension().is_some_and(|e| e == "snapshot")).max().unwrap();
    let mut bytes = std::fs::read(&newest).unwrap();
    let at = bytes.len() - 20;
    bytes[at] ^= 1;
    std::fs::write(newest, bytes).unwrap();
}

#[tokio::test]
async fn idle_single_leader_does_not_wake_up() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(config(dir.path())).await;
    server.wait_until_leader().await;
    server.handle.propose(add(1)).await.unwrap().unwrap();
    // openraft updates its metrics on every wake-up.
    let mut woken = server.handle.shared.raft.metrics();
    let idle = async {
        while let Ok(Ok(())) = tokio::time::timeout(Duration::from_secs(1), woken.changed()).await {}
    };
    tokio::time::timeout(TIMEOUT, idle).await.expect("Raft is idle for one second");
    assert_eq!(server.handle.propose(add(2)).await.unwrap(), Ok(3), "proposals still work");
    server.handle.stop().await;
}

#[tokio::test]
async fn snapshots_are_taken_and_the_log_is_purged_as_it_grows() {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = compaction::Policy {
        log_bytes_min: 3000,
        interval_min: Duration::from_millis(10),
        check_every: Duration::from_millis(5),
    };
    let server = start(Config { snapshots, ..config(dir.path()) }).await;
    server.wait_until_leader().await;
    let deadline = Instant::now() + TIMEOUT;
    while server.handle.metrics().purged < Some(200) {
        assert!(Instant::now() < deadline, "the log is purged; seen: {:?}", server.handle.metrics());
        server.handle.propose(add(1)).await.unwrap().unwrap();
    }
    assert!(server.handle.metrics().log_bytes < 100_000, "{:?}", server.handle.metrics());
    server.handle.stop().await;
}

#[tokio::test]
async fn bad_command_does_not_fail_its_batch() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(config(dir.path())).await;
    server.wait_until_leader().await;
    let syncs_before = server.handle.metrics().syncs;
    let commands = (0..300).map(|i| if i % 3 == 0 { Bytes::from_static(b"bad") } else { add(1) });
    let proposals = commands.map(|command| {
        let handle = server.handle.clone();
        tokio::spawn(async move { handle.propose(command).await })
    });
    let proposals: Vec<_> = proposals.collect();
    for (i, proposal) in proposals.into_iter().enumerate() {
        let outcome = proposal.await.unwrap().unwrap();
        assert_eq!(outcome.is_err(), i % 3 == 0, "command {i}: {outcome:?}");
    }
    assert_eq!(server.sum().total, 200);
    let syncs = server.handle.metrics().syncs - syncs_before;
    assert!(syncs < 150, "{syncs} syncs for 300 commands");
    let huge = Bytes::from(vec![0; server_core::state::COMMAND_BYTES_MAX + 1]);
    assert!(matches!(server.handle.propose(huge).await, Err(ProposeError::TooLarge { .. })));
    let largest = Bytes::from(vec![0; server_core::state::COMMAND_BYTES_MAX]);
    assert_eq!(server.handle.propose(largest).await.unwrap(), Ok(200));
    server.handle.stop().await;
}

#[tokio::test]
async fn a_dropped_server_loses_nothing_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(config(dir.path())).await;
    server.wait_until_leader().await;
    for _ in 0..20 {
        server.handle.propose(add(2)).await.unwrap().unwrap();
    }
    drop(server);
    let deadline = Instant::now() + TIMEOUT;
    let server = loop {
        match Handle::start(config(dir.path()), Adder::default()).await {
            Ok(handle) => break handle,
            Err(StartError::Store(storage::Error::Locked { .. })) => {}
            Err(error) => panic!("{error:?}"),
        }
        assert!(Instant::now() < deadline, "a dropped server closes its store");
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    assert_eq!(server.propose(add(2)).await, Ok(Ok(42)));
    server.stop().await;
}

#[tokio::test]
async fn a_data_directory_of_another_server_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(config(dir.path())).await;
    server.wait_until_leader().await;
    server.handle.stop().await;
    let other = Config { server_id: 8, ..config(dir.path()) };
    let error = Handle::start(other, Adder::default()).await.err().unwrap();
    assert!(matches!(&error, StartError::OtherServer { members, .. } if *members == ["7"]), "{error}");
    let server = start(config(dir.path())).await;
    server.handle.stop().await;
}

#[tokio::test]
async fn store_failure_is_reported_as_fatal() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(config(dir.path())).await;
    server.wait_until_leader().await;
    server.handle.propose(add(1)).await.unwrap().unwrap();
    // Every sync lists the blob directory, so the next sync fails.
    std::fs::remove_dir_all(dir.path().join("raft/log")).unwrap();
    let mut fatal = server.handle.fatal();
    let failed = async {
        while fatal.borrow_and_update().is_none() {
            tokio::select! {
                _ = fatal.changed() => {}
                outcome = server.handle.propose(add(1)) => drop(outcome),
            }
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, failed).await.is_ok(), "the failure is reported");
    let reason = fatal.borrow().clone().unwrap();
    assert!(reason.contains("log store failed") && reason.contains("cannot sync"), "{reason}");
    let refused = server.handle.propose(add(1)).await;
    assert!(matches!(refused, Err(ProposeError::Stopped | ProposeError::Unknown)), "{refused:?}");
}
