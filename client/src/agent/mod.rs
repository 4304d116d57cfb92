//! The agent, put together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pki::{Member, Role};
use proto::ids::{AllocId, NodeId};
use proto::model::{NodeIdentity, Resources};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Config;
use crate::discovery;
use crate::discovery::desired::DesiredServices;
use crate::discovery::lookup::Lookup;
use crate::discovery::registrator;
use crate::drivers::{Driver, docker};
use crate::enrollment::{EnrollmentError, Membership};
use crate::node::{Observations, conditions, external_services, fingerprint};
use crate::runner::allocs::alloc::Shared;
use crate::runner::allocs::manager::{self, Gone, Parts};
use crate::runner::allocs::outbox::Outbox;
use crate::runner::allocs::reattach;
use crate::runner::allocs::shutdown::Closing;
use crate::runner::allocs::template_restarts::PendingRestarts;
use crate::runner::allocs::view::View;
use crate::runner::checks::CheckRunner;
use crate::runner::tasks::node_settings::NodeSettings;
use crate::runner::tasks::perform::{Context, DISK_AT_ONCE};
use crate::runner::tasks::user::UserPolicy;
use crate::runner::tasks::variables::{NodeVariables, inherited};
use crate::session::connection::{self, Link, Needs};
use crate::session::dial::Way;
use crate::session::reach::Reach;
use crate::store::allocs::{Allocs, AllocsError};
use crate::store::data_dir::{DataDir, DataDirError};
use crate::store::position::{self, PositionError};

/// How long a leaving agent waits for tasks to stop after the drain deadline.
pub const LEAVE_GRACE: Duration = Duration::from_secs(60);

/// How often a leaving agent checks for remaining allocations.
const LEAVE_POLL: Duration = Duration::from_millis(100);

/// Where Docker keeps images and volumes unless it is told otherwise: often a disk of its own.
const ENGINE_ROOT: &str = "/var/lib/docker";

/// Why an agent does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Its data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// It cannot know what it has seen.
    #[error(transparent)]
    Position(#[from] PositionError),
    /// Its certificate cannot be used.
    #[error(transparent)]
    Enrolment(#[from] EnrollmentError),
    /// It cannot know what it runs.
    #[error(transparent)]
    Allocs(#[from] AllocsError),
}

/// What an agent is doing.
#[derive(Clone, Debug)]
pub struct Status {
    /// Who it is.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its connection.
    pub link: Link,
    /// Its allocations.
    pub allocs: BTreeMap<AllocId, View>,
    /// Of what something runs here though no record says why; left alone.
    pub leftovers: BTreeSet<AllocId>,
    /// How many of them servers have still to learn something of.
    pub unreported: usize,
    /// How many services a registry should show, and whether it does; none: none is told.
    pub announced: Option<(usize, discovery::Status)>,
}

/// Starts agents.
#[derive(Clone, Copy, Debug)]
pub struct Agent;

/// A running agent. Dropping it leaves it running until the runtime ends; call [`Handle::stop`].
#[derive(Debug)]
pub struct Handle {
    identity: watch::Sender<NodeIdentity>,
    local: watch::Sender<Arc<NodeSettings>>,
    manager: manager::Handle,
    outbox: Arc<Outbox>,
    board: Option<Arc<DesiredServices>>,
    link: watch::Receiver<Link>,
    cancel: CancellationToken,
    tracker: TaskTracker,
}

impl Agent {
    /// Takes the data directory, finds what runs here already, and connects to the servers in the background. Waits for the
    /// driver to answer.
    ///
    /// # Errors
    /// When the data directory is in use, or what is in it cannot be read.
    pub async fn start(config: Config, driver: Arc<dyn Driver>) -> Result<Handle, StartError> {
        let dir = Arc::new(DataDir::open(&config.data_dir)?);
        let identity = identity_of(&config, dir.node_id()?);
        let own = Member { role: Role::Agent, name: identity.name.clone(), id: identity.id.0 };
        let membership = Membership::open(&config.data_dir, own, config.key.as_ref())?;
        let newest = position::load(&dir)?;
        let store = Allocs::new(dir.clone());
        let found = reattach::find(&store, driver.as_ref(), config.clock, &identity.boot_id).await?;
        tracing::info!(node = %identity.id, allocations = found.allocs.len(), "agent starts");

        let cancel = CancellationToken::new();
        let tracker = TaskTracker::new();
        let (outbox, stale) = (Arc::new(Outbox::default()), Arc::new(PendingRestarts::default()));
        let (gate, may_start) = watch::channel(!found.has_rebooted);
        let ends = driver.ends();
        let asker = CheckRunner::new(driver.clone(), config.clock);
        let (local_sender, local) = watch::channel(Arc::new(local_of(&config, &identity)));
        let lookup = Lookup::new(consul_of(&config), tracker.clone(), cancel.clone());
        let disk = Semaphore::new(DISK_AT_ONCE);
        let tasks = Arc::new(Context { driver, store, local, tracker: tracker.clone(), lookup, disk });
        let board = (!config.registries.is_empty()).then(|| Arc::new(DesiredServices::default()));
        let shared = Shared {
            tasks: tasks.clone(),
            asker,
            outbox: outbox.clone(),
            stale: stale.clone(),
            registry: board.clone().map(|board| (identity.id, board)),
            clock: config.clock,
            may_start,
            token: cancel.clone(),
            tracker: tracker.clone(),
        };
        let allocs = dir.allocs();
        let parts = Parts {
            shared: Arc::new(shared),
            gate,
            dir,
            newest,
            boot_id: identity.boot_id.clone(),
            gauge: config.gauge.clone(),
            sweep_every: config.sweep_every,
            found: found.allocs,
            leftovers: found.leftovers,
        };
        let (node, stop) = (identity.id, cancel.clone());
        let manager = manager::spawn(parts, ends);
        let neighbours = watched(&config, membership.as_ref(), &tracker, &stop);
        // All that was found is on the board now: a registry is not told that it had gone.
        if let Some(board) = &board {
            announce(&config, node, (board, &neighbours), &tracker, &stop);
        }
        let (link_sender, link) = watch::channel(Link::default());
        let (identity_sender, identity) = watch::channel(identity);
        let needs = Needs {
            identity,
            way: Way::new(config.token.as_deref(), membership.clone()),
            manager: manager.clone(),
            outbox: outbox.clone(),
            stale,
            neighbours,
            clock: config.clock,
            reach: Arc::new(Reach::new(tasks, manager.clone())),
            allocs,
            cancel: cancel.clone(),
        };
        if let Some(membership) = membership {
            tracker.spawn(cancel.clone().run_until_cancelled_owned(membership.run(config.servers.clone())));
        }
        tracker.spawn(connection::run(needs, config.servers, link_sender));
        let (identity, local) = (identity_sender, local_sender);
        Ok(Handle { identity, local, manager, outbox, board, link, cancel, tracker })
    }
}

/// Returns the Consul that templates ask: the one that is told of services.
fn consul_of(config: &Config) -> Option<discovery::consul::Config> {
    config.registries.iter().find_map(|registry| match registry {
        discovery::Config::Consul(consul) => Some(consul.clone()),
        discovery::Config::Keys(_) => None,
    })
}

/// Looks at the machine and at the units that a person named, and returns where it is seen how they are.
fn watched(
    config: &Config,
    membership: Option<&Membership>,
    tracker: &TaskTracker,
    stop: &CancellationToken,
) -> Observations {
    let neighbours = Observations::default();
    let named = config.volumes.named.values().chain(&config.volumes.allowed).cloned();
    let paths = named.chain([config.data_dir.clone(), "/".into(), ENGINE_ROOT.into()]).collect();
    let credentials = membership.map(|membership| membership.credentials().clone());
    let looking = conditions::follow(paths, config.gauge.clone(), credentials, neighbours.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(looking));
    if !config.watch.is_empty() {
        let looking = external_services::follow(config.watch.clone(), neighbours.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(looking));
    }
    neighbours
}

/// Lets registries show what is on the board.
fn announce(
    config: &Config,
    node: NodeId,
    (board, neighbours): (&Arc<DesiredServices>, &Observations),
    tracker: &TaskTracker,
    stop: &CancellationToken,
) {
    if let Some(adopt) = config.adopt.clone() {
        tracker.spawn(stop.clone().run_until_cancelled_owned(registrator::run(
            adopt,
            board.clone(),
            neighbours.clone(),
        )));
    }
    for registry in config.registries.clone() {
        tracker.spawn(discovery::announce(registry, node, board.clone(), config.clock, stop.clone()));
    }
}

/// Sees what an agent is doing. Cheap to clone; it keeps nothing running.
#[derive(Clone, Debug)]
pub struct Observer {
    identity: watch::Receiver<NodeIdentity>,
    manager: manager::Handle,
    outbox: Arc<Outbox>,
    board: Option<Arc<DesiredServices>>,
    link: watch::Receiver<Link>,
}

impl Observer {
    /// Returns what the agent is doing.
    ///
    /// # Errors
    /// When the agent is being stopped.
    pub async fn status(&self) -> Result<Status, Gone> {
        let allocs = self.manager.views().await?;
        let leftovers = self.manager.leftovers().borrow().clone();
        // After the wait: the session must be able to write what is borrowed here.
        let link = self.link.borrow().clone();
        let identity = self.identity.borrow().clone();
        let unreported = self.outbox.len();
        let announced = self.board.as_ref().map(|board| (board.len(), board.status().borrow().clone()));
        Ok(Status { node: identity.id, name: identity.name, link, allocs, leftovers, unreported, announced })
    }
}

impl Handle {
    /// Takes over what may change while it runs: meta, failure domain, capacity, reserve, volumes, users and the states of the engine and the registry; the rest of `config` is left
    /// alone. Servers learn of a new identity at once, by a new session; tasks that run go on as they are, the next start goes
    /// by the new rules. The same configuration again changes nothing.
    pub fn adopt(&self, config: &Config) {
        let before = self.identity.borrow().clone();
        let machine = identity_of(config, before.id);
        let NodeIdentity { capacity, attributes, failure_domain, .. } = machine;
        let identity = NodeIdentity { capacity, attributes, failure_domain, ..before.clone() };
        let local = Arc::new(local_of(config, &identity));
        self.local.send_replace(local);
        if identity != before {
            self.identity.send_replace(identity);
        }
    }

    /// Ends the agent, and returns when its data directory is free. Tasks go on; the next agent there finds them.
    pub async fn stop(self) {
        self.cancel.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Asks the servers to drain this node within so long, and waits until nothing of them runs here; they let it take work again when an agent is
    /// back on this node. Returns how many allocations were left when the time, and [`LEAVE_GRACE`] for stops, was over: they run on.
    ///
    /// # Errors
    /// When the agent is being stopped.
    pub async fn leave(&self, within: Duration) -> Result<usize, Gone> {
        self.identity.send_if_modified(|identity| identity.leaving.replace(within) != Some(within));
        let over = tokio::time::Instant::now() + within + LEAVE_GRACE;
        loop {
            let status = self.status().await?;
            let left = status.allocs.values().filter(|view| !view.status.state.has_ended()).count();
            // What servers have not learned they would take for lost.
            if (left == 0 && status.unreported == 0) || tokio::time::Instant::now() >= over {
                return Ok(left);
            }
            tokio::time::sleep(LEAVE_POLL).await;
        }
    }

    /// Ends all tasks and waits until nothing runs any more; nothing new is begun from then on. For `dev`.
    ///
    /// # Errors
    /// When the agent is being stopped.
    pub async fn stop_tasks(&self) -> Result<(), Gone> {
        self.manager.end_all(Closing::Asked).await
    }

    /// Ends all tasks in their order because the machine goes down, and waits for that. Servers are not told, and nothing is remembered of it:
    /// when the machine is back, its work goes on from what they want then.
    ///
    /// # Errors
    /// When the agent is being stopped.
    pub async fn halt(&self) -> Result<(), Gone> {
        self.manager.end_all(Closing::MachineHalts).await
    }

    /// Returns what the agent is doing.
    ///
    /// # Errors
    /// When the agent is being stopped.
    pub async fn status(&self) -> Result<Status, Gone> {
        self.observer().status().await
    }

    /// Returns what sees this agent's doing.
    #[must_use]
    pub fn observer(&self) -> Observer {
        Observer {
            identity: self.identity.subscribe(),
            manager: self.manager.clone(),
            outbox: self.outbox.clone(),
            board: self.board.clone(),
            link: self.link.clone(),
        }
    }

    /// Returns whether the registry shows what it should, as that changes; none: none is told.
    #[must_use]
    pub fn announced(&self) -> Option<watch::Receiver<discovery::Status>> {
        self.board.as_ref().map(|board| board.status())
    }

    /// Reaches what follows orders, for who gives them in the place of servers.
    #[must_use]
    pub(crate) const fn manager(&self) -> &manager::Handle {
        &self.manager
    }

    /// Returns who this node is, as servers are told.
    #[must_use]
    pub fn identity(&self) -> NodeIdentity {
        self.identity.borrow().clone()
    }
}

/// Who this node is, by its configuration and its machine.
fn identity_of(config: &Config, id: NodeId) -> NodeIdentity {
    let machine = fingerprint::read();
    let meta = config.meta.iter().map(|(key, value)| (format!("meta.{key}"), value.clone()));
    let networks = config.networks.iter().map(|(name, address)| (format!("network.{name}"), address.clone()));
    let allowed = config.volumes.allowed.iter().map(|path| path.display().to_string());
    let volumes = config.volumes.named.keys().cloned().chain(allowed);
    let volumes = volumes.map(|volume| (format!("volume.{volume}"), "1".to_owned()));
    let engine = config.engine.clone().map(|status| match status {
        docker::Status::Up { version } => ("driver.docker".to_owned(), version),
        docker::Status::Away { why } => ("docker.away".to_owned(), why),
    });
    let registry = match &config.announced {
        discovery::Status::Up => None,
        discovery::Status::Refuses { registry, why } | discovery::Status::Away { registry, why } => {
            Some((format!("{registry}.away"), why.clone()))
        }
    };
    NodeIdentity {
        id,
        name: config.name.clone().unwrap_or(machine.host_name),
        machine_id: machine.machine_id,
        boot_id: machine.boot_id,
        address: config.address.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        capacity: less(config.capacity.unwrap_or(machine.capacity), config.reserve),
        attributes: machine
            .attributes
            .into_iter()
            .chain(meta)
            .chain(networks)
            .chain(volumes)
            .chain(engine)
            .chain(registry)
            .collect(),
        failure_domain: config.failure_domain.clone(),
        leaving: None,
    }
}

/// What tasks may take when some of it is kept; nothing where more is kept than there is.
const fn less(all: Resources, kept: Resources) -> Resources {
    Resources {
        cpu_millis: all.cpu_millis.saturating_sub(kept.cpu_millis),
        memory_bytes: all.memory_bytes.saturating_sub(kept.memory_bytes),
    }
}

/// What tasks find here.
fn local_of(config: &Config, identity: &NodeIdentity) -> NodeSettings {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    NodeSettings {
        node: NodeVariables {
            name: identity.name.clone(),
            address: identity.address.clone(),
            attributes: identity.attributes.clone(),
            inherited: inherited(variables),
        },
        users: UserPolicy { default_user: config.default_user.clone(), allow_root: config.allow_root },
        volumes: config.volumes.clone(),
    }
}

#[cfg(test)]
mod tests;
