//! Three servers on loopback ports that share a cluster key.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use pki::tls::{Keys, Trust};
use proto::api::cluster::{ListServers, RemoveServer, RevokeMember};
use proto::api::grpc::{Prepared, encode};
use proto::api::jobs::ListJobs;
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::random_request_id;
use proto::view::{ServerList, WriteResult};
use proto::wire::v1;
use server_core::testing::job;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::*;
use crate::raft::Purpose;
use crate::testing::client::{Client, put_request, stop_request};

mod access;
mod agents;
mod forwarding;
mod login;
mod restore;
mod secrets;

const TIMEOUT: Duration = Duration::from_secs(40);

struct TestCluster {
    key: ClusterKey,
    dirs: Vec<TempDir>,
    addrs: Vec<SocketAddr>,
    servers: Vec<Option<Handle>>,
}

impl TestCluster {
    /// Allocates directories and addresses for `servers` servers without starting them.
    fn planned(servers: usize) -> Self {
        let bound: Vec<TcpListener> =
            (0..servers).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        Self {
            key: ClusterKey::generate().unwrap(),
            dirs: (0..servers).map(|_| tempfile::tempdir().unwrap()).collect(),
            addrs: bound.iter().map(|listener| listener.local_addr().unwrap()).collect(),
            servers: (0..servers).map(|_| None).collect(),
        }
    }

    /// Starts a cluster of three servers and waits for a leader.
    async fn formed() -> Self {
        let mut cluster = Self::planned(3);
        for number in [2, 0, 1] {
            cluster.start(number, 3).await;
        }
        cluster.leader().await;
        cluster
    }

    fn config(&self, number: usize, expect: u32) -> Config {
        let millis = Duration::from_millis;
        let listener = TcpListener::bind(self.addrs[number]).unwrap();
        Config {
            timings: Timings { heartbeat: millis(100), election_min: millis(400), election_max: millis(700) },
            key: Some(self.key.clone()),
            join: self.addrs.iter().take(3).map(ToString::to_string).collect(),
            expect,
            ..Config::new(self.dirs[number].path(), format!("s{number}"), listener)
        }
    }

    async fn start(&mut self, number: usize, expect: u32) {
        self.servers[number] = Some(start(self.config(number, expect)).await.expect("the server starts"));
    }

    async fn stop(&mut self, number: usize) {
        self.servers[number].take().expect("the server is running").stop().await;
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Handle)> {
        self.servers.iter().enumerate().filter_map(|(number, server)| Some((number, server.as_ref()?)))
    }

    /// Waits until a server has started a leader epoch, and returns its number.
    async fn leader(&self) -> usize {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some((number, _)) =
                self.running().find(|(_, server)| server.cluster().leader_epoch().is_some())
            {
                return number;
            }
            assert!(Instant::now() < deadline, "a leader is elected");
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns the cluster CA, taken from any enrolled server.
    fn trust(&self) -> Trust {
        let credentials =
            self.running().find_map(|(_, server)| server.credentials().filter(|one| one.is_enrolled()));
        Trust::from_pem(&credentials.expect("a server has enrolled").trust_pem()).unwrap()
    }

    fn channel(&self, number: usize, credentials: Credentials) -> Channel {
        TlsDialer::new(credentials).dial(&self.addrs[number].to_string(), Purpose::Calls).unwrap()
    }

    /// Waits until a server has a cluster certificate, without which clients cannot verify it.
    async fn wait_enrolled(&self, number: usize) {
        let credentials = self.servers[number]
            .as_ref()
            .expect("the server is running")
            .credentials()
            .expect("the server has a key");
        let deadline = Instant::now() + TIMEOUT;
        while !credentials.is_enrolled() {
            assert!(Instant::now() < deadline, "server {number} enrolls");
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns an operator's client for a server.
    async fn control(&self, number: usize) -> Client {
        self.wait_enrolled(number).await;
        let token = self.running().next().expect("a server is running").1.token();
        Client::new(self.channel(number, Credentials::for_client(self.trust()))).with_token(token)
    }

    /// Writes a job through a server, retrying while there is no leader or the outcome is unknown.
    async fn put(&self, number: usize, name: &str) -> WriteResult {
        let put = Prepared::new(&put_request(job(name, 1))).unwrap();
        with_retries(async || {
            self.control(number).await.send_prepared::<proto::api::jobs::PutJob>(&put).await
        })
        .await
    }

    /// Lists the names of all jobs through a server.
    async fn jobs(&self, number: usize) -> BTreeSet<String> {
        let list = with_retries(async || self.control(number).await.send(ListJobs::default()).await).await;
        list.items.into_iter().map(|job| job.name).collect()
    }

    async fn members(&self, number: usize) -> ServerList {
        self.try_members(number).await.expect("a list")
    }

    /// Lists the servers, returning an error instead of panicking.
    async fn try_members(&self, number: usize) -> Result<ServerList, Status> {
        self.control(number).await.send(ListServers {}).await
    }

    async fn until_members(
        &self,
        number: usize,
        description: &str,
        predicate: impl Fn(&ServerList) -> bool,
    ) -> ServerList {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let members = self.try_members(number).await;
            if let Some(members) = members.as_ref().ok().filter(|members| predicate(members)) {
                return members.clone();
            }
            assert!(Instant::now() < deadline, "{description}: {members:?}");
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Retries a call as the CLI does, while there is no leader or the outcome is unknown.
async fn with_retries<T>(call: impl AsyncFn() -> Result<T, Status>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let status = match call().await {
            Ok(reply) => return reply,
            Err(status) => Error::from(&status),
        };
        let again = matches!(status.kind, ErrorKind::NotLeader | ErrorKind::Unavailable);
        assert!(again && Instant::now() < deadline, "{status:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn three_servers_form_a_cluster_and_each_serves_requests() {
    let mut cluster = TestCluster::planned(3);
    cluster.start(1, 3).await;
    cluster.start(2, 3).await;
    sleep(Duration::from_secs(1)).await;
    assert!(
        cluster.running().all(|(_, server)| server.cluster().raft().members().is_empty()),
        "two of three expected servers do not bootstrap"
    );
    cluster.start(0, 3).await;
    cluster.leader().await;
    let mut written = BTreeSet::new();
    for number in 0..3 {
        let name = format!("job{number}");
        assert!(cluster.put(number, &name).await.changed);
        written.insert(name);
        for reader in 0..3 {
            assert_eq!(cluster.jobs(reader).await, written, "read at {reader} after a write at {number}");
        }
    }
    let members = cluster
        .until_members(1, "all servers are reachable", |list| list.items.iter().all(|one| one.reachable))
        .await;
    assert_eq!(members.items.len(), 3);
    assert!(members.items.iter().all(|server| server.voter && server.version.is_some()), "{members:?}");
    assert_eq!(members.items.iter().filter(|server| server.leader).count(), 1);
    let clusters: BTreeSet<_> =
        cluster.running().map(|(_, server)| server.cluster().snapshot().epochs.current).collect();
    assert_eq!(clusters.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stopped_leader_transfers_leadership_and_rejoins() {
    let mut cluster = TestCluster::formed().await;
    cluster.put(0, "web").await;
    let leader = cluster.leader().await;
    let started = Instant::now();
    cluster.stop(leader).await;
    let stopped = started.elapsed();
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    let other = (0..3).find(|number| ![leader, next].contains(number)).unwrap();
    assert!(cluster.put(other, "shop").await.changed);
    assert!(stopped < Duration::from_secs(10), "{stopped:?}");
    cluster.start(leader, 3).await;
    let members = cluster.until_members(leader, "the server has rejoined", |list| {
        list.items.len() == 3 && list.items.iter().all(|server| server.reachable && server.lag == Some(0))
    });
    assert!(members.await.items.iter().all(|server| server.voter));
    assert_eq!(cluster.jobs(leader).await, names(&["shop", "web"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn late_server_becomes_voter_and_removal_is_permanent() {
    let mut cluster = TestCluster::planned(4);
    for number in 0..3 {
        cluster.start(number, 3).await;
    }
    cluster.put(0, "web").await;
    cluster.start(3, 0).await;
    let voting = |list: &ServerList| list.items.iter().filter(|server| server.voter).count();
    cluster.until_members(3, "the fourth server is a voter", |list| voting(list) == 4).await;
    assert!(cluster.put(3, "shop").await.changed);
    let remove = RemoveServer { name: "s3".into() };
    let removed = cluster.control(3).await.send(remove).await.expect("removed");
    assert!(removed.changed);
    cluster.until_members(0, "three are left", |list| list.items.len() == 3).await;
    cluster.stop(3).await;
    cluster.start(3, 0).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.members(0).await.items.len(), 3, "a removed server does not rejoin");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn empty_server_replaces_one_that_lost_its_disk() {
    let mut cluster = TestCluster::formed().await;
    cluster.put(0, "web").await;
    let before = cluster.members(0).await;
    cluster.stop(2).await;
    cluster.dirs[2] = tempfile::tempdir().unwrap();
    cluster.start(2, 3).await;
    let after = cluster.until_members(0, "the new server is a voter", |list| {
        list.items.len() == 3 && list.items.iter().all(|server| server.voter && server.reachable)
    });
    let ids = |list: &ServerList| list.items.iter().map(|server| server.id).collect::<Vec<_>>();
    assert_ne!(ids(&before), ids(&after.await));
    assert_eq!(cluster.jobs(2).await, names(&["web"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn peer_without_the_cluster_key_is_rejected() {
    let cluster = TestCluster::formed().await;
    cluster.wait_enrolled(0).await;
    let addr = cluster.addrs[0].to_string();
    let wrong_key =
        ClusterKeyDialer::new(Keys::new(vec![ClusterKey::generate().unwrap().secret(pki::purpose::PEER)]));
    let refused = probe_peer(wrong_key.dial(&addr, Purpose::Calls).unwrap(), None).await;
    assert!(refused.message().contains("different key files"), "{refused:?}");
    let token = cluster.running().next().unwrap().1.token().to_owned();
    for bearer in [None, Some(token.as_str())] {
        let refused = probe_peer(cluster.channel(0, Credentials::for_client(cluster.trust())), bearer).await;
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
        assert!(Error::from(&refused).hint.contains("the same key file"), "{refused:?}");
    }
    let plain = probe_peer(PlainDialer.dial(&addr, Purpose::Calls).unwrap(), Some(&token)).await;
    assert_ne!(
        plain.code(),
        Code::PermissionDenied,
        "a connection without TLS fails before authorization: {plain:?}"
    );
}

/// Sends an empty peer status request and returns the error.
async fn probe_peer(channel: Channel, token: Option<&str>) -> Status {
    let mut request = Request::new(v1::PeerInfo::default());
    if let Some(token) = token {
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    v1::peer_client::PeerClient::new(channel).status(request).await.unwrap_err()
}

/// A server that restarts at a new address is reachable there from all others, and the cluster size is
/// unchanged.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn server_is_reachable_after_an_address_change() {
    let mut cluster = TestCluster::formed().await;
    cluster.put(0, "web").await;
    let leader = cluster.leader().await;
    // Move the leader first, then a follower.
    for number in [leader, (leader + 1) % 3] {
        cluster.stop(number).await;
        let elsewhere = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        cluster.addrs[number] = elsewhere;
        cluster.start(number, 3).await;
        for queried in 0..3 {
            cluster
                .until_members(queried, "all servers are reachable, one at its new address", |list| {
                    list.items.len() == 3
                        && list.items.iter().all(|server| server.reachable && server.voter)
                        && list.items.iter().any(|server| server.address == elsewhere.to_string())
                })
                .await;
        }
        assert!(cluster.put(number, &format!("after{number}")).await.changed);
    }
    assert_eq!(cluster.jobs(0).await.len(), 3);
}

/// A revoked server is removed from the membership and rejected from then on. The leader cannot revoke
/// itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn revoking_a_server_removes_it() {
    let mut cluster = TestCluster::formed().await;
    cluster
        .until_members(0, "all servers are voters", |list| list.items.iter().all(|server| server.voter))
        .await;
    let leader = cluster.leader().await;
    let (revoked, survivor) = ((leader + 1) % 3, (leader + 2) % 3);
    let revoke = async |cluster: &TestCluster, name: String| {
        let answer = cluster.control(survivor).await.send(RevokeMember { name }).await;
        answer.map(|reply| reply.changed).map_err(|status| Error::from(&status))
    };
    let refused = revoke(&cluster, format!("s{leader}")).await.expect_err("the leader cannot be revoked");
    assert!(refused.kind == ErrorKind::Refused && refused.hint.contains("stop it"), "{refused:?}");
    assert_eq!(revoke(&cluster, format!("s{revoked}")).await, Ok(true));
    assert_eq!(revoke(&cluster, format!("s{revoked}")).await, Ok(false), "the server is already revoked");
    cluster.until_members(survivor, "two are left", |list| list.items.len() == 2).await;
    assert!(cluster.put(survivor, "web").await.changed);
    let refused = revoke(&cluster, "s9".into()).await.expect_err("the server does not exist");
    assert_eq!(refused.kind, ErrorKind::NotFound, "{refused:?}");
    let credentials = cluster.servers[revoked].as_ref().unwrap().credentials().unwrap().clone();
    let request = v1::PreVoteRequest::default();
    let channel = cluster.channel(leader, credentials);
    v1::raft_client::RaftClient::new(channel)
        .pre_vote(request)
        .await
        .expect_err("a revoked server is rejected");
    cluster.stop(revoked).await;
    cluster.start(revoked, 3).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.members(survivor).await.items.len(), 2, "a revoked server does not rejoin");
}

/// The CA is encrypted with a new key only once every server has that key.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_new_key_takes_over_when_every_server_has_it() {
    let cluster = TestCluster::formed().await;
    cluster
        .until_members(0, "all servers are voters", |list| list.items.iter().all(|server| server.voter))
        .await;
    let new = ClusterKey::generate().unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while !cluster.running().all(|(_, server)| server.cluster().snapshot().credentials.authority.is_some()) {
        assert!(Instant::now() < deadline, "there is a CA, sealed with the only key");
        sleep(Duration::from_millis(20)).await;
    }
    let both = [new.clone(), cluster.key.clone()];
    let is_resealed = |(_, server): (usize, &Handle)| {
        let state = server.cluster().snapshot();
        server.certificates.as_ref().unwrap().sealed_with(&state) == Some(new.fingerprint())
    };
    for number in [0, 1] {
        cluster.servers[number].as_ref().unwrap().rekey(&both);
    }
    sleep(Duration::from_secs(3)).await;
    assert!(!cluster.running().any(is_resealed), "one server does not have the new key yet");
    cluster.servers[2].as_ref().unwrap().rekey(&both);
    let deadline = Instant::now() + TIMEOUT;
    while !cluster.running().all(is_resealed) {
        assert!(Instant::now() < deadline, "the CA is encrypted with the new key");
        sleep(Duration::from_millis(50)).await;
    }
    let state = cluster.servers[0].as_ref().unwrap().cluster().snapshot();
    assert!(state.audit.after(0).any(|entry| entry.action == "key rotate"));
    assert!(cluster.put(0, "web").await.changed);
}

/// The Raft service requires a server certificate. The cluster key allows status requests, but not votes.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn raft_service_requires_a_server_certificate() {
    let cluster = TestCluster::formed().await;
    cluster.wait_enrolled(0).await;
    let addr = cluster.addrs[0].to_string();
    let key = ClusterKeyDialer::new(Keys::new(vec![cluster.key.secret(pki::purpose::PEER)]));
    for channel in
        [key.dial(&addr, Purpose::Log).unwrap(), cluster.channel(0, Credentials::for_client(cluster.trust()))]
    {
        let request = v1::PreVoteRequest::default();
        let refused = v1::raft_client::RaftClient::new(channel).pre_vote(request).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    }
}

/// Servers that start with only the key get certificates from one CA and keep them across restarts. The CA
/// key remains only in the state, encrypted.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn servers_enroll_once_and_keep_their_certificates() {
    let mut cluster = TestCluster::formed().await;
    cluster.put(0, "web").await;
    let deadline = Instant::now() + TIMEOUT;
    let settled = |cluster: &TestCluster| {
        cluster.running().all(|(number, server)| {
            let in_state = server.cluster().snapshot().credentials.authority.is_some();
            in_state && !cluster.dirs[number].path().join("authority.pem").exists()
        })
    };
    while !settled(&cluster) {
        assert!(Instant::now() < deadline, "the CA is in every state, and in no directory");
        sleep(Duration::from_millis(20)).await;
    }
    let pems: BTreeSet<_> =
        cluster.running().map(|(_, server)| server.credentials().unwrap().trust_pem()).collect();
    assert_eq!(pems.len(), 1, "one CA");
    for (number, server) in cluster.running() {
        let member_identity = server.credentials().unwrap().identity().unwrap().member;
        assert_eq!((member_identity.role, member_identity.name), (Role::Server, format!("s{number}")));
        let mode = std::fs::metadata(cluster.dirs[number].path().join("member.pem")).unwrap().permissions();
        assert_eq!(std::os::unix::fs::PermissionsExt::mode(&mode) & 0o777, 0o600);
    }
    let kept =
        |cluster: &TestCluster| std::fs::read_to_string(cluster.dirs[1].path().join("member.pem")).unwrap();
    let before = kept(&cluster);
    cluster.stop(1).await;
    cluster.start(1, 3).await;
    cluster
        .until_members(1, "the server has rejoined", |list| list.items.iter().all(|server| server.reachable))
        .await;
    assert_eq!(kept(&cluster), before);
}

#[tokio::test]
async fn several_servers_without_a_key_do_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = Config { join: vec!["127.0.0.1:1".into()], ..Config::new(dir.path(), "s1", listener) };
    let refused = start(config).await.err().expect("refused").to_string();
    assert!(refused.contains("`minijob operator key FILE`"), "{refused}");
    assert!(!Path::new(dir.path()).join("server_id").exists(), "no files are created");
}
