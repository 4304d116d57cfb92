//! Decides how to respond to a request: from the catalog, or through other name servers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use client_core::names::LocalAlloc;
use client_core::names::resolve::{BARE_FIRST_NAME_SERVER, Resolution, resolve};
use hickory_proto::op::ResponseCode;
use pool::{Owner, Permit, Pool};
use tokio::sync::watch;

use super::message::Request;
use super::upstream::forward;
use crate::callers::{Flow, Origin, Protocol, START_TIMEOUT};
use crate::firewall::RANGE_PROBLEM;
use crate::resolv_conf::{DNS_PORT, MAX_SERVERS, ResolvConf, docker_servers};
use crate::tables::Tables;

/// The number of UDP requests and TCP connections in progress.
const MAX_REQUESTS: usize = 512;

#[derive(Debug)]
pub(super) struct Resolver {
    tables: Arc<Tables>,
    /// The host's configuration, with the name servers that containers would get from Docker.
    host: watch::Sender<ResolvConf>,
    requests: Pool,
}

impl Resolver {
    pub(super) fn new(tables: Arc<Tables>) -> Self {
        Self {
            tables,
            host: watch::Sender::new(read_configuration()),
            requests: Pool::new("DNS requests", MAX_REQUESTS),
        }
    }

    /// Follows the host's configuration, and reports a full pool.
    pub(super) fn refresh(&self) {
        self.host.send_replace(read_configuration());
        let message = self.requests.exhausted().map(|full| {
            format!(
                "{} sends more DNS requests than the name servers answer, and the excess is dropped; \
                 check the name servers in /etc/resolv.conf",
                full.owner
            )
        });
        self.tables.set_problem("limit on DNS requests", message);
    }

    /// Counts a request against the caller's job. Unknown callers share one owner, because they can forge addresses.
    pub(super) fn admit(&self, flow: Flow) -> Option<Permit> {
        let job = self.with_caller(flow, |caller| Some(Owner::Job(caller?.group.job.clone())));
        let owner = job.unwrap_or(Owner::Address(IpAddr::from([0; 4])));
        self.requests.try_acquire(&owner, 1).ok()
    }

    /// Returns the response to a request, or `None` if it gets none.
    pub(super) async fn respond(&self, protocol: Protocol, flow: Flow, bytes: &[u8]) -> Option<Vec<u8>> {
        let request = Request::parse(bytes)?;
        let resolution = match flow.origin {
            _ if request.is_lookup() => self.wait_for_resolution(flow, &request).await,
            Origin::Host(_) => Resolution::Foreign,
            Origin::Container(_) => return request.error(ResponseCode::Refused),
        };
        match resolution {
            // While the range overlaps a route, a virtual address would lead to some other machine.
            Resolution::Address(address) if !self.tables.problems.borrow().contains_key(RANGE_PROBLEM) => {
                request.answer(address)
            }
            Resolution::Address(_) | Resolution::NeedsCaller => request.error(ResponseCode::ServFail),
            Resolution::NoSuchName => request.error(ResponseCode::NXDomain),
            Resolution::Foreign => forward(protocol, &self.upstreams(flow), bytes)
                .await
                .or_else(|| request.error(ResponseCode::ServFail)),
        }
    }

    /// Waits for the tables to contain a task that has just started, if the response depends on it.
    async fn wait_for_resolution(&self, flow: Flow, request: &Request) -> Resolution {
        let (mut allocs, mut catalog) = (self.tables.allocs.subscribe(), self.tables.catalog.subscribe());
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        loop {
            let (resolution, is_known) =
                self.with_caller(flow, |caller| (self.resolve(flow, caller, request), caller.is_some()));
            let is_final = match resolution {
                Resolution::NeedsCaller => false,
                // A container may have its own name servers.
                Resolution::Foreign => is_known || matches!(flow.origin, Origin::Host(_)),
                Resolution::Address(_) | Resolution::NoSuchName => true,
            };
            if is_final {
                return resolution;
            }
            tokio::select! {
                _ = allocs.changed() => {}
                _ = catalog.changed() => {}
                () = tokio::time::sleep_until(deadline) => {
                    // A stranger's `www.SEARCH-DOMAIN` is more likely a real host than a service.
                    let is_bare = request.labels().len() == 1;
                    return if is_bare { resolution } else { Resolution::Foreign };
                }
            }
        }
    }

    fn resolve(&self, flow: Flow, caller: Option<&LocalAlloc>, request: &Request) -> Resolution {
        let host = self.host.borrow();
        // Docker copies the host's `ndots` into containers.
        let appends_first = *flow.destination.ip() != BARE_FIRST_NAME_SERVER || host.sets_ndots;
        let search_domain = host.search_domain.as_deref().filter(|_| appends_first);
        resolve(&self.tables.catalog.borrow(), caller.map(|it| &it.group), &request.labels(), search_domain)
    }

    fn upstreams(&self, flow: Flow) -> Vec<SocketAddr> {
        // A process fails over by itself. It may also be the host's first name server, which must not get its own query.
        if let Origin::Host(_) = flow.origin {
            return vec![flow.destination.into()];
        }
        let own =
            self.with_caller(flow, |caller| caller.map(|it| it.name_servers.clone()).unwrap_or_default());
        // The host's loopback interface is not the container's.
        let own = own.iter().map(IpAddr::to_canonical).filter(|it| !it.is_loopback() && !it.is_unspecified());
        let own: Vec<SocketAddr> = own.take(MAX_SERVERS).map(|address| (address, DNS_PORT).into()).collect();
        if own.is_empty() { self.host.borrow().servers.clone() } else { own }
    }

    fn with_caller<T>(&self, flow: Flow, read: impl FnOnce(Option<&LocalAlloc>) -> T) -> T {
        let allocs = self.tables.allocs.borrow();
        read(flow.origin.alloc(&allocs).and_then(|id| allocs.get(&id)))
    }
}

fn read_configuration() -> ResolvConf {
    let (host, of_docker) = (ResolvConf::of_host(), docker_servers());
    if of_docker.is_empty() { host } else { ResolvConf { servers: of_docker, ..host } }
}
