//! The job specification: a job, its groups and their tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    Access, Container, Dependency, JobAlerts, JobType, Lifecycle, Migrate, Network, OnLoss, Origin, Overlap,
    Parameter, Placement, Port, Program, Reschedule, Resources, Restart, Schedule, Service, Task, Update,
    Volume, VolumeSource,
};
use crate::encoding::{is_default, optional_millis};
pub use crate::ids::DEFAULT_NAMESPACE;
use crate::ids::JobKey;

/// The priority of jobs that do not set one. Priorities range from 1 (lowest) to 100.
pub const DEFAULT_PRIORITY: u8 = 50;

/// A job specification. Equal specifications are the same job version.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    #[serde_with(skip_apply)]
    pub key: JobKey,
    /// The default type of the job's groups.
    #[serde_with(skip_apply)]
    pub kind: JobType,
    /// Scheduling priority, from 1 to 100.
    #[serde_with(skip_apply)]
    pub priority: u8,
    /// Free-form metadata for users and tasks.
    pub meta: BTreeMap<String, String>,
    /// Groups by name, at least one. They are boxed because a `BTreeMap` node allocates space for eleven
    /// values, and most jobs have one group.
    #[serde_with(skip_apply)]
    pub groups: BTreeMap<String, Box<Group>>,
    pub alerts: JobAlerts,
    /// The source of the submission. The servers store it with the job, and not in its versions.
    pub origin: Option<Box<Origin>>,
    /// Whether all groups run on one node and move to another node together. System groups are exempt.
    pub colocate: bool,
    /// Makes the job periodic. It is boxed because most jobs have none.
    pub schedule: Option<Box<Schedule>>,
    /// The parameters of a run, by name. With an empty map and no schedule, the job runs only on request.
    pub parameters: Option<BTreeMap<String, Parameter>>,
    /// The job file's limit on concurrent runs. See [`Self::run_limit`].
    pub max_concurrent_runs: Option<u32>,
}

/// A set of tasks that are placed together on one node. The scheduler places `count` allocations of a group.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    #[serde_with(skip_apply)]
    pub kind: JobType,
    /// The desired number of allocations, which may be 0. For system groups it is always 1 and is ignored.
    #[serde_with(skip_apply)]
    pub count: u32,
    /// The job file sets no `count`, so an existing group keeps its current one. The servers clear this flag when
    /// they store the job.
    pub keeps_count: bool,
    /// Tasks by name, at least one. They are boxed to keep the map small.
    #[serde_with(skip_apply)]
    pub tasks: BTreeMap<String, Box<Task>>,
    /// Ports by name.
    pub ports: BTreeMap<String, Port>,
    /// Volumes that the tasks may mount, by name.
    pub volumes: BTreeMap<String, Volume>,
    /// Docker networks that the containers may join, by their name in the job.
    pub networks: BTreeMap<String, super::NamedNetwork>,
    /// Whether a batch group runs again each time the job is submitted, even if nothing has changed, and each
    /// time one of its secrets gets a new value.
    pub rerun: bool,
    /// The time limit for a batch allocation, after which it is stopped and fails with `timeout`. `None`
    /// means no limit.
    #[serde(with = "optional_millis")]
    pub max_run: Option<Duration>,
    /// How the agent restarts a task that exited.
    #[serde_with(skip_apply)]
    pub restart: Restart,
    /// How the servers reschedule an allocation whose restart attempts are exhausted.
    #[serde_with(skip_apply)]
    pub reschedule: Reschedule,
    /// Placement rules, including those inherited from the job.
    pub placement: Placement,
    /// Dependencies that must be met before an allocation is placed.
    pub depends_on: Vec<Dependency>,
    /// How a new version replaces the allocations. Batch groups have the default, which does not apply to them.
    pub update: Update,
    /// How allocations migrate off a draining node.
    #[serde_with(skip_apply)]
    pub migrate: Migrate,
    /// The fence timeout. An allocation is stopped this long after its node last reached the servers, and is
    /// not replaced before then.
    #[serde(with = "optional_millis")]
    pub stop_after: Option<Duration>,
    /// Guarantees that the group's single allocation never runs twice. Implies a fence, even without
    /// `stop_after`.
    pub singleton: bool,
    /// The job file's `disconnect.replace` and `disconnect.on_return`.
    pub on_loss: OnLoss,
    /// The group's services and their health checks.
    pub services: Vec<Service>,
    /// If set, the group's name and routes lead only to the copy that passes this check.
    pub primary: Option<Box<super::RoleCheck>>,
    /// Delay between deregistering a task's services and sending its stop signal. Gives load balancers time
    /// to notice the deregistration. `None` selects [`Self::default_shutdown_delay`].
    #[serde(with = "optional_millis")]
    pub shutdown_delay: Option<Duration>,
    /// How long a stop waits for the connections that were opened through the group's name. `None` selects
    /// [`Self::DEFAULT_DRAIN_TIMEOUT`].
    #[serde(with = "optional_millis")]
    pub drain_timeout: Option<Duration>,
    pub access: Access,
    pub routes: Vec<super::Route>,
}

impl Job {
    #[must_use]
    pub fn new(key: JobKey, kind: JobType, groups: impl IntoIterator<Item = (String, Group)>) -> Self {
        Self {
            key,
            kind,
            priority: DEFAULT_PRIORITY,
            meta: BTreeMap::new(),
            groups: groups.into_iter().map(|(name, group)| (name, Box::new(group))).collect(),
            alerts: JobAlerts::default(),
            origin: None,
            colocate: false,
            schedule: None,
            parameters: None,
            max_concurrent_runs: None,
        }
    }

    /// Returns whether the job is periodic or parameterized. Such a job has one batch group with a count of 1, and
    /// each of its runs is one allocation of that group.
    #[must_use]
    pub const fn has_runs(&self) -> bool {
        self.schedule.is_some() || self.parameters.is_some()
    }

    /// Returns how many runs may run at once: 1 for a singleton or for a schedule without `overlap: allow`, and
    /// otherwise `max_concurrent_runs`, which defaults to 10.
    #[must_use]
    pub fn run_limit(&self) -> u32 {
        let is_serial = self.schedule.as_ref().is_some_and(|schedule| schedule.overlap != Overlap::Allow)
            || self.groups.values().any(|group| group.singleton);
        if is_serial { 1 } else { self.max_concurrent_runs.unwrap_or(10) }
    }

    pub fn containers_mut(&mut self) -> impl Iterator<Item = &mut Container> {
        let tasks = self.groups.values_mut().flat_map(|group| group.tasks.values_mut());
        tasks.filter_map(|task| match &mut task.program {
            Program::Container(container) => Some(&mut **container),
            Program::Command(_) => None,
        })
    }

    /// Returns the job's own groups that `group` depends on, directly or through other groups.
    #[must_use]
    pub fn dependencies_of(&self, group: &str) -> BTreeSet<String> {
        let (mut found, mut pending) = (BTreeSet::new(), vec![group]);
        while let Some(name) = pending.pop() {
            let direct = self.groups.get(name).into_iter().flat_map(|group| &group.depends_on);
            let own = direct.filter(|it| it.job.is_none()).filter_map(|it| it.group.as_deref());
            pending.extend(own.filter(|name| found.insert((*name).to_owned())));
        }
        found
    }

    /// Returns whether all groups run to completion.
    #[must_use]
    pub fn is_batch(&self) -> bool {
        self.groups.values().all(|group| group.kind.is_batch())
    }
}

impl Group {
    /// Returns a group with the given tasks, a count of 1, and the default settings for `kind`.
    #[must_use]
    pub fn new(kind: JobType, tasks: impl IntoIterator<Item = (String, Task)>) -> Self {
        let (restart, reschedule) = match kind {
            JobType::Service | JobType::System => (Restart::SERVICE, Reschedule::SERVICE),
            JobType::Batch | JobType::SysBatch => (Restart::BATCH, Reschedule::BATCH),
        };
        Self {
            kind,
            count: 1,
            keeps_count: false,
            tasks: tasks.into_iter().map(|(name, task)| (name, Box::new(task))).collect(),
            ports: BTreeMap::new(),
            restart,
            reschedule,
            volumes: BTreeMap::new(),
            networks: BTreeMap::new(),
            rerun: false,
            max_run: None,
            placement: Placement::default(),
            depends_on: Vec::new(),
            update: Update::default(),
            migrate: Migrate::default(),
            stop_after: None,
            singleton: false,
            on_loss: OnLoss::default(),
            services: Vec::new(),
            primary: None,
            shutdown_delay: None,
            drain_timeout: None,
            access: Access::default(),
            routes: Vec::new(),
        }
    }

    pub const DEFAULT_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

    /// Added to a singleton's default fence, so that the failure of the leader does not stop it.
    /// `docs/design/fencing.md` derives the value.
    const FAILOVER_MARGIN: Duration = Duration::from_secs(6);

    /// Returns the fence timeout of the group's allocations, or `None` if they are not fenced. A singleton
    /// defaults to `node_timeout` plus six seconds for a change of the leader.
    #[must_use]
    pub fn fence(&self, node_timeout: Duration) -> Option<Duration> {
        self.stop_after.or_else(|| self.singleton.then(|| node_timeout.saturating_add(Self::FAILOVER_MARGIN)))
    }

    #[must_use]
    pub const fn has_fence(&self) -> bool {
        self.singleton || self.stop_after.is_some()
    }

    /// Returns whether this is a batch group whose interrupted allocations are not run again.
    #[must_use]
    pub fn runs_at_most_once(&self) -> bool {
        self.kind.is_batch() && self.on_loss == OnLoss::Wait
    }

    /// Returns the total resources that one allocation reserves.
    #[must_use]
    pub fn resources(&self) -> Resources {
        self.tasks.values().fold(Resources::default(), |sum, task| sum.plus(task.resources))
    }

    /// Returns the host volume names and host paths that a node must provide.
    pub fn host_volumes(&self) -> impl Iterator<Item = &str> {
        self.volumes.values().filter_map(|volume| match &volume.source {
            VolumeSource::Host(name) | VolumeSource::Path(name) => Some(name.as_str()),
            VolumeSource::Docker(_) => volume.docker.bind_path(),
            VolumeSource::Of { .. } => None,
        })
    }

    /// Returns whether allocations store node-local data, so that a replacement must be placed on the same
    /// node.
    ///
    /// A host volume that no task writes to does not count, because the operator provisioned its content on
    /// each node. A Docker volume always counts, because Docker would create an empty one on another node.
    /// System groups have separate data on every node and never count.
    #[must_use]
    pub fn has_local_data(&self) -> bool {
        !self.kind.is_per_node() && self.data_volumes().next().is_some()
    }

    /// Returns the volumes in which allocations store node-local data.
    pub fn data_volumes(&self) -> impl Iterator<Item = &Volume> {
        let mounts = || self.tasks.values().flat_map(|task| &task.mounts);
        let is_written = move |name: &str| mounts().any(|mount| mount.volume == name && !mount.read_only);
        let has_data = move |(name, volume): &(&String, &Volume)| {
            !volume.shared
                && volume.source.owner().is_none()
                && (volume.is_docker() || (!volume.read_only && is_written(name)))
        };
        self.volumes.iter().filter(has_data).map(|(_, volume)| volume)
    }

    /// Returns the volumes that a task writes to, and that a second writer could corrupt. A shared volume counts
    /// only if the group is fenced.
    pub fn exclusive_volumes(&self) -> impl Iterator<Item = &Volume> {
        let mounts = self.tasks.values().flat_map(|task| &task.mounts).filter(|mount| !mount.read_only);
        let volumes = mounts.filter_map(|mount| self.volumes.get(&mount.volume));
        volumes.filter(|volume| !volume.read_only && (!volume.shared || self.has_fence()))
    }

    /// Returns whether two slots on one node would corrupt each other's data. A group that is pinned to a node, or
    /// that starts a replacement first, shares its volumes on purpose.
    #[must_use]
    pub fn needs_node_per_slot(&self) -> bool {
        let is_private = |volume: &Volume| {
            let is_data = !crate::fs::is_system_path(volume.source.name().as_ref());
            is_data && !volume.shared && !volume.multi_writer && volume.source.owner().is_none()
        };
        self.kind == JobType::Service
            && self.placement.node.is_none()
            && self.update.order != Some(super::Order::StartFirst)
            && self.exclusive_volumes().any(is_private)
    }

    /// Returns whether one of the [exclusive volumes](Self::exclusive_volumes) overlaps `source`.
    #[must_use]
    pub fn writes_to(&self, source: &VolumeSource) -> bool {
        self.exclusive_volumes().any(|volume| volume.source.overlaps(source))
    }

    /// The implicit constraint of groups that have containers.
    pub const DOCKER_CONSTRAINT: &'static str = "driver.docker";

    /// Returns all constraint expressions that a node must satisfy, both explicit and implied by the tasks.
    pub fn all_constraints(&self) -> impl Iterator<Item = &str> {
        let docker = self.has_containers().then_some(Self::DOCKER_CONSTRAINT);
        self.placement.constraints.iter().map(String::as_str).chain(docker)
    }

    #[must_use]
    pub fn has_containers(&self) -> bool {
        self.tasks.values().any(|task| task.container().is_some())
    }

    /// Returns whether the group has more than one container address, so that its containers need name
    /// resolution.
    #[must_use]
    pub fn has_siblings(&self) -> bool {
        let containers = || self.tasks.values().filter_map(|task| task.container());
        let on = |network| containers().filter(|it| it.network == network && it.networks.is_empty()).count();
        on(Network::Bridge) + on(Network::Shared).min(1) > 1
    }

    /// Returns the task that listens on `port`: the container that lists the port, or else the only main
    /// task. Containers that share an address count as one task. Returns `None` if the listener is ambiguous.
    #[must_use]
    pub fn listener(&self, port: &str) -> Option<&str> {
        let lists_port =
            |task: &Task| task.container().is_some_and(|it| it.ports.iter().any(|name| name == port));
        if let Some((name, _)) = self.tasks.iter().find(|(_, task)| lists_port(task)) {
            return Some(name);
        }
        let is_shared = |task: &Task| task.container().is_some_and(|it| it.network == Network::Shared);
        let mut main = self.tasks.iter().filter(|(_, task)| task.lifecycle == Lifecycle::Main);
        let (name, first) = main.next()?;
        main.all(|(_, other)| is_shared(first) && is_shared(other)).then_some(name)
    }

    /// Returns the ports that `task` listens on. See [`Self::listener`].
    pub fn published_by<'g>(&'g self, task: &'g str) -> impl Iterator<Item = (&'g str, &'g Port)> {
        let ports = self.ports.iter().map(|(name, port)| (name.as_str(), port));
        ports.filter(move |(name, _)| self.listener(name) == Some(task))
    }

    /// Returns the restart policy of `task`, which defaults to the group's policy. A poststop task without a
    /// policy of its own runs once, because stops, drains and deployments wait for it.
    #[must_use]
    pub fn restart_of(&self, task: &str) -> &Restart {
        const ONCE: Restart = Restart { on: super::RestartOn::Never, ..Restart::SERVICE };
        let Some(task) = self.tasks.get(task) else { return &self.restart };
        let default = if task.lifecycle == super::Lifecycle::Poststop { &ONCE } else { &self.restart };
        task.restart.as_ref().unwrap_or(default)
    }

    /// Returns whether any task receives a secret. It relies on the versions that the servers have set.
    #[must_use]
    pub fn has_secrets(&self) -> bool {
        self.tasks.values().any(|task| !task.secret_versions.is_empty() || !task.secrets.is_empty())
    }

    /// Returns whether a change to `other` can be applied without replacing running allocations. This is the
    /// case if the groups differ only in count, restart, reschedule, update, migrate, dependencies, services,
    /// `primary`, `before_stop`, `shutdown_delay`, `drain_timeout`, `access`, `on_loss`, `rerun`, `sensitive_env`, logs
    /// or the `shared` flag of volumes, or in routes that leave the same ports published.
    #[must_use]
    pub fn can_update_in_place(&self, other: &Self) -> bool {
        let same_task = |mine: &Task, theirs: &Task| {
            let (logs, after) = (theirs.logs.clone(), theirs.after.clone());
            let sensitive_env = theirs.sensitive_env.clone();
            let before_stop = theirs.before_stop.clone();
            Task { before_stop, logs, after, sensitive_env, restart: theirs.restart, ..mine.clone() }
                == *theirs
        };
        let same_volume = |(mine, theirs): (&Volume, &Volume)| {
            mine.source == theirs.source
                && mine.read_only == theirs.read_only
                && (mine.create, &mine.docker) == (theirs.create, &theirs.docker)
        };
        self.kind == other.kind
            && self.ports == other.ports
            && self.ports.keys().all(|port| self.is_route_only(port) == other.is_route_only(port))
            && self.networks == other.networks
            && self.volumes.keys().eq(other.volumes.keys())
            && self.volumes.values().zip(other.volumes.values()).all(same_volume)
            && self.max_run == other.max_run
            && self.placement == other.placement
            && (self.stop_after, self.singleton) == (other.stop_after, other.singleton)
            && self.tasks.keys().eq(other.tasks.keys())
            && self.tasks.values().zip(other.tasks.values()).all(|(mine, theirs)| same_task(mine, theirs))
    }
}
