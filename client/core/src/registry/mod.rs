//! Computes the registry entries for the services of an allocation.
//!
//! A service is registered only while its task runs: not before the start, during a stop or between attempts.
//! Its health comes from the agent's checks, so the registry, `status` and deployments agree.

pub mod diff;
pub mod key;
pub mod registrator;

use std::collections::BTreeMap;

use proto::ids::{AllocId, NodeId};
use proto::model::service::Address;
use proto::model::{Addition, OnDown, Probe, Service, Verdict};
use proto::time::BootTime;
use registrator::Check;

use crate::alloc_lifecycle::AllocLifecycle;
use crate::checks::{CheckState, Question};
use crate::lifecycle::{HEALTHY_AFTER, Tasks, in_boot};
use crate::spec::Spec;
use crate::task_machine::{Now, Phase, TaskState};

/// One service of one task that runs, as registries should show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Unique among all that is registered at a machine.
    pub id: String,
    /// What it is.
    pub facts: Facts,
    /// What each of its checks says, in the order of [`Facts::checks`].
    pub says: Vec<Says>,
    /// Who asks it.
    pub asks: Asks,
    /// In which registries it is shown, by their names; none: in all.
    pub only_in: Vec<String>,
}

impl Entry {
    /// Returns whether the registry of a name shows it.
    #[must_use]
    pub fn is_for(&self, registry: &str) -> bool {
        self.only_in.is_empty() || self.only_in.iter().any(|name| name == registry)
    }
}

/// Who asks a service whether it is well.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Asks {
    /// The agent, which tells the registry; without the agent nobody is sent there.
    Agent,
    /// The registry itself, where anything is asked: somebody else started it, and it lives and ends without the agent.
    Registry(Option<Box<Check>>),
}

/// What a registry shows of a service beside its health.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// What others call it.
    pub name: String,
    /// Words for who reads the registry.
    pub tags: Vec<String>,
    /// Texts by name, among them [`NODE`] and what else says where it comes from.
    pub meta: BTreeMap<String, String>,
    /// A name or an address, without brackets.
    pub address: String,
    /// The port of the node; 0: it listens on nothing.
    pub port: u16,
    /// What the agent asks of it, in words.
    pub checks: Vec<String>,
}

impl Facts {
    /// Returns them with what the running task adds: tags after the others, each once, and texts over the others.
    #[must_use]
    pub fn with(&self, addition: &Addition) -> Self {
        let mut facts = self.clone();
        let new = addition.tags.iter().filter(|tag| !self.tags.contains(tag));
        facts.tags.extend(new.cloned());
        facts.meta.extend(addition.meta.clone());
        facts
    }
}

/// What a check says of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Says {
    /// The agent has just come back and has not asked yet: what was said last holds.
    Unknown,
    /// All is well.
    Passing,
    /// Nobody is to be sent there; why, as far as that is known.
    Critical(String),
    /// Nothing is asked: it is well when it has run until then.
    PassingFrom(BootTime),
}

/// The key of `meta` that says whose an entry is: what carries another node's id is never touched, nor is what has none.
pub const NODE: &str = "minijob_node";

/// The key of `meta` that says which task an entry is of.
pub const TASK: &str = "minijob_task";

/// What stands in the place of a check where there is none.
const NOBODY_ASKS: &str = "runs";

/// Why a service is shown to nobody.
const NOT_PUBLIC: &str = "its node has no public address: agent.yml says it by `networks: {public: eth0}`";

/// Why a service is shown to nobody.
const NO_ADDRESS: &str =
    "its container has no address of its own: it has none with `network: shared`, `host` or `none`";

/// The node that announces.
#[derive(Clone, Copy, Debug)]
pub struct Here<'a> {
    /// Its id.
    pub node: NodeId,
    /// Where others reach its tasks.
    pub address: &'a str,
    /// Where they do from outside; none: its agent.yml names no such address.
    pub public: Option<&'a str>,
}

/// What the agent knows of an allocation.
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    /// Which.
    pub alloc: AllocId,
    /// What it runs.
    pub spec: &'a Spec,
    /// Its tasks.
    pub tasks: &'a BTreeMap<String, TaskState>,
    /// What is remembered of it as a whole.
    pub course: AllocLifecycle,
    /// The addresses of its containers, by task, where a service is shown there.
    pub containers: &'a BTreeMap<String, String>,
}

/// What is asked of a task, and what it has said.
pub type Asked<'a> = Vec<(&'a Question, &'a CheckState)>;

/// Returns how every id of a node begins. Two agents of one machine may have the same Consul, and allocations of two clusters the same number.
#[must_use]
pub fn prefix(node: NodeId) -> String {
    format!("_minijob-{node}-")
}

/// Returns what is to be shown of an allocation now. What must end offers nothing any more, a sidecar that ends last neither: what is behind it
/// is told to end first.
pub fn entries<'a>(
    here: Here<'_>,
    known: Known<'_>,
    asked: impl Fn(&str) -> Asked<'a>,
    now: Now,
) -> Vec<Entry> {
    let Known { spec, tasks, course, .. } = known;
    if (Tasks { group: &spec.group, states: tasks }).must_end(course) {
        return Vec::new();
    }
    let services = spec.group.services.iter().enumerate();
    let running = services.filter_map(|(index, service)| {
        let task = tasks.get(&service.task)?;
        match task.phase {
            Phase::Running => {}
            Phase::Backoff(_) if service.on_down == OnDown::Critical => {
                return Some(entry(here, known, service, down(service)));
            }
            _ => return None,
        }
        let mut says = says(index, &asked(&service.task));
        if says.is_empty() {
            // Nobody asks it.
            let started = task.started_at.map_or(now.boot, |at| in_boot(at, now));
            says.push((NOBODY_ASKS.into(), Says::PassingFrom(started.plus(HEALTHY_AFTER))));
        }
        Some(entry(here, known, service, says))
    });
    running.collect()
}

fn entry(here: Here<'_>, known: Known<'_>, service: &Service, says: Vec<(String, Says)>) -> Entry {
    let Known { alloc, spec, .. } = known;
    let name = spec.group.service_name(&spec.job, service);
    let port = service.port.as_ref();
    let only = || port.and_then(|port| spec.group.ports.get(port)?.address);
    let address = match service.address {
        Address::Private => only().map(|address| address.to_string()),
        Address::Public => here.public.map(str::to_owned),
        Address::At(address) => Some(address.to_string()),
        Address::Node => None,
        Address::Container => known.containers.get(&service.task).cloned(),
    };
    // Nobody is sent to an address by which they do not get here.
    let unreached = match service.address {
        Address::Public if address.is_none() => Some(NOT_PUBLIC),
        Address::Container if address.is_none() => Some(NO_ADDRESS),
        _ => None,
    };
    let says = match unreached {
        Some(why) => says.into_iter().map(|(name, _)| (name, Says::Critical(why.into()))).collect(),
        None => says,
    };
    let outside = port.and_then(|port| spec.ports.get(port)).copied().unwrap_or(0);
    let inside = || port.and_then(|port| spec.group.ports.get(port)?.to);
    let number = if service.address == Address::Container { inside().unwrap_or(outside) } else { outside };
    let own = [
        (NODE, here.node.to_string()),
        ("minijob_alloc", alloc.to_string()),
        ("minijob_job", spec.job.clone()),
        ("minijob_namespace", spec.namespace.clone()),
        ("minijob_group", spec.group_name.clone()),
        (TASK, service.task.clone()),
    ];
    let own = own.into_iter().map(|(key, text)| (key.to_owned(), text));
    let (checks, says) = says.into_iter().unzip();
    Entry {
        id: format!("{}{alloc}-{name}-{}", prefix(here.node), port.map_or("none", String::as_str)),
        facts: Facts {
            name,
            tags: service.tags.clone(),
            meta: service.meta.clone().into_iter().chain(own).collect(),
            address: address.unwrap_or_else(|| here.address.trim_matches(['[', ']']).to_owned()),
            port: number,
            checks,
        },
        says,
        asks: Asks::Agent,
        only_in: service.announce_in.clone(),
    }
}

/// Returns what its checks say while its task is down between two tries.
fn down(service: &Service) -> Vec<(String, Says)> {
    let critical = |name: String| (name, Says::Critical("its task has ended and is started again".into()));
    match service.checks.is_empty() {
        true => vec![critical(NOBODY_ASKS.into())],
        false => service.checks.iter().map(|check| critical(check.probe.to_string())).collect(),
    }
}

/// Returns what is asked of a service: its own checks, and what a container says of itself, because that counts for the whole task.
fn says(service: usize, asked: &[(&Question, &CheckState)]) -> Vec<(String, Says)> {
    let is_own = |question: &Question| question.service == Some(service);
    let is_docker = |question: &Question| question.check.probe == Probe::Docker;
    let own = asked.iter().filter(|(question, _)| is_own(question));
    let has_docker = own.clone().any(|(question, _)| is_docker(question));
    let of_task = asked.iter().find(|(question, _)| is_docker(question) && !has_docker);
    let says = |state: &CheckState| match state.verdict {
        Verdict::Unknown => Says::Unknown,
        Verdict::Passing => Says::Passing,
        Verdict::Starting | Verdict::Failing => Says::Critical(state.why.clone()),
    };
    own.chain(of_task).map(|(question, state)| (question.check.probe.to_string(), says(state))).collect()
}

#[cfg(test)]
mod tests;
