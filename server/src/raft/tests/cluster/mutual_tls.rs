//! Three nodes that authenticate each other with certificates.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use pki::tls::{Accepted, Credentials, Peer, Trust};
use pki::{Ca, Member as Certified, PendingIdentity, Role};
use proto::wire::v1::{self, raft_client::RaftClient};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_stream::StreamExt;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::Connected;
use tonic::{Code, Status};

use super::*;
use crate::raft::require_role;
use crate::raft::types::{LogId, TypeConfig, Vote};
use crate::raft::{Dial, PlainDialer, Purpose, TlsDialer, codec};

/// A TLS connection and the identity of its peer.
struct PeerStream(Accepted<TcpStream>, Peer);

impl Connected for PeerStream {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.1.clone()
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, out)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

fn credentials(ca: &Ca, role: Role, name: &str, id: u64) -> Credentials {
    let (pending, member) = (PendingIdentity::new().unwrap(), Certified { role, name: name.into(), id });
    let certificate = ca.issue(pending.request(), &member, &[], proto::time::now()).unwrap();
    let own = pending.with_certificate(certificate).unwrap();
    Credentials::for_member(own, Trust::from_pem(&ca.certificate_pem()).unwrap())
}

struct TlsCluster {
    ca: Ca,
    servers: BTreeMap<u64, (Handle<Adder>, Arc<Mutex<Sum>>)>,
    members: Vec<Member>,
    _dirs: Vec<tempfile::TempDir>,
}

impl TlsCluster {
    async fn formed() -> Self {
        let ca = Ca::create("c1").unwrap();
        let mut cluster = Self { ca, servers: BTreeMap::new(), members: vec![], _dirs: vec![] };
        for id in 1..=3 {
            cluster.start(id).await;
        }
        cluster.servers[&1].0.bootstrap(&cluster.members).await.unwrap();
        cluster
    }

    async fn start(&mut self, id: u64) {
        let (name, dir) = (format!("s{id}"), tempfile::tempdir().unwrap());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let credentials = credentials(&self.ca, Role::Server, &name, id);
        let config = Config {
            timings: TIMINGS,
            bootstrap: Bootstrap::Wait,
            dial: Arc::new(TlsDialer::new(credentials.clone())),
            ..Config::new(dir.path(), id, &addr, &name)
        };
        let fsm = Adder::default();
        let published = fsm.published.clone();
        let handle = Handle::start(config, fsm).await.unwrap();
        let service = InterceptedService::new(handle.service(), require_role(Role::Server));
        let acceptor = credentials.acceptor();
        let incoming = TcpListenerStream::new(listener).then(move |accepted| {
            let acceptor = acceptor.clone();
            async move {
                let (stream, peer) = acceptor.accept(accepted?).await.map_err(io::Error::other)?;
                Ok::<_, io::Error>(PeerStream(stream, peer))
            }
        });
        let router = tonic::transport::Server::builder().add_service(service);
        tokio::spawn(router.serve_with_incoming(incoming));
        self.members.push(Member { id, addr, name });
        self.servers.insert(id, (handle, published));
        self._dirs.push(dir);
    }

    fn addr(&self, id: u64) -> &str {
        &self.members.iter().find(|member| member.id == id).unwrap().addr
    }

    async fn add(&self, number: u64) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            for (handle, _) in self.servers.values() {
                if matches!(handle.propose(add(number)).await, Ok(Ok(_))) {
                    return;
                }
            }
            assert!(Instant::now() < deadline, "a write succeeds");
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn wait_for_total(&self, total: u64) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.servers.values().all(|(_, published)| published.lock().unwrap().total == total) {
            assert!(Instant::now() < deadline, "all have {total}");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Sends server 1 a vote request that only authentication can reject, and returns the error.
    async fn request_vote(&self, dial: &dyn Dial) -> Status {
        let route = v1::Route { wire: 1, min_wire: 1, cluster: 0, from: 2, to: 1 };
        let body =
            codec::encode(&openraft::raft::VoteRequest::<TypeConfig<Adder>>::new(Vote::new(99, 2), None));
        let request = v1::RaftRequest { route: Some(route), body };
        let channel = dial.dial_server(1, self.addr(1), Purpose::Log).unwrap();
        RaftClient::new(channel).vote(request).await.unwrap_err()
    }
}

/// Servers with certificates from one CA form a cluster and replicate. Callers with no certificate or an
/// agent's certificate are rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutual_tls_admits_only_servers() {
    let cluster = TlsCluster::formed().await;
    for number in 1..=10 {
        cluster.add(number).await;
    }
    cluster.wait_for_total(55).await;
    let term = cluster.servers[&1].0.metrics().term;

    let operator = Credentials::for_client(Trust::from_pem(&cluster.ca.certificate_pem()).unwrap());
    let rejected = cluster.request_vote(&TlsDialer::new(operator)).await;
    assert_eq!(rejected.code(), Code::PermissionDenied);
    assert!(rejected.message().contains("only a server of this cluster"), "{rejected:?}");
    let agent = credentials(&cluster.ca, Role::Agent, "vm7", 2);
    let rejected = cluster.request_vote(&TlsDialer::new(agent)).await;
    assert!(rejected.message().contains("not agent `vm7`"), "{rejected:?}");
    let rejected = cluster.request_vote(&PlainDialer).await;
    assert_ne!(
        rejected.code(),
        Code::PermissionDenied,
        "a connection without TLS fails before authorization: {rejected:?}"
    );

    cluster.add(45).await;
    cluster.wait_for_total(100).await;
    assert_eq!(cluster.servers[&1].0.metrics().term, term, "the rejected requests did not change the term");
}

/// Connecting fails if the server at an address has a different id or belongs to another cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dialing_the_wrong_server_fails() {
    let cluster = TlsCluster::formed().await;
    cluster.add(1).await;
    let other = Ca::create("c2").unwrap();
    let ours = TlsDialer::new(credentials(&cluster.ca, Role::Server, "s2", 2));
    let theirs = TlsDialer::new(credentials(&other, Role::Server, "s2", 2));
    let request = || v1::PreVoteRequest { route: None, last_log: codec::encode(&None::<LogId>) };
    for (dial, id) in [(&ours, 3), (&theirs, 1)] {
        let channel = dial.dial_server(id, cluster.addr(1), Purpose::Log).unwrap();
        let rejected = RaftClient::new(channel).pre_vote(request()).await.unwrap_err();
        assert_eq!(rejected.code(), Code::Unavailable, "{rejected:?}");
    }
    let channel = ours.dial_server(1, cluster.addr(1), Purpose::Log).unwrap();
    let rejected = RaftClient::new(channel).pre_vote(request()).await.unwrap_err();
    assert_eq!(
        rejected.code(),
        Code::FailedPrecondition,
        "the correct server receives the request: {rejected:?}"
    );
}
