//! Stops lower-priority allocations to free capacity, if the cluster settings allow it.
//!
//! Nothing is preempted if allocations that are already stopping free enough capacity. Otherwise the cheapest
//! node is chosen: the lowest priorities, then the fewest allocations. The next decision sees those
//! allocations stopping and preempts nothing more. The node is reserved until the waiting job is placed.

use std::collections::BTreeSet;

use proto::ids::{AllocId, NodeId};
use proto::model::{Desired, Resources, StopReason};

use super::Lost;
use super::capacity::ProposedCapacity;
use super::dependencies::is_on;
use super::filter::cache::FeasibilityCache;
use super::filter::{FilterReason, Request};
use super::reconcile::{GroupWork, Want, only_nodes};
use crate::state::{Alloc, JobRecord, NodeRecord, PlanStop, Row, State};

/// Work gives way only to what has a priority that is higher by this.
const STEP: u8 = 10;
/// Allocations that make others give way in one decision, per group; the next ones when these are placed.
const MOST: usize = 64;

/// What gives way to work of higher priority in one decision.
pub(super) struct Preemptions {
    promises: Vec<Promise>,
    /// What this decision tells to end.
    ends: BTreeSet<AllocId>,
}

impl Preemptions {
    /// Nothing yet, beside what the decision tells to end for other reasons.
    pub(super) fn beside(stops: &[PlanStop]) -> Self {
        Self { promises: Vec::new(), ends: stops.iter().map(|stop| stop.alloc).collect() }
    }

    /// Takes in what else the decision tells to end, and returns what of it has not given way already.
    pub(super) fn note(&mut self, stops: Vec<PlanStop>) -> impl Iterator<Item = PlanStop> {
        stops.into_iter().filter(|stop| self.ends.insert(stop.alloc))
    }

    /// Lets others give way to what found no place, and keeps the nodes where they do.
    pub(super) fn make_room(
        &mut self,
        state: &State,
        record: &JobRecord,
        work: &GroupWork,
        lost: &Lost,
        room: &mut ProposedCapacity<'_>,
        answers: &mut FeasibilityCache,
    ) {
        let Some(mut ask) = Request::of(state, record, &work.group, answers) else { return };
        lost.placed.iter().for_each(|node| ask.demands.note_taken(state, *node));
        // What may go anywhere comes first; the rest has its turn when that has found a place.
        let only = only_nodes(&lost.wants);
        let counts = |want: &&Want| only.is_some() || want.only.is_none();
        let mut left = lost.wants.iter().filter(counts).count().min(MOST);
        let (coming, offers) = self.look_around(state, &ask, only.as_ref(), room);
        for (_, node, takes) in coming {
            // What is coming beyond what is needed is not kept from others.
            if left > 0 && claim(state, &mut ask, node, room) {
                left = left.saturating_sub(takes);
            }
        }
        for offer in offers {
            if left > 0 && claim(state, &mut ask, offer.node, room) {
                self.ends.extend(&offer.victims);
                let Offer { node, victims, takes, .. } = offer;
                self.promises.push(Promise {
                    need: Portion::of(&ask),
                    node,
                    victims,
                    takes: takes.min(left),
                });
                left = left.saturating_sub(takes);
            }
        }
    }

    /// Returns what has to give way now that all is known that ends: a rollout that goes on may have made room as well.
    pub(super) fn into_stops(self, state: &State, room: &ProposedCapacity<'_>) -> Vec<PlanStop> {
        let mut stops = Vec::new();
        for promise in &self.promises {
            let (Some(node), Some(seat)) = (state.nodes.get(&promise.node), room.fleet.seat(promise.node))
            else {
                continue;
            };
            let ending = counted(state, node).filter(|alloc| self.ends(alloc));
            let free = ending.fold(free_now(&room.fleet.row(seat)), |free, alloc| free.plus(alloc.resources));
            let mut victims: Vec<&Alloc> =
                promise.victims.iter().filter_map(|id| state.allocs.get(*id)).collect();
            spare(&mut victims, free, |free| promise.need.times(free) >= promise.takes);
            let stop = |alloc: &Alloc| PlanStop { alloc: alloc.id, reason: StopReason::Preempted };
            stops.extend(victims.into_iter().map(stop));
        }
        stops
    }

    /// Returns where room comes anyway and for how many, what is kept for who asks first; and where something may give way, the best
    /// first.
    fn look_around(
        &self,
        state: &State,
        ask: &Request,
        only: Option<&BTreeSet<NodeId>>,
        room: &ProposedCapacity<'_>,
    ) -> (Vec<(bool, NodeId, usize)>, Vec<Offer>) {
        let (mut coming, mut offers) = (Vec::new(), Vec::new());
        let is_meant = |row: &Row| only.is_none_or(|only| only.contains(&row.node));
        for (seat, row) in room.fleet.all().filter(|(_, row)| is_meant(row)) {
            let lacks = ask.obstacle(state, seat, &row, room);
            if !matches!(lacks, Some(FilterReason::Cpu | FilterReason::Memory | FilterReason::Port(_)))
                || room.kept_from(row.node, ask).is_some()
                || room.is_promised_to_another(row.node, ask)
                || !ask.ports_come_free(state, row.node, room, |alloc| self.ends(alloc))
            {
                continue;
            }
            let Some(node) = state.nodes.get(&row.node) else { continue };
            let on_node = OnNode::of(state, node, &row, ask, |alloc| self.ends(alloc));
            match on_node.need.times(on_node.free_soon) {
                0 => offers.extend(on_node.offer()),
                takes => coming.push((!room.is_kept_for(row.node, ask), row.node, takes)),
            }
        }
        coming.sort_unstable();
        offers.sort_unstable();
        (coming, offers)
    }

    fn ends(&self, alloc: &Alloc) -> bool {
        alloc.desired != Desired::Run || self.ends.contains(&alloc.id)
    }
}

/// Keeps a node for who asks; returns whether it is still one that would take it.
fn claim(state: &State, ask: &mut Request, node: NodeId, room: &mut ProposedCapacity<'_>) -> bool {
    let seat = room.fleet.seat(node);
    // One place may rule out others.
    let is_open = seat.is_some_and(|seat| ask.demands.against(state, room.fleet.class(seat), node).is_none());
    if is_open {
        ask.demands.note_taken(state, node);
        room.keep(node, ask);
    }
    is_open
}

/// What one of who asks needs.
struct Portion {
    resources: Resources,
    /// Of what must be apart, or runs once per node, or has a port, a node takes one however much room it has.
    takes_one: bool,
}

impl Portion {
    fn of(ask: &Request) -> Self {
        let resources = Resources { cpu_millis: ask.need.cpu_millis, memory_bytes: ask.need.memory_bytes };
        let takes_one =
            ask.demands.is_exclusive() || ask.spec().kind.is_per_node() || !ask.static_ports.is_empty();
        Self { resources, takes_one }
    }

    /// Returns how many fit in so much.
    fn times(&self, free: Resources) -> usize {
        let times = |free: u64, asked: u64| free.checked_div(asked).unwrap_or(u64::MAX);
        let cpu = times(free.cpu_millis, self.resources.cpu_millis);
        let memory = times(free.memory_bytes, self.resources.memory_bytes);
        let all = usize::try_from(cpu.min(memory)).unwrap_or(usize::MAX);
        if self.takes_one { all.min(1) } else { all }
    }
}

/// A node that is kept for who asked, and what gives way there.
struct Promise {
    node: NodeId,
    need: Portion,
    /// In the order in which they were chosen.
    victims: Vec<AllocId>,
    /// For how many of those who ask it is kept.
    takes: usize,
}

/// What it costs to make room on a node; less is better.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Offer {
    highest_priority: u8,
    count: usize,
    node: NodeId,
    victims: Vec<AllocId>,
    /// How many fit once these have ended.
    takes: usize,
}

/// What runs on a node, by what becomes of it.
struct OnNode<'s> {
    node: &'s NodeRecord,
    need: Portion,
    /// Free after what this decision has placed, or told to end.
    free_soon: Resources,
    /// May give way, the lowest priority first, then the youngest.
    weaker: Vec<(u8, &'s Alloc)>,
}

impl<'s> OnNode<'s> {
    fn of(
        state: &'s State,
        node: &'s NodeRecord,
        row: &Row,
        ask: &Request,
        ends: impl Fn(&Alloc) -> bool,
    ) -> Self {
        let mut one = Self { node, need: Portion::of(ask), free_soon: free_now(row), weaker: Vec::new() };
        for alloc in counted(state, node) {
            let Some(record) = state.jobs.get(alloc.job.as_ref()) else { continue };
            let priority = record.current().job.priority;
            if ends(alloc) {
                one.free_soon = one.free_soon.plus(alloc.resources);
            } else if priority.saturating_add(STEP) <= ask.priority() && !is_on(&ask.job, ask.spec(), alloc) {
                one.weaker.push((priority, alloc));
            }
        }
        one.weaker.sort_unstable_by_key(|(priority, alloc)| (*priority, std::cmp::Reverse(alloc.id)));
        one
    }

    /// Returns what has to give way here for one, if that is enough.
    fn offer(&self) -> Option<Offer> {
        let is_enough = |free| self.need.times(free) > 0;
        let mut free = self.free_soon;
        let mut weaker = self.weaker.iter();
        let mut chosen: Vec<&Alloc> = Vec::new();
        while !is_enough(free) {
            let (_, alloc) = weaker.next()?;
            free = free.plus(alloc.resources);
            chosen.push(alloc);
        }
        let free = spare(&mut chosen, free, is_enough);
        let victims: Vec<AllocId> = chosen.iter().map(|alloc| alloc.id).collect();
        let priorities = self.weaker.iter().filter(|(_, alloc)| victims.contains(&alloc.id));
        let highest_priority = priorities.map(|(priority, _)| *priority).max()?;
        let (count, node, takes) = (victims.len(), self.node.identity.id, self.need.times(free));
        Some(Offer { highest_priority, count, node, victims, takes })
    }
}

/// Lets those stay of the chosen whose end is of no use, the last chosen first; returns what is free when the rest has ended.
fn spare(chosen: &mut Vec<&Alloc>, mut free: Resources, is_enough: impl Fn(Resources) -> bool) -> Resources {
    for number in (0..chosen.len()).rev() {
        let without = free.minus(chosen[number].resources);
        if let Some(without) = without.filter(|without| is_enough(*without)) {
            free = without;
            chosen.remove(number);
        }
    }
    free
}

/// Returns what takes room on a node.
fn counted<'s>(state: &'s State, node: &'s NodeRecord) -> impl Iterator<Item = &'s Alloc> {
    node.allocs.iter().filter_map(|id| state.allocs.get(*id)).filter(|alloc| alloc.counted)
}

/// Returns what is free before anything ends.
fn free_now(row: &Row) -> Resources {
    Resources { cpu_millis: row.cpu_millis.free, memory_bytes: row.memory_bytes.free }
}
