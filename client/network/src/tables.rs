//! The state that the parts of the network process share.
//!
//! The catalog and the allocations come from the agent. The exit of a task also updates its allocation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use client_core::names::{CopyStatus, CopyStatuses, LocalAlloc};
use parking_lot::Mutex;
use proto::catalog::{Catalog, Change, GroupKey};
use proto::ids::{AllocId, NodeId};
use proto::ingress::TrafficReport;
use tokio::sync::watch;
use tokio::time::Instant;

/// The agent confirms the catalog every second.
const CONFIRMATION_VALIDITY: Duration = Duration::from_secs(3);

/// A large cluster has thousands of addresses. Clones are compared by their pointers.
pub type Addresses = Arc<BTreeSet<Ipv4Addr>>;

#[derive(Debug)]
pub struct Tables {
    pub node: NodeId,
    pub catalog: watch::Sender<Catalog>,
    /// The groups whose entries have changed. The module that computes the routes empties this set.
    pub changed_groups: watch::Sender<BTreeSet<GroupKey>>,
    /// The allocations on this node that have not ended, including batch and one-off allocations.
    pub allocs: watch::Sender<BTreeMap<AllocId, LocalAlloc>>,
    /// The live addresses in the firewall rules. `None` until this process has installed the rules.
    pub installed: watch::Sender<Option<Addresses>>,
    /// Messages by the name of their problem. The agent reports them as node conditions.
    pub problems: watch::Sender<BTreeMap<String, String>>,
    pub traffic: UnreportedTraffic,
    /// The last time at which the agent has reported a session with the servers.
    confirmed_at: Mutex<Option<Instant>>,
}

/// Adds up the traffic of routes until it is passed on. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct UnreportedTraffic(watch::Sender<TrafficReport>);

impl UnreportedTraffic {
    pub fn add(&self, traffic: &TrafficReport) {
        if !traffic.is_empty() {
            self.0.send_modify(|sum| sum.add(traffic));
        }
    }

    /// Waits until there is traffic, and removes it. This method is cancel safe.
    pub async fn take(&self) -> TrafficReport {
        // The wait cannot fail, because `self` is a sender.
        self.0.subscribe().wait_for(|sum| !sum.is_empty()).await.ok();
        self.0.send_replace(TrafficReport::default())
    }
}

impl Tables {
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            catalog: watch::Sender::default(),
            changed_groups: watch::Sender::default(),
            allocs: watch::Sender::default(),
            installed: watch::Sender::default(),
            problems: watch::Sender::default(),
            traffic: UnreportedTraffic::default(),
            confirmed_at: Mutex::default(),
        }
    }

    /// Applies the changes in one step, so that no reader sees a partial catalog.
    pub fn change_catalog(&self, changes: Vec<Change>) {
        let mut changed = Vec::new();
        self.catalog.send_modify(|catalog| {
            for change in changes {
                match &change {
                    Change::Reset(_) => changed.extend(catalog.groups().keys().cloned()),
                    Change::Group(key, _) => changed.push(key.clone()),
                    Change::Node(..) | Change::Ingress(_) => {}
                }
                catalog.apply(change);
            }
        });
        self.changed_groups.send_modify(|groups| groups.extend(changed));
    }

    pub(crate) fn confirm_catalog(&self) {
        *self.confirmed_at.lock() = Some(Instant::now());
    }

    /// Returns whether this node still gets the changes of the catalog.
    pub(crate) fn is_catalog_current(&self) -> bool {
        self.confirmed_at.lock().is_some_and(|at| at.elapsed() < CONFIRMATION_VALIDITY)
    }

    pub(crate) fn ready_allocs(&self) -> BTreeSet<AllocId> {
        self.allocs.borrow().iter().filter(|(_, alloc)| alloc.is_ready).map(|(id, _)| *id).collect()
    }

    pub(crate) fn statuses(&self) -> CopyStatuses {
        let allocs = self.allocs.borrow();
        let statuses = allocs.iter().map(|(id, alloc)| (*id, alloc.status()));
        statuses.filter(|(_, status)| *status != CopyStatus::default()).collect()
    }

    /// Raises a problem, or clears it if `message` is `None`.
    pub fn set_problem(&self, name: &str, message: Option<String>) {
        self.problems.send_if_modified(|problems| match message {
            Some(message) => problems.insert(name.to_owned(), message.clone()) != Some(message),
            None => problems.remove(name).is_some(),
        });
    }
}
