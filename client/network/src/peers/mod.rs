//! The state of the other nodes: the links to them, their allocations, and the addresses that are live as a result.

mod link;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use client_core::names::CopyStatuses;
use client_core::names::balance::{self, Candidate, Routes};
use client_core::names::interest::Interest;
pub use link::Link;
use parking_lot::Mutex;
use pki::tls::{PeerId, PeerTls};
use proto::catalog::{Catalog, GroupKey, NodeEntry, Selector, Target};
use proto::ids::{AllocId, NodeId};
use proto::ingress::{CopyState, TrafficReport};
use proto::time::boottime;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::tables::{Addresses, Tables};
use crate::tick;

/// An address stays live for this long after it has lost its last candidate. A connection that arrives between the end
/// of one copy and the start of another then waits instead of being refused.
const REMOVAL_DELAY: Duration = Duration::from_millis(250);
/// Connections and requests wait for a restarting copy until their group has had none for this long.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time between two passes over the links.
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait of [`Peers::settled`].
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The references to a link without open connections: one in its [`LinkTask`], and one in the task itself.
const IDLE_LINK_REFERENCES: usize = 2;

#[derive(Debug)]
pub struct Peers {
    tables: Arc<Tables>,
    /// `None` in a cluster without TLS.
    pub tls: Option<PeerTls>,
    /// Must be locked before the catalog is borrowed.
    state: Mutex<State>,
    /// The allocations of this node.
    own: watch::Sender<Arc<CopyStatuses>>,
    /// The virtual addresses that accept connections, because they have a candidate, have lost it only recently,
    /// or have not been used.
    pub live: watch::Sender<Addresses>,
    /// Notifies after each *pass*, which updates the links and the live addresses. The value is true if every
    /// link has either received an answer or failed. Links to lost nodes count only for the ingress.
    pub passes: watch::Sender<bool>,
    needs_pass: Notify,
}

#[derive(Debug, Default)]
struct State {
    routes: Routes,
    interest: Interest,
    /// The addresses that are live according to the announcements.
    live: BTreeSet<Ipv4Addr>,
    links: BTreeMap<NodeId, LinkTask>,
    callers: BTreeMap<PeerId, Caller>,
    /// Resets the connections that this node has opened to each primary.
    demotions: BTreeMap<AllocId, (GroupKey, CancellationToken)>,
    /// The live addresses without a candidate.
    expiring: BTreeMap<Ipv4Addr, Expiry>,
}

#[derive(Debug)]
struct Expiry {
    lost_at: Instant,
    remove_at: Instant,
}

impl State {
    /// Sets the time at which each address without a candidate stops being live. `lost` are the new ones.
    fn schedule_removals(&mut self, catalog: &Catalog, lost: BTreeSet<Ipv4Addr>, now: Instant) {
        let soon = now + REMOVAL_DELAY;
        for address in lost {
            self.expiring.insert(address, Expiry { lost_at: now, remove_at: soon });
        }

        for (address, expiry) in &mut self.expiring {
            expiry.remove_at = if self.routes.expects_copy(catalog, *address) {
                expiry.lost_at + HOLD_TIMEOUT
            } else {
                soon.min(expiry.remove_at)
            };
        }
    }

    /// Adds the addresses that have a candidate, and removes the expired ones. Returns whether `live` has changed.
    fn update_live(&mut self, with_candidate: BTreeSet<Ipv4Addr>, now: Instant) -> bool {
        let mut is_changed = false;
        for address in with_candidate {
            self.expiring.remove(&address);
            is_changed |= self.live.insert(address);
        }

        self.expiring.retain(|address, expiry| {
            let is_expired = expiry.remove_at <= now;
            if is_expired {
                is_changed |= self.live.remove(address);
            }
            !is_expired
        });
        is_changed
    }

    /// Records the uses that last without a new connection: routes, and the groups in which a second primary matters.
    fn renew_uses(&mut self, catalog: &Catalog) {
        let now = boottime();
        let routes = catalog.ingress().into_iter().flat_map(|config| &config.routes);
        for (job, group) in routes.filter_map(|route| route.group.clone()) {
            self.interest.record_use(&GroupKey { job, group }, now);
        }

        let lost = self.links.keys().filter(|node| is_lost(catalog, **node));
        let with_lost_primary = lost.flat_map(|node| self.routes.claims_on(*node));
        for group in self.demotions.values().map(|(group, _)| group).chain(with_lost_primary) {
            self.interest.record_use(group, now);
        }
    }

    /// Resets the connections to former primaries. A connection pool would otherwise keep them forever.
    fn reset_demoted(&mut self, catalog: &Catalog) {
        self.demotions.retain(|alloc, (group, reset)| {
            if self.routes.is_demoted(catalog, group, *alloc) {
                tracing::info!(%alloc, job = %group.job, "resetting the connections to a former primary");
                reset.cancel();
            }
            !reset.is_cancelled()
        });
    }

    /// Resets the connections from the nodes that have left the catalog.
    fn reset_removed_callers(&mut self, catalog: &Catalog) {
        for (peer, caller) in &self.callers {
            if entry_of(catalog, *peer).is_none() {
                caller.reset.cancel();
            }
        }
        self.callers.retain(|_, caller| !caller.reset.is_cancelled());
    }
}

/// The order in which a connection tries the copies.
#[derive(Debug, Default)]
pub struct Order {
    /// See [`Peers::next_turn`].
    pub turn: usize,
    /// The copies to try last. `None` means those with a fault in the catalog.
    pub ejected: Option<Vec<AllocId>>,
    /// The copies to try first, unless they have a fault.
    pub preferred: Vec<AllocId>,
}

#[derive(Debug)]
struct LinkTask {
    /// The task has one more reference, and so has each open connection.
    link: Arc<Link>,
    /// The name of the problem that has been raised for the link.
    problem: Option<String>,
    _task: AbortOnDropHandle<()>,
}

impl LinkTask {
    /// Raises a problem, given as its name and message. Clears the previous one unless it has the same name.
    fn replace_problem(&mut self, tables: &Tables, problem: Option<(String, String)>) {
        let name = problem.as_ref().map(|(name, _)| name.clone());
        if let Some(before) = &self.problem
            && Some(before) != name.as_ref()
        {
            tables.set_problem(before, None);
        }

        self.problem = name;
        if let Some((name, message)) = problem {
            tables.set_problem(&name, Some(message));
        }
    }
}

/// A node that has connected to this node.
#[derive(Debug)]
struct Caller {
    heard_at: Instant,
    /// Resets the connections from that node.
    reset: CancellationToken,
}

impl Peers {
    #[must_use]
    pub fn new(tables: Arc<Tables>, tls: Option<PeerTls>) -> Self {
        Self {
            tables,
            tls,
            state: Mutex::default(),
            own: watch::Sender::default(),
            live: watch::Sender::default(),
            passes: watch::Sender::default(),
            needs_pass: Notify::new(),
        }
    }

    /// Maintains the links and the live addresses until the future is dropped.
    pub async fn run(self: &Arc<Self>) -> ! {
        let mut allocs = self.tables.allocs.subscribe();
        let mut groups = self.tables.changed_groups.subscribe();
        let _links = CloseLinks(self);

        self.update_own_statuses();
        loop {
            let next = self.pass();
            tokio::select! {
                _ = allocs.changed() => self.update_own_statuses(),
                _ = groups.changed() => {}
                () = self.needs_pass.notified() => {}
                () = sleep_until(next) => {}
            }
        }
    }

    /// Waits until the links have received an answer or failed (see [`Self::passes`]), but at most for a second.
    pub async fn settled(&self) {
        let mut passes = self.passes.subscribe();
        let wait = async {
            // The first pass that ends may have read the tables before this call.
            for _ in 0..2 {
                self.needs_pass.notify_one();
                passes.changed().await.ok();
            }
            passes.wait_for(|is_settled| *is_settled).await.ok();
        };
        // A node that does not answer must not delay the callers any longer.
        timeout(SETTLE_TIMEOUT, wait).await.ok();
    }

    /// Keeps links to the nodes of a group from now on. Returns whether the health of its copies is known already.
    pub fn follow(&self, group: &GroupKey) -> bool {
        let mut state = self.state.lock();
        state.interest.record_use(group, boottime());

        let is_settled = state.interest.is_settled(group);
        if !is_settled {
            self.needs_pass.notify_one();
        }
        is_settled
    }

    /// Waits until enough nodes of a followed group have answered to choose a copy, but at most for a second.
    pub async fn wait_for_health(&self, target: &Target) {
        let mut passes = self.passes.subscribe();
        let is_known = || {
            let is_settled = self.state.lock().interest.is_settled(&target.group);
            // Another node may claim the role too, or have the better copy of a slot.
            let is_final = |copy: &Candidate| {
                !copy.is_primary && copy.rank == 0 && !matches!(target.selector, Selector::Slot(_))
            };
            is_settled || self.candidates(target).iter().any(is_final)
        };

        let wait = async { while !is_known() && passes.changed().await.is_ok() {} };
        timeout(SETTLE_TIMEOUT, wait).await.ok();
    }

    /// Follows the group of an address that a task has looked up, and waits until the firewall is current. A script that
    /// waits for a service would otherwise connect once although no copy is ready.
    pub async fn prepare(&self, address: Ipv4Addr) {
        let target = self.tables.catalog.borrow().target(address).cloned();
        let Some(target) = target.filter(|target| !self.follow(&target.group)) else { return };

        let mut installed = self.tables.installed.subscribe();
        let wait = async {
            self.wait_for_health(&target).await;
            let is_live = self.live.borrow().contains(&address);
            installed
                .wait_for(|rules| rules.as_ref().is_none_or(|live| live.contains(&address) == is_live))
                .await
                .ok();
        };
        timeout(SETTLE_TIMEOUT, wait).await.ok();
    }

    /// Copies the allocations of this node to the routes, and announces them to the other nodes.
    fn update_own_statuses(&self) {
        let statuses = self.tables.statuses();
        self.state.lock().routes.set_statuses(self.tables.node, Some(statuses.clone()));
        self.own.send_if_modified(|before| {
            let is_changed = **before != statuses;
            *before = Arc::new(statuses);
            is_changed
        });
    }

    /// Applies the changes since the last pass, and returns the time of the next one.
    fn pass(self: &Arc<Self>) -> Instant {
        let mut changed = BTreeSet::new();
        self.tables.changed_groups.send_if_modified(|groups| {
            changed = std::mem::take(groups);
            // A notification would only cause another pass.
            false
        });
        let has_allocs = !self.tables.allocs.borrow().is_empty();

        let mut state = self.state.lock();
        let now = Instant::now();
        let catalog = self.tables.catalog.borrow();

        let mut is_changed = !changed.is_empty();
        let changes = state.routes.refresh(&catalog, changed);
        state.schedule_removals(&catalog, changes.lost, now);
        is_changed |= state.update_live(changes.live, now);

        state.reset_demoted(&catalog);
        state.reset_removed_callers(&catalog);
        state.renew_uses(&catalog);
        // Only tasks and the ingress open connections to the copies on other nodes.
        let needs_links = has_allocs || catalog.ingress().is_some();
        self.update_links(&mut state, &catalog, needs_links);

        let answered = state
            .links
            .iter()
            .filter(|(node, task)| state.routes.has_statuses(**node) || task.link.has_failed());
        let known: BTreeSet<_> = answered.map(|(node, _)| *node).chain([self.tables.node]).collect();
        // A link to a node that was just lost must not delay the start of the replacements. The ingress does wait for
        // it, because a site's only copy may still serve there.
        let is_optional = |node: NodeId| is_lost(&catalog, node) && catalog.ingress().is_none();
        let is_settled = state.links.keys().all(|node| known.contains(node) || is_optional(*node));
        is_changed |= state.interest.update(&catalog, known, boottime());
        if is_changed {
            self.publish_live(&state, &catalog);
        }
        self.passes.send_replace(is_settled);
        self.report_lost_copies(&state, &catalog);

        state.expiring.values().map(|expiry| expiry.remove_at).fold(tick::next(PASS_INTERVAL), Instant::min)
    }

    fn publish_live(&self, state: &State, catalog: &Catalog) {
        let live: BTreeSet<_> =
            state.interest.presumed_live(catalog).chain(state.live.iter().copied()).collect();
        if **self.live.borrow() != live {
            self.live.send_replace(Arc::new(live));
        }
    }

    /// Reports the copies that still serve on a node that the servers have lost, so that no alert calls them down.
    fn report_lost_copies(&self, state: &State, catalog: &Catalog) {
        let has_known_roles =
            |node: NodeId| state.routes.claims_on(node).all(|group| state.interest.is_settled(group));
        let nodes = state.links.iter().filter(|(node, task)| {
            is_lost(catalog, **node) && !task.link.is_late() && has_known_roles(**node)
        });
        let copies = nodes.flat_map(|(node, _)| state.routes.serving_on(*node));
        let copies = copies.map(|alloc| (alloc, CopyState::Reachable.into())).collect();
        self.tables.traffic.add(&TrafficReport { copies, ..TrafficReport::default() });
    }

    /// Returns whether an address has no candidate, but still accepts connections.
    pub fn is_holding(&self, address: Ipv4Addr) -> bool {
        self.state.lock().expiring.contains_key(&address)
    }

    pub fn link_to(&self, node: NodeId) -> Option<Arc<Link>> {
        self.state.lock().links.get(&node).map(|task| task.link.clone())
    }

    /// Keeps a link to each node that has an open connection or, with `needs_links`, a copy of interest. Closes the
    /// other links, and reports those that fail.
    fn update_links(self: &Arc<Self>, state: &mut State, catalog: &Catalog, needs_links: bool) {
        let is_peer = |node: &NodeId| *node != self.tables.node && catalog.nodes().contains_key(node);
        let mut wanted = state.interest.wanted_nodes(catalog, self.tables.node);
        wanted.retain(|node| needs_links && is_peer(node) && state.routes.has_copies(*node));

        state.links.retain(|node, task| {
            let is_used = wanted.contains(node) || Arc::strong_count(&task.link) > IDLE_LINK_REFERENCES;
            let entry =
                catalog.nodes().get(node).filter(|entry| is_used && task.link.adopt_or_check_key(entry));
            let problem = entry.and_then(|entry| task.link.problem(entry));
            task.replace_problem(&self.tables, problem);

            if entry.is_none() {
                task.link.close();
                state.routes.set_statuses(*node, None);
                self.needs_pass.notify_one();
            }
            entry.is_some()
        });

        for node in wanted {
            state.links.entry(node).or_insert_with(|| {
                let link = Arc::new(Link::new(node, catalog.nodes().get(&node).and_then(|entry| entry.key)));
                let task = tokio::spawn(link::maintain(self.clone(), link.clone()));
                LinkTask { link, problem: None, _task: AbortOnDropHandle::new(task) }
            });
        }
    }

    /// Records the allocations of a link's node, or with `None` that the node is unreachable.
    fn set_statuses(&self, link: &Link, statuses: Option<CopyStatuses>) {
        let mut state = self.state.lock();
        // The task of a removed link can still be running on another thread.
        if state.links.get(&link.node).is_some_and(|task| std::ptr::eq(&*task.link, link)) {
            state.routes.set_statuses(link.node, statuses);
            self.needs_pass.notify_one();
        }
    }

    /// Returns the position of a new connection in the round robin. Nodes start at different positions.
    pub fn next_turn(&self, target: &Target) -> usize {
        self.state.lock().routes.next_turn(target).wrapping_add(self.tables.node.0 as usize)
    }

    pub fn candidates(&self, target: &Target) -> Vec<Candidate> {
        self.state.lock().routes.candidates(&self.tables.catalog.borrow(), target)
    }

    /// Returns the next copy to try, with the link to its node unless it is on this node.
    pub fn choose(
        &self,
        target: &Target,
        tried: &[Candidate],
        order: &Order,
    ) -> Option<(Candidate, Option<Arc<Link>>)> {
        let state = self.state.lock();
        let link = |node| state.links.get(&node).map(|task| &task.link);
        let mut candidates = state.routes.candidates(&self.tables.catalog.borrow(), target);
        if let Some(ejected) = &order.ejected {
            for candidate in &mut candidates {
                candidate.rank = usize::from(ejected.contains(&candidate.alloc));
            }
        }

        let is_late = |node| link(node).is_some_and(|link| link.is_late());
        let is_preferred = |copy: &&Candidate| {
            order.preferred.contains(&copy.alloc) && copy.rank == 0 && tried.is_empty() && !is_late(copy.node)
        };
        let preferred = candidates.iter().find(is_preferred).copied();
        let chosen = preferred.or_else(|| balance::choose(&candidates, tried, order.turn, is_late))?;
        Some((chosen, link(chosen.node).cloned()))
    }

    /// Returns a token that the first pass cancels in which `primary` no longer has that role.
    pub fn demotion_of(&self, group: &GroupKey, primary: AllocId) -> CancellationToken {
        let mut state = self.state.lock();
        let (_, reset) =
            state.demotions.entry(primary).or_insert_with(|| (group.clone(), CancellationToken::new()));
        reset.child_token()
    }

    /// Records a sign of life from a node that has connected to this node. Returns the node's name and a token that is
    /// canceled when its connections must be reset, or `None` if the node is not in the catalog.
    pub fn admit(&self, peer: PeerId) -> Option<(String, CancellationToken)> {
        let mut state = self.state.lock();
        let heard_at = Instant::now();
        let name = entry_of(&self.tables.catalog.borrow(), peer)?.name.clone();

        let caller =
            state.callers.entry(peer).or_insert_with(|| Caller { heard_at, reset: CancellationToken::new() });
        caller.heard_at = heard_at;
        Some((name, caller.reset.clone()))
    }
}

/// Returns the entry of a peer, unless the node has been purged or revoked, or has enrolled again with another key.
fn entry_of(catalog: &Catalog, peer: PeerId) -> Option<&NodeEntry> {
    catalog.nodes().get(&peer.node).filter(|entry| entry.key.is_none_or(|key| key == peer.key))
}

fn is_lost(catalog: &Catalog, node: NodeId) -> bool {
    catalog.nodes().get(&node).is_some_and(|entry| !entry.is_up)
}

/// Ends the link tasks, which hold references to [`Peers`].
struct CloseLinks<'p>(&'p Peers);

impl Drop for CloseLinks<'_> {
    fn drop(&mut self) {
        self.0.state.lock().links.clear();
    }
}
