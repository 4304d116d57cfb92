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
use crate::peers::Peers;
use crate::resolv_conf::{DNS_PORT, MAX_SERVERS, ResolvConf, docker_servers};
use crate::tables::Tables;

/// The limit on UDP requests and TCP connections in progress.
const MAX_REQUESTS: usize = 512;
const MAX_EARLIER_DOMAINS: usize = 4;

#[derive(Debug)]
pub(super) struct Resolver {
    tables: Arc<Tables>,
    peers: Arc<Peers>,
    /// The host's configuration, with the name servers that containers would get from Docker.
    host: watch::Sender<ResolvConf>,
    /// The host's earlier first search domains, newest first. A container keeps the one that it has started with.
    earlier_domains: watch::Sender<Vec<String>>,
    requests: Pool,
}

impl Resolver {
    pub(super) fn new(tables: Arc<Tables>, peers: Arc<Peers>) -> Self {
        Self {
            tables,
            peers,
            host: watch::Sender::new(read_configuration()),
            earlier_domains: watch::Sender::default(),
            requests: Pool::new("DNS requests", MAX_REQUESTS),
        }
    }

    /// Follows the host's configuration, and reports a full pool.
    pub(super) fn refresh(&self) {
        self.set_configuration(read_configuration());

        let message = self.requests.exhausted().map(|full| {
            format!(
                "{} sends more DNS requests than the name servers answer, and the excess is dropped; \
                 check the name servers in /etc/resolv.conf",
                full.owner
            )
        });
        self.tables.set_problem("limit on DNS requests", message);
    }

    fn set_configuration(&self, host: ResolvConf) {
        let before = self.host.send_replace(host).search_domain;
        let is_changed = self.host.borrow().search_domain != before;
        if is_changed && let Some(domain) = before {
            self.earlier_domains.send_modify(|domains| {
                domains.retain(|other| *other != domain);
                domains.insert(0, domain);
                domains.truncate(MAX_EARLIER_DOMAINS);
            });
        }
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
        // Name servers often allow updates and zone transfers by address. A process has the host's address
        // anyway, but a container must not gain its rights.
        let resolution = match flow.origin {
            _ if request.is_lookup() => self.wait_for_resolution(flow, &request).await,
            Origin::Host(_) => Resolution::Foreign,
            Origin::Container(_) => return request.error(ResponseCode::Refused),
        };

        match resolution {
            // While the range overlaps a route, a virtual address would lead to some other machine.
            Resolution::Address(_) | Resolution::Addresses(_)
                if self.tables.problems.borrow().contains_key(RANGE_PROBLEM) =>
            {
                request.error(ResponseCode::ServFail)
            }
            Resolution::Address(address) => {
                self.peers.prepare(address).await;
                request.answer(address)
            }
            Resolution::Addresses(addresses) => {
                futures::future::join_all(addresses.iter().map(|address| self.peers.prepare(*address))).await;
                request.answer_all(&addresses, protocol)
            }
            Resolution::NeedsCaller => request.error(ResponseCode::ServFail),
            Resolution::NoSuchName => request.error(ResponseCode::NXDomain),
            Resolution::Foreign => forward(protocol, &self.upstreams(flow), bytes)
                .await
                .or_else(|| request.error(ResponseCode::ServFail)),
        }
    }

    /// Waits for the tables to contain a task that has just started, if the response depends on it.
    async fn wait_for_resolution(&self, flow: Flow, request: &Request) -> Resolution {
        let mut allocs = self.tables.allocs.subscribe();
        let mut catalog = self.tables.catalog.subscribe();
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        loop {
            let (resolution, is_known) =
                self.with_caller(flow, |caller| (self.resolve(flow, caller, request), caller.is_some()));
            let is_final = match resolution {
                Resolution::NeedsCaller => false,
                // A container may have its own name servers.
                Resolution::Foreign => is_known || matches!(flow.origin, Origin::Host(_)),
                Resolution::Address(_) | Resolution::Addresses(_) | Resolution::NoSuchName => true,
            };
            if is_final {
                return resolution;
            }

            tokio::select! {
                _ = allocs.changed() => {}
                _ = catalog.changed() => {}
                () = tokio::time::sleep_until(deadline) => {
                    // For an unknown caller, `www.SEARCH-DOMAIN` is more likely a real host than a service.
                    let is_bare = request.labels().len() == 1;
                    return if is_bare { resolution } else { Resolution::Foreign };
                }
            }
        }
    }

    /// Tries the name as written, and then without each search domain that the caller may have appended.
    fn resolve(&self, flow: Flow, caller: Option<&LocalAlloc>, request: &Request) -> Resolution {
        let host = self.host.borrow();
        let earlier_domains = self.earlier_domains.borrow();
        let catalog = self.tables.catalog.borrow();
        let labels = request.labels();
        let group = caller.map(|alloc| &alloc.group);

        let as_written = resolve(&catalog, group, &labels, None);
        // A caller of `BARE_FIRST_NAME_SERVER` tries the bare name first, so no search domain needs to be
        // removed. That does not hold if the host sets `ndots`, which Docker copies into containers.
        let appends_first = flow.destination.ip() != BARE_FIRST_NAME_SERVER || host.sets_ndots;
        if as_written != Resolution::Foreign || !appends_first {
            return as_written;
        }

        let earlier: &[String] = match flow.origin {
            Origin::Container(_) => earlier_domains.as_slice(),
            Origin::Host(_) => &[],
        };
        let own = caller.into_iter().flat_map(|alloc| &alloc.search_domains);
        for domain in host.search_domain.iter().chain(earlier).chain(own) {
            let resolution = resolve(&catalog, group, &labels, Some(domain.as_str()));
            if resolution != Resolution::Foreign {
                return resolution;
            }
        }
        Resolution::Foreign
    }

    fn upstreams(&self, flow: Flow) -> Vec<SocketAddr> {
        // The query of a process goes only to the server that it asked, because its resolver fails over by
        // itself. The process may also be one of the host's name servers, which must not get its own query
        // back.
        if let Origin::Host(_) = flow.origin {
            return vec![flow.destination];
        }

        let configured = self
            .with_caller(flow, |caller| caller.map(|alloc| alloc.name_servers.clone()).unwrap_or_default());
        let own: Vec<SocketAddr> = configured
            .iter()
            .map(IpAddr::to_canonical)
            // The host's loopback interface is not the container's.
            .filter(|address| !address.is_loopback() && !address.is_unspecified())
            .take(MAX_SERVERS)
            .map(|address| (address, DNS_PORT).into())
            .collect();
        if own.is_empty() { self.host.borrow().servers.clone() } else { own }
    }

    fn with_caller<T>(&self, flow: Flow, read: impl FnOnce(Option<&LocalAlloc>) -> T) -> T {
        let allocs = self.tables.allocs.borrow();
        read(flow.origin.alloc(&allocs).and_then(|id| allocs.get(&id)))
    }
}

fn read_configuration() -> ResolvConf {
    let host = ResolvConf::of_host();
    let of_docker = docker_servers();
    if of_docker.is_empty() { host } else { ResolvConf { servers: of_docker, ..host } }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use client_core::names::Source;
    use client_core::names::resolve::NAME_SERVER;
    use hickory_proto::op::Message;
    use hickory_proto::rr::RecordType;
    use proto::catalog::{Change, GroupEntry, GroupKey};
    use proto::ids::{AllocId, JobKey, NodeId};

    use super::*;
    use crate::dns::message::tests::query;

    const CONTAINER: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 2);
    const FLOW: Flow = Flow {
        origin: Origin::Container(CONTAINER),
        destination: SocketAddr::V4(SocketAddrV4::new(NAME_SERVER, DNS_PORT)),
    };

    fn group() -> GroupKey {
        GroupKey { job: JobKey::new("prod", "db"), group: "db".into() }
    }

    fn resolver() -> Resolver {
        let tables = Tables::new(NodeId(1));
        let entry = GroupEntry { address: Some(Ipv4Addr::new(198, 18, 0, 1)), ..GroupEntry::default() };
        tables.change_catalog(vec![Change::Group(group(), Some(entry))]);
        let tables = Arc::new(tables);
        Resolver::new(tables.clone(), Arc::new(Peers::new(tables, None)))
    }

    fn start_container(resolver: &Resolver, id: u64, name_servers: &[&str]) {
        let alloc = LocalAlloc {
            port_numbers: [].into(),
            group: group(),
            slot: 0,
            is_ready: false,
            is_slow: false,
            role: None,
            access: Default::default(),
            ports: Default::default(),
            containers: Vec::new(),
            sources: [Source::Address(CONTAINER)].into(),
            search_domains: ["own.example".to_owned()].into(),
            name_servers: name_servers.iter().map(|server| server.parse().unwrap()).collect(),
        };
        resolver.tables.allocs.send_modify(|allocs| drop(allocs.insert(AllocId(id), alloc)));
    }

    async fn ask(resolver: &Resolver, name: &str, kind: RecordType) -> ResponseCode {
        let response = resolver.respond(Protocol::Udp, FLOW, &query(name, kind)).await.unwrap();
        Message::from_vec(&response).unwrap().metadata.response_code
    }

    #[tokio::test(start_paused = true)]
    async fn bare_name_waits_until_the_address_belongs_to_one_job() {
        let resolver = resolver();
        assert_eq!(ask(&resolver, "db.", RecordType::A).await, ResponseCode::ServFail);
        assert_eq!(ask(&resolver, "db.prod.internal.", RecordType::A).await, ResponseCode::NoError);
        let start = async {
            tokio::time::sleep(START_TIMEOUT / 2).await;
            start_container(&resolver, 1, &[]);
        };
        assert_eq!(tokio::join!(ask(&resolver, "db.", RecordType::A), start).0, ResponseCode::NoError);
        resolver.tables.allocs.send_modify(|allocs| {
            let group = GroupKey { job: JobKey::new("test", "db"), ..group() };
            allocs.insert(AllocId(2), LocalAlloc { group, ..allocs[&AllocId(1)].clone() });
        });
        assert_eq!(ask(&resolver, "db.", RecordType::A).await, ResponseCode::ServFail);
    }

    #[tokio::test]
    async fn container_gets_neither_zone_transfers_nor_loopback_servers() {
        let resolver = resolver();
        start_container(&resolver, 1, &["127.0.0.1", "::ffff:127.0.0.1", "0.0.0.0", "192.0.2.1"]);
        assert_eq!(resolver.upstreams(FLOW), ["192.0.2.1:53".parse().unwrap()]);
        assert_eq!(ask(&resolver, "corp.example.", RecordType::AXFR).await, ResponseCode::Refused);
    }

    #[test]
    fn bare_name_wins_in_the_own_and_the_earlier_search_domain_of_a_container() {
        let resolver = resolver();
        start_container(&resolver, 1, &[]);
        for domain in ["old.example", "new.example"] {
            let search_domain = Some(domain.to_owned());
            resolver.set_configuration(ResolvConf { search_domain, sets_ndots: true, servers: Vec::new() });
        }
        let is_service = |domain| {
            let request = Request::parse(&query(&format!("db.{domain}.example."), RecordType::A)).unwrap();
            resolver.with_caller(FLOW, |caller| resolver.resolve(FLOW, caller, &request))
                != Resolution::Foreign
        };
        assert_eq!(["own", "old", "new", "other"].map(is_service), [true, true, true, false]);
    }

    #[test]
    fn unknown_callers_cannot_take_the_share_of_a_job() {
        let resolver = resolver();
        let forged = |number: u32| Flow { origin: Origin::Container(number.into()), ..FLOW };
        let held: Vec<Permit> = (0..1000).filter_map(|number| resolver.admit(forged(number))).collect();
        assert_eq!(held.len(), MAX_REQUESTS / 2);
        start_container(&resolver, 1, &[]);
        assert!(resolver.admit(FLOW).is_some());
    }
}
