//! Orders and renews the certificates of routes while this server is the leader. See `docs/design/ingress.md`.

mod http_client;
mod order;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use server_core::catalog::ingress::due_hosts;
use server_core::state::ingress::{AcmeSettings, Ingress};
use tokio::sync::Mutex;
use tokio::time::{MissedTickBehavior, interval};

use self::order::Attempt;
use crate::cluster::Cluster;
use crate::secrets::SecretStore;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PARALLEL_ORDERS: usize = 8;

/// The hosts that need a new certificate.
struct Due {
    hosts: BTreeSet<String>,
    /// The ACME settings and the earlier failures, from the same snapshot as `hosts`.
    ingress: Ingress,
}

/// Orders the certificates that are due whenever this server is the leader. Runs until canceled.
pub async fn run(cluster: Cluster, store: SecretStore) {
    let mut epochs = cluster.leader_epochs();
    while epochs.wait_for(Option::is_some).await.is_ok() {
        // A change of leadership cancels the orders. The next leader continues them from the state.
        tokio::select! {
            _ = epochs.changed() => {}
            () = order_due_certificates(&cluster, &store) => {}
        }
    }
}

async fn order_due_certificates(cluster: &Cluster, store: &SecretStore) {
    let registration = Mutex::new(());
    let find_due = || {
        let state = cluster.snapshot();
        Due { hosts: due_hosts(&state, cluster.now()), ingress: state.ingress.clone() }
    };
    let order = |host: String, acme: AcmeSettings| {
        let retry_after = http_client::RetryAfter::default();
        Attempt { cluster, store, registration: &registration, acme, host, retry_after }.run()
    };

    run_orders(find_due, order).await;
}

/// Polls `find_due` forever, and starts an order for each due host that has none in progress, up to
/// `MAX_PARALLEL_ORDERS` at a time. The future that `order` returns must resolve to its host.
async fn run_orders<F: Future<Output = String>>(
    find_due: impl Fn() -> Due,
    order: impl Fn(String, AcmeSettings) -> F,
) {
    let mut orders = FuturesUnordered::<F>::new();
    let mut in_progress = BTreeSet::<String>::new();
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            Some(host) = orders.next() => {
                in_progress.remove::<String>(&host);
            }
            _ = ticks.tick() => {
                let due = find_due();
                let free_slots = MAX_PARALLEL_ORDERS - orders.len();
                for host in due.waiting_hosts(&in_progress).into_iter().take(free_slots) {
                    in_progress.insert(host.clone());
                    orders.push(order(host, due.ingress.settings.acme.clone()));
                }
            }
        }
    }
}

impl Due {
    /// Returns the due hosts that have no order in progress. The hosts with the fewest failures come first,
    /// so that hosts that keep failing do not delay the others.
    fn waiting_hosts(&self, in_progress: &BTreeSet<String>) -> Vec<String> {
        let mut hosts: Vec<String> = self.hosts.difference(in_progress).cloned().collect();
        hosts.sort_by_key(|host| self.failures(host));
        hosts
    }

    fn failures(&self, host: &str) -> Option<u32> {
        let record = self.ingress.certificates.get(host)?;
        Some(record.failure.as_ref()?.count)
    }
}
