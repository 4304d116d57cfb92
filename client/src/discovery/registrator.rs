//! Registers unmanaged containers under the same ids as Registrator. [`client_core::registry::registrator`]
//! derives the services.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client_core::registry::diff::Step;
use client_core::registry::registrator::{Adopted, Container, Policy, adopted, stays};
use proto::model::{Neighbour, NeighbourKind};
use tokio_util::sync::CancellationToken;

use crate::clock::Clock;
use crate::discovery::desired::DesiredServices;
use crate::discovery::{self, consul};
use crate::drivers::docker::unmanaged::{Known, UnmanagedContainers};
use crate::node::Observations;
use crate::store::data_dir::{DataDir, DataDirError};

/// Which containers are announced, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Where their engine listens.
    pub socket: PathBuf,
    /// What is made of them.
    pub policy: Policy,
    /// Whether those that failed by themselves are announced until they are removed.
    pub on_success: bool,
    /// How often all are looked at, changed or not.
    pub resync: Duration,
}

/// Keeps a board true to what runs, and tells of it all.
pub async fn run(config: Config, board: Arc<DesiredServices>, neighbours: Observations) -> Infallible {
    let (host, mut known) = (config.policy.hostname.clone(), Vec::new());
    let told = |containers: &Known| {
        let shown = |one: &&Container| one.ended.is_none_or(|code| stays(config.on_success, code));
        let Adopted { entries, twice } = adopted(containers.values().filter(shown), &config.policy);
        for (id, container) in twice.iter().filter(|one| !known.contains(*one)) {
            tracing::error!(id, container, "not announced: another container has the same SERVICE_ID");
        }
        known = twice;
        board.adopt(&host, entries);
        let mut all: Vec<Neighbour> = containers.values().map(Container::neighbour).collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        neighbours.put(NeighbourKind::Container, all);
    };
    UnmanagedContainers::at(&config.socket).follow(config.resync, told).await
}

/// Announces containers without servers and without tasks, until `stop`. What is announced stays.
///
/// # Errors
/// When the data directory, which remembers who this node is, cannot be used.
pub async fn alone(
    config: Config,
    registries: Vec<discovery::Config>,
    data_dir: &Path,
    stop: CancellationToken,
) -> Result<(), DataDirError> {
    let dir = DataDir::open(data_dir)?;
    let (node, board) = (dir.node_id()?, Arc::new(DesiredServices::default()));
    let all = registries.into_iter();
    let all = all.map(|one| discovery::announce(one, node, board.clone(), Clock::Machine, stop.clone()));
    tokio::select! {
        _ = futures::future::join_all(all) => Ok(()),
        never = run(config, board, Observations::default()) => match never {},
    }
}

/// What becomes of one entry of Consul.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The entry's id.
    pub id: String,
    /// The service's name; empty: nothing has this id any more.
    pub name: String,
    /// Where it is; empty as the name.
    pub address: String,
    /// What would be done.
    pub kind: Kind,
}

/// What would be done with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// It is put in.
    New,
    /// It is there, and says something else.
    Changed,
    /// It is there, and no container runs that it is about.
    Dangling,
    /// Another container has the same id.
    Twice,
    /// It is there as it should be.
    Same,
}

/// Compares what runs with what Consul shows, and changes nothing. What needs something done comes first.
///
/// # Errors
/// Who does not answer, in words for people.
pub async fn preview(config: &Config, consul: consul::Config) -> Result<Vec<Change>, String> {
    let containers = UnmanagedContainers::at(&config.socket).list().await?;
    let Adopted { entries, twice } = adopted(&containers, &config.policy);
    let (shown, steps) = consul::preview(consul, &config.policy.hostname, &entries).await?;
    let mut changes: Vec<Change> = entries
        .iter()
        .map(|entry| {
            let is_put = steps.iter().any(|step| matches!(step, Step::Put(put, _) if put.id == entry.id));
            let kind = match (is_put, shown.contains_key(&entry.id)) {
                (true, true) => Kind::Changed,
                (true, false) => Kind::New,
                (false, _) => Kind::Same,
            };
            let address = format!("{}:{}", entry.facts.address, entry.facts.port);
            Change { id: entry.id.clone(), name: entry.facts.name.clone(), address, kind }
        })
        .collect();
    let bare = |id: String, name: String, kind| Change { id, name, address: String::new(), kind };
    changes.extend(twice.into_iter().map(|(id, container)| bare(id, container, Kind::Twice)));
    let dangling = steps.into_iter().filter_map(|step| match step {
        Step::Remove(id) => {
            let name = shown.get(&id).map(|there| there.facts.name.clone()).unwrap_or_default();
            Some(bare(id, name, Kind::Dangling))
        }
        Step::Put(..) | Step::Say { .. } => None,
    });
    changes.extend(dangling);
    changes.sort_by(|one, other| (one.kind, &one.id).cmp(&(other.kind, &other.id)));
    Ok(changes)
}
