//! Restores a backup of one cluster into a new cluster.

use futures::StreamExt as _;
use server_core::state::{backup, write_snapshot};

use super::*;

async fn save(cluster: &TestCluster, number: usize) -> Vec<u8> {
    let request = v1::GetSnapshotRequest::default();
    let mut parts =
        cluster.control(number).await.streams().get_snapshot(request).await.expect("a stream").into_inner();
    let mut file = Vec::new();
    while let Some(part) = parts.next().await {
        file.extend(part.expect("a part").data);
    }
    file
}

async fn restore(cluster: &TestCluster, number: usize, file: &[u8]) -> Result<WriteResult, Error> {
    let request_id = random_request_id().to_string();
    let part = |(at, data): (usize, &[u8])| v1::RestoreSnapshotRequest {
        old_keys: Vec::new(),
        discard_secrets: false,
        request_id: (at == 0).then(|| request_id.clone()),
        force: false,
        data: data.to_vec().into(),
    };
    let parts: Vec<_> = file.chunks(1000).enumerate().map(part).collect();
    let request = futures::stream::iter(parts);
    let answer = cluster.control(number).await.streams().restore_snapshot(request).await;
    answer
        .map(|reply| serde_json::from_slice(&reply.get_ref().json).unwrap())
        .map_err(|status| Error::from(&status))
}

fn bytes_of(server: &Handle) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(&server.cluster().snapshot(), &mut bytes).unwrap();
    bytes
}

/// A backup that is restored in parts through a follower gives all three servers identical states. A damaged
/// backup changes nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn backup_restores_into_a_new_cluster() {
    let mut old = TestCluster::formed().await;
    for name in ["web", "shop"] {
        old.put(0, name).await;
    }
    let file = save(&old, 1).await;
    let saved = backup::read(file.as_slice()).expect("the backup is intact");
    for number in 0..3 {
        old.stop(number).await;
    }

    let new = TestCluster::formed().await;
    let leader = new.leader().await;
    let follower = (leader + 1) % 3;
    let mut damaged = file.clone();
    let middle = file.len() / 2;
    damaged[middle] ^= 1;
    let refused = restore(&new, follower, &damaged).await.expect_err("the backup is damaged");
    assert_eq!(refused.kind, ErrorKind::Invalid, "{refused:?}");
    assert!(new.jobs(follower).await.is_empty());

    let members = new.members(0).await.items.len();
    assert!(restore(&new, follower, &file).await.expect("the backup is intact").changed);
    assert_eq!(new.jobs(follower).await, names(&["shop", "web"]));
    assert!(new.put(follower, "more").await.changed);
    assert_eq!(new.members(0).await.items.len(), members, "the restore keeps the new cluster's servers");
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let states: BTreeSet<Vec<u8>> = new.running().map(|(_, server)| bytes_of(server)).collect();
        if states.len() == 1 {
            break;
        }
        assert!(Instant::now() < deadline, "all three have the same state");
        sleep(Duration::from_millis(50)).await;
    }
    for (_, server) in new.running() {
        let state = server.cluster().snapshot();
        assert_eq!(state.epochs.previous, Some(saved.meta.cluster_epoch));
        assert!(state.staging.is_none() && state.next_id > saved.state.next_id);
    }
}
