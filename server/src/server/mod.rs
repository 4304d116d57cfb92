//! Starts and stops a server: its identity, Raft node, leader loops, agent sessions and API listener.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pki::tls::{Credentials, OperatorCertificate};
use pki::{Member, Role};
use proto::key::ClusterKey;
use proto::time::now;
use server_core::membership::bootstrap::Server;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use crate::alerts::{Alerting, notify_when_leaderless};
use crate::api;
use crate::backup::scheduled::{self, ScheduledBackups};
use crate::cluster::Cluster;
use crate::identity::{self, Identity};
use crate::leader::{self, LeaderContext};
use crate::membership::certificates::{self, Certificates};
use crate::membership::{self, Membership};
use crate::metrics::Metrics;
use crate::raft::{self, Bootstrap, ClusterId, ClusterKeyDialer, Dial, PlainDialer, Timings, TlsDialer};
use crate::secrets::SecretStore;
use crate::sessions::{Hub, LeaseTable};

#[derive(Debug)]
pub struct Config {
    /// The data directory. It is created if it is missing.
    pub data_dir: PathBuf,
    pub name: String,
    /// The bound listener. The caller binds it, so that a port conflict fails before any file is changed.
    pub listener: TcpListener,
    /// The address to advertise to other members. Defaults to the listen address.
    pub advertise: Option<String>,
    pub timings: Timings,
    /// The cluster key. With a key, the server accepts only TLS. Without one, it cannot connect to other
    /// servers.
    pub key: Option<ClusterKey>,
    /// The previous cluster key, which is also accepted during a key rotation.
    pub old_key: Option<ClusterKey>,
    /// The certificate for browsers. It needs `key`.
    pub tls_cert: Option<OperatorCertificate>,
    /// Addresses of other servers as `host:port`, possibly including this one. If empty, a new server
    /// bootstraps a single-server cluster.
    pub join: Vec<String>,
    /// Number of servers that bootstrap a new cluster. With 0, the server joins an existing cluster or runs
    /// standalone.
    pub expect: u32,
    /// Scheduled backups, which this server writes while it is the leader.
    pub snapshots: Option<ScheduledBackups>,
    pub convert_compose: api::ConvertCompose,
}

impl Config {
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>, name: impl Into<String>, listener: TcpListener) -> Self {
        Self {
            data_dir: data_dir.into(),
            name: name.into(),
            listener,
            advertise: None,
            timings: Timings::default(),
            key: None,
            old_key: None,
            tls_cert: None,
            join: Vec::new(),
            expect: 0,
            snapshots: None,
            convert_compose: |_| Ok(None),
        }
    }

    /// Copies the configuration for a later start. The copy keeps the port bound.
    ///
    /// # Errors
    /// Fails if the process has too many open files.
    pub fn try_clone(&self) -> std::io::Result<Self> {
        Ok(Self {
            data_dir: self.data_dir.clone(),
            name: self.name.clone(),
            listener: self.listener.try_clone()?,
            advertise: self.advertise.clone(),
            key: self.key.clone(),
            old_key: self.old_key.clone(),
            tls_cert: self.tls_cert.clone(),
            join: self.join.clone(),
            snapshots: self.snapshots.clone(),
            ..*self
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot use the data directory")]
    Identity(#[source] identity::Error),
    #[error("cannot open the replicated log")]
    Raft(#[source] raft::StartError),
    #[error("cannot listen")]
    Listen(#[source] std::io::Error),
    /// The configuration has several servers but no cluster key.
    #[error(
        "a cluster of several servers needs the same key file on every server; create one with `minijob operator key FILE` and pass it with --key-file"
    )]
    NoKey,
    /// The file that records which cluster this server agreed to create or join cannot be read.
    #[error("cannot determine which cluster this server belongs to")]
    Membership(#[source] membership::IntentError),
    /// The certificates in the data directory are unusable, or a new one cannot be created.
    #[error("cannot use this server's certificates")]
    Certificates(#[source] certificates::Error),
    /// The cluster was recovered without this server. Contains the message for the operator.
    #[error("{0}")]
    Replaced(String),
    #[error(
        "the file `token` in the data directory does not contain a valid token; fix it, or remove it to generate a new one"
    )]
    Token(#[source] api::InvalidToken),
}

/// A running server. Stop it with [`Handle::stop`]; dropping the handle leaves its tasks running.
pub struct Handle {
    cluster: Cluster,
    hub: Hub,
    addr: SocketAddr,
    identity: Identity,
    certificates: Option<Certificates>,
    membership: Membership,
    stop: CancellationToken,
    tasks: TaskTracker,
    fatal: watch::Receiver<Option<String>>,
}

/// Starts a server and returns once it is listening. It becomes the leader and serves agents later, after an
/// election.
pub async fn start(config: Config) -> Result<Handle, StartError> {
    let Config { data_dir, name, listener, advertise, timings, tls_cert, .. } = config;
    let Config { key, old_key, join, expect, snapshots, .. } = config;
    let is_multi_server = !join.is_empty() || expect > 1;
    check_preconditions(&data_dir, is_multi_server, key.as_ref())?;
    let (listener, addr) = into_async_listener(listener).map_err(StartError::Listen)?;
    let (identity, token) = open_identity(&data_dir, key.as_ref())?;
    let advertised = advertise.unwrap_or_else(|| addr.to_string());
    let waits_for_peers =
        is_multi_server || membership::has_bootstrap_intent(&data_dir).map_err(StartError::Membership)?;
    let own = Server { id: identity.member.server.0, addr: advertised.clone(), name: name.clone() };
    let keys = key.into_iter().chain(old_key).collect();
    let certificates = open_certificates(keys, tls_cert, &data_dir, &own, addr)?;
    let (dialers, cluster_id) = (Dialers::new(certificates.as_ref()), ClusterId::default());
    let log = raft::Config {
        timings,
        bootstrap: if waits_for_peers { Bootstrap::Wait } else { Bootstrap::SingleServer },
        cluster: cluster_id.clone(),
        dial: dialers.members.clone(),
        ..raft::Config::new(&data_dir, identity.member.server.0, &advertised, &name)
    };
    let cluster = Cluster::start(log, identity.member).await.map_err(StartError::Raft)?;
    bootstrap_single_server_ca(certificates.as_ref(), waits_for_peers).map_err(StartError::Certificates)?;
    let peers = {
        let (dial, certificates, cluster) = (dialers.by_key, certificates.clone(), cluster_id);
        membership::Config { data_dir, own, join: join.clone(), expect, dial, certificates, cluster }
    };
    let membership = Membership::new(peers, cluster.clone()).map_err(StartError::Membership)?;
    let leases = LeaseTable::default();
    let secret_store = SecretStore::new(certificates.clone(), membership.data_dir());
    let hub = Hub::new(cluster.clone(), leases.clone(), secret_store.clone());
    let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
    let alerts = Alerting::new(cluster.clone(), secret_store.clone(), Some(membership.clone()), &name);
    tasks.spawn(stop.clone().run_until_cancelled_owned(notify_when_leaderless(alerts.clone())));
    let leader = {
        let (cluster, membership) = (cluster.clone(), certificates.is_some().then(|| membership.clone()));
        LeaderContext { cluster, membership, leases, hub: hub.clone(), alerts }
    };
    tasks.spawn(leader::run(leader, cluster.leadership(), stop.clone()));
    spawn_background_tasks((&tasks, &stop), &cluster, &hub, &membership, &certificates, &snapshots);
    let services = services(&hub, &membership, certificates.as_ref(), &cluster);
    let context = api::Context {
        cluster: cluster.clone(),
        sources: Arc::new(hub.clone()),
        hub: hub.clone(),
        token: Arc::new(token),
        logins: api::Logins::new(certificates.clone(), membership.data_dir()),
        enrollment: certificates.clone(),
        members: certificates.as_ref().map(|certificates| certificates.credentials().clone()),
        forward: api::Forwarder::new(dialers.members),
        membership: certificates.is_some().then(|| membership.clone()),
        secret_store,
        hosts: [&advertised, &name].into_iter().chain(&join).map(|host| host_of(host)).collect(),
        name: name.as_str().into(),
        address: advertised.as_str().into(),
        metrics: Metrics::new(snapshots.as_ref().map(|scheduled| scheduled.counts.clone())),
        snapshots,
        losses: Default::default(),
        convert_compose: config.convert_compose,
        servers: Default::default(),
    };
    let tls = certificates.as_ref().map(Certificates::acceptor);
    tasks.spawn(stop.clone().run_until_cancelled_owned(api::run_background(context.clone())));
    tasks.spawn(api::serve(listener, api::router(context, services), tls, cluster.clone(), stop.clone()));
    let (fatal_tx, fatal) = watch::channel(None);
    let failure = watch_for_failure(cluster.clone(), membership.clone(), fatal_tx);
    tasks.spawn(stop.clone().run_until_cancelled_owned(failure));
    Ok(Handle { cluster, hub, addr, identity, certificates, membership, stop, tasks, fatal })
}

/// Loads or creates this server's identity and its admin token, which derives from the key if there is one.
fn open_identity(data_dir: &Path, key: Option<&ClusterKey>) -> Result<(Identity, api::Token), StartError> {
    let shared_token = key.map(ClusterKey::token);
    let identity = Identity::open_with(data_dir, shared_token.as_deref()).map_err(StartError::Identity)?;
    let token = api::Token::parse(&identity.token).map_err(StartError::Token)?;
    Ok((identity, token))
}

fn spawn_background_tasks(
    (tasks, stop): (&TaskTracker, &CancellationToken),
    cluster: &Cluster,
    hub: &Hub,
    membership: &Membership,
    certificates: &Option<Certificates>,
    snapshots: &Option<ScheduledBackups>,
) {
    if let Some(snapshots) = snapshots.clone() {
        tasks.spawn(stop.clone().run_until_cancelled_owned(scheduled::run(cluster.clone(), snapshots)));
    }
    tasks.spawn(stop.clone().run_until_cancelled_owned(hub.clone().run()));
    tasks.spawn(stop.clone().run_until_cancelled_owned(hub.secret_store().clone().rewrap(cluster.clone())));
    let acme = crate::acme::run(cluster.clone(), hub.secret_store().clone());
    tasks.spawn(stop.clone().run_until_cancelled_owned(acme));
    tasks.spawn(stop.clone().run_until_cancelled_owned(membership.clone().run()));
    tasks.spawn(stop.clone().run_until_cancelled_owned(crate::volumes::run(cluster.clone(), hub.clone())));
    tasks.spawn(
        stop.clone().run_until_cancelled_owned(crate::image_copies::run(cluster.clone(), hub.clone())),
    );
    let limited = cluster.clone();
    tasks.spawn(stop.clone().run_until_cancelled_owned(async move { limited.limits().log_reached().await }));
    if let Some(certificates) = certificates.clone() {
        tasks.spawn(stop.clone().run_until_cancelled_owned(certificates.run(cluster.clone())));
    }
}

fn check_preconditions(
    data_dir: &Path,
    is_multi_server: bool,
    key: Option<&ClusterKey>,
) -> Result<(), StartError> {
    if let Some(notice) = membership::replaced_notice(data_dir) {
        return Err(StartError::Replaced(notice));
    }
    // Servers authenticate each other with the cluster key, so a multi-server cluster requires one.
    if is_multi_server && key.is_none() { Err(StartError::NoKey) } else { Ok(()) }
}

/// Creates the CA of a single-server cluster, so that the server has a certificate before it accepts
/// connections.
fn bootstrap_single_server_ca(
    certificates: Option<&Certificates>,
    waits_for_peers: bool,
) -> Result<(), certificates::Error> {
    match certificates.filter(|one| !waits_for_peers && !one.credentials().is_enrolled()) {
        Some(certificates) => certificates.bootstrap_ca("", now()),
        None => Ok(()),
    }
}

/// Loads this server's certificates. Returns `None` if there is no cluster key.
fn open_certificates(
    keys: Vec<ClusterKey>,
    tls_cert: Option<OperatorCertificate>,
    data_dir: &Path,
    own: &Server,
    listen_addr: SocketAddr,
) -> Result<Option<Certificates>, StartError> {
    if keys.is_empty() {
        return Ok(None);
    }
    let hosts = hosts(&own.addr, listen_addr);
    let own = Member { role: Role::Server, name: own.name.clone(), id: own.id };
    let config = certificates::Config { data_dir: data_dir.to_owned(), own, hosts, keys };
    let certificates = Certificates::open(config, now()).map_err(StartError::Certificates)?;
    if let Some(tls_cert) = tls_cert {
        certificates.credentials().set_operator_certificate(tls_cert);
    }
    Ok(Some(certificates))
}

fn into_async_listener(listener: TcpListener) -> std::io::Result<(tokio::net::TcpListener, SocketAddr)> {
    listener.set_nonblocking(true)?;
    let addr = listener.local_addr()?;
    Ok((tokio::net::TcpListener::from_std(listener)?, addr))
}

/// Returns the gRPC services for agents and servers. The Raft, peer and enrollment services require
/// certificates.
fn services(
    hub: &Hub,
    membership: &Membership,
    certificates: Option<&Certificates>,
    cluster: &Cluster,
) -> Routes {
    let services = Routes::new(hub.service());
    let Some(certificates) = certificates else { return services };
    let raft = InterceptedService::new(cluster.raft().service(), raft::require_role(Role::Server));
    let enrollment = certificates.service(cluster.clone());
    services.add_service(raft).add_service(membership.service()).add_service(enrollment)
}

struct Dialers {
    /// For members, authenticated by certificates.
    members: Arc<dyn Dial>,
    /// For servers that are not members yet, authenticated by the cluster key.
    by_key: Arc<dyn Dial>,
}

impl Dialers {
    /// Without certificates the server has no peers, so the plain dialers are never used.
    fn new(certificates: Option<&Certificates>) -> Self {
        match certificates {
            Some(certificates) => Self {
                members: Arc::new(TlsDialer::new(certificates.credentials().clone())),
                by_key: Arc::new(ClusterKeyDialer::new(certificates.keys().clone())),
            },
            None => Self { members: Arc::new(PlainDialer), by_key: Arc::new(PlainDialer) },
        }
    }
}

/// Returns the host names and addresses for the server's certificate, which clients such as curl verify.
fn hosts(advertised: &str, listen_addr: SocketAddr) -> Vec<String> {
    let mut hosts = vec![host_of(advertised), "localhost".into(), "127.0.0.1".into()];
    if !listen_addr.ip().is_unspecified() {
        hosts.push(listen_addr.ip().to_string());
    }
    hosts.dedup();
    hosts
}

impl Handle {
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    #[must_use]
    pub fn token(&self) -> &str {
        &self.identity.token
    }

    /// Returns whether this was the first start of its data directory.
    #[must_use]
    pub fn is_first_start(&self) -> bool {
        self.identity.token_is_new
    }

    /// Returns this server's certificate and trusted CAs, or `None` if it runs without a cluster key and TLS.
    #[must_use]
    pub fn credentials(&self) -> Option<&Credentials> {
        self.certificates.as_ref().map(Certificates::credentials)
    }

    /// Replaces the cluster keys, given newest first. Does nothing if the server was started without a key.
    pub fn rekey(&self, keys: &[ClusterKey]) {
        if let Some(certificates) = &self.certificates {
            certificates.rekey(keys);
        }
    }

    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    #[cfg(test)]
    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    /// Becomes `Some` with the cause after a fatal error. The process must then exit.
    #[must_use]
    pub fn fatal(&self) -> watch::Receiver<Option<String>> {
        self.fatal.clone()
    }

    /// Waits until `operator raft recover` needs the data directory. The caller must then stop the server, wait
    /// for [`crate::recovery::pause::finished`] and start it again. Cancel-safe.
    pub async fn recovery_requested(&self) {
        crate::recovery::pause::requested(self.membership.data_dir(), &self.membership).await;
    }

    /// Closes agent sessions, transfers leadership, ends open requests, and syncs and closes the log. The
    /// data directory can be reopened when this returns.
    pub async fn stop(self) {
        // Close agent sessions first, so that agents can look for another server while this one still
        // responds.
        self.hub.close();
        // Keep listening during the transfer, because the successor needs this server's vote.
        self.cluster.transfer_leadership().await;
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.cluster.stop().await;
    }
}

/// Reports the first fatal error of Raft or the state machine, or that this server was replaced.
async fn watch_for_failure(
    cluster: Cluster,
    membership: Membership,
    fatal_tx: watch::Sender<Option<String>>,
) {
    let (mut log, mut state) = (cluster.raft().fatal(), cluster.view().broken());
    let reason = tokio::select! {
        Ok(reason) = log.wait_for(Option::is_some) => reason.clone(),
        Ok(reason) = state.wait_for(Option::is_some) => reason.clone(),
        notice = membership::watch_quorum(&membership) => Some(notice),
    };
    if let Some(reason) = &reason {
        tracing::error!(reason, "fatal error; this server must stop");
    }
    fatal_tx.send_replace(reason);
}

/// Returns the host of `host:port`, as a `Host` header has it.
fn host_of(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']']).to_owned()
}

#[cfg(test)]
mod tests;
