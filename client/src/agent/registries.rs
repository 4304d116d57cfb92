//! Starts the tasks that write to the service registries, and creates the resolver that reads from them.

use std::sync::Arc;

use proto::ids::NodeId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Config;
use crate::discovery::desired::DesiredServices;
use crate::discovery::lookup::Resolver;
use crate::discovery::{self, consul, registrator};
use crate::names::catalog::SharedCatalog;
use crate::node::Observations;
use crate::node::limits::Limits;
use crate::store::standing::{Standing, Verdict};

/// Starts a syncer for each registry, and the registrator if it is enabled. Returns the channel on which the
/// session announces replaced nodes, whose services are then deregistered.
pub(super) fn spawn(
    config: &Config,
    standing: &Standing,
    services: Option<&Arc<DesiredServices>>,
    monitored: &Observations,
    tracker: &TaskTracker,
    stop: &CancellationToken,
) -> watch::Sender<Vec<u64>> {
    let (announce, replaced) = watch::channel(Vec::new());
    let Some(services) = services else { return announce };
    if let Some(registrator_config) = config.registrator_config.clone() {
        let registrator = registrator::run(registrator_config, services.clone(), monitored.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(registrator));
    }
    for registry in config.registries.clone() {
        let (node, services, clock, token) = (standing.node(), services.clone(), config.clock, stop.clone());
        let sync = move || discovery::sync(registry.clone(), node, services.clone(), clock, token.clone());
        tracker.spawn(unless_clone(standing.verdict(), stop.clone(), sync));
    }
    if let Some(consul) = consul_config(config) {
        tracker.spawn(stop.clone().run_until_cancelled_owned(deregister_replaced(consul, replaced)));
    }
    announce
}

pub(super) fn resolver(
    config: &Config,
    catalog: &SharedCatalog,
    limits: &Limits,
    tracker: &TaskTracker,
    stop: &CancellationToken,
) -> Resolver {
    let catalog = (!config.servers.is_empty()).then(|| catalog.watch());
    Resolver::new(consul_config(config), catalog, limits.clone(), tracker.clone(), stop.clone())
}

/// Returns the Consul registry, which templates also use for lookups.
fn consul_config(config: &Config) -> Option<discovery::consul::Config> {
    config.registries.iter().find_map(|registry| match registry {
        discovery::Config::Consul(consul) => Some(consul.clone()),
        discovery::Config::Kv(_) => None,
    })
}

/// Runs `sync` whenever the node ID is this agent's alone, until `stop` is canceled. A clone would deregister
/// the services of its original, because both use the same service IDs.
async fn unless_clone<F: Future<Output = ()>>(
    mut verdict: watch::Receiver<Verdict>,
    stop: CancellationToken,
    sync: impl Fn() -> F,
) {
    loop {
        let trusted = async { verdict.wait_for(|verdict| !verdict.may_be_clone()).await.is_ok() };
        if stop.run_until_cancelled(trusted).await != Some(true) {
            return;
        }
        tokio::select! {
            () = sync() => return,
            true = async { verdict.wait_for(|verdict| verdict.may_be_clone()).await.is_ok() } => {}
        }
    }
}

/// Deregisters the Consul services of the nodes whose name this node takes over.
async fn deregister_replaced(config: consul::Config, mut replaced: watch::Receiver<Vec<u64>>) {
    while replaced.changed().await.is_ok() {
        let nodes = replaced.borrow_and_update().clone();
        for node in nodes.into_iter().map(NodeId) {
            // After an error, the services still expire with the old agent's liveness check.
            if let Err(error) = consul::deregister_node(config.clone(), node).await {
                tracing::info!(%node, error, "cannot deregister the services of the replaced node");
            }
        }
    }
}
