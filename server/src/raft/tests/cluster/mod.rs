//! Three Raft nodes in one process, connected over loopback with injectable faults.

mod check_quorum;
mod competing_candidates;
mod leadership;
mod mutual_tls;
mod network;
mod reads;
mod replication;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::TcpListenerStream;

use self::network::TestNetwork;
use crate::raft::storage;
use crate::raft::testing::{Adder, Sum, add};
use crate::raft::{Bootstrap, ClusterId, Config, Handle, Member, ProposeError, StartError, Timings};

const TIMEOUT: Duration = Duration::from_secs(30);
const TIMINGS: Timings = Timings {
    heartbeat: Duration::from_millis(100),
    election_min: Duration::from_millis(400),
    election_max: Duration::from_millis(600),
};

struct Server {
    handle: Handle<Adder>,
    published: Arc<Mutex<Sum>>,
    cluster: ClusterId,
    rpc_runtime: Option<Runtime>,
}

impl Drop for Server {
    fn drop(&mut self) {
        // Close all connections abruptly, as a crash would.
        if let Some(rpc_runtime) = self.rpc_runtime.take() {
            rpc_runtime.shutdown_background();
        }
    }
}

impl Server {
    fn sum(&self) -> Sum {
        *self.published.lock().unwrap()
    }

    fn is_leader(&self) -> bool {
        self.handle.leadership().borrow().is_leader
    }
}

/// Up to three servers, by id.
struct TestCluster {
    dirs: BTreeMap<u64, tempfile::TempDir>,
    addrs: BTreeMap<u64, SocketAddr>,
    network: TestNetwork,
    servers: BTreeMap<u64, Server>,
    /// Filler bytes added to every snapshot.
    padding: usize,
}

impl TestCluster {
    /// Starts three servers that are not bootstrapped yet.
    async fn unbootstrapped() -> Self {
        let mut cluster = TestCluster {
            dirs: (1..=3).map(|id| (id, tempfile::tempdir().unwrap())).collect(),
            addrs: BTreeMap::new(),
            network: TestNetwork::default(),
            servers: BTreeMap::new(),
            padding: 0,
        };
        for id in 1..=3 {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let addr = listener.local_addr().unwrap();
            cluster.addrs.insert(id, addr);
            cluster.network.register(id, addr);
            cluster.start_with(id, listener, Bootstrap::Wait).await;
        }
        cluster
    }

    /// Bootstraps a cluster of three servers and waits for a leader.
    async fn formed() -> Self {
        let cluster = Self::unbootstrapped().await;
        cluster.servers[&2].handle.bootstrap(&cluster.members()).await.unwrap();
        cluster.leader().await;
        cluster
    }

    fn members(&self) -> Vec<Member> {
        (1..=3).map(|id| self.member(id)).collect()
    }

    fn member(&self, id: u64) -> Member {
        Member { id, addr: self.addrs[&id].to_string(), name: format!("s{id}") }
    }

    /// Restarts a server with its previous address and data directory.
    async fn start(&mut self, id: u64) {
        let listener = self.listen(id).await;
        self.start_with(id, listener, Bootstrap::Wait).await;
    }

    async fn listen(&self, id: u64) -> TcpListener {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match TcpListener::bind(self.addrs[&id]) {
                Ok(listener) => return listener,
                Err(error) => assert!(Instant::now() < deadline, "the address is still in use: {error}"),
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn start_with(&mut self, id: u64, listener: TcpListener, bootstrap: Bootstrap) {
        let Member { addr, name, .. } = self.member(id);
        let cluster_id = ClusterId::default();
        let config = Config {
            timings: TIMINGS,
            bootstrap,
            cluster: cluster_id.clone(),
            dial: self.network.dialer(id),
            propose_timeout: Duration::from_secs(5),
            ..Config::new(self.dirs[&id].path(), id, &addr, &name)
        };
        let deadline = Instant::now() + TIMEOUT;
        let (handle, published) = loop {
            let mut fsm = Adder::default();
            fsm.padding = self.padding;
            let published = fsm.published.clone();
            match Handle::start(config.clone(), fsm).await {
                Ok(handle) => break (handle, published),
                // The killed instance is still closing its store.
                Err(StartError::Store(storage::Error::Locked { .. })) => {}
                Err(error) => panic!("{error:?}"),
            }
            assert!(Instant::now() < deadline, "a dropped server closes its store");
            sleep(Duration::from_millis(10)).await;
        };
        let rpc_runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let service = handle.service();
        rpc_runtime.spawn(async move {
            listener.set_nonblocking(true).unwrap();
            let incoming = TcpListenerStream::new(tokio::net::TcpListener::from_std(listener).unwrap());
            let router = tonic::transport::Server::builder().add_service(service);
            router.serve_with_incoming(incoming).await.unwrap();
        });
        self.servers
            .insert(id, Server { handle, published, cluster: cluster_id, rpc_runtime: Some(rpc_runtime) });
    }

    /// Simulates a crash of a server, without notifying its peers.
    fn kill(&mut self, id: u64) {
        self.servers.remove(&id).unwrap();
    }

    /// Waits until a killed server has closed its store.
    async fn wait_closed(&self, id: u64) {
        let dir = self.dirs[&id].path().join("raft");
        let is_open = || matches!(storage::open(&dir), Err(storage::Error::Locked { .. }));
        while is_open() {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Partitions a server from both others, or heals the partition.
    fn set_cut_off(&self, id: u64, is_cut: bool) {
        (1..=3).filter(|other| *other != id).for_each(|other| self.network.set_cut(id, other, is_cut));
    }

    async fn wait_for(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition(self) {
            assert!(Instant::now() < deadline, "{description}; seen: {}", self.dump());
            sleep(Duration::from_millis(5)).await;
        }
    }

    fn dump(&self) -> String {
        let describe = |(id, server): (&u64, &Server)| {
            let leadership = server.handle.leadership().borrow().clone();
            format!("\n{id}: {leadership:?} {:?} {:?}", server.handle.metrics(), server.sum())
        };
        self.servers.iter().map(describe).collect()
    }

    /// Waits for a leader that a quorum confirms, and returns its id.
    async fn leader(&self) -> u64 {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            for (id, server) in &self.servers {
                if server.is_leader() && server.handle.read_index().await.is_ok() {
                    return *id;
                }
            }
            assert!(Instant::now() < deadline, "a leader is elected; seen: {}", self.dump());
            sleep(Duration::from_millis(5)).await;
        }
    }

    fn others(&self, id: u64) -> Vec<u64> {
        (1..=3).filter(|other| *other != id).collect()
    }

    /// Proposes adding a number on the current leader.
    async fn add(&self, number: u64) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let leader = self.leader().await;
            match self.servers[&leader].handle.propose(add(number)).await {
                Ok(outcome) => {
                    outcome.unwrap();
                    return;
                }
                Err(ProposeError::NotLeader { .. }) => {}
                Err(error) => panic!("{error}; seen: {}", self.dump()),
            }
            assert!(Instant::now() < deadline, "a write succeeds; seen: {}", self.dump());
        }
    }

    async fn wait_for_total(&self, total: u64) {
        let description = format!("all servers have the total {total}");
        self.wait_for(&description, |cluster| {
            cluster.servers.values().all(|server| server.sum().total == total)
        })
        .await;
    }
}
