//! Prometheus metrics of the server. Some are counted continuously, and others are read from the state on
//! each scrape.

mod process;
mod routes;
mod runs;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::StatusCode;
use pool::Pool;
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use proto::model::Eligibility;
use proto::time::Timestamp;
use proto::view::Health;
use server_core::health;
use server_core::state::State;

use crate::backup::scheduled::BackupCounters;
use crate::cluster::Cluster;

/// Gauges with `N` labels, each of which is a name and a value.
type Gauges<const N: usize, Value = &'static str> = Family<[(&'static str, Value); N], Gauge<u64, AtomicU64>>;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    transport: &'static str,
    status: u32,
}

/// The metrics of a server. Clones share the same counters.
#[derive(Clone, Default)]
pub struct Metrics {
    requests: Family<RequestLabels, Counter>,
    /// `None` if no snapshots are scheduled.
    snapshots: Option<Arc<BackupCounters>>,
}

impl Metrics {
    #[must_use]
    pub fn new(snapshots: Option<Arc<BackupCounters>>) -> Self {
        Self { requests: Family::default(), snapshots }
    }

    pub fn count_request(&self, transport: &'static str, status: StatusCode) {
        let labels = RequestLabels { transport, status: u32::from(status.as_u16()) };
        self.requests.get_or_create(&labels).inc();
    }

    /// Renders all metrics in the OpenMetrics text format.
    #[must_use]
    pub fn render(&self, cluster: &Cluster) -> String {
        let mut registry = Registry::with_prefix("minijob_server");
        let requests = self.requests.clone();
        registry.register("requests", "Requests answered, by transport and HTTP status", requests);
        raft(&mut registry, cluster);
        limits(&mut registry, cluster);
        state(&mut registry, &cluster.snapshot(), cluster.now());
        registry.register_collector(Box::new(runs::RunMetrics(cluster.snapshot())));
        registry.register_collector(Box::new(routes::RouteMetrics::new(cluster)));
        if let Some(counts) = &self.snapshots {
            scheduled_snapshots(&mut registry, counts);
        }
        let mut out = String::new();
        // Writing to a string cannot fail, and an encoding error only leaves metrics out.
        let written = process::encode(&mut out).and_then(|()| text::encode(&mut out, &registry));
        if let Err(error) = written {
            tracing::error!(%error, "cannot encode metrics");
        }
        out
    }
}

fn scheduled_snapshots(registry: &mut Registry, counts: &BackupCounters) {
    let count = |number: &AtomicU64| ConstCounter::new(number.load(Ordering::Relaxed));
    let help = "Scheduled snapshots written by this server";
    registry.register("snapshots_scheduled", help, count(&counts.taken));
    let help = "Scheduled snapshots that this server failed to write";
    registry.register("snapshots_failed", help, count(&counts.failed));
    let help = "Unix time of the last scheduled snapshot, or 0 if there was none since this server started";
    set(registry, "snapshots_last_timestamp_seconds", help, counts.last_ms.load(Ordering::Relaxed) / 1000);
}

fn set(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, ConstGauge::new(value));
}

fn limits(registry: &mut Registry, cluster: &Cluster) {
    let mut register = |name, help, value: fn(&Pool) -> usize| {
        let family: Gauges<1> = Family::default();
        for pool in cluster.limits().pools() {
            family.get_or_create(&[("limit", pool.name())]).set(value(pool) as u64);
        }
        registry.register(name, help, family);
    };
    register("limit_used", "Units of a shared limit that are in use", Pool::used);
    register("limit_size", "Units of a shared limit", Pool::capacity);
    register("limit_reached", "1 if the limit was reached in the past minute", |it| {
        it.exhausted().is_some().into()
    });
}

fn raft(registry: &mut Registry, cluster: &Cluster) {
    let raft = cluster.raft().metrics();
    let leading = cluster.leadership().borrow().is_leader;
    set(registry, "is_leader", "1 if this server is the leader", u64::from(leading));
    set(registry, "raft_term", "The newest term seen", raft.term);
    let index = |index: Option<u64>| index.unwrap_or(0);
    set(registry, "raft_last_log_index", "Index of the last entry in the log", index(raft.last_log));
    set(registry, "raft_applied_index", "Index of the last entry applied", index(raft.applied));
    let help = "Index of the last entry in the newest snapshot";
    set(registry, "raft_snapshot_index", help, index(raft.snapshot));
    set(registry, "raft_purged_index", "Index of the last entry removed from the log", index(raft.purged));
    set(registry, "raft_log_bytes", "Size of the Raft log in bytes", raft.log_bytes);
    let help = "Raft log syncs since this server started";
    registry.register("raft_syncs", help, ConstCounter::new(raft.syncs));
    let help = "Blob files that the log store wrote outside its log; should always be 0";
    set(registry, "raft_blob_files", help, raft.blobs);
}

fn state(registry: &mut Registry, state: &State, now: Timestamp) {
    let help = "Commands applied since the cluster was created, equal to the state revision";
    registry.register("fsm_commands_applied", help, ConstCounter::new(state.revision.0));
    let jobs: Gauges<1> = Family::default();
    for health in Health::ALL {
        drop(jobs.get_or_create(&[("health", health.as_str())]));
    }
    let by_job: Gauges<3, String> = Family::default();
    for record in state.jobs.values() {
        let health = health::job_health(state, record, &health::group_counts(state, record), now).health;
        jobs.get_or_create(&[("health", health.as_str())]).inc();
        let labels =
            [("namespace", &*record.key.namespace), ("name", &record.key.name), ("health", health.as_str())];
        by_job.get_or_create(&labels.map(|(label, value)| (label, value.to_owned()))).set(1);
    }
    registry.register("job_health", "1 for the current health of each job", by_job);
    registry.register("jobs", "Jobs by health", jobs);
    let allocs: Gauges<1> = Family::default();
    for (_, alloc) in state.allocs.iter() {
        let label = if alloc.lost && !alloc.state.is_terminal() { "lost" } else { alloc.state.as_str() };
        allocs.get_or_create(&[("state", label)]).inc();
    }
    registry.register("allocations", "Allocations by the state that their agents reported", allocs);
    nodes(registry, state);
    channels(registry, state);
    let help = "Write results cached by request id";
    set(registry, "idempotency_cache_entries", help, state.dedup.iter().count() as u64);
}

fn channels(registry: &mut Registry, state: &State) {
    let queued: Gauges<1, String> = Family::default();
    let up: Gauges<1, String> = Family::default();
    for (channel, outbox) in state.alerts.channels.iter() {
        let labels = [("channel", channel.clone())];
        queued.get_or_create(&labels).set(outbox.queue.len() as u64);
        up.get_or_create(&labels).set(u64::from(outbox.failing.is_none()));
    }
    registry.register("notification_queue_length", "Notifications queued for delivery, by channel", queued);
    registry.register("notification_channel_up", "1 if deliveries to the channel succeed", up);
    set(registry, "alerts", "Open alerts", state.alerts.open.len() as u64);
}

fn nodes(registry: &mut Registry, state: &State) {
    let nodes: Gauges<2> = Family::default();
    let up: Gauges<1, String> = Family::default();
    for node in state.nodes.values() {
        up.get_or_create(&[("node", node.identity.name.clone())]).set(node.is_up().into());
        let liveness = if node.is_up() { "up" } else { "down" };
        let eligibility = match node.eligibility {
            Eligibility::Eligible => "eligible",
            Eligibility::Cordoned => "cordoned",
        };
        nodes.get_or_create(&[("liveness", liveness), ("eligibility", eligibility)]).inc();
    }
    registry.register("node_up", "1 if the node sends heartbeats", up);
    registry.register("nodes", "Nodes by liveness and eligibility", nodes);
}
