//! One server with a cluster key, and agents that enroll over real connections.

use std::time::Duration;

use pki::ca::CERTIFICATE_VALIDITY;
use pki::enroll_client::{self, Enrolled};
use pki::purpose;
use pki::tls::{ExpectedServer, explain};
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
            server.cluster().leader_epoch().is_some() && server.cluster().snapshot().authority.is_some()
        })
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

    /// Enrolls the agent of node `number` with `key`.
    async fn enroll(&self, key: &ClusterKey, number: u64) -> Result<Credentials, enroll_client::Error> {
        let node_identity = node(number);
        let own = Member { role: Role::Agent, name: node_identity.name, id: node_identity.id.0 };
        let secrets = [key.secret(purpose::ENROLL)];
        let Enrolled { identity, trust, authority } =
            enroll_client::enroll(&self.addr(), &secrets, &[], &own, &[]).await?;
        assert!(authority.is_none(), "an agent never gets the CA");
        Ok(Credentials::for_member(identity, trust))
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
        let hello_revision = self.server().cluster().snapshot().revision.0;
        let register = v1::Register {
            wire: WIRE_VERSION,
            identity: Some(agent::identity_to_wire(&node(number))),
            hello_revision,
            ..v1::Register::default()
        };
        let first = v1::AgentMessage { kind: Some(agent_message::Kind::Register(register)), wall_ms: 0 };
        let up = tokio_stream::iter([first]).chain(tokio_stream::pending());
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

/// An agent that enrolls with the cluster key can register only as its own node. Enrolling with another key
/// fails with an explanation.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn agent_can_register_only_as_its_enrolled_node() {
    let fixture = TlsServer::start().await;
    let credentials = fixture.enroll(&fixture.key, 1).await.expect("the key is valid");
    fixture.register(&credentials, 1).await.expect("the node matches the certificate");
    let refused =
        Error::from(&fixture.register(&credentials, 2).await.expect_err("the certificate is not for node 2"));
    assert_eq!(refused.kind, ErrorKind::Forbidden, "{refused:?}");
    assert!(refused.message.contains("does not match the certificate of agent"), "{refused:?}");
    assert!(refused.hint.contains("--key-file"), "{refused:?}");

    let wrong_key = fixture.enroll(&ClusterKey::generate().unwrap(), 3).await.expect_err("another key");
    assert!(wrong_key.to_string().contains("different key files"), "{wrong_key}");
    let operator = Credentials::for_client(pki::tls::Trust::from_pem(&credentials.trust_pem()).unwrap());
    let refused = Error::from(&fixture.register(&operator, 3).await.expect_err("no certificate"));
    assert!(refused.message.contains("requires the certificate of a cluster member"), "{refused:?}");
}

/// Without the cluster key, a certificate is exchanged only for a registered node that has its private key.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn renewal_without_client_certificate_needs_a_known_node_and_the_same_key() {
    let fixture = TlsServer::start().await;
    let credentials = fixture.enroll(&fixture.key, 1).await.expect("the key is valid");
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
    assert!(refused.is_err_and(|status| status.message().contains("not for the key")));
    fixture.set_revoked(1, true).await;
    sleep(Duration::from_secs(1)).await;
    assert!(renew().await.is_err_and(|error| error.to_string().contains("revoked")));
}

/// A member renews its certificate using its current one. The CA is unchanged after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn renewal_needs_no_key_and_ca_survives_restart() {
    let mut fixture = TlsServer::start().await;
    let credentials = fixture.enroll(&fixture.key, 1).await.expect("the key is valid");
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
    let authority = fixture.server().cluster().snapshot().authority.clone().unwrap();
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
    let (one, other) =
        (fixture.enroll(&fixture.key, 1).await.unwrap(), fixture.enroll(&fixture.key, 2).await.unwrap());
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
    let enrolled =
        fixture.enroll(&fixture.key, 1).await.expect_err("a revoked agent cannot enroll, even with the key");
    assert!(enrolled.to_string().contains("is revoked"), "{enrolled}");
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
    let member = fixture.enroll(&old, 1).await.expect("the key is valid");
    let mut kept_stream = fixture.register(&member, 1).await.expect("the agent is a member");
    let trust = member.trust_pem();
    fixture.server().rekey(&[new.clone(), old.clone()]);
    fixture
        .until("the CA is sealed with the new key", |server| {
            let authority = server.cluster().snapshot().authority.clone().unwrap();
            enroll_client::open_authority(&[new.secret(purpose::AUTHORITY)], &authority.sealed).is_ok()
        })
        .await;
    for (number, key) in [(2, &old), (3, &new)] {
        let enrolled = fixture.enroll(key, number).await.expect("both keys are accepted");
        assert_eq!(enrolled.trust_pem(), trust, "the CA is the same");
    }
    fixture.server().rekey(std::slice::from_ref(&new));
    let refused = fixture.enroll(&old, 4).await.expect_err("the old key is rejected");
    assert!(refused.to_string().contains("different key files"), "{refused}");
    fixture.enroll(&new, 4).await.expect("the new key is accepted");
    enroll_client::renew(&fixture.addr(), &member).await.expect("a certificate does not depend on the key");
    let still_open =
        timeout(Duration::from_millis(300), async { while let Ok(Some(_)) = kept_stream.message().await {} });
    assert!(still_open.await.is_err(), "the session stays open");

    fixture.key = new;
    fixture.server.take().expect("the server is running").stop().await;
    fixture.start_again().await;
    fixture.enroll(&fixture.key, 5).await.expect("the new key works after a restart");
}
