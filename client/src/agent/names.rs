//! Starts the supervisor of the network process, and publishes its status as a node attribute.

use std::sync::Arc;
use std::time::Duration;

use network::control::Settings;
use proto::catalog::TURNED_OFF;
use proto::model::NodeIdentity;
use tokio::sync::watch;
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

/// Returns once the node's attributes say whether it has service names.
pub(super) async fn start(
    config: &Config,
    node: &NodeState,
    membership: Option<&Membership>,
    tasks: &Context,
    cancel: &CancellationToken,
) {
    let Some(port) = config.names_port else {
        return node.set_status(Err(TURNED_OFF.to_owned()));
    };
    if !nix::unistd::geteuid().is_root() {
        return node.set_status(Err("the agent does not run as root".to_owned()));
    }
    let port = if membership.is_some() { port } else { 0 };
    let data_dir = config.data_dir.canonicalize().unwrap_or_else(|_| config.data_dir.clone());
    let settings =
        Settings { data_dir, node: node.identity.borrow().id, port, binary: executor::binary_id() };
    let credentials = membership.map(|membership| membership.credentials().clone());
    let inputs = Inputs { catalog: tasks.catalog.clone(), allocs: tasks.local_allocs.clone(), credentials };
    let link = node.link.subscribe();
    let has_session = Box::new(move || link.borrow().server.is_some());
    let supervisor = Supervisor::new(settings, inputs, tasks.conditions.clone(), has_session);
    let mut status = supervisor.status();
    tasks.tracker.spawn(cancel.clone().run_until_cancelled_owned(supervisor.run()));
    tokio::time::timeout(STATUS_TIMEOUT, status.changed()).await.ok();
    // A slow start must not make the other nodes close their links to this one.
    node.set_status(status.borrow_and_update().clone().unwrap_or(Ok(port)));
    let node = node.clone();
    tasks.tracker.spawn(async move {
        while status.changed().await.is_ok() {
            node.set_status(status.borrow_and_update().clone().unwrap_or(Ok(port)));
        }
    });
}

impl NodeState {
    pub(super) fn new(identity: NodeIdentity, settings: NodeSettings) -> Self {
        let (identity, settings) = (watch::Sender::new(identity), watch::Sender::new(Arc::new(settings)));
        Self { identity, settings, link: watch::Sender::default() }
    }

    fn set_status(&self, status: Status) {
        let (key, value) = match status {
            Ok(port) => (NodeIdentity::NAMES_PORT, port.to_string()),
            Err(reason) => (NodeIdentity::NAMES_ERROR, reason),
        };
        self.identity.send_if_modified(|identity| {
            if identity.attributes.get(key) == Some(&value) {
                return false;
            }
            identity.attributes.retain(|key, _| !ATTRIBUTES.contains(&key.as_str()));
            identity.attributes.insert(key.to_owned(), value);
            let attributes = identity.attributes.clone();
            self.settings.send_modify(|settings| Arc::make_mut(settings).node.attributes = attributes);
            true
        });
    }
}

/// The node has exactly one of these attributes.
pub(super) const ATTRIBUTES: [&str; 2] = [NodeIdentity::NAMES_PORT, NodeIdentity::NAMES_ERROR];
