//! What a user asks for: a job, its groups, their tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::encoding::{is_default, millis, optional_millis};
use super::{
    Container, Dependency, JobAlerts, JobType, Lifecycle, Migrate, Network, Placement, Port, Program,
    Reschedule, Resources, Restart, Service, Task, Volume, VolumeSource,
};
pub use crate::ids::DEFAULT_NAMESPACE;
use crate::ids::JobKey;

/// The priority of a job whose file names none; 1 is the least, 100 the most.
pub const DEFAULT_PRIORITY: u8 = 50;

/// A described piece of work. Equal descriptions are the same version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Namespace and name.
    pub key: JobKey,
    /// That of the groups that have none of their own.
    pub kind: JobType,
    /// Order of placement, 1 to 100.
    pub priority: u8,
    /// Free text for people and tasks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub meta: BTreeMap<String, String>,
    /// Groups by name; at least one. A map has room for eleven of what is in it, and most jobs have one: in boxes that is little.
    pub groups: BTreeMap<String, Box<Group>>,
    /// Who is told when something is wrong with it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub alerts: JobAlerts,
    /// The folder of files that it came from, as the person's machine and path; none: a single file. `run --prune` stops what
    /// came from a folder and is no longer in it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub origin: Option<String>,
}

/// What is placed as a whole, `count` times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// How long it is meant to run, and how often.
    pub kind: JobType,
    /// Allocations wanted; 0 is allowed. Of a group that runs once per node it is 1 and says nothing.
    pub count: u32,
    /// Tasks by name; at least one. They share a node. Boxed as groups are.
    pub tasks: BTreeMap<String, Box<Task>>,
    /// Ports by name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ports: BTreeMap<String, Port>,
    /// What its tasks may mount, by name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub volumes: BTreeMap<String, Volume>,
    /// Batch: after this long it is stopped and counts as failed (`timeout`); none: never.
    #[serde(default, skip_serializing_if = "is_default", with = "optional_millis")]
    pub max_run: Option<Duration>,
    /// What the node does after an end.
    pub restart: Restart,
    /// What servers do when the node has given up.
    pub reschedule: Reschedule,
    /// Where it may run, what its job says of that included.
    #[serde(default, skip_serializing_if = "is_default")]
    pub placement: Placement,
    /// What must be so before an allocation of it is placed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub depends_on: Vec<Dependency>,
    /// How its allocations leave a node that is drained.
    pub migrate: Migrate,
    /// The fence: so long after its node has reached the servers last an allocation is stopped, and only then replaced.
    #[serde(default, skip_serializing_if = "is_default", with = "optional_millis")]
    pub stop_after: Option<Duration>,
    /// Its one allocation must never run twice: it has a fence, also where `stop_after` says none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub singleton: bool,
    /// What it offers, and how that is known to be well.
    #[serde(default, skip_serializing_if = "is_default")]
    pub services: Vec<Service>,
    /// Between the end of what registries show of a task and its stop signal: for who still comes with an old answer.
    #[serde(with = "millis")]
    pub shutdown_delay: Duration,
}

impl Job {
    /// Returns a job of these groups with all defaults.
    #[must_use]
    pub fn new(key: JobKey, kind: JobType, groups: impl IntoIterator<Item = (String, Group)>) -> Self {
        let groups = groups.into_iter().map(|(name, group)| (name, Box::new(group))).collect();
        let (meta, alerts) = (BTreeMap::new(), JobAlerts::default());
        Self { key, kind, priority: DEFAULT_PRIORITY, meta, groups, alerts, origin: None }
    }

    /// Returns the containers that it runs, to be changed.
    pub fn containers_mut(&mut self) -> impl Iterator<Item = &mut Container> {
        let tasks = self.groups.values_mut().flat_map(|group| group.tasks.values_mut());
        tasks.filter_map(|task| match &mut task.program {
            Program::Container(container) => Some(&mut **container),
            Program::Command(_) => None,
        })
    }

    /// Returns whether it is over some day: no group of it runs for ever.
    #[must_use]
    pub fn has_an_end(&self) -> bool {
        self.groups.values().all(|group| group.kind.has_an_end())
    }
}

impl Group {
    /// Returns a group of one allocation with these tasks and all defaults for this type.
    #[must_use]
    pub fn new(kind: JobType, tasks: impl IntoIterator<Item = (String, Task)>) -> Self {
        let tasks = tasks.into_iter().map(|(name, task)| (name, Box::new(task))).collect();
        let (restart, reschedule) = match kind {
            JobType::Service | JobType::System => (Restart::SERVICE, Reschedule::SERVICE),
            JobType::Batch | JobType::SysBatch => (Restart::BATCH, Reschedule::BATCH),
        };
        let (ports, volumes) = (BTreeMap::new(), BTreeMap::new());
        let (placement, depends_on) = (Placement::default(), Vec::new());
        Self {
            kind,
            count: 1,
            tasks,
            ports,
            restart,
            reschedule,
            volumes,
            max_run: None,
            placement,
            depends_on,
            migrate: Migrate::default(),
            stop_after: None,
            singleton: false,
            services: Vec::new(),
            shutdown_delay: Duration::ZERO,
        }
    }

    /// Returns whether the group has a slot of that index.
    #[must_use]
    pub const fn has_slot(&self, index: u32) -> bool {
        self.kind.is_per_node() || index < self.count
    }

    /// Returns the fence of an allocation of this group where a node's lease lasts `node_timeout`; none: it has none.
    #[must_use]
    pub fn fence(&self, node_timeout: Duration) -> Option<Duration> {
        self.stop_after.or_else(|| self.singleton.then_some(node_timeout))
    }

    /// Returns whether its allocations have a fence.
    #[must_use]
    pub const fn has_fence(&self) -> bool {
        self.singleton || self.stop_after.is_some()
    }

    /// Returns what one allocation of this group takes from a node.
    #[must_use]
    pub fn resources(&self) -> Resources {
        self.tasks.values().fold(Resources::default(), |sum, task| sum.plus(task.resources))
    }

    /// Returns what a node's agent must give of its machine: volumes by their names there, other places by their paths.
    pub fn given_volumes(&self) -> impl Iterator<Item = &str> {
        self.volumes.values().filter_map(|volume| match &volume.source {
            VolumeSource::Host(name) | VolumeSource::Path(name) => Some(name.as_str()),
            VolumeSource::Docker(_) => None,
        })
    }

    /// Returns whether its allocations leave data behind that is on their node alone: whoever takes the place of one must begin there.
    ///
    /// What nobody writes to was put there by the node's owner, and is wherever a node has the volume; but an engine makes an empty one
    /// anywhere. What runs once per node has its own data on each.
    #[must_use]
    pub fn keeps_data(&self) -> bool {
        !self.kind.is_per_node() && self.data_volumes().next().is_some()
    }

    /// Returns the volumes in which its allocations leave data behind that is on their node alone.
    pub fn data_volumes(&self) -> impl Iterator<Item = &Volume> {
        let is_written = |name: &str| {
            let mounts = self.tasks.values().flat_map(|task| &task.mounts);
            mounts.into_iter().any(|mount| mount.volume == name && !mount.read_only)
        };
        let has_data = move |(name, volume): &(&String, &Volume)| {
            !volume.shared && (volume.is_engines() || (!volume.read_only && is_written(name)))
        };
        self.volumes.iter().filter(has_data).map(|(_, volume)| volume)
    }

    /// What must hold on a node that takes containers: a constraint that nobody writes.
    pub const NEEDS_ENGINE: &'static str = "driver.docker";

    /// Returns all expressions that must hold on a node: its constraints, and what follows from its tasks.
    pub fn conditions(&self) -> impl Iterator<Item = &str> {
        let engine = self.has_containers().then_some(Self::NEEDS_ENGINE);
        self.placement.constraints.iter().map(String::as_str).chain(engine)
    }

    /// Returns whether a node needs a container engine for it.
    #[must_use]
    pub fn has_containers(&self) -> bool {
        self.tasks.values().any(|task| task.container().is_some())
    }

    /// Returns the task that listens on a port: the one that names it, else the only main task, where containers that share their
    /// address are one. None: nobody knows, as where processes choose among themselves.
    #[must_use]
    pub fn listener(&self, port: &str) -> Option<&str> {
        let names = |task: &Task| task.container().is_some_and(|it| it.ports.iter().any(|name| name == port));
        if let Some((name, _)) = self.tasks.iter().find(|(_, task)| names(task)) {
            return Some(name);
        }
        let is_shared = |task: &Task| task.container().is_some_and(|it| it.network == Network::Shared);
        let mut main = self.tasks.iter().filter(|(_, task)| task.lifecycle == Lifecycle::Main);
        let (name, first) = main.next()?;
        main.all(|(_, other)| is_shared(first) && is_shared(other)).then_some(name)
    }

    /// Returns the ports that a task listens on, see [`Self::listener`].
    pub fn published_by<'g>(&'g self, task: &'g str) -> impl Iterator<Item = (&'g str, &'g Port)> {
        let ports = self.ports.iter().map(|(name, port)| (name.as_str(), port));
        ports.filter(move |(name, _)| self.listener(name) == Some(task))
    }

    /// Returns what the node does after an end of a task.
    #[must_use]
    pub fn restart_of(&self, task: &str) -> &Restart {
        self.tasks.get(task).and_then(|task| task.restart.as_ref()).unwrap_or(&self.restart)
    }

    /// Returns whether running allocations may stay as they are when this becomes `other`: whether all that differs is
    /// count, restart, reschedule, migrate, what it depends on, services, `shutdown_delay`, logs and whether volumes are shared.
    #[must_use]
    pub fn same_work(&self, other: &Self) -> bool {
        let only_logs_differ = |mine: &Task, theirs: &Task| {
            let (logs, after) = (theirs.logs.clone(), theirs.after.clone());
            Task { logs, after, restart: theirs.restart, ..mine.clone() } == *theirs
        };
        let same_place = |(mine, theirs): (&Volume, &Volume)| {
            mine.source == theirs.source && mine.read_only == theirs.read_only
        };
        self.kind == other.kind
            && self.ports == other.ports
            && self.volumes.keys().eq(other.volumes.keys())
            && self.volumes.values().zip(other.volumes.values()).all(same_place)
            && self.max_run == other.max_run
            && self.placement == other.placement
            && (self.stop_after, self.singleton) == (other.stop_after, other.singleton)
            && self.tasks.keys().eq(other.tasks.keys())
            && self
                .tasks
                .values()
                .zip(other.tasks.values())
                .all(|(mine, theirs)| only_logs_differ(mine, theirs))
    }
}
