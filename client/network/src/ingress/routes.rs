//! The routes of one configuration, with their parsed secrets and their counters.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use client_core::ingress::health::RouteHealth;
use client_core::ingress::matching::Table;
use parking_lot::{Mutex, MutexGuard};
use pki::tls::site::SiteCertificate;
use pki::users::Users;
use pool::{Owner, Pool};
use proto::catalog::{Catalog, GroupKey, Selector, Target};
use proto::ids::AllocId;
use proto::ingress::{Config, RouteEntry, Traffic, TrafficByRoute, TrafficReport};
use proto::model::{RedirectRule, Route, RouteTls};
use proto::time::boottime;
use regex::bytes::Regex;
use tokio::time::Instant;

use super::headers::HeaderChanges;

/// How long a failure is reported if no further request shows whether it has ended.
const PROBLEM_TIME: Duration = Duration::from_secs(300);

pub(super) struct Routes {
    pub(super) config: Arc<Config>,
    pub(super) table: Table<ActiveRoute>,
    by_name: BTreeMap<String, ActiveRoute>,
}

/// Clones refer to the same route.
#[derive(Clone)]
pub(super) struct ActiveRoute(Arc<RouteState>);

pub(super) struct RouteState {
    pub(super) spec: Route,
    /// The name of the port, and then its earlier names.
    pub(super) ports: Vec<String>,
    pub(super) is_stopped: bool,
    /// `None` is the web UI.
    pub(super) target: Option<Target>,
    /// The route and its job, against whose limits the requests count.
    pub(super) owner: Owner,
    pub(super) job: Owner,
    /// `None` without `basic_auth`.
    pub(super) users: Option<Arc<Users>>,
    /// Removes the headers in the `forward_auth` of any route of the job, because the application trusts them on all paths.
    pub(super) reserved_headers: HeaderChanges,
    pub(super) request_headers: HeaderChanges,
    pub(super) response_headers: HeaderChanges,
    /// The compiled patterns of `spec.redirect_rules`.
    redirects: Vec<(Regex, RedirectRule)>,
    /// When and why the last connection to the service in `forward_auth` has failed.
    auth_error: Mutex<Option<(Instant, String)>>,
    /// The checks that run or are next, by client.
    pub(super) password_checks: Pool,
    /// The responses that have not been reported. The same route of the next configuration shares them.
    traffic: Arc<Mutex<Traffic>>,
    /// The same route of the next configuration shares this too.
    health: Arc<Mutex<RouteHealth>>,
}

impl Routes {
    /// A route whose list of users is unusable accepts nobody, and adds a message to `problems`.
    pub(super) fn new(config: Arc<Config>, before: &Self, problems: &mut Vec<String>) -> Self {
        let mut reserved = BTreeMap::<_, BTreeSet<&String>>::new();
        for entry in &config.routes {
            reserved
                .entry(entry.job())
                .or_default()
                .extend(entry.route.forward_auth.iter().flat_map(|auth| &auth.headers));
        }

        let mut by_name = BTreeMap::new();
        for entry in &config.routes {
            let name = entry.route.name();
            let users = entry.users_label().map(|label| parse_users(value(&config, &label), &name, problems));
            let state = RouteState::new(entry, users, reserved.get(&entry.job()), before.get(&name));
            by_name.insert(name, ActiveRoute(Arc::new(state)));
        }

        Self { table: Table::new(by_name.values().cloned()), by_name, config }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ActiveRoute> {
        self.by_name.values()
    }

    pub(super) fn get(&self, name: &str) -> Option<&ActiveRoute> {
        self.by_name.get(name)
    }

    /// Describes a route that has recently failed to connect to its service in `forward_auth`.
    pub(super) fn auth_problem(&self) -> Option<String> {
        self.by_name.iter().find_map(|(name, route)| {
            let (_, error) = route.auth_error.lock().clone().filter(|(at, _)| at.elapsed() < PROBLEM_TIME)?;
            Some(format!("route {name} fails requests, because it cannot reach its `forward_auth`: {error}"))
        })
    }

    /// Passes the current copies of each route to its health.
    pub(super) fn set_copies(&self, catalog: &Catalog) {
        for route in self.iter().filter(|route| route.spec.redirect.is_none() && route.spec.tcp.is_none()) {
            if let Some(target) = &route.target
                && let Some(group) = catalog.groups().get(&target.group)
            {
                route.health().set_copies(&group.copies, boottime());
            }
        }
    }

    /// Returns the copies whose probes must begin, each with the name of its route.
    pub(super) fn take_suspects(&self) -> Vec<(String, AllocId)> {
        let mut suspects = Vec::new();
        for (name, route) in &self.by_name {
            let allocs = route.health().take_suspects(boottime());
            suspects.extend(allocs.into_iter().map(|alloc| (name.clone(), alloc)));
        }
        suspects
    }

    /// Evaluates the health of all copies, and returns the verdicts with the traffic since the last call.
    pub(super) fn take_report(&self) -> TrafficReport {
        let verdicts =
            self.by_name.iter().flat_map(|(name, route)| route.health().evaluate(name, boottime()));
        TrafficReport { routes: self.take_traffic(), copies: verdicts.collect() }
    }

    fn take_traffic(&self) -> TrafficByRoute {
        let taken = self.by_name.iter().map(|(name, route)| (name, std::mem::take(&mut *route.traffic())));
        let used = taken.filter(|(_, traffic)| traffic.requests() > 0);
        TrafficByRoute(used.map(|(name, traffic)| (name.clone(), traffic)).collect())
    }
}

impl Default for Routes {
    fn default() -> Self {
        Self { config: Arc::default(), table: Table::new([]), by_name: BTreeMap::new() }
    }
}

/// Returns the certificate of each host. If its routes differ, the one with the shortest path decides.
pub(super) fn certificates(config: &Config, problems: &mut Vec<String>) -> HashMap<String, SiteCertificate> {
    let mut by_host = HashMap::new();
    // Many hosts may share one certificate, which is parsed only once.
    let mut by_labels = HashMap::new();

    for entry in &config.routes {
        let route = &entry.route;
        let Some(labels) = entry.tls_labels() else { continue };
        let [chain_label, _] = &labels;
        let is_pending = route.tls == RouteTls::Auto && !config.values.contains_key(chain_label);
        if is_pending || by_host.contains_key(&route.host) {
            continue;
        }

        let parse =
            |[chain, key]: &[String; 2]| SiteCertificate::from_pem(value(config, chain), value(config, key));
        match by_labels.entry(labels).or_insert_with_key(parse) {
            Ok(certificate) => {
                by_host.insert(route.host.clone(), certificate.clone());
            }
            Err(error) => problems.push(format!("cannot use the certificate of {}: {error}", route.host)),
        }
    }
    by_host
}

/// Returns a certificate, a key or a list of users. A missing value is empty.
fn value<'c>(config: &'c Config, label: &str) -> &'c [u8] {
    match config.values.get(label) {
        Some(value) => &value.0[..],
        None => &[],
    }
}

fn parse_users(list: &[u8], route: &str, problems: &mut Vec<String>) -> Arc<Users> {
    let users = Users::parse(list).unwrap_or_else(|reason| {
        problems.push(format!("route {route} cannot use its list of users: {reason}"));
        Users::default()
    });
    Arc::new(users)
}

impl RouteState {
    /// `before` is the route of the same name in the previous configuration.
    fn new(
        entry: &RouteEntry,
        users: Option<Arc<Users>>,
        reserved_headers: Option<&BTreeSet<&String>>,
        before: Option<&ActiveRoute>,
    ) -> Self {
        let group = entry.group.clone().map(|(job, group)| GroupKey { job, group });
        let job = match entry.job() {
            Some(job) => Owner::Job(job.clone()),
            None => Owner::Token("web UI".to_owned()),
        };
        let health = match before {
            Some(route) => route.health.clone(),
            None => Arc::new(Mutex::new(RouteHealth::new(entry.route.path.clone()))),
        };

        let spec = &entry.route;
        let removals = reserved_headers.into_iter().flatten().map(|name| (name.to_string(), String::new()));
        // The leader has compiled the same patterns.
        let compile = |rule: &RedirectRule| Some((rule.pattern().ok()?, rule.clone()));

        Self {
            spec: entry.route.clone(),
            ports: entry.route.port.iter().chain(&entry.earlier_ports).cloned().collect(),
            is_stopped: entry.is_stopped,
            target: group.map(|group| Target { group, selector: Selector::Group }),
            owner: Owner::Route(entry.route.name()),
            job,
            users,
            reserved_headers: HeaderChanges::of(&removals.collect()),
            request_headers: HeaderChanges::of(&spec.request_headers),
            response_headers: HeaderChanges::of(&spec.response_headers),
            redirects: spec.redirect_rules.iter().filter_map(compile).collect(),
            auth_error: Mutex::default(),
            password_checks: Pool::new("password checks", super::MAX_PASSWORD_CHECKS),
            traffic: before.map(|route| route.traffic.clone()).unwrap_or_default(),
            health,
        }
    }

    /// Returns the new URL from the first redirect rule that changes `url`, and whether that rule is permanent.
    pub(super) fn redirect_of(&self, url: &[u8]) -> Option<(Vec<u8>, bool)> {
        self.redirects.iter().find_map(|(pattern, rule)| {
            let new = pattern.replace(url, rule.to.as_bytes());
            (*new != *url).then(|| (new.into_owned(), rule.permanent))
        })
    }

    pub(super) fn set_auth_error(&self, error: Option<&std::io::Error>) {
        *self.auth_error.lock() = error.map(|error| (Instant::now(), error.to_string()));
    }

    pub(super) fn health(&self) -> MutexGuard<'_, RouteHealth> {
        self.health.lock()
    }

    pub(super) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock()
    }
}

impl std::ops::Deref for ActiveRoute {
    type Target = RouteState;

    fn deref(&self) -> &RouteState {
        &self.0
    }
}

impl AsRef<Route> for ActiveRoute {
    fn as_ref(&self) -> &Route {
        &self.spec
    }
}
