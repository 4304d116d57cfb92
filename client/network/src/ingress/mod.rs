//! The proxy of an ingress node. `docs/design/ingress.md` describes the design.
//!
//! A request passes through `connection`, `request`, `forward` and `backends`, in that order. `outcome` records it, and
//! `probes` examines the copies whose requests have failed or are slow. `tcp` serves the TCP routes.

mod access_log;
mod backends;
mod body;
mod buffer;
mod compress;
mod connection;
mod forward;
mod forward_auth;
mod headers;
mod outcome;
mod probes;
mod proxy_protocol;
mod request;
mod routes;
mod spool;
mod stall;
mod sticky;
mod tcp;
#[cfg(test)]
mod tests;
mod workers;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use pki::tls::Credentials;
use pki::tls::site::Sites;
use pool::Pool;
use proto::ingress::Config;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::access_log::AccessLog;
use self::backends::Backends;
use self::connection::Service;
use self::routes::Routes;
pub use self::spool::Spool;
use crate::proxy::Proxy;
use crate::proxy::limits::{ConnectionSet, Throttle, report_pools};
use crate::tables::Tables;

/// The limit on client connections, and on requests in progress. Each gets at most a quarter of the file descriptors.
const MAX_CONNECTIONS: u64 = 32_768;
/// A job gets at most half of the requests, a route a quarter, and a client a sixteenth. A client thus cannot use up
/// a route's share, even on the node of its copy and through three ingress nodes.
const ROUTE_SHARES: usize = 4;
const CLIENT_SHARES: usize = 16;
/// The limit on concurrent password checks. Each keeps a core busy, and any client can cause them.
const MAX_PASSWORD_CHECKS: usize = 2;
const TRAFFIC_INTERVAL: Duration = Duration::from_secs(1);

/// The sockets and files that the ingress opens before it drops its privileges.
#[derive(Debug)]
pub struct Resources {
    pub http: std::net::TcpListener,
    pub https: Option<std::net::TcpListener>,
    /// The ports of the TCP routes.
    pub tcp: Vec<std::net::TcpListener>,
    pub access_log: AccessLog,
    pub spool: Spool,
}

struct Ingress {
    tables: Arc<Tables>,
    proxy: Proxy,
    routes: ArcSwap<Routes>,
    sites: Arc<Sites>,
    backends: Arc<Backends>,
    https_port: Option<u16>,
    access_log: AccessLog,
    spool: Spool,
    connections: ConnectionSet,
    requests_by_job: Pool,
    requests_by_route: Pool,
    requests_by_client: Pool,
    password_checks: Pool,
    compressions: Pool,
    /// Limits the log messages that clients can cause.
    failures: Throttle,
    /// The connections of clients, including the upgraded ones.
    tasks: TaskTracker,
}

/// Accepts connections until `stop_accepting` is canceled, and returns when the last one has ended.
///
/// # Errors
/// If a listener is unusable.
pub async fn serve(
    tables: Arc<Tables>,
    proxy: Proxy,
    credentials: Option<Credentials>,
    resources: Resources,
    stop_accepting: CancellationToken,
) -> io::Result<()> {
    let Resources { http, https, tcp, access_log, spool } = resources;
    let https_port = https.as_ref().and_then(|listener| Some(listener.local_addr().ok()?.port()));
    let ingress = Arc::new(Ingress::new(tables, proxy.clone(), credentials, https_port, access_log, spool));

    let mut listeners = vec![(TcpListener::from_std(http)?, Service::Http)];
    if let Some(https) = https {
        listeners.push((TcpListener::from_std(https)?, Service::Https(ingress.sites.clone().acceptor())));
    }
    for listener in tcp {
        let port = listener.local_addr()?.port();
        listeners.push((TcpListener::from_std(listener)?, Service::Tcp(port)));
    }

    let serve = async {
        // Until then, a predecessor accepts the connections, or they wait in the backlog.
        proxy.settled().await;

        let accepting = listeners.into_iter().map(|(listener, service)| ingress.accept(listener, service));
        stop_accepting.run_until_cancelled(futures::future::join_all(accepting)).await;

        ingress.tasks.close();
        ingress.tasks.wait().await;
    };

    let pools = [
        &ingress.requests_by_job,
        &ingress.requests_by_route,
        &ingress.requests_by_client,
        &ingress.spool.uploads.by_job,
        &ingress.spool.uploads.by_client,
    ];
    // The routes must be loaded before the first connection is accepted.
    tokio::select! {
        biased;
        _ = proxy.peers().run() => {}
        _ = ingress.follow_tables() => {}
        _ = ingress.report_and_probe() => {}
        () = report_pools(&pools, &ingress.tables) => {}
        () = serve => {}
    }
    Ok(())
}

impl Ingress {
    fn new(
        tables: Arc<Tables>,
        proxy: Proxy,
        credentials: Option<Credentials>,
        https_port: Option<u16>,
        access_log: AccessLog,
        spool: Spool,
    ) -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let capacity = (descriptors / 4).min(MAX_CONNECTIONS) as usize;

        Self {
            tables,
            proxy: proxy.clone(),
            routes: ArcSwap::default(),
            sites: Arc::default(),
            backends: Arc::new(Backends::new(proxy, credentials)),
            https_port,
            access_log,
            spool,
            connections: ConnectionSet::new(capacity),
            requests_by_job: Pool::new("ingress requests", capacity),
            requests_by_route: Pool::new("ingress requests by route", capacity).with_shares(ROUTE_SHARES),
            requests_by_client: Pool::new("ingress requests by client", capacity).with_shares(CLIENT_SHARES),
            password_checks: Pool::new("password checks", MAX_PASSWORD_CHECKS),
            compressions: Pool::new("compressions", compress::MAX_COMPRESSIONS).with_shares(CLIENT_SHARES),
            failures: Throttle::default(),
            tasks: TaskTracker::new(),
        }
    }

    /// Applies each new configuration and each change of health.
    async fn follow_tables(&self) -> ! {
        let mut catalog = self.tables.catalog.subscribe();
        let mut passes = self.proxy.peers().passes.subscribe();
        loop {
            let config = catalog.borrow_and_update().ingress().cloned();
            if let Some(config) = config
                && !Arc::ptr_eq(&config, &self.routes.load().config)
            {
                self.apply_config(config);
            }
            self.routes.load().set_copies(&catalog.borrow());
            self.backends.sweep(&self.routes.load());

            tokio::select! {
                _ = catalog.changed() => {}
                _ = passes.changed() => {}
            }
        }
    }

    /// Replaces the certificates and the routes, and reports the first one that is unusable.
    fn apply_config(&self, config: Arc<Config>) {
        let mut problems = Vec::new();
        self.sites.replace(routes::certificates(&config, &mut problems));
        self.routes.store(Arc::new(Routes::new(config, &self.routes.load(), &mut problems)));
        self.tables.set_problem("routes", problems.into_iter().next());
    }

    /// Periodically reports the traffic and the problems of the ingress, and starts the probes of suspected copies.
    async fn report_and_probe(self: &Arc<Self>) -> ! {
        loop {
            tokio::time::sleep(TRAFFIC_INTERVAL).await;

            let routes = self.routes.load_full();
            self.tables.traffic.add(&routes.take_report());
            for (route, alloc) in routes.take_suspects() {
                tokio::spawn(self.clone().examine(route, alloc));
            }

            self.tables.set_problem("forward_auth", routes.auth_problem());
            self.tables.set_problem("access log", self.access_log.problem());
            let message =
                "the limit on ingress connections is reached; the client with the most loses its oldest";
            let problem = self.connections.is_full().then(|| message.into());
            self.tables.set_problem("limit on ingress connections", problem);
        }
    }
}
