//! Registers the supervisor's services in Consul, and reports the state of the registration.

use tokio::sync::{mpsc, watch};

use super::sinks::Line;
use crate::discovery::{self, Status, consul};

/// Where and under which address services are registered.
#[derive(Clone, Debug, Default)]
pub struct Registration {
    /// The Consul agent. Without one, no service is registered.
    pub consul: Option<consul::Config>,
    /// The address at which clients reach the tasks. Defaults to the loopback address. If it is empty, Consul
    /// uses the address of its own node.
    pub address: Option<String>,
}

impl Registration {
    pub(super) fn configure(&self, agent: &mut crate::config::Config) {
        agent.registries.extend(self.consul.clone().map(discovery::Config::Consul));
        if let Some(address) = &self.address {
            agent.address.clone_from(address);
        }
        // No deployment needs the result, and `depends_on` must not wait for Consul.
        agent.health_needs_registration = false;
    }
}

/// Sends a status line whenever the registration fails or recovers. The node condition follows only after a
/// delay, which a short-lived task may not reach.
pub(super) async fn forward_status(status: Option<watch::Receiver<Status>>, lines: mpsc::Sender<Line>) {
    let Some(mut status) = status else { return };
    while status.changed().await.is_ok() {
        let text = match &*status.borrow_and_update() {
            Status::Up => "services are registered in Consul again".to_owned(),
            Status::Rejected { message, .. } | Status::Unavailable { message, .. } => {
                format!("cannot register services in Consul: {message}; retrying, and the tasks keep running")
            }
        };
        // The receiver is gone only when the supervisor exits.
        lines.send(Line::note("", text)).await.ok();
    }
}

/// Sends a status line if the agent, which has stopped, could not deregister its services.
pub(super) fn report_deregistration(status: Option<watch::Receiver<Status>>, lines: &mpsc::Sender<Line>) {
    if let Some(Status::Unavailable { message, .. }) = status.map(|status| status.borrow().clone()) {
        let text = format!("cannot deregister services from Consul: {message}; any that remain will expire");
        lines.try_send(Line::note("", text)).ok();
    }
}
