//! Orders and renews the certificates of routes while this server is the leader. See `docs/design/ingress.md`.

mod http_client;
mod order;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use server_core::catalog::ingress::due_hosts;
use tokio::sync::Mutex;
use tokio::time::{MissedTickBehavior, interval};

use crate::cluster::Cluster;
use crate::secrets::SecretStore;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PARALLEL_ORDERS: usize = 8;

/// Runs until canceled.
pub async fn run(cluster: Cluster, store: SecretStore) {
    let mut epochs = cluster.leader_epochs();
    while epochs.wait_for(Option::is_some).await.is_ok() {
        tokio::select! {
            _ = epochs.changed() => {}
            () = order_due_certificates(&cluster, &store) => {}
        }
    }
}

async fn order_due_certificates(cluster: &Cluster, store: &SecretStore) {
    let (registration, mut ticks) = (Mutex::new(()), interval(POLL_INTERVAL));
    let (mut orders, mut in_progress) = (FuturesUnordered::new(), BTreeSet::new());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(host) = orders.next() => drop(in_progress.remove::<String>(&host)),
            _ = ticks.tick() => {
                let state = cluster.snapshot();
                let mut due = Vec::from_iter(&due_hosts(&state, cluster.now()) - &in_progress);
                // Hosts that keep failing must not delay the others.
                due.sort_by_key(|host| state.ingress.certificates.get(host).and_then(|it| Some(it.failure.as_ref()?.count)));
                for host in due.into_iter().take(MAX_PARALLEL_ORDERS - orders.len()) {
                    in_progress.insert(host.clone());
                    let acme = state.ingress.settings.acme.clone();
                    orders.push(order::Attempt { cluster, store, registration: &registration, acme, host }.run());
                }
            }
        }
    }
}
