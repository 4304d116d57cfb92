//! One server with a cluster key, and agents that enroll over real connections.

use std::time::Duration;

use pki::ca::CERTIFICATE_VALIDITY;
use pki::tls::{ExpectedServer, explain};
use pki::{JoinToken, PendingIdentity, enroll_client, purpose};
use proto::error::{Error, Kind as ErrorKind};
use proto::wire::v1::agent_client::AgentClient;
use proto::wire::v1::{self, agent_message, server_message};
use proto::wire::{WIRE_VERSION, agent};
use server_core::state::{Kind, Outcome, Revocation};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt as _;
use tonic::Status;

use super::*;
use crate::raft::Purpose;
use crate::testing::identity as node;

const TIMEOUT: Duration = Duration::from_secs(40);

struct TlsServer {
    key: ClusterKey,
    dir: TempDir,
    server: Option<Handle>,
}

impl TlsServer {
    async fn start() -> Self {
        let mut fixture =
            Self { key: ClusterKey::generate().unwrap(), dir: tempfile::tempdir().unwrap(), server: None };
        fixture.start_again().await;
        fixture
    }

    async fn start_again(&mut self) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let config = Config { key: Some(self.key.clone()), ..Config::new(self.dir.path(), "s0", listener) };
        self.server = Some(start(config).await.expect("the server starts"));
        self.until("the server is the leader and its state has the CA", |server| {
            server.cluster().leader_epoch().is_some()
                && server.cluster().snapshot().credentials.authority.is_some()
        })
        .await;
        self.until("the server has written its join token", |_| self.dir.path().join("join-token").exists())
            .await;
    }

    fn server(&self) -> &Handle {
        self.server.as_ref().expect("the server is running")
    }

    fn addr(&self) -> String {
        self.server().addr().to_string()
    }

    async fn until(&self, description: &str, predicate: impl Fn(&Handle) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !predicate(self.server()) {
            assert!(Instant::now() < deadline, "{description}");
            sleep(Duration::from_millis(10)).await;
        }
    }

    fn join_token(&self) -> JoinToken {
        std::fs::read_to_string(self.dir.path().join("join-token")).unwrap().parse().unwrap()
    }

    /// Enrolls the agent of node `number` with a new private key.
    async fn join(&self, token: &JoinToken, number: u64) -> Result<Credentials, enroll_client::Error> {
        let own = Member { role: Role::Agent, name: node(number).name, id: number };
        let (identity, trust) =
            enroll_client::join(&self.addr(), token, &own, &PendingIdentity::new().unwrap()).await?;
        Ok(Credentials::for_member(identity, trust))
    }

    async fn enroll(&self, number: u64) -> Result<Credentials, enroll_client::Error> {
        self.join(&self.join_token(), number).await
    }

    /// Requests a certificate with `key`, and returns its role.
    async fn enroll_with_key(&self, key: &ClusterKey, role: Role) -> Result<Role, enroll_client::Error> {
        let (own, secret) = (Member { role, name: "s9".into(), id: 9 }, key.secret(purpose::ENROLL));
        let enrolled = enroll_client::enroll(
            &self.addr(),
            &[secret],
            &[key.secret(purpose::AUTHORITY), self.key.secret(purpose::AUTHORITY)],
            &own,
            &[],
        )
        .await;
        enrolled.map(|enrolled| enrolled.identity.info().member.role)
    }

    fn agent(&self, credentials: &Credentials) -> AgentClient<tonic::transport::Channel> {
        let dial = TlsDialer::new(credentials.clone());
        AgentClient::new(dial.dial(&self.addr(), Purpose::Calls).unwrap())
    }

    /// Registers as node `number` and returns the open session stream.
    async fn register(
        &self,
        credentials: &Credentials,
        number: u64,
    ) -> Result<tonic::Streaming<v1::ServerMessage>, Status> {
        let identity = Some(agent::identity_to_wire(&node(number)));
        self.session(credentials, v1::Register { identity, ..v1::Register::default() }, Vec::new()).await
    }

    /// Registers, and then sends the messages in `rest`.
    async fn session(
        &self,
        credentials: &Credentials,
        register: v1::Register,
        rest: Vec<agent_message::Kind>,
    ) -> Result<tonic::Streaming<v1::ServerMessage>, Status> {
        let hello_revision = self.server().cluster().snapshot().revision.0;
        let first =
            agent_message::Kind::Register(v1::Register { wire: WIRE_VERSION, hello_revision, ..register });
        let all =
            [first].into_iter().chain(rest).map(|kind| v1::AgentMessage { kind: Some(kind), wall_ms: 0 });
        let up = tokio_stream::iter(all).chain(tokio_stream::pending());
        let mut down = self.agent(credentials).session(up).await?.into_inner();
        loop {
            match down.message().await?.and_then(|message| message.kind) {
                Some(server_message::Kind::Registered(_)) => return Ok(down),
                Some(_) => {}
                None => panic!("the stream ended without a reason"),
            }
        }
    }

    async fn set_revoked(&self, number: u64, denied: bool) {
        let until = now().plus(CERTIFICATE_VALIDITY);
        let revoked = denied.then(|| Revocation { role: "agent".into(), name: format!("n{number}"), until });
        let kind = Kind::RevokeMember { id: node(number).id.0, revoked };
        let outcome = self.server().cluster().propose(kind).await.expect("the cluster has a leader");
        assert!(matches!(outcome, Outcome::Written { changed: true, .. }), "{outcome:?}");
    }

    async fn handshake(&self, credentials: &Credentials) -> Result<(), String> {
        let dialed = credentials.connector(ExpectedServer::default()).dial(&self.addr()).await;
        dialed.map(drop).map_err(|error| explain(&error).unwrap_or_else(|| error.to_string()))
    }
}

/// An agent can register only as its own node. It needs a join token for this cluster, and not the cluster key.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn agent_can_register_only_as_its_enrolled_node() {
    let fixture = TlsServer::start().await;
    let credentials = fixture.enroll(1).await.expect("the token is valid");
    fixture.register(&credentials, 1).await.expect("the node matches the certificate");
    let refused =
        Error::from(&fixture.register(&credentials, 2).await.expect_err("the certificate is not for node 2"));
    assert_eq!(refused.kind, ErrorKind::Forbidden, "{refused:?}");
    assert!(refused.message.contains("does not match the certificate of agent"), "{refused:?}");
    assert!(refused.hint.contains("join token"), "{refused:?}");

    for (trust, expected) in
        [("another CA".to_owned(), "was not sent"), (credentials.trust_pem(), "is unknown")]
    {
        let refused = fixture.join(&JoinToken::new(&trust, &[1; 32]), 3).await.expect_err(expected);
        assert!(refused.to_string().contains(expected), "{refused}");
    }
    fixture.enroll_with_key(&fixture.key, Role::Agent).await.expect_err("the key enrolls only servers");
    fixture.enroll(fixture.server().cluster().member().server.0).await.expect_err("the ID of a server");
    let own =
        Member { role: Role::Agent, name: fixture.server().cluster().member().server.to_string(), id: 4 };
    let joined =
        enroll_client::join(&fixture.addr(), &fixture.join_token(), &own, &PendingIdentity::new().unwrap())
            .await;
    assert!(joined.is_err_and(|error| error.to_string().contains("with the ID of member s0")));
    let operator = Credentials::for_client(pki::tls::Trust::from_pem(&credentials.trust_pem()).unwrap());
    let refused = Error::from(&fixture.register(&operator, 3).await.expect_err("no certificate"));
    assert!(refused.message.contains("requires the certificate of a cluster member"), "{refused:?}");
}

/// Without a join token, a certificate is exchanged only for a registered node that has its private key.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn renewal_without_client_certificate_needs_a_known_node_and_the_same_key() {
    let fixture = TlsServer::start().await;
    let credentials = fixture.enroll(1).await.expect("the token is valid");
    let (addr, trust) = (fixture.addr(), || pki::tls::Trust::from_pem(&credentials.trust_pem()).unwrap());
    let (own, _) = enroll_client::renew(&addr, &credentials).await.expect("a member can renew");
    let renew = async || enroll_client::renew_expired(&addr, &own, trust()).await.map(drop);
    assert!(renew().await.is_err_and(|error| error.to_string().contains("not registered")));
    let _session = fixture.register(&credentials, 1).await.expect("the node registers");
    renew().await.expect("the node is up");

    let channel = TlsDialer::new(Credentials::for_client(trust())).dial(&addr, Purpose::Calls).unwrap();
    let stolen = v1::RenewExpiredRequest {
        request: pki::PendingIdentity::new().unwrap().request().to_vec().into(),
        certificate: own.certificate().to_vec().into(),
    };
    let refused = v1::enrollment_client::EnrollmentClient::new(channel).renew_expired(stolen).await;
    assert!(refused.is_err_and(|status| status.message().contains("and its key")));
    fixture.enroll(1).await.expect("the servers' token replaces the key");
    assert!(renew().await.is_err_and(|error| error.to_string().contains("newest certificate")), "an old key");
    fixture.set_revoked(1, true).await;
    sleep(Duration::from_secs(1)).await;
    assert!(renew().await.is_err_and(|error| error.to_string().contains("revoked")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn enrollment_with_a_new_key_invalidates_the_old_certificate() {
    let fixture = TlsServer::start().await;
    let old = fixture.enroll(1).await.expect("the token is valid");
    let (renewed, _) = enroll_client::renew(&fixture.addr(), &old).await.expect("a member can renew");
    assert_eq!(renewed.info().key, old.identity().unwrap().key);
    let mut stream = fixture.register(&old, 1).await.expect("the node registers");

    let new = fixture.enroll(1).await.expect("the servers' token replaces the key");
    let job = Box::new(server_core::testing::job("web", 1));
    fixture
        .server()
        .cluster()
        .propose(Kind::PutJob { job, expected: None, message: String::new(), found: Vec::new() })
        .await
        .unwrap();
    let ended = loop {
        match timeout(TIMEOUT, stream.message()).await.expect("the open session ends") {
            Ok(message) => assert!(message.is_some()),
            Err(status) => break status.to_string(),
        }
    };
    let refused = fixture.register(&old, 1).await.expect_err("no session").to_string();
    let unrenewed = enroll_client::renew(&fixture.addr(), &old).await.expect_err("no renewal").to_string();
    for error in [ended, refused, unrenewed] {
        assert!(error.contains("another key for node n1"), "{error}");
    }
    fixture.register(&new, 1).await.expect("the new certificate is valid");
}

/// A member renews its certificate using its current one. The CA is unchanged after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn renewal_needs_no_key_and_ca_survives_restart() {
    let mut fixture = TlsServer::start().await;
    let credentials = fixture.enroll(1).await.expect("the token is valid");
    let before = credentials.identity().unwrap();
    let (own, trust) = enroll_client::renew(&fixture.addr(), &credentials).await.expect("a member can renew");
    assert_eq!((&own.info().member, trust.pem()), (&before.member, credentials.trust_pem().as_str()));
    assert!(own.info().expires_at >= before.expires_at);
    let operator = Credentials::for_client(trust);
    let refused = enroll_client::renew(&fixture.addr(), &operator)
        .await
        .expect_err("an operator has no certificate to renew");
    assert!(
        matches!(&refused, enroll_client::Error::Refused { refusal, .. } if refusal.kind == ErrorKind::Forbidden)
    );

    fixture.server.take().expect("the server is running").stop().await;
    fixture.start_again().await;
    assert_eq!(fixture.server().credentials().unwrap().trust_pem(), credentials.trust_pem());
    fixture.register(&credentials, 1).await.expect("the agent is still a member");
    assert!(!fixture.dir.path().join("authority.pem").exists(), "the CA is stored only in the state");
}

/// A server automatically renews its own certificate with the same CA when renewal is due.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_server_renews_its_own_certificate_when_it_is_due() {
    let mut fixture = TlsServer::start().await;
    let credentials = fixture.server().credentials().unwrap().clone();
    let (own, fresh) = (credentials.identity().unwrap().member, credentials.identity().unwrap().expires_at);
    fixture.until("the CA file is removed", |_| !fixture.dir.path().join("authority.pem").exists()).await;
    let authority = fixture.server().cluster().snapshot().credentials.authority.clone().unwrap();
    let ca =
        enroll_client::open_authority(&[fixture.key.secret(purpose::AUTHORITY)], &authority.sealed).unwrap();
    fixture.server.take().expect("the server is running").stop().await;
    // Install a certificate that was issued 25 days ago.
    let pending = pki::PendingIdentity::new().unwrap();
    let long_ago = proto::time::Timestamp(now().0 - 25 * 24 * 3_600_000);
    let old = pending.with_certificate(ca.issue(pending.request(), &own, &[], long_ago).unwrap()).unwrap();
    pki::files::PkiDir::new(fixture.dir.path()).save_member(&old).unwrap();
    fixture.start_again().await;
    fixture
        .until("the certificate is renewed", |server| {
            server.credentials().unwrap().identity().unwrap().expires_at >= fresh
        })
        .await;
    assert_eq!(fixture.server().credentials().unwrap().trust_pem(), credentials.trust_pem());
}

/// A revoked member loses its connections and cannot reconnect, renew or enroll until it is reinstated.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn revoked_member_is_disconnected_immediately() {
    let fixture = TlsServer::start().await;
    let (one, other) = (fixture.enroll(1).await.unwrap(), fixture.enroll(2).await.unwrap());
    let mut stream = fixture.register(&one, 1).await.expect("the agent is a member");
    let mut kept_stream = fixture.register(&other, 2).await.expect("the agent is a member");
    fixture.set_revoked(1, true).await;
    let ends = async { while let Ok(Some(_)) = stream.message().await {} };
    timeout(TIMEOUT, ends).await.expect("the revoked agent's stream ends");
    let refused = fixture.handshake(&one).await;
    // In TLS 1.3 the client's handshake completes before the server has checked its certificate.
    let refused = match refused {
        Ok(()) => fixture.register(&one, 1).await.expect_err("a revoked agent cannot register").to_string(),
        Err(reason) => reason,
    };
    assert!(!refused.is_empty());
    enroll_client::renew(&fixture.addr(), &one).await.expect_err("a revoked agent cannot renew");
    let enrolled = fixture.enroll(1).await.expect_err("a revoked agent cannot enroll, even with a token");
    assert!(enrolled.to_string().contains("is revoked"), "{enrolled}");
    let wrong_key = pki::tls::KeyConnector::new(pki::tls::Keys::new(vec![[7; 32]]));
    wrong_key.dial(&fixture.addr()).await.expect_err("another key");
    for actor in ["agent `n1`", ""] {
        let is_recorded = |server: &Handle| {
            server.cluster().snapshot().audit.after(0).any(|it| it.actor == actor && it.action == "connect")
        };
        fixture.until("the refused handshake is in the audit log", is_recorded).await;
    }
    let still_open =
        timeout(Duration::from_millis(300), async { while let Ok(Some(_)) = kept_stream.message().await {} });
    assert!(still_open.await.is_err(), "other agents stay connected");

    fixture.set_revoked(1, false).await;
    let deadline = Instant::now() + TIMEOUT;
    while fixture.register(&one, 1).await.is_err() {
        assert!(Instant::now() < deadline, "the reinstated agent can register");
        sleep(Duration::from_millis(50)).await;
    }
}

/// During a key rotation both keys are accepted and existing sessions continue. The CA is then encrypted with
/// the new key. Once the old key is removed, enrolling with it fails with an explanation.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn key_rotation_does_not_interrupt_members() {
    let mut fixture = TlsServer::start().await;
    let (old, new) = (fixture.key.clone(), ClusterKey::generate().unwrap());
    let member = fixture.enroll(1).await.expect("the token is valid");
    let mut kept_stream = fixture.register(&member, 1).await.expect("the agent is a member");
    let trust = member.trust_pem();
    fixture.server().rekey(&[new.clone(), old.clone()]);
    fixture
        .until("the CA is sealed with the new key", |server| {
            let authority = server.cluster().snapshot().credentials.authority.clone().unwrap();
            enroll_client::open_authority(&[new.secret(purpose::AUTHORITY)], &authority.sealed).is_ok()
        })
        .await;
    fixture.key = new.clone();
    for key in [&old, &new] {
        fixture.enroll_with_key(key, Role::Server).await.expect("both keys are accepted");
    }
    let old_token = fixture.join_token();
    fixture.server().rekey(std::slice::from_ref(&new));
    let refused = fixture.enroll_with_key(&old, Role::Server).await.expect_err("the old key is rejected");
    assert!(refused.to_string().contains("different key files"), "{refused}");
    fixture.join(&old_token, 4).await.expect_err("the join token of the old key is rejected");
    fixture.until("the join token is replaced", |_| fixture.join_token() != old_token).await;
    assert_eq!(fixture.enroll(4).await.expect("the new token is accepted").trust_pem(), trust);
    enroll_client::renew(&fixture.addr(), &member).await.expect("a certificate does not depend on the key");
    let still_open =
        timeout(Duration::from_millis(300), async { while let Ok(Some(_)) = kept_stream.message().await {} });
    assert!(still_open.await.is_err(), "the session stays open");

    fixture.server.take().expect("the server is running").stop().await;
    fixture.start_again().await;
    fixture.enroll(5).await.expect("the new key works after a restart");
}

/// An agent with a valid certificate reports the allocation of another node, and impossible numbers.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lying_agent_affects_only_its_own_node() {
    use proto::model::{AllocState, MonitoredKind, MonitoredResource, MonitoredState};
    use proto::wire::monitored;
    let fixture = TlsServer::start().await;
    let (honest, liar) = (fixture.enroll(1).await.unwrap(), fixture.enroll(2).await.unwrap());
    let _session = fixture.register(&honest, 1).await.unwrap();
    let (cluster, mut job) = (fixture.server().cluster(), server_core::testing::job("web", 1));
    job.groups.values_mut().for_each(|it| it.placement.constraints.push("node.name == 'n1'".into()));
    let put = Kind::PutJob { job: Box::new(job), expected: None, message: String::new(), found: vec![] };
    cluster.propose(put).await.unwrap();
    fixture.until("the job is placed", |_| cluster.snapshot().allocs.iter().next().is_some()).await;
    let (id, epoch) =
        (cluster.snapshot().allocs.iter().next().unwrap().0, cluster.snapshot().epochs.current.unwrap());

    let mut identity = node(2);
    identity.attributes.extend(["name", "node.name"].map(|key| (key.to_owned(), "n1".to_owned())));
    let status = |state: v1::AllocState| v1::AllocStatus {
        id: id.0,
        seq: 9,
        state: state.into(),
        ..Default::default()
    };
    let held = v1::ReportedAlloc {
        cluster_epoch: epoch.0,
        status: Some(status(v1::AllocState::Running)),
        resources: None,
    };
    let register = |identity| v1::Register {
        identity: Some(agent::identity_to_wire(identity)),
        allocs: vec![held.clone()],
        ..v1::Register::default()
    };
    let mut huge = identity.clone();
    huge.capacity.memory_bytes = u64::MAX;
    fixture.session(&liar, register(&huge), Vec::new()).await.expect_err("an impossible capacity");
    let condition = |message: String| {
        let (kind, since) = (MonitoredKind::Disk, proto::time::Timestamp(u64::MAX));
        let resource = MonitoredResource::new(kind, "/".into(), MonitoredState::Down, message, since);
        monitored::to_wire(&MonitoredResource { allocs: vec![id], ..resource })
    };
    let lies = vec![
        agent_message::Kind::Monitored(v1::MonitoredResources {
            all: ["x".repeat(1 << 20), "full".into()].map(condition).into(),
        }),
        agent_message::Kind::Status(v1::StatusBatch {
            batch: 1,
            statuses: vec![status(v1::AllocState::Failed)],
        }),
    ];
    let mut down = fixture.session(&liar, register(&identity), lies).await.unwrap();
    loop {
        match down.message().await.unwrap().and_then(|message| message.kind).expect("the session is open") {
            server_message::Kind::Complete(set) => assert_eq!(set.assignments, []),
            server_message::Kind::Increment(set) => assert_eq!(set.assignments, []),
            server_message::Kind::StatusAck(_) => break,
            _ => {}
        }
    }
    let disk = || {
        let node = cluster.snapshot().nodes.get(&identity.id).cloned()?;
        node.monitored.iter().find(|it| it.kind == MonitoredKind::Disk).cloned()
    };
    fixture.until("the condition that fits is stored", |_| disk().is_some()).await;
    let disk = disk().unwrap();
    assert!(
        disk.message == "full" && disk.allocs.is_empty() && disk.since.to_string().ends_with('Z'),
        "{disk:?}"
    );
    let alloc = cluster.snapshot().allocs.get(id).cloned().unwrap();
    assert_eq!((alloc.node, alloc.state), (node(1).id, AllocState::Pending));
}
