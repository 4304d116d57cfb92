//! Tests of both sides over loopback connections.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::enroll::{EnrollRequest, ProofError};
use crate::identity::PendingIdentity;
use crate::member::Role;
use crate::testing::{self, credentials};

/// Starts a server that answers each connection with the peer's identity.
async fn serve(credentials: &Credentials) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, acceptor) = (listener.local_addr().unwrap(), credentials.acceptor());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok((mut stream, peer)) = acceptor.accept(stream).await {
                let name =
                    peer.identity.map_or("unauthenticated".into(), |identity| identity.member.to_string());
                stream.write_all(name.as_bytes()).await.ok();
                stream.shutdown().await.ok();
            }
        }
    });
    addr
}

/// Returns the server's response, or the explained error.
async fn call(
    credentials: &Credentials,
    expected: ExpectedServer,
    addr: SocketAddr,
) -> Result<String, String> {
    let mut response = String::new();
    let called = async {
        let mut stream = credentials.connector(expected).dial(&addr.to_string()).await?;
        stream.read_to_string(&mut response).await
    };
    match called.await {
        Ok(_) => Ok(response),
        Err(error) => Err(explain(&error).unwrap_or_else(|| error.to_string())),
    }
}

fn any() -> ExpectedServer {
    ExpectedServer::default()
}

#[tokio::test]
async fn members_are_identified_and_clients_are_unauthenticated() {
    let ca = testing::ca();
    let addr = serve(&credentials(&ca, Role::Server, "s1", 1)).await;
    let agent = credentials(&ca, Role::Agent, "vm7", 2);
    assert_eq!(call(&agent, any(), addr).await.as_deref(), Ok("agent `vm7`"));
    let client = Credentials::for_client(testing::trust(&ca));
    assert_eq!(call(&client, any(), addr).await.as_deref(), Ok("unauthenticated"));
}

#[tokio::test]
async fn both_sides_refuse_another_cluster_with_a_reason() {
    let (ca, other) = (testing::ca(), testing::ca());
    let addr = serve(&credentials(&ca, Role::Server, "s1", 1)).await;
    let theirs = Credentials::for_client(testing::trust(&other));
    let refused = call(&theirs, any(), addr).await.unwrap_err();
    assert!(refused.contains("another cluster"), "{refused}");
    // This peer trusts the server's CA, but presents a certificate from another CA.
    let identity = testing::issue(&other, &testing::member(Role::Agent, "x", 1), proto::time::now());
    let intruder = Credentials::for_member(identity, testing::trust(&ca));
    let refused = call(&intruder, any(), addr).await.unwrap_err();
    assert!(refused.contains("does not trust the CA of this member's certificate"), "{refused}");
}

#[tokio::test]
async fn an_agent_cannot_pose_as_a_server() {
    let ca = testing::ca();
    let addr = serve(&credentials(&ca, Role::Agent, "vm7", 2)).await;
    let refused = call(&credentials(&ca, Role::Server, "s1", 1), any(), addr).await.unwrap_err();
    assert!(refused.contains("the peer is agent `vm7`, not a server"), "{refused}");
}

#[tokio::test]
async fn replaced_credentials_apply_to_next_connection() {
    let ca = testing::ca();
    let server = credentials(&ca, Role::Server, "s1", 1);
    let addr = serve(&server).await;
    let agent = credentials(&ca, Role::Agent, "vm7", 2);
    let expect_name = |name: &str| ExpectedServer { name: Some(name.into()), id: None };
    assert!(call(&agent, expect_name("s1"), addr).await.is_ok());
    server.set_identity(&testing::issue(&ca, &testing::member(Role::Server, "s2", 3), proto::time::now()));
    assert!(call(&agent, expect_name("s2"), addr).await.is_ok());
    let refused = call(&agent, expect_name("s1"), addr).await.unwrap_err();
    assert!(refused.contains("expected `s1`"), "{refused}");
    server.set_revoked([2].into());
    let refused = call(&agent, any(), addr).await.unwrap_err();
    assert!(refused.contains("was revoked"), "{refused}");
}

#[tokio::test]
async fn plain_http_gets_a_hint_and_garbage_is_dropped() {
    let addr = serve(&credentials(&testing::ca(), Role::Server, "s1", 1)).await;
    for (sent, answered) in
        [("GET / HTTP/1.1\r\nHost: x\r\n\r\n", true), ("\u{16}nonsense that is no handshake", false)]
    {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        stream.write_all(sent.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.ok();
        let answer = String::from_utf8_lossy(&answer);
        assert_eq!(answer.starts_with("HTTP/1.1 400") && answer.contains("https://"), answered, "{answer}");
    }
}

#[tokio::test]
async fn port_without_tls_is_explained() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let _ = stream.read(&mut [0; 1024]).await;
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.ok();
    });
    let refused =
        call(&Credentials::for_client(testing::trust(&testing::ca())), any(), addr).await.unwrap_err();
    assert!(refused.contains("does not speak TLS"), "{refused}");
}

/// Before there is a CA, a server is reachable, but it trusts no peer and no peer trusts it.
#[tokio::test]
async fn provisional_server_is_reachable_and_enrolls_at_run_time() {
    let (ca, s1) = (testing::ca(), testing::member(Role::Server, "s1", 1));
    let server = Credentials::provisional(&s1, proto::time::now()).unwrap();
    let addr = serve(&server).await;
    let client = Credentials::for_client(testing::trust(&ca));
    assert!(call(&client, any(), addr).await.unwrap_err().contains("another cluster"));
    let member = credentials(&ca, Role::Agent, "vm7", 2);
    assert!(member.connector(any()).dial(&addr.to_string()).await.is_err());
    let mut response = String::new();
    unverified().dial(&addr.to_string()).await.unwrap().read_to_string(&mut response).await.unwrap();
    assert_eq!(response, "unauthenticated");
    server.set_trust(testing::trust(&ca));
    server.set_identity(&testing::issue(&ca, &s1, proto::time::now()));
    assert_eq!(call(&member, any(), addr).await.as_deref(), Ok("agent `vm7`"));
}

#[tokio::test]
async fn host_enrolls_with_only_the_cluster_key() {
    let key = [7; 32];
    let ca = testing::ca();
    let (mut here, there, peer) = unverified_pair(&credentials(&ca, Role::Server, "s1", 1)).await;
    let bound = binding(&here).unwrap();
    assert_eq!(bound, peer.binding, "both ends derive the same binding");
    let pending = PendingIdentity::new().unwrap();
    let vm7 = testing::member(Role::Agent, "vm7", 2);
    let request = EnrollRequest::new(&key, &bound, vm7.clone(), vec![], pending.request().to_vec());
    let secret = request.check(std::slice::from_ref(&key), &peer.binding).unwrap();
    let certificate =
        ca.issue(&request.request, &request.member, &request.hosts, proto::time::now()).unwrap();
    let grant = request.grant(secret, &peer.binding, certificate, ca.certificate_pem());
    grant.check(&key, &bound, &request).unwrap();
    let member = Credentials::for_member(
        pending.with_certificate(grant.certificate).unwrap(),
        Trust::from_pem(&grant.trust).unwrap(),
    );
    assert_eq!(member.identity().unwrap().member, vm7);
    here.shutdown().await.ok();
    drop(there);
    let addr = serve(&credentials(&ca, Role::Server, "s1", 1)).await;
    assert_eq!(call(&member, any(), addr).await.as_deref(), Ok("agent `vm7`"));
}

/// A man in the middle can neither enroll in place of the new host nor impersonate the cluster.
#[tokio::test]
async fn man_in_the_middle_is_rejected() {
    let key = [7; 32];
    let (ca, theirs) = (testing::ca(), testing::ca());
    // The new host connects to the attacker, who connects to the server.
    let (here, _there, _) = unverified_pair(&credentials(&theirs, Role::Server, "s1", 1)).await;
    let (_between, _server, at_server) = unverified_pair(&credentials(&ca, Role::Server, "s1", 1)).await;
    let bound = binding(&here).unwrap();
    assert_ne!(bound, at_server.binding);
    let pending = PendingIdentity::new().unwrap();
    let request = EnrollRequest::new(
        &key,
        &bound,
        testing::member(Role::Agent, "vm7", 2),
        vec![],
        pending.request().to_vec(),
    );
    assert_eq!(request.check(&[key], &at_server.binding), Err(ProofError::WrongKey), "relayed unchanged");
    let certificate = theirs.issue(pending.request(), &request.member, &[], proto::time::now()).unwrap();
    let posed = request.grant(&[0; 32], &bound, certificate, theirs.certificate_pem());
    assert_eq!(posed.check(&key, &bound, &request), Err(ProofError::WrongKey), "answered without the key");
}

type Ends = (tokio_rustls::client::TlsStream<TcpStream>, tokio_rustls::server::TlsStream<TcpStream>, Peer);

/// Returns both ends of a connection from a client that does not verify the server.
async fn unverified_pair(server: &Credentials) -> Ends {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let acceptor = server.acceptor();
    let accept = async {
        let (stream, _) = listener.accept().await.unwrap();
        acceptor.accept(stream).await.unwrap()
    };
    let connector = unverified();
    let (here, (there, peer)) = tokio::join!(connector.dial(&addr), accept);
    (here.unwrap(), there, peer)
}
