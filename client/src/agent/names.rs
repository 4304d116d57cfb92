//! Starts the supervisors of the network process and the ingress process, and publishes their status.

use std::sync::Arc;
use std::time::Duration;

use network::control::Settings;
use proto::catalog::{DEFAULT_TUNNEL_PORT, TURNED_OFF};
use proto::model::NodeIdentity;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::enrollment::Membership;
use crate::names::{Inputs, Status, Supervisor};
use crate::runner::tasks::node_settings::NodeSettings;
use crate::runner::tasks::perform::Context;
use crate::session::connection::LinkStatus;

/// How long a starting agent waits for the network process, so that the node does not have to register twice.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The values that the agent's components update while it runs.
#[derive(Clone, Debug)]
pub(super) struct NodeState {
    pub(super) identity: watch::Sender<NodeIdentity>,
    pub(super) settings: watch::Sender<Arc<NodeSettings>>,
    pub(super) link: watch::Sender<LinkStatus>,
}

/// Returns once the node's attributes say whether it has service names, and whether it serves routes.
pub(super) async fn start(
    config: &Config,
    node: &NodeState,
    membership: Option<&Membership>,
    tasks: &Context,
    cancel: &CancellationToken,
) {
    if config.names_port.is_some() || config.ingress.is_some() {
        tasks.local_allocs.enable();
    }

    let port = if membership.is_some() { config.names_port.unwrap_or(DEFAULT_TUNNEL_PORT) } else { 0 };
    let data_dir = config.data_dir.canonicalize().unwrap_or_else(|_| config.data_dir.clone());
    let settings = Settings {
        data_dir,
        node: node.identity.borrow().id,
        port,
        binary: executor::binary_id(),
        ingress: None,
        tcp_ports: Default::default(),
    };

    let link = node.link.subscribe();
    let conditions = tasks.conditions.clone();
    let inputs = Inputs {
        catalog: tasks.catalog.clone(),
        allocs: tasks.local_allocs.clone(),
        traffic: [tasks.traffic.clone(), tasks.unrecorded_traffic.clone()],
        credentials: membership.map(|membership| membership.credentials().clone()),
        has_session: Arc::new(move || link.borrow().server.is_some()),
    };
    let supervise = move |settings| Supervisor::new(settings, inputs.clone(), conditions.clone());

    if config.ingress.is_some() {
        let settings = Settings { ingress: config.ingress, ..settings.clone() };
        let (starting, started) = oneshot::channel();
        let ingress =
            super::ingress::run(settings, supervise.clone(), node.clone(), tasks.catalog.clone(), starting);
        tasks.tracker.spawn(cancel.clone().run_until_cancelled_owned(ingress));
        // After a timeout, the status follows with a second registration.
        tokio::time::timeout(STATUS_TIMEOUT, started).await.ok();
    }

    if config.names_port.is_none() {
        return node.set_status(Err(TURNED_OFF.to_owned()));
    }
    if !nix::unistd::geteuid().is_root() {
        return node.set_status(Err("the agent does not run as root".to_owned()));
    }

    let supervisor = supervise(settings.clone());
    let mut status = supervisor.status();
    tasks.tracker.spawn(cancel.clone().run_until_cancelled_owned(supervisor.run()));
    tokio::time::timeout(STATUS_TIMEOUT, status.changed()).await.ok();
    // A slow start must not make the other nodes close their links to this one.
    node.set_status(status.borrow_and_update().clone().unwrap_or_else(|| Ok(settings.clone())));

    let node = node.clone();
    tasks.tracker.spawn(async move {
        while status.changed().await.is_ok() {
            node.set_status(status.borrow_and_update().clone().unwrap_or_else(|| Ok(settings.clone())));
        }
    });
}

impl NodeState {
    pub(super) fn new(identity: NodeIdentity, settings: NodeSettings) -> Self {
        Self {
            identity: watch::Sender::new(identity),
            settings: watch::Sender::new(Arc::new(settings)),
            link: watch::Sender::default(),
        }
    }

    fn set_status(&self, status: Status) {
        let attribute = match status {
            Ok(settings) => (NodeIdentity::NAMES_PORT, settings.port.to_string()),
            Err(reason) => (NodeIdentity::NAMES_ERROR, reason),
        };
        self.set_attribute(&ATTRIBUTES, Some(attribute));
    }

    /// Removes the attributes in `replaced` and adds `attribute`, in both the identity and the settings of tasks.
    pub(super) fn set_attribute(&self, replaced: &[&str], attribute: Option<(&str, String)>) {
        self.identity.send_if_modified(|identity| {
            let before = identity.attributes.clone();
            identity.attributes.retain(|key, _| !replaced.contains(&key.as_str()));
            identity.attributes.extend(attribute.map(|(key, value)| (key.to_owned(), value)));
            if identity.attributes == before {
                return false;
            }

            let attributes = identity.attributes.clone();
            self.settings.send_modify(|settings| Arc::make_mut(settings).node.attributes = attributes);
            true
        });
    }
}

/// The node has exactly one of these attributes.
pub(super) const ATTRIBUTES: [&str; 2] = [NodeIdentity::NAMES_PORT, NodeIdentity::NAMES_ERROR];
