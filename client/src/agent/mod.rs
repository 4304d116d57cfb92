//! Starts the agent's components and connects them to each other.

mod identity;
mod ingress;
mod names;
mod registries;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pki::{Member, Role};
use proto::ids::{AllocId, NodeId};
use proto::model::{BlockedStarts, NodeIdentity};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::identity::{node_identity, node_settings};
use self::names::NodeState;
use crate::config::Config;
use crate::discovery;
use crate::discovery::desired::DesiredServices;
use crate::drivers::Driver;
use crate::enrollment::{EnrollmentError, Membership};
use crate::history::History;
use crate::names::catalog::SharedCatalog;
use crate::node::limits::Limits;
use crate::node::{Observations, conditions, external_services};
use crate::runner::allocs::alloc::Shared;
use crate::runner::allocs::foreign_writers;
use crate::runner::allocs::manager::{self, AgentStopping, ManagerConfig};
use crate::runner::allocs::orphans::Orphans;
use crate::runner::allocs::outbox::Outbox;
use crate::runner::allocs::reattach;
use crate::runner::allocs::shutdown::ShutdownReason;
use crate::runner::allocs::view::View;
use crate::runner::checks::CheckRunner;
use crate::runner::tasks::node_settings::NodeSettings;
use crate::runner::tasks::perform::Context;
use crate::session::address::{AddressSource, NodeAddress};
use crate::session::connection::{self, LinkStatus, SessionContext};
use crate::session::dial::Dialer;
use crate::session::image_peers::ImagePeers;
use crate::session::known_servers::KnownServers;
use crate::session::task_ops::TaskOps;
use crate::store::allocs::{AllocStore, LoadError};
use crate::store::data_dir::{DataDir, DataDirError};
use crate::store::position::{self, PositionError};
use crate::store::standing::Standing;

/// How long a leaving agent waits for tasks to stop after the drain deadline.
pub const LEAVE_GRACE: Duration = Duration::from_secs(60);

/// How often a leaving agent checks for remaining allocations.
const LEAVE_POLL: Duration = Duration::from_millis(100);
/// How long an agent without allocations tries to tell the servers that it is shutting down.
const LEAVE_ANNOUNCEMENT: Duration = Duration::from_secs(10);
/// How long the stops of a host shutdown wait until the servers know of it.
const HALT_ANNOUNCEMENT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Position(#[from] PositionError),
    #[error(transparent)]
    Enrollment(#[from] EnrollmentError),
    #[error(transparent)]
    Allocs(#[from] LoadError),
}

#[derive(Clone, Debug)]
pub struct Status {
    pub node: NodeId,
    pub name: String,
    pub link: LinkStatus,
    pub allocs: BTreeMap<AllocId, View>,
    /// Allocations whose tasks the agent is stopping because no record describes them.
    pub orphans: BTreeSet<AllocId>,
    /// Number of allocations with status changes that the servers have not acknowledged.
    pub unreported: usize,
    /// Number of desired services and the status of the registries. `None` if no registry is configured.
    pub registry: Option<(usize, discovery::Status)>,
}

#[derive(Clone, Copy, Debug)]
pub struct Agent;

/// A running agent. Dropping the handle does not stop the agent; call [`Handle::stop`].
#[derive(Debug)]
pub struct Handle {
    identity: watch::Sender<NodeIdentity>,
    settings: watch::Sender<Arc<NodeSettings>>,
    observer: Observer,
    cancel: CancellationToken,
    tracker: TaskTracker,
}

impl Agent {
    /// Locks the data directory, reattaches to running tasks, and connects to the servers in the background.
    /// Waits until the driver responds.
    ///
    /// # Errors
    /// If the data directory is in use or its contents cannot be read.
    pub async fn start(config: Config, driver: Arc<dyn Driver>) -> Result<Handle, StartError> {
        let dir = Arc::new(DataDir::open(&config.data_dir)?);
        let (standing, identity, discarded) = load_identity(&config, &dir, driver.as_ref())?;
        let membership = open_membership(&config, &identity)?;
        let (newest, store) = (position::load(&dir)?, AllocStore::new(dir.clone()));
        let found = reattach::restore(&store, driver.as_ref(), config.clock, &identity.boot_id).await?;
        tracing::info!(node = %identity.id, allocations = found.allocs.len(), "starting agent");

        let (cancel, tracker) = (CancellationToken::new(), TaskTracker::new());
        let (gate, may_start) = watch::channel(false);
        let (outbox, exits) = (Arc::new(Outbox::default()), driver.exits());
        let node = NodeState::new(identity.clone(), node_settings(&config, &identity));
        let (limits, catalog) = (Limits::default(), SharedCatalog::default());
        let lookup = registries::resolver(&config, &catalog, &limits, &tracker, &cancel);
        let tasks = Context::new(driver, store, node.settings.subscribe(), tracker.clone(), lookup, limits);
        let tasks = Arc::new(Context { catalog, ..tasks });
        tasks.catalog.persist(dir.clone(), &tracker, &cancel).await;
        names::start(&config, &node, membership.as_ref(), &tasks, &cancel).await;
        let services = desired_services(&config, &tasks);
        let shared = Shared {
            tasks: tasks.clone(),
            check_runner: CheckRunner::new(tasks.driver.clone(), config.clock, tasks.limits.clone()),
            outbox: outbox.clone(),
            ports: Default::default(),
            stopping: Default::default(),
            views: Default::default(),
            gc_due: Default::default(),
            registry: services.clone().map(|services| (identity.id, services)),
            clock: config.clock,
            may_start,
            token: cancel.clone(),
            tracker: tracker.clone(),
        };
        let parts = ManagerConfig {
            shared: Arc::new(shared),
            gate,
            standing: standing.clone(),
            has_rebooted: found.has_rebooted,
            dir: dir.clone(),
            newest,
            boot_id: identity.boot_id.clone(),
            disk_usage: config.disk_usage.clone(),
            sweep_interval: config.sweep_interval,
            restored: found.allocs,
            orphans: Orphans { discarded, ..found.orphans },
        };
        let manager = manager::spawn(parts, exits);
        tasks.local_allocs.finish_restore();
        let (monitored, history) = spawn_monitors(&config, membership.as_ref(), (&tasks, &manager), &cancel);
        // The services of all restored allocations are published by now, so the first sync does not
        // deregister them.
        let replaced =
            registries::spawn(&config, &standing, services.as_ref(), &monitored, &tracker, &cancel);
        let (link, NodeState { identity, settings, link: link_sender }) = (node.link.subscribe(), node);
        let needs = SessionContext {
            address: Arc::new(NodeAddress::new(config.address_source, &identity, &settings)),
            identity: identity.subscribe(),
            standing,
            replaced,
            servers: KnownServers::open(&config.data_dir, config.servers.clone()),
            dialer: Dialer::new(config.token.as_deref(), membership.clone()),
            manager: manager.clone(),
            outbox: outbox.clone(),
            monitored,
            clock: config.clock,
            ops: task_ops((tasks, &manager, &history), membership.as_ref(), &cancel),
            cancel: cancel.clone(),
        };
        spawn_session(needs, membership, link_sender, &tracker);
        let observer = Observer { identity: identity.subscribe(), manager, outbox, history, services, link };
        Ok(Handle { identity, settings, observer, cancel, tracker })
    }
}

fn task_ops(
    (tasks, manager, history): (Arc<Context>, &manager::Handle, &History),
    membership: Option<&Membership>,
    cancel: &CancellationToken,
) -> Arc<TaskOps> {
    let credentials = membership.map(|it| it.credentials().clone());
    let volumes = crate::volumes::Volumes::new(tasks.clone(), manager.clone(), credentials, cancel.clone());
    Arc::new(TaskOps::new(tasks, manager.clone(), history.clone(), volumes))
}

/// Connects to the servers, and keeps the node's certificate current if it has one.
fn spawn_session(
    context: SessionContext,
    membership: Option<Membership>,
    link: watch::Sender<LinkStatus>,
    tracker: &TaskTracker,
) {
    if let Some(membership) = membership {
        let servers = context.servers.clone();
        let renew = membership.run(move || servers.all());
        tracker.spawn(context.cancel.clone().run_until_cancelled_owned(renew));
    }
    if !context.servers.all().is_empty()
        && let Some((images, _)) = context.ops.driver().containers().images()
    {
        let node = context.identity.borrow().id;
        images.set_peers(Arc::new(ImagePeers {
            node,
            dialer: context.dialer.clone(),
            link: link.subscribe(),
        }));
    }
    tracker.spawn(connection::run(context, link));
}

/// Returns the table of desired services, or `None` if no registry is configured.
fn desired_services(config: &Config, tasks: &Context) -> Option<Arc<DesiredServices>> {
    let names = config.registries.iter().map(discovery::Config::name);
    let create = || DesiredServices::new(names, tasks.conditions.clone(), config.health_needs_registration);
    (!config.registries.is_empty()).then(create).map(Arc::new)
}

fn load_identity(
    config: &Config,
    dir: &Arc<DataDir>,
    driver: &dyn Driver,
) -> Result<(Arc<Standing>, NodeIdentity, Vec<AllocId>), DataDirError> {
    // Without servers, the name is only a default that nothing could confirm.
    Standing::load(dir, !config.servers.is_empty(), |id| {
        let mut identity = node_identity(config, id);
        if let Some((dir, name)) = driver.executor() {
            let executor = format!("{name} {}", dir.display());
            identity.attributes.insert(NodeIdentity::EXECUTOR.to_owned(), executor);
        }
        identity
    })
}

fn open_membership(config: &Config, identity: &NodeIdentity) -> Result<Option<Membership>, EnrollmentError> {
    let member = Member { role: Role::Agent, name: identity.name.clone(), id: identity.id.0 };
    Membership::open(&config.data_dir, member, config.join_token.clone())
}

/// Starts monitoring node conditions, usage and the configured systemd units. Returns the shared results.
fn spawn_monitors(
    config: &Config,
    membership: Option<&Membership>,
    (tasks, manager): (&Arc<Context>, &manager::Handle),
    stop: &CancellationToken,
) -> (Observations, History) {
    let (monitored, tracker) = (Observations::default(), &tasks.tracker);
    tracker
        .spawn(stop.clone().run_until_cancelled_owned(tasks.conditions.clone().publish(monitored.clone())));
    let named = config.permissions.directories();
    let needed = [config.data_dir.clone(), tasks.store.root()].map(|path| (path, Some(BlockedStarts::All)));
    let fixed: conditions::Paths = named.chain(["/".into()]).map(|path| (path, None)).collect();
    let driver = tasks.driver.clone();
    let paths = move || {
        let docker = driver.containers().container_root().map(|path| (path, Some(BlockedStarts::Containers)));
        fixed.clone().into_iter().chain(docker).chain(needed.clone()).collect()
    };
    let driver = tasks.driver.clone();
    tracker.spawn(stop.clone().run_until_cancelled_owned(async move { driver.monitor().await }));
    let writers = foreign_writers::monitor(tasks.clone(), manager.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(writers));
    let limits = crate::runner::allocs::limits::monitor(tasks.clone(), manager.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(limits));
    let history = History::new(&config.data_dir);
    // Only servers read the history.
    if !config.servers.is_empty() {
        let interval =
            Duration::from_secs(proto::history::SAMPLE_SECONDS).max(config.disk_usage.poll_interval());
        tracker.spawn(history.clone().record(tasks.clone(), manager.clone(), interval, stop.clone()));
    }
    let credentials = membership.map(|membership| membership.credentials().clone());
    let monitor = conditions::monitor(
        paths,
        config.disk_usage.clone(),
        credentials,
        tasks.conditions.clone(),
        monitored.clone(),
        history.disks.clone(),
    );
    tracker.spawn(stop.clone().run_until_cancelled_owned(monitor));
    if !config.watch.is_empty() {
        let monitor =
            external_services::monitor(config.watch.clone(), tasks.conditions.clone(), monitored.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(monitor));
    }
    (monitored, history)
}

/// A read-only handle to the agent's status. It is cheap to clone and does not keep the agent running.
#[derive(Clone, Debug)]
pub struct Observer {
    identity: watch::Receiver<NodeIdentity>,
    manager: manager::Handle,
    outbox: Arc<Outbox>,
    history: History,
    services: Option<Arc<DesiredServices>>,
    link: watch::Receiver<LinkStatus>,
}

impl Observer {
    #[must_use]
    pub fn history(&self) -> History {
        self.history.clone()
    }

    pub async fn status(&self) -> Result<Status, AgentStopping> {
        let allocs = self.manager.views().await?;
        let orphans = self.manager.orphans().borrow().clone();
        // Borrow only after the await, so that the session is not blocked from updating these values.
        let link = self.link.borrow().clone();
        let identity = self.identity.borrow().clone();
        let unreported = self.outbox.len();
        let registry =
            self.services.as_ref().map(|services| (services.len(), services.status().borrow().clone()));
        Ok(Status { node: identity.id, name: identity.name, link, allocs, orphans, unreported, registry })
    }
}

impl Handle {
    /// Applies the reloadable settings: configured addresses, metadata, failure domain, capacity, reserve, volumes, users, and the
    /// Docker status. Other fields of `config` are ignored.
    ///
    /// If the node identity changes, the agent opens a new session to report it. Running tasks are not
    /// affected; the new settings apply from their next start. Reloading the same configuration has no
    /// effect.
    pub fn reload(&self, config: &Config) {
        // Change both values under one lock, because the session may replace the address at the same time.
        self.identity.send_if_modified(|identity| {
            let before = identity.clone();
            let NodeIdentity { capacity, mut attributes, failure_domain, .. } =
                node_identity(config, before.id);
            let kept =
                names::ATTRIBUTES.into_iter().chain(ingress::ATTRIBUTES).chain([NodeIdentity::EXECUTOR]);
            attributes.extend(kept.filter_map(|key| identity.attributes.remove_entry(key)));
            *identity = NodeIdentity { capacity, attributes, failure_domain, ..before.clone() };
            if config.address_source == AddressSource::Configured {
                identity.address.clone_from(&config.address);
            }
            self.settings.send_replace(Arc::new(node_settings(config, identity)));
            *identity != before
        });
    }

    /// Stops the agent and waits until the data directory is unlocked. Tasks keep running, and the next agent
    /// reattaches to them.
    pub async fn stop(self) {
        self.cancel.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Requests a drain of this node with a deadline of `timeout`, and waits until all allocations have
    /// stopped. The node becomes schedulable again when an agent restarts on it.
    ///
    /// Returns the number of allocations that are still running after the deadline plus [`LEAVE_GRACE`]. They
    /// keep running.
    pub async fn leave(&self, timeout: Duration) -> Result<usize, AgentStopping> {
        self.identity.send_if_modified(|identity| identity.leaving.replace(timeout) != Some(timeout));
        let deadline = tokio::time::Instant::now() + timeout + LEAVE_GRACE;
        // An empty node must announce its shutdown too, or the servers would report it as lost.
        self.await_announcement(LEAVE_ANNOUNCEMENT).await;
        loop {
            let status = self.status().await?;
            let remaining = status.allocs.values().filter(|view| !view.status.state.is_terminal()).count();
            // Wait for acknowledgments too, or the servers would consider the allocations lost.
            if (remaining == 0 && status.unreported == 0) || tokio::time::Instant::now() >= deadline {
                return Ok(remaining);
            }
            tokio::time::sleep(LEAVE_POLL).await;
        }
    }

    /// Stops all tasks and waits for them to exit. No new task starts afterward. Used by `dev`.
    pub async fn stop_tasks(&self) -> Result<(), AgentStopping> {
        self.observer.manager.stop_all(ShutdownReason::Requested).await
    }

    /// Stops all tasks in lifecycle order for a host shutdown, and waits for them to exit. The stop is
    /// neither reported nor persisted, so after the reboot the allocations resume if the servers still assign
    /// them.
    pub async fn halt(&self) -> Result<(), AgentStopping> {
        if self.observer.link.borrow().server.is_some() {
            let key = NodeIdentity::SHUTTING_DOWN.to_owned();
            self.identity.send_modify(|identity| drop(identity.attributes.insert(key, "true".to_owned())));
            self.await_announcement(HALT_ANNOUNCEMENT).await;
        }
        self.observer.manager.stop_all(ShutdownReason::HostShutdown).await
    }

    /// Waits at most `limit` until the servers know that the agent is shutting down.
    async fn await_announcement(&self, limit: Duration) {
        tokio::time::timeout(limit, self.observer.link.clone().wait_for(|link| link.is_leaving)).await.ok();
    }

    pub async fn status(&self) -> Result<Status, AgentStopping> {
        self.observer.status().await
    }

    #[must_use]
    pub fn observer(&self) -> Observer {
        self.observer.clone()
    }

    /// Returns the allocation manager, so that standalone mode can assign allocations without servers.
    #[must_use]
    pub(crate) const fn manager(&self) -> &manager::Handle {
        &self.observer.manager
    }

    /// Subscribes to the status of the registries, if there are any. After [`Self::stop`], it is the result of
    /// the last requests.
    pub(crate) fn registry_status(&self) -> Option<watch::Receiver<discovery::Status>> {
        self.observer.services.as_ref().map(|services| services.status())
    }

    #[must_use]
    pub fn identity(&self) -> NodeIdentity {
        self.identity.borrow().clone()
    }
}

#[cfg(test)]
mod tests;
