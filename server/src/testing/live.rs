//! A single-server cluster in this process, with a temporary log and the leader's loops. The test plays the
//! agents.

use std::sync::Arc;
use std::time::Duration;

use proto::ids::{AllocId, NodeId, ServerId, random_u64};
use proto::model::{AllocState, AllocStatus, Job, Liveness};
use server_core::state::{Alloc, Kind, LivenessChange, Outcome, Settings, State};
use tempfile::TempDir;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::client::{put_request, stop_request};
use super::{identity, running};
use crate::api::handlers::Caller;
use crate::api::{Context, Forwarder, Logins, Token};
use crate::cluster::Cluster;
use crate::identity::Member;
use crate::leader::{self, LeaderContext};
use crate::metrics::Metrics;
use crate::raft::{self, PlainDialer};
use crate::sessions::{Hub, LeaseTable};

/// The timeout for all waits, generous enough for a host that is also compiling.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct LiveCluster {
    pub(crate) cluster: Cluster,
    pub(crate) hub: Hub,
    stop: CancellationToken,
    _guard: DropGuard,
    pub(crate) dir: TempDir,
}

impl LiveCluster {
    /// Starts a cluster and waits until its leader epoch has started.
    pub(crate) async fn leading() -> Self {
        let live = Self::start(true).await;
        let mut epochs = live.cluster.leader_epochs();
        let epoch =
            timeout(TIMEOUT, epochs.wait_for(Option::is_some)).await.expect("a leader epoch starts in time");
        epoch.expect("a cluster");

        // These tests have no agents to renew leases, so use a long timeout.
        let settings = Settings { node_timeout: Duration::from_hours(1), ..Settings::default() };
        live.propose(Kind::PutSettings(settings)).await;
        live
    }

    /// Starts a cluster. If `lead` is false, Raft runs but the leader loops do not, so no leader epoch
    /// starts.
    pub(crate) async fn start(lead: bool) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let id = random_u64();
        let mut config = raft::Config::new(dir.path(), id, "127.0.0.1:1", "s1");
        config.timings = raft::Timings {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
        };
        let member = Member { server: ServerId(id), boot_nonce: 1 };
        let cluster = Cluster::start(config, member).await.expect("a log");
        let (stop, leases) = (CancellationToken::new(), LeaseTable::default());
        let hub =
            Hub::new(cluster.clone(), leases.clone(), crate::secrets::SecretStore::new(None, dir.path()));
        tokio::spawn(stop.clone().run_until_cancelled_owned(hub.clone().run()));
        if lead {
            let alerts = crate::alerts::Alerting::standalone(cluster.clone());
            let context = LeaderContext {
                cluster: cluster.clone(),
                membership: None,
                leases,
                hub: hub.clone(),
                alerts,
            };
            tokio::spawn(leader::run(context, cluster.leadership(), stop.clone()));
        }
        Self { cluster, hub, _guard: stop.clone().drop_guard(), stop, dir }
    }

    /// Returns a token that is canceled when the cluster is dropped.
    pub(crate) fn stopping(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Registers node `number` without an agent session.
    pub(crate) async fn node(&self, number: u64) {
        let outcome = self
            .propose(Kind::RegisterNode { identity: identity(number), reported: Vec::new(), seen: None })
            .await;
        assert!(matches!(outcome, Outcome::Registered { .. }), "{outcome:?}");
    }

    /// Marks a node as down, as if its lease had expired.
    pub(crate) async fn lose(&self, number: u64) {
        let (node, liveness) = (NodeId(number), Liveness::Down);
        let generation = self.cluster.snapshot().nodes.get(&node).expect("the node").generation;
        self.propose(Kind::NodeLiveness(vec![LivenessChange { node, generation, liveness }])).await;
    }

    /// Returns the context of a server without a cluster key.
    pub(crate) fn context(&self) -> Context {
        Context {
            cluster: self.cluster.clone(),
            sources: Arc::new(self.hub.clone()),
            hub: self.hub.clone(),
            token: Arc::new(Token::random()),
            logins: Logins::new(None, self.dir.path()),
            enrollment: None,
            members: None,
            secret_store: self.hub.secret_store().clone(),
            forward: Forwarder::new(Arc::new(PlainDialer)),
            membership: None,
            hosts: Arc::new(["s1.example".to_owned()]),
            name: "s1".into(),
            address: "127.0.0.1:1".into(),
            metrics: Metrics::default(),
            snapshots: None,
            losses: Default::default(),
            convert_compose: |_| Ok(None),
            servers: Default::default(),
        }
    }

    pub(crate) async fn put(&self, job: &Job) {
        self.context().run(&Caller::admin(), put_request(job.clone())).await.expect("submitted");
    }

    pub(crate) async fn stop(&self, name: &str) {
        self.context().run(&Caller::admin(), stop_request(name)).await.expect("stopped");
    }

    /// Waits until an allocation of a job is placed on a node, and returns it.
    pub(crate) async fn placed(&self, name: &str, node: u64) -> AllocId {
        let mut revisions = self.cluster.revisions();
        let found = |state: &State| {
            let here =
                |alloc: &&Alloc| alloc.job.name == name && alloc.node == NodeId(node) && alloc.is_active();
            state.allocs.iter().map(|(_, alloc)| alloc).find(here).map(|alloc| alloc.id)
        };
        let wait = async {
            loop {
                if let Some(id) = found(&self.cluster.snapshot()) {
                    return id;
                }
                revisions.changed().await.expect("a cluster");
            }
        };
        timeout(TIMEOUT, wait).await.expect("a placement in time")
    }

    /// Reports every non-terminal allocation of a node as running.
    pub(crate) async fn report_running(&self, node: u64) {
        self.report_all(node, 1, AllocState::Running).await;
    }

    /// Reports every non-terminal allocation of a node as stopped.
    pub(crate) async fn report_stopped(&self, node: u64) {
        self.report_all(node, 2, AllocState::Stopped).await;
    }

    async fn report_all(&self, node: u64, seq: u64, state: AllocState) {
        let snapshot = self.cluster.snapshot();
        let record = snapshot.nodes.get(&NodeId(node)).expect("the node");
        let live = record.allocs.iter().filter_map(|id| snapshot.allocs.get(*id));
        let status = |alloc: &Alloc| {
            let job = &snapshot.jobs.get(&alloc.job).expect("the job").current().job;
            let names = job.groups[&*alloc.group].tasks.keys();
            let tasks = names.map(|name| running(name, snapshot.now)).collect();
            AllocStatus::new(alloc.id, seq, state, tasks)
        };
        let statuses = live.map(status).collect();
        let generation = record.generation;
        self.propose(Kind::AllocStatus { node: NodeId(node), generation, statuses }).await;
    }

    pub(crate) async fn propose(&self, kind: Kind) -> Outcome {
        let outcome = self.cluster.propose(kind).await.expect("applied");
        assert!(!matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
        outcome
    }
}
