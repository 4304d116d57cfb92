//! A cluster of proxies on loopback, with real TLS. It replaces the firewall's redirect with a direct call.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use client_core::names::{LocalAlloc, LocalPort};
use pki::tls::{Credentials, Trust};
use pki::{Ca, Member, PendingIdentity, Role};
use proto::catalog::{Change, CopyEntry, GroupEntry, GroupKey, NodeEntry};
use proto::ids::{AllocId, JobKey, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::proxy::Proxy;
use crate::tables::Tables;
use crate::tunnel;

pub const GROUP: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 10);
pub const SLOT: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 11);
pub const PORT: u16 = 80;
/// Bounds every wait that is expected to end.
pub const TIMEOUT: Duration = Duration::from_secs(15);

pub struct Node {
    pub tables: Arc<Tables>,
    pub proxy: Proxy,
    pub credentials: Credentials,
    pub stop: CancellationToken,
    pub serving: JoinHandle<()>,
    pub listener: std::net::TcpListener,
}

/// Node 0 has only the caller. Every copy fills slot 0 of one group.
pub struct Cluster {
    pub ca: Ca,
    pub nodes: Vec<Node>,
    pub copies: BTreeMap<AllocId, CopyEntry>,
}

fn key() -> GroupKey {
    GroupKey { job: JobKey::new("default", "db"), group: "db".into() }
}

pub fn credentials(ca: &Ca, id: u64) -> Credentials {
    let (pending, member) =
        (PendingIdentity::new().unwrap(), Member { role: Role::Agent, name: format!("n{id}"), id });
    let certificate = ca.issue(pending.request(), &member, &[], proto::time::now()).unwrap();
    Credentials::for_member(
        pending.with_certificate(certificate).unwrap(),
        Trust::from_pem(&ca.certificate_pem()).unwrap(),
    )
}

pub async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

pub async fn until(mut condition: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "the condition never became true");
        sleep(Duration::from_millis(2)).await;
    }
    start.elapsed()
}

pub async fn assert_reset(socket: &mut TcpStream) {
    let result = timeout(TIMEOUT, socket.read_to_end(&mut Vec::new())).await.unwrap();
    assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
}

fn alloc(addresses: Vec<SocketAddr>) -> LocalAlloc {
    LocalAlloc {
        port_numbers: [].into(),
        group: key(),
        slot: 0,
        is_ready: true,
        is_slow: false,
        role: None,
        access: Default::default(),
        ports: [(PORT, LocalPort { addresses, is_published: false })].into(),
        containers: vec![],
        sources: [].into(),
        search_domains: [].into(),
        name_servers: vec![],
    }
}

impl Node {
    async fn start(tables: Arc<Tables>, credentials: Credentials, listener: std::net::TcpListener) -> Self {
        listener.set_nonblocking(true).unwrap();
        let tunnel = TcpListener::from_std(listener.try_clone().unwrap()).unwrap();
        let (proxy, stop) = (Proxy::new(tables.clone(), Some(credentials.clone())), CancellationToken::new());
        let (served, stopped, (redirected, _)) = (proxy.clone(), stop.clone(), listen().await);
        let serving = tokio::spawn(async move { served.serve(redirected, Some(tunnel), stopped).await });
        Self { tables, proxy, credentials, stop, serving, listener }
    }

    /// Starts another process with the same state and the same listener.
    pub async fn successor(&self) -> Self {
        let tables = Arc::new(Tables::new(self.tables.node));
        tables.change_catalog(self.tables.catalog.borrow().changes().collect());
        tables.allocs.send_replace(self.tables.allocs.borrow().clone());
        Self::start(tables, self.credentials.clone(), self.listener.try_clone().unwrap()).await
    }

    pub fn address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }

    pub fn is_holding(&self, address: Ipv4Addr) -> bool {
        self.proxy.peers().is_holding(address)
    }

    pub fn is_live(&self, address: Ipv4Addr) -> bool {
        self.proxy.live().borrow().contains(&address)
    }

    pub fn set_ready(&self, alloc: u64, is_ready: bool) {
        self.tables.allocs.send_modify(|allocs| allocs.get_mut(&AllocId(alloc)).unwrap().is_ready = is_ready);
    }

    /// Returns a task's socket after the redirect.
    pub async fn open(&self, namespace: &str, address: Ipv4Addr) -> TcpStream {
        let (listener, local) = listen().await;
        let client = TcpStream::connect(local).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        tunnel::prepare(&accepted).unwrap();
        let (proxy, caller) = (self.proxy.clone(), JobKey::new(namespace, "web"));
        tokio::spawn(async move { proxy.forward(accepted, &caller, SocketAddrV4::new(address, PORT)).await });
        client
    }

    /// Returns an open connection and the copy that has greeted it.
    pub async fn greeted(&self, address: Ipv4Addr) -> (TcpStream, u8) {
        let mut socket = self.open("default", address).await;
        let copy = timeout(TIMEOUT, socket.read_u8()).await.unwrap().unwrap();
        (socket, copy)
    }
}

impl Cluster {
    pub async fn new(size: u64) -> Self {
        let mut cluster =
            Self { ca: Ca::create("test").unwrap(), nodes: Vec::new(), copies: BTreeMap::new() };
        for id in 0..size {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let tables = Arc::new(Tables::new(NodeId(id)));
            cluster.nodes.push(Node::start(tables, credentials(&cluster.ca, id), listener).await);
        }
        for (id, node) in cluster.nodes.iter().enumerate() {
            cluster.register(id, Some(node.address().port()), true);
        }
        cluster.nodes[0].tables.allocs.send_modify(|allocs| drop(allocs.insert(AllocId(0), alloc(vec![]))));
        cluster
    }

    pub fn change(&self, change: &Change) {
        self.nodes.iter().for_each(|node| node.tables.change_catalog(vec![change.clone()]));
    }

    pub fn register(&self, node: usize, tunnel_port: Option<u16>, is_up: bool) {
        let key = self.nodes[node].credentials.identity().map(|identity| identity.key);
        let name = format!("n{node}");
        let jobs = [JobKey::new("default", "web")].into();
        let entry = NodeEntry {
            name,
            address: "localhost".into(),
            tunnel_port,
            is_up,
            key,
            jobs,
            ..NodeEntry::default()
        };
        self.change(&Change::Node(NodeId(node as u64), Some(entry)));
    }

    pub fn publish(&self) {
        let copies = self.copies.clone();
        let entry = GroupEntry { address: Some(GROUP), slots: vec![SLOT], copies, ..GroupEntry::default() };
        self.change(&Change::Group(key(), Some(entry)));
    }

    /// Adds a ready copy that listens at `address`.
    pub fn place(&mut self, id: u64, node: usize, address: SocketAddr) {
        self.nodes[node]
            .tables
            .allocs
            .send_modify(|allocs| drop(allocs.insert(AllocId(id), alloc(vec![address]))));
        let copy = CopyEntry {
            node: NodeId(node as u64),
            slot: 0,
            is_eligible: true,
            fault: None,
            services: vec![],
        };
        self.copies.insert(AllocId(id), copy);
        self.publish();
    }

    /// Adds a ready copy that sends its ID and then echoes.
    pub async fn place_echo(&mut self, id: u8, node: usize) {
        let (listener, address) = listen().await;
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                tokio::spawn(async move {
                    socket.write_u8(id).await?;
                    let (mut from, mut to) = socket.split();
                    tokio::io::copy(&mut from, &mut to).await
                });
            }
        });
        self.place(id.into(), node, address);
    }

    pub async fn wait_for_candidates(&self, count: usize) {
        let target = proto::catalog::Target { group: key(), selector: proto::catalog::Selector::Group };
        until(|| self.nodes[0].proxy.0.peers.candidates(&target).len() == count).await;
    }

    /// Puts a forwarder in front of a node. After the token is canceled, it keeps its sockets open and forwards nothing.
    pub async fn interpose(&self, node: usize) -> CancellationToken {
        let ((listener, address), real) = (listen().await, self.nodes[node].address());
        self.register(node, Some(address.port()), true);
        let silence = CancellationToken::new();
        let token = silence.clone();
        tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let token = token.clone();
                tokio::spawn(async move {
                    let mut far = TcpStream::connect(real).await.unwrap();
                    if token
                        .run_until_cancelled(tokio::io::copy_bidirectional(&mut near, &mut far))
                        .await
                        .is_none()
                    {
                        std::future::pending::<()>().await;
                    }
                });
            }
        });
        silence
    }
}

pub async fn assert_echoes(socket: &mut TcpStream) {
    socket.write_u8(42).await.unwrap();
    assert_eq!(timeout(TIMEOUT, socket.read_u8()).await.unwrap().unwrap(), 42);
}
