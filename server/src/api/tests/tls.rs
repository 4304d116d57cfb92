//! The API over TLS: clients with and without certificates, and certificate reloads.

use std::time::{Duration, Instant};

use pki::tls::{Credentials, ExpectedServer, Trust, explain};
use pki::{Ca, Identity, Member, PendingIdentity, Role};
use proto::api::grpc::PATH_PREFIX;
use proto::api::jobs::ListJobs;
use proto::wire::v1::agent_client::AgentClient;
use proto::wire::v1::{self, server_message};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tower::ServiceExt as _;

use super::rig::{LiveCluster, Rig};
use crate::api::forward::CALLER;
use crate::api::routes::rpcs;
use crate::api::serve::AUTH_TIMEOUT;
use crate::raft::{Dial, Purpose, TlsDialer};
use crate::testing::client::Client;

/// A cluster CA and a server with a certificate from it.
struct TlsRig {
    ca: Ca,
    credentials: Credentials,
    rig: Rig,
}

fn issue(ca: &Ca, role: Role, name: &str, id: u64) -> Identity {
    let (pending, member) = (PendingIdentity::new().unwrap(), Member { role, name: name.into(), id });
    let certificate = ca.issue(pending.request(), &member, &[], proto::time::now()).unwrap();
    pending.with_certificate(certificate).unwrap()
}

fn trust(ca: &Ca) -> Trust {
    Trust::from_pem(&ca.certificate_pem()).unwrap()
}

impl TlsRig {
    async fn leading() -> Self {
        let ca = Ca::create("c1").unwrap();
        let credentials = Credentials::for_member(issue(&ca, Role::Server, "s1", 1), trust(&ca));
        let rig = Rig::serving_with(LiveCluster::leading().await, Some(credentials.acceptor())).await;
        Self { ca, credentials, rig }
    }

    fn member(&self, role: Role, name: &str, id: u64) -> Credentials {
        Credentials::for_member(issue(&self.ca, role, name, id), trust(&self.ca))
    }

    fn user(&self) -> Credentials {
        Credentials::for_client(trust(&self.ca))
    }

    fn channel(&self, credentials: Credentials) -> Channel {
        TlsDialer::new(credentials).dial(&self.rig.addr.to_string(), Purpose::Log).unwrap()
    }

    fn with_token<T>(&self, body: T) -> Request<T> {
        let mut request = Request::new(body);
        request.metadata_mut().insert("authorization", format!("Bearer {}", self.rig.token).parse().unwrap());
        request
    }

    /// Returns the human-readable error if the connection is rejected.
    async fn connect_error(&self, credentials: &Credentials, expected: ExpectedServer) -> Option<String> {
        let dialled = credentials.connector(expected).dial(&self.rig.addr.to_string()).await;
        dialled.err().map(|error| explain(&error).unwrap_or_else(|| error.to_string()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_need_a_token_and_no_certificate() {
    let secure = TlsRig::leading().await;
    let control = Client::new(secure.channel(secure.user()));
    let error = control.send(ListJobs::default()).await.unwrap_err();
    assert_eq!(error.code(), Code::Unauthenticated);
    control.with_token(&secure.rig.token).send(ListJobs::default()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_need_their_certificate_and_no_token() {
    let secure = TlsRig::leading().await;
    let nothing = tokio_stream::pending::<v1::AgentMessage>;
    for credentials in [secure.user(), secure.member(Role::Server, "s2", 2)] {
        let mut agent = AgentClient::new(secure.channel(credentials));
        let error = agent.session(secure.with_token(nothing())).await.unwrap_err();
        assert_eq!(error.code(), Code::PermissionDenied, "the token must not grant agent access: {error:?}");
    }
    let channel = secure.channel(secure.member(Role::Agent, "vm7", 7));
    let mut session = AgentClient::new(channel.clone()).session(nothing()).await.unwrap().into_inner();
    let first = session.message().await.unwrap().and_then(|message| message.kind);
    assert!(matches!(first, Some(server_message::Kind::Hello(_))), "{first:?}");
    let control = Client::new(channel);
    let error = control.with_token(&secure.rig.token).send(ListJobs::default()).await.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied, "an agent certificate grants only agent access");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_certificate_takes_effect_without_a_restart() {
    let secure = TlsRig::leading().await;
    let expected = |name: &str| ExpectedServer { name: Some(name.into()), id: None };
    let before = Client::new(secure.channel(secure.user()));
    before.with_token(&secure.rig.token).send(ListJobs::default()).await.unwrap();
    assert_eq!(secure.connect_error(&secure.user(), expected("s1")).await, None);
    secure.credentials.set_identity(&issue(&secure.ca, Role::Server, "s9", 1));
    assert_eq!(secure.connect_error(&secure.user(), expected("s9")).await, None);
    let error = secure.connect_error(&secure.user(), expected("s1")).await.unwrap();
    assert!(error.contains("the peer is server `s9`, expected `s1`"), "{error}");
    before.with_token(&secure.rig.token).send(ListJobs::default()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_identify_foreign_ca_and_plaintext_port() {
    let secure = TlsRig::leading().await;
    let other = Ca::create("c2").unwrap();
    let error = secure
        .connect_error(&Credentials::for_client(trust(&other)), ExpectedServer::default())
        .await
        .unwrap();
    assert!(error.contains("another cluster") && error.contains("ca.pem"), "{error}");
    let response = secure.rig.send("GET /health", &["Host: localhost"], "").await;
    assert_eq!((response.status, response.body.contains("https://")), (400, true), "{response:?}");
    let plain = Rig::leading().await;
    let dialled = secure.user().connector(ExpectedServer::default()).dial(&plain.addr.to_string()).await;
    let error = explain(&dialled.map(drop).unwrap_err()).unwrap();
    assert!(error.contains("does not speak TLS"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_handshake_is_closed_after_timeout() {
    let secure = TlsRig::leading().await;
    let began = Instant::now();
    let partial_client_hello = [22, 3, 1, 2, 0, 1];
    let (silent, slow) = tokio::join!(secure.rig.raw(&[]), secure.rig.raw(&partial_client_hello));
    assert_eq!((silent.as_str(), slow.as_str()), ("", ""));
    assert!(
        began.elapsed() >= AUTH_TIMEOUT - Duration::from_millis(500),
        "both connections stayed open until the timeout"
    );
    let control = Client::new(secure.channel(secure.user()));
    control.with_token(&secure.rig.token).send(ListJobs::default()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_server_may_name_the_caller() {
    let secure = TlsRig::leading().await;
    let list_jobs = async |credentials, caller: Option<&'static str>| {
        let mut client = Client::new(secure.channel(credentials)).with_token(&secure.rig.token);
        if let Some(caller) = caller {
            client = client.with_header(CALLER.as_str(), caller);
        }
        let response = client.send(ListJobs::default()).await;
        response.map(drop).map_err(|status| status.code())
    };
    let reader = Some(r#"{"has_prefix":false,"is_initial":false}"#);
    let (server, denied) = (secure.member(Role::Server, "s2", 2), Err(Code::PermissionDenied));
    assert_eq!(list_jobs(secure.user(), reader).await, denied);
    assert_eq!(list_jobs(secure.member(Role::Agent, "vm7", 7), reader).await, denied);
    assert_eq!(list_jobs(server.clone(), reader).await, Ok(()));
    assert_eq!(list_jobs(server, None).await, denied, "a server has no client capabilities of its own");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_methods_reject_tokens_and_agent_certificates() {
    let secure = TlsRig::leading().await;
    let for_servers = |method: &&str| method.starts_with("Raft/") || method.starts_with("Peer/");
    let methods: Vec<&str> = rpcs().map(|rpc| rpc.method).filter(for_servers).collect();
    assert!(!methods.is_empty());
    for credentials in [secure.user(), secure.member(Role::Agent, "vm7", 7)] {
        let channel = secure.channel(credentials);
        for method in &methods {
            let request = http::Request::post(format!("{PATH_PREFIX}{method}"))
                .header("authorization", format!("Bearer {}", secure.rig.token));
            let request = request.body(tonic::body::Body::empty()).unwrap();
            let response = channel.clone().oneshot(request).await.unwrap();
            let code = Status::from_header_map(response.headers()).map(|status| status.code());
            assert_eq!(code, Some(Code::PermissionDenied), "{method}");
        }
    }
}
