//! What a group offers, and how it is known to be well.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::encoding::{is_default, millis};
use super::{Group, Lifecycle, Protocol};
use crate::units::show_duration;

/// Maximum number of tags. A Traefik router needs about five.
pub const TAGS_PER_SERVICE: usize = 100;
/// Maximum number of `meta` entries. Consul accepts 64, and the agent adds some.
pub const SERVICE_META_ENTRIES: usize = 50;
/// Consul's limit for a `meta` key.
const SERVICE_META_KEY_BYTES: usize = 128;
/// Consul's limit for a `meta` value.
pub const SERVICE_META_BYTES: usize = 512;

/// Something that the allocations of a group offer to others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// What others call it; none: as its job, see [`Group::service_name`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: Option<String>,
    /// The port of the group at which it is reached; none: it listens on nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<String>,
    /// The task that offers it: its checks speak of that one.
    pub task: String,
    /// How it is known to be well; none: nobody looks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub checks: Vec<Check>,
    /// When its task is restarted because a check fails; none: never.
    #[serde(default, skip_serializing_if = "is_default")]
    pub check_restart: Option<CheckRestart>,
    /// Words that registries show beside it, in this order.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// Texts by name that registries show beside it, see [`Service::META_KEY`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub meta: BTreeMap<String, String>,
    /// The address that registries show.
    #[serde(default, skip_serializing_if = "is_default")]
    pub address: Address,
    /// In which of its agent's registries it is shown, by their names in agent.yml; none: in all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub announce_in: Vec<String>,
    /// What registries show while its task is down between two tries.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_down: OnDown,
}

/// At which address others are told to come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Address {
    /// That of the port if it has one, else the one at which its node's tasks are reached.
    #[default]
    Private,
    /// The one that the node's agent.yml names as `public`.
    Public,
    /// That of the node, whatever address its port has.
    Node,
    /// That of its container, with the port inside: for who is on the same network.
    Container,
    /// This one.
    At(IpAddr),
}

impl Address {
    /// Returns its word in a job file; that of the usual one is `private`.
    #[must_use]
    pub fn word(self) -> String {
        match self {
            Self::Private => "private".into(),
            Self::Public => "public".into(),
            Self::Node => "node".into(),
            Self::Container => "container".into(),
            Self::At(address) => address.to_string(),
        }
    }

    /// Reads such a word; none: it is neither a name nor an address.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        match word {
            "private" => Some(Self::Private),
            "public" => Some(Self::Public),
            "node" => Some(Self::Node),
            "container" => Some(Self::Container),
            address => address.parse().ok().map(Self::At),
        }
    }
}

/// What registries show of a service whose task is down between two tries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnDown {
    /// Nothing.
    #[default]
    Remove,
    /// That it does not pass its checks, so that whoever watches the registry hears of it.
    Critical,
}

impl OnDown {
    /// The words of a job file.
    pub const WORDS: [(&'static str, Self); 2] = [("remove", Self::Remove), ("critical", Self::Critical)];
}

/// The registries that an agent can have, by their names in agent.yml.
pub const REGISTRIES: [&str; 5] = ["consul", "consul_kv", "etcd", "skydns", "zookeeper"];

/// A question that is asked again and again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// What is asked.
    pub probe: Probe,
    /// Between two questions, at least [`Self::INTERVAL_LEAST`].
    #[serde(with = "millis")]
    pub interval: Duration,
    /// After that the answer is a bad one, at least [`Self::TIMEOUT_LEAST`].
    #[serde(with = "millis")]
    pub timeout: Duration,
    /// Good answers in a row that make a failing check pass, 1 or more.
    pub success: u32,
    /// Bad answers in a row that make a passing check fail, 1 or more.
    pub failures: u32,
    /// What it counts as before its first answer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub initial: Initial,
}

/// What is asked of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Probe {
    /// A request of HTTP to the service's port: an answer of 200 to 299 is a good one.
    Http(HttpProbe),
    /// Whether the service's port takes a connection.
    Tcp,
    /// What the health service of gRPC says of a service; empty: of the whole server.
    Grpc(String),
    /// A program beside the task, as the task runs: exit 0 is a good answer.
    Script(Vec<String>),
    /// What the container's own health check says.
    Docker,
    /// Whether the task has touched the file [`ALIVE`] in its directory within this time.
    Ttl(#[serde(with = "millis")] Duration),
}

/// The file by which a task says that it is well.
pub const ALIVE: &str = "alive";

/// A request of HTTP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpProbe {
    /// The path, with what follows a `?`.
    pub path: String,
    /// The method, in capitals.
    pub method: String,
    /// Headers beside `host` and `user-agent`, which may be replaced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: BTreeMap<String, String>,
    /// What is sent; empty: nothing.
    pub body: String,
    /// Whether TLS is spoken. The certificate is not looked at: it is for the names by which others come.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tls: bool,
}

/// What a check counts as before its first answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Initial {
    /// As failing: nobody relies on the task before it has answered well.
    #[default]
    Critical,
    /// As passing.
    Passing,
}

/// When a task is restarted because a check fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckRestart {
    /// Bad answers in a row, 1 or more.
    pub limit: u32,
    /// Those that come sooner after a start do not count.
    #[serde(with = "millis")]
    pub grace: Duration,
}

impl Service {
    /// Returns a service of a task with nothing else said.
    #[must_use]
    pub fn of(task: impl Into<String>) -> Self {
        Self {
            name: None,
            port: None,
            task: task.into(),
            checks: Vec::new(),
            check_restart: None,
            tags: Vec::new(),
            meta: BTreeMap::new(),
            address: Address::Private,
            announce_in: Vec::new(),
            on_down: OnDown::Remove,
        }
    }

    /// What a key of `meta` may be: what Consul takes, without the names that are the agent's own.
    pub const META_KEY: &str = "letters, digits, `_` and `-`, and does not begin with `minijob_`";

    /// Returns whether registries take these as a key and its text.
    #[must_use]
    pub fn is_meta(key: &str, text: &str) -> bool {
        let fits = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
        let is_key = !key.is_empty() && key.len() <= SERVICE_META_KEY_BYTES && key.chars().all(fits);
        is_key && !key.starts_with("minijob_") && text.len() <= SERVICE_META_BYTES
    }
}

impl Check {
    /// 10 s.
    pub const INTERVAL: Duration = Duration::from_secs(10);
    /// 2 s.
    pub const TIMEOUT: Duration = Duration::from_secs(2);
    /// A good answer is believed at once.
    pub const SUCCESS: u32 = 1;
    /// A slow answer, or a lost one, is no failure yet.
    pub const FAILURES: u32 = 3;
    /// More often than every second costs the node more than it tells.
    pub const INTERVAL_LEAST: Duration = Duration::from_secs(1);
    /// No program answers surely in less.
    pub const TIMEOUT_LEAST: Duration = Duration::from_millis(10);
    /// The most answers in a row that can be waited for.
    pub const IN_A_ROW_MOST: u32 = 1000;

    /// Returns a check with all defaults. What a container says of itself is believed at once: its engine has counted already; so is a task that is silent for as long as it may be.
    #[must_use]
    pub fn new(probe: Probe) -> Self {
        let counts_itself = matches!(probe, Probe::Docker | Probe::Ttl(_));
        let failures = if counts_itself { 1 } else { Self::FAILURES };
        Self {
            probe,
            interval: Self::INTERVAL,
            timeout: Self::TIMEOUT,
            success: Self::SUCCESS,
            failures,
            initial: Initial::Critical,
        }
    }
}

impl HttpProbe {
    /// Returns a plain `GET` of a path.
    #[must_use]
    pub fn get(path: impl Into<String>) -> Self {
        let (headers, body) = (BTreeMap::new(), String::new());
        Self { path: path.into(), method: "GET".into(), headers, body, tls: false }
    }
}

impl Initial {
    /// The words of a job file.
    pub const WORDS: [(&'static str, Self); 2] = [("critical", Self::Critical), ("passing", Self::Passing)];

    /// Returns its word.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Passing => "passing",
        }
    }
}

impl CheckRestart {
    /// Three bad answers in a row.
    pub const LIMIT: u32 = 3;
    /// 10 s.
    pub const GRACE: Duration = Duration::from_secs(10);
}

impl Default for CheckRestart {
    fn default() -> Self {
        Self { limit: Self::LIMIT, grace: Self::GRACE }
    }
}

impl fmt::Display for Probe {
    /// `GET /health`, as in "GET /health: 503 Service Unavailable".
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(http) => write!(out, "{} {}", http.method, http.path),
            Self::Tcp => out.write_str("tcp"),
            Self::Grpc(service) if service.is_empty() => out.write_str("grpc"),
            Self::Grpc(service) => write!(out, "grpc {service}"),
            Self::Script(words) => write!(out, "script {}", words.first().map_or("", String::as_str)),
            Self::Docker => out.write_str("the container's health check"),
            Self::Ttl(within) => write!(out, "ttl {}", show_duration(*within)),
        }
    }
}

impl Group {
    /// Returns what others call a service: its own name, else that of its job, with that of its port where the group has several services.
    #[must_use]
    pub fn service_name(&self, job: &str, service: &Service) -> String {
        match (&service.name, &service.port) {
            (Some(name), _) => name.clone(),
            (None, Some(port)) if self.services.len() > 1 => format!("{job}-{port}"),
            (None, _) => job.to_owned(),
        }
    }

    /// Returns the task that offers what is reached at a port, or nowhere, where the file does not name it: who listens there, else the
    /// only main task. None: nobody knows.
    #[must_use]
    pub fn offered_by(&self, port: Option<&str>) -> Option<&str> {
        let listener = port.and_then(|port| self.listener(port));
        let mut main = self.tasks.iter().filter(|(_, task)| task.lifecycle == Lifecycle::Main);
        let only = || main.next().filter(|_| main.next().is_none()).map(|(name, _)| name.as_str());
        listener.or_else(only)
    }

    /// Returns the checks of a service that says none: whether its port takes connections, where it has one that could.
    #[must_use]
    pub fn usual_checks(&self, port: Option<&str>) -> Vec<Check> {
        let port = port.and_then(|port| self.ports.get(port));
        let takes = port.is_some_and(|port| port.protocol != Protocol::Udp);
        if takes { vec![Check::new(Probe::Tcp)] } else { Vec::new() }
    }

    /// Returns the tasks that others reach at a port and nobody asks anything, because their file says `checks: none`. Containers are
    /// left out: their image may have a health check.
    #[must_use]
    pub fn unasked(&self) -> BTreeSet<&str> {
        let asked = |task: &str| self.services.iter().any(|it| it.task == task && !it.checks.is_empty());
        let is_process = |task: &str| self.tasks.get(task).is_some_and(|task| task.container().is_none());
        let reached = self.services.iter().filter(|it| !self.usual_checks(it.port.as_deref()).is_empty());
        reached.map(|it| it.task.as_str()).filter(|task| is_process(task) && !asked(task)).collect()
    }
}

/// Returns what is wrong with the services of a group: which of them, and a sentence with what would be right.
#[must_use]
pub fn faults(group: &Group) -> Vec<(usize, String, &'static str)> {
    let mut found = Vec::new();
    for (at, service) in group.services.iter().enumerate() {
        let mut unless = |fits: bool, text: &dyn Fn() -> String, hint| {
            if !fits {
                found.push((at, text(), hint));
            }
        };
        let port = service.port.as_ref().map(|name| (name, group.ports.get(name)));
        if let Some((name, None)) = port {
            unless(false, &|| format!("the group has no port `{name}`"), "`port` names one of its `ports`");
        }
        let task = group.tasks.get(&service.task);
        let lives = task.is_some_and(|task| task.lifecycle == Lifecycle::Main || task.lifecycle.is_sidecar());
        let hint = "a service is offered by a main task or a sidecar of the group";
        unless(lives, &|| format!("task `{}` offers no service", service.task), hint);
        let has = |probe: fn(&Probe) -> bool| service.checks.iter().any(|check| probe(&check.probe));
        let hint = "name it: `port: http`, or `checks: none`";
        let asks_port = has(|probe| matches!(probe, Probe::Tcp | Probe::Http(_) | Probe::Grpc(_)));
        unless(
            !asks_port || port.is_some(),
            &|| "a check asks a port, and the service has none".into(),
            hint,
        );
        let is_udp = matches!(port, Some((_, Some(port))) if port.protocol == Protocol::Udp);
        let hint = "ask otherwise: `checks: [{script: [..]}]`, or `checks: none`";
        unless(!asks_port || !is_udp, &|| "a check asks for TCP, and the port is one for UDP".into(), hint);
        let same = |other: &&Service| (&other.name, &other.port) == (&service.name, &service.port);
        let hint = "put their checks into one, or give one a `name`";
        let is_second = group.services[..at].iter().any(|other| same(&other));
        unless(!is_second, &|| "two services have the same name and the same port".into(), hint);
        let is_process = task.is_some_and(|task| task.container().is_none());
        let hint = "a process is reached at its node: leave `address` out";
        unless(
            !is_process || service.address != Address::Container,
            &|| format!("`address: container`, and task `{}` is a process", service.task),
            hint,
        );
        let hint = "ask otherwise: `checks: [{script: [..]}]`";
        unless(
            !is_process || !has(|probe| matches!(probe, Probe::Docker)),
            &|| format!("`docker` asks a container, and task `{}` is a process", service.task),
            hint,
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Container, JobType, Port, Task};

    fn group(tasks: &[(&str, Task)]) -> Group {
        let tasks = tasks.iter().map(|(name, task)| ((*name).to_owned(), task.clone()));
        let udp = Port { protocol: Protocol::Udp, ..Port::DYNAMIC };
        let ports = BTreeMap::from([("http".to_owned(), Port::DYNAMIC), ("dns".to_owned(), udp)]);
        Group { ports, ..Group::new(JobType::Service, tasks) }
    }

    #[test]
    fn who_offers_a_service_is_known_where_one_task_can_be_meant() {
        let (one, two) = (Task::new("/a"), Task::new("/b"));
        assert_eq!(group(&[("a", one.clone())]).offered_by(None), Some("a"));
        assert_eq!(group(&[("a", one), ("b", two)]).offered_by(Some("http")), None);
        let listens = Container { ports: vec!["http".into()], ..Container::new("nginx") };
        let tasks = [("db", Task::of_container(Container::new("db"))), ("web", Task::of_container(listens))];
        assert_eq!(group(&tasks).offered_by(Some("http")), Some("web"));
    }

    #[test]
    fn a_port_is_asked_for_a_connection_unless_it_takes_none() {
        let group = group(&[("a", Task::new("/a"))]);
        assert_eq!(group.usual_checks(Some("http")), [Check::new(Probe::Tcp)]);
        assert!(group.usual_checks(Some("dns")).is_empty() && group.usual_checks(None).is_empty());
    }

    #[test]
    fn a_service_has_the_name_of_its_job_and_of_several_each_its_own() {
        let mut group = group(&[("a", Task::new("/a"))]);
        let web = Service { port: Some("http".into()), ..Service::of("a") };
        group.services = vec![web.clone()];
        assert_eq!(group.service_name("shop", &web), "shop");
        let named = Service { name: Some("api".into()), ..web.clone() };
        group.services.push(named.clone());
        assert_eq!(group.service_name("shop", &web), "shop-http");
        assert_eq!(group.service_name("shop", &named), "api");
    }

    #[test]
    fn a_task_whose_hang_goes_unnoticed_is_known() {
        let mut group = group(&[("a", Task::new("/a"))]);
        let at = |port: &str, checks| Service { port: Some(port.into()), checks, ..Service::of("a") };
        group.services = vec![at("dns", vec![])];
        assert!(group.unasked().is_empty(), "nobody could ask it by default");
        group.services.push(at("http", vec![]));
        assert_eq!(group.unasked(), BTreeSet::from(["a"]));
        group.services.push(at("http", vec![Check::new(Probe::Tcp)]));
        assert!(group.unasked().is_empty(), "one check is enough");
    }

    #[test]
    fn what_can_never_be_asked_is_told() {
        let mut group = group(&[("a", Task::new("/a"))]);
        let mut told = |service: Service| {
            group.services = vec![service];
            faults(&group).into_iter().map(|(_, text, _)| text).collect::<Vec<_>>()
        };
        let with = |probe| Service { checks: vec![Check::new(probe)], ..Service::of("a") };
        let at = |port: &str, service| Service { port: Some(port.into()), ..service };
        assert!(told(at("http", with(Probe::Tcp))).is_empty());
        assert_eq!(told(with(Probe::Tcp)), ["a check asks a port, and the service has none"]);
        assert_eq!(told(at("dns", with(Probe::Tcp))), ["a check asks for TCP, and the port is one for UDP"]);
        assert_eq!(told(at("x", Service::of("a"))), ["the group has no port `x`"]);
        assert_eq!(told(Service::of("b")), ["task `b` offers no service"]);
        assert_eq!(told(with(Probe::Docker)), ["`docker` asks a container, and task `a` is a process"]);
    }
}
