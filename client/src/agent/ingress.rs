//! Runs the ingress process while the servers enable it on this node, and publishes its status as a node attribute.

use std::net::SocketAddr;

use network::control::Settings;
use proto::model::NodeIdentity;
use tokio::sync::oneshot;

use super::names::NodeState;
use crate::names::catalog::SharedCatalog;
use crate::names::{Status, Supervisor, end_processes};

pub(super) const ATTRIBUTES: [&str; 3] =
    [NodeIdentity::INGRESS_ADDRESSES, NodeIdentity::INGRESS_PORTS, NodeIdentity::INGRESS_ERROR];
/// An ingress node has one of these attributes.
const STATUS_ATTRIBUTES: [&str; 2] = [NodeIdentity::INGRESS_PORTS, NodeIdentity::INGRESS_ERROR];

/// Runs until the future is dropped, which leaves the process running. Drops `starting` once the attributes are set.
pub(super) async fn run(
    settings: Settings,
    supervise: impl Fn(Settings) -> Supervisor,
    node: NodeState,
    catalog: SharedCatalog,
    starting: oneshot::Sender<!>,
) {
    let mut catalog = catalog.watch();
    let mut starting = Some(starting);
    if catalog.borrow().ingress().is_none() {
        // There is no status to wait for.
        drop(starting.take());
    }

    // An agent without a catalog does not know whether a running process is still wanted.
    catalog.wait_for(|catalog| catalog.range().is_some()).await.ok();

    loop {
        if catalog.borrow().ingress().is_none() {
            end_processes(&settings.directory()).await;
            node.set_attribute(&ATTRIBUTES, None);
        }
        catalog.wait_for(|catalog| catalog.ingress().is_some()).await.ok();

        let supervisor = supervise(settings.clone());
        let mut status = supervisor.status();
        let publish = async {
            while status.changed().await.is_ok() {
                let addresses =
                    Vec::from_iter(addresses(&settings).map(|address| address.to_string())).join(",");
                let name = NodeIdentity::INGRESS_ADDRESSES;
                node.set_attribute(&[name], Some((name, addresses)));
                node.set_attribute(&STATUS_ATTRIBUTES, status.borrow_and_update().clone().map(attribute));
                drop(starting.take());
            }
        };
        tokio::select! {
            _ = supervisor.run() => {}
            () = publish => {}
            _ = catalog.wait_for(|catalog| catalog.ingress().is_none()) => {}
        }
    }
}

fn attribute(status: Status) -> (&'static str, String) {
    match status {
        Ok(settings) => {
            let ports: Vec<String> = addresses(&settings).map(|address| address.port().to_string()).collect();
            (NodeIdentity::INGRESS_PORTS, ports.join(","))
        }
        Err(reason) => (NodeIdentity::INGRESS_ERROR, reason),
    }
}

fn addresses(settings: &Settings) -> impl Iterator<Item = SocketAddr> {
    settings.ingress.iter().flat_map(|ingress| [Some(ingress.http), ingress.https]).flatten()
}
