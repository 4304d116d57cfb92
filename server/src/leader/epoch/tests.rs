//! Tests of leader epochs on a real single-server Raft log, with leadership changes injected by the test.

use super::*;
use crate::identity::Member;
use crate::raft::{Config, Timings};
use proto::ids::{JobKey, ServerId};

const TIMEOUT: Duration = Duration::from_secs(5);

async fn cluster(dir: &std::path::Path) -> Cluster {
    let millis = Duration::from_millis;
    let config = Config {
        timings: Timings { heartbeat: millis(50), election_min: millis(150), election_max: millis(300) },
        ..Config::new(dir, 1, "127.0.0.1:1", "s1")
    };
    let cluster = Cluster::start(config, Member { server: ServerId(1), boot_nonce: 7 }).await.unwrap();
    let mut leadership = cluster.leadership();
    leadership.wait_for(|now| now.is_leader).await.unwrap();
    cluster
}

fn context(cluster: &Cluster, dir: &std::path::Path) -> LeaderContext {
    let leases = LeaseTable::default();
    let hub = Hub::new(cluster.clone(), leases.clone(), crate::secrets::SecretStore::new(None, dir));
    let alerts = Alerting::standalone(cluster.clone());
    LeaderContext { cluster: cluster.clone(), membership: None, leases, hub, alerts }
}

fn leading(term: u64, is_leader: bool) -> Leadership {
    Leadership { term, is_leader, ..Leadership::default() }
}

async fn wait_for_epoch(
    cluster: &Cluster,
    description: &str,
    predicate: impl Fn(Option<LeaderEpoch>) -> bool,
) -> Option<LeaderEpoch> {
    let mut epochs = cluster.leader_epochs();
    let reached =
        tokio::time::timeout(TIMEOUT, epochs.wait_for(|leader_epoch| predicate(*leader_epoch))).await;
    *reached.unwrap_or_else(|_| panic!("timed out waiting for {description}")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn losing_leadership_stops_loops_and_regaining_starts_new_epoch() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = cluster(dir.path()).await;
    let context = context(&cluster, dir.path());
    let (leadership_tx, leadership) = watch::channel(leading(1, false));
    let stop = CancellationToken::new();
    let running = tokio::spawn(run(context, leadership, stop.clone()));
    assert_eq!(cluster.leader_epoch(), None, "no epoch before this server is the leader");

    leadership_tx.send_replace(leading(1, true));
    let first = wait_for_epoch(&cluster, "the first epoch", |leader_epoch| leader_epoch.is_some()).await;
    assert_eq!(cluster.leader_epoch(), first);
    let (job, revision) = (JobKey::new("default", "none"), cluster.snapshot().revision);
    assert!(cluster.wait_until_evaluated(&job, revision, TIMEOUT).await.is_some(), "the scheduler runs");

    leadership_tx.send_replace(leading(2, false));
    wait_for_epoch(&cluster, "the end of the epoch", |leader_epoch| leader_epoch.is_none()).await;
    assert_eq!(
        cluster.wait_until_evaluated(&job, revision, TIMEOUT).await.map(|_| ()),
        None,
        "the scheduler has stopped"
    );

    // Regaining leadership starts a new epoch, even in the same process.
    leadership_tx.send_replace(leading(3, true));
    let second = wait_for_epoch(&cluster, "the next epoch", |leader_epoch| leader_epoch.is_some()).await;
    assert!(second > first, "{second:?} after {first:?}");
    assert!(
        cluster.wait_until_evaluated(&job, revision, TIMEOUT).await.is_some(),
        "the scheduler runs again"
    );

    stop.cancel();
    tokio::time::timeout(TIMEOUT, running).await.expect("it stops").unwrap();
    assert_eq!(cluster.leader_epoch(), None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn epoch_of_another_server_ends_ours() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = cluster(dir.path()).await;
    let context = context(&cluster, dir.path());
    let stop = CancellationToken::new();
    let running = tokio::spawn(run(context, cluster.leadership(), stop.clone()));
    let ours = wait_for_epoch(&cluster, "the first epoch", |leader_epoch| leader_epoch.is_some()).await;
    let kind =
        Kind::EstablishLeadership { server: ServerId(2), boot_nonce: 1, cluster_epoch: ClusterEpoch(3) };
    cluster.propose(kind).await.unwrap();
    assert_ne!(cluster.leader_epoch(), ours, "our epoch ends immediately");
    let next = wait_for_epoch(&cluster, "a new epoch of this server", |leader_epoch| {
        leader_epoch.is_some() && leader_epoch != ours
    })
    .await;
    assert!(next > ours);
    stop.cancel();
    running.await.unwrap();
    cluster.stop().await;
}
