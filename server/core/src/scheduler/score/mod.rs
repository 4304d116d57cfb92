//! Ranks feasible nodes: by recent start failures, then by affinity and spread, then by the fewest allocations of
//! the group in the failure domain and on the node, then by load or bin packing, then by the lowest id.

pub(super) mod binpack;
pub(super) mod domain;
pub(super) mod load;
pub(super) mod penalties;
pub(super) mod spread;
mod strategy;
pub(super) mod top_k;

use std::cmp::Reverse;

use proto::ids::NodeId;

use super::capacity::ProposedCapacity;
use super::decision::NodeScore;
use super::filter::Request;
use super::reconcile::SlotRequest;
use crate::state::{Alloc, DecidingScore, RowIndex, RunnerUp, State};
use domain::{Domain, Domains};
use load::DepartingLoad;
use penalties::Penalties;
use spread::Spreads;
use strategy::UsageScore;

/// The feasible nodes for a group, grouped by spread values.
pub(super) struct Candidates<'s> {
    state: &'s State,
    domains: Vec<Domain>,
    spreads: Spreads,
    /// The number of the group's existing allocations, by row index. Empty if there are none.
    alloc_counts: Vec<u32>,
    usage: UsageScore,
    penalties: Penalties,
    /// The number of nodes that were feasible for the first placement.
    pub(super) feasible: usize,
}

/// A feasible node. The derived order is its rank within a domain; lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Choice {
    /// See [`Penalties`].
    penalty: u32,
    /// The negated affinity score, without the spread cost.
    affinity_cost: i64,
    pub(super) anti_affinity: u32,
    /// See [`UsageScore`].
    usage: u32,
    pub(super) node: NodeId,
    pub(super) row_index: RowIndex,
}

/// A candidate that can be compared across domains. Affinity and spread are compared only by their sum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ranked {
    /// The affinity cost plus the spread cost.
    cost: i64,
    /// The number of the group's allocations in the node's failure domain, or on the node if it has no
    /// domain.
    in_domain: u32,
    choice: Choice,
}

pub(super) struct Selection {
    pub(super) choice: Choice,
    pub(super) runner_up: Option<RunnerUp>,
}

/// The number of candidates whose scores are reported.
const REPORTED_SCORES: usize = 3;

/// Converts an affinity weight to the unit of the spread cost.
pub(super) const WEIGHT: i64 = 1000;

impl<'s> Candidates<'s> {
    /// Collects the best candidates for `slot_count` placements. `others` are the group's existing
    /// allocations.
    pub(super) fn collect<'a>(
        state: &'s State,
        request: &Request,
        capacity: &ProposedCapacity<'_>,
        others: impl Iterator<Item = &'a Alloc> + Clone,
        departing: DepartingLoad,
        slot_count: usize,
    ) -> Self {
        let mut spreads = request.spreads(state, others.clone());
        let alloc_counts = count_by_row(others, capacity);
        // Keep one node per placement, one extra in case a node is avoided, and one for the last runner-up.
        // With `distinct`, a placement can rule out other nodes, so keep them all.
        let limit = if request.constraints.is_exclusive() { usize::MAX } else { slot_count + 2 };
        let (class_filter, has_no_spread) = (request.class_filter(capacity), spreads.is_empty());
        let mut domains = Domains::new(&spreads, limit);
        let usage = UsageScore::new(state, departing, || {
            class_filter.as_ref().map_or_else(|| capacity.table.load(), |it| it.load(&capacity.table))
        });
        let penalties = Penalties::for_start_failures(state, request).with_link_faults(state);
        let mut allowed = 0;
        let (simple, has_affinities) = (class_filter.is_none(), request.constraints.has_affinities());
        let may_skip = simple && !has_affinities && has_no_spread && !usage.has_adjustments();
        let fitting = capacity.table.each_fitting(request.need, &usage, |fit| {
            if class_filter.as_ref().is_some_and(|it| !it.allows(request, &fit, capacity)) {
                return None;
            }
            allowed += 1;
            let affinity =
                if has_affinities { request.constraints.affinity(state, fit.class, fit.node) } else { 0 };
            let anti_affinity = alloc_counts.get(fit.row_index.index()).copied().unwrap_or(0);
            let choice = Choice {
                penalty: penalties.penalty(fit.node),
                affinity_cost: -WEIGHT * affinity,
                anti_affinity,
                usage: usage.adjust(fit.node, fit.score),
                node: fit.node,
                row_index: fit.row_index,
            };
            let best = domains.domain_for(state, fit.class, fit.node);
            best.push(choice);
            // Nodes can be skipped only if the score in the table alone decides. Otherwise any node may win, and
            // feasible nodes must be counted one by one.
            let threshold =
                best.worst().filter(|worst| may_skip && (worst.penalty, worst.anti_affinity) == (0, 0))?;
            Some((threshold.usage, threshold.node))
        });
        let domains: Vec<Domain> = domains.into_heaps().collect();
        domains.iter().for_each(|domain| spreads.add_feasible(&domain.values));
        let feasible = if simple { fitting } else { allowed };
        Self { state, domains, spreads, alloc_counts, usage, penalties, feasible }
    }

    /// Chooses the best node for one slot and subtracts its resources. A required or preferred node is tried
    /// first, and the avoided node is used only as a last resort.
    pub(super) fn take_best(
        &mut self,
        request: &mut Request,
        capacity: &mut ProposedCapacity<'_>,
        slot: &SlotRequest,
    ) -> Option<Selection> {
        let requested = slot.only.or(slot.prefer).and_then(|node| self.take_node(request, capacity, node));
        let (domain, best, runner_up) = match requested {
            Some((domain, requested)) => (domain, requested, None),
            None if slot.only.is_some() => return None,
            None => self.take_top(request, capacity, slot.avoid)?,
        };
        capacity.take(best.row_index, best.node, request, slot.shared_on(self.state, best.node));
        request.constraints.record_placement(self.state, best.node);
        let values = self.domains[domain].values.clone();
        self.spreads.take(&values);
        let penalty = self.penalties.record_attempt(best.node);
        if request.fits(best.row_index, capacity) {
            let usage =
                self.usage.adjust(best.node, capacity.table.score(best.row_index, request.need, &self.usage));
            let next = Choice { penalty, anti_affinity: best.anti_affinity + 1, usage, ..best };
            self.domains[domain].heap.push(Reverse(next));
        }
        Some(Selection { choice: best, runner_up })
    }

    /// Returns the scores of the best few candidates for the next slot, best first. Scans all candidates.
    pub(super) fn scores(
        &self,
        request: &Request,
        capacity: &ProposedCapacity<'_>,
        slot: &SlotRequest,
    ) -> Vec<NodeScore> {
        let is_allowed = |choice: &Choice| {
            let class = capacity.table.class(choice.row_index);
            Some(choice.node) != slot.avoid
                && slot.only.is_none_or(|only| only == choice.node)
                && (!request.constraints.is_exclusive()
                    || request.is_allowed_on(class, choice.node, capacity))
        };
        let of_domain = |domain: &Domain| {
            let domain_cost = self.domain_cost(domain);
            let fit = domain.heap.iter().map(|Reverse(choice)| *choice).filter(is_allowed);
            fit.map(|choice| domain_cost.rank(choice)).collect::<Vec<_>>()
        };
        let mut all: Vec<Ranked> = self.domains.iter().flat_map(of_domain).collect();
        all.sort_unstable_by_key(|item| (Some(item.choice.node) != slot.prefer, item.key()));
        all.truncate(REPORTED_SCORES);
        let best = all.first().copied();
        let lost_on =
            |item: &Ranked| Some(best.filter(|best| best != item)?.deciding_score(item, &self.usage));
        all.iter().map(|item| item.scored(lost_on(item), request, capacity)).collect()
    }

    fn domain_cost(&self, domain: &Domain) -> DomainCost {
        let (cost, in_domain) = (self.spreads.cost(&domain.values), self.spreads.in_domain(&domain.values));
        DomainCost { cost, in_domain }
    }

    /// Takes a specific node if it fits, even if it is not among the collected candidates.
    fn take_node(
        &mut self,
        request: &Request,
        capacity: &ProposedCapacity<'_>,
        node: NodeId,
    ) -> Option<(usize, Choice)> {
        let row_index = capacity.table.index_of(node).filter(|row| request.fits(*row, capacity))?;
        let class = capacity.table.class(row_index);
        for (number, domain) in self.domains.iter_mut().enumerate() {
            if let Some(found) = domain.heap.iter().find(|choice| choice.0.node == node).map(|found| found.0)
            {
                domain.heap.retain(|choice| choice.0.node != node);
                return Some((number, found));
            }
        }
        let values = self.spreads.values(self.state, class, node);
        let number = self.domains.iter().position(|domain| domain.values == values)?;
        let affinity_cost = -WEIGHT * request.constraints.affinity(self.state, class, node);
        let anti_affinity = self.alloc_counts.get(row_index.index()).copied().unwrap_or(0);
        let usage = self.usage.adjust(node, capacity.table.score(row_index, request.need, &self.usage));
        let penalty = self.penalties.penalty(node);
        Some((number, Choice { penalty, affinity_cost, anti_affinity, usage, node, row_index }))
    }

    /// Takes the best node across all domains, using `avoid` only if no other node is left.
    fn take_top(
        &mut self,
        request: &Request,
        capacity: &ProposedCapacity<'_>,
        avoid: Option<NodeId>,
    ) -> Option<(usize, Choice, Option<RunnerUp>)> {
        let mut avoided_choice = None;
        for number in 0..self.domains.len() {
            self.drop_excluded(request, capacity, number);
            let heap = &mut self.domains[number].heap;
            if heap.peek().is_some_and(|top| Some(top.0.node) == avoid)
                && let Some(Reverse(avoided)) = heap.pop()
            {
                avoided_choice = Some((number, avoided));
                self.drop_excluded(request, capacity, number);
            }
        }
        let (mut best, mut next): (Option<(Ranked, usize, DomainCost)>, Option<Ranked>) = (None, None);
        for (number, domain) in self.domains.iter().enumerate() {
            let Some(Reverse(top)) = domain.heap.peek() else { continue };
            let domain_cost = self.domain_cost(domain);
            let ranked = domain_cost.rank(*top);
            if best.as_ref().is_none_or(|(best, _, _)| ranked.key() < best.key()) {
                next = best.replace((ranked, number, domain_cost)).map(|(before, _, _)| before);
            } else if next.is_none_or(|next| ranked.key() < next.key()) {
                next = Some(ranked);
            }
        }
        let Some((ranked, best, domain_cost)) = best else {
            return avoided_choice.map(|(number, avoided)| (number, avoided, None));
        };
        self.domains[best].heap.pop();
        let next_in_domain = self.domains[best].heap.peek().map(|Reverse(choice)| domain_cost.rank(*choice));
        // With `distinct`, the runner-up may already be ruled out, because only the top of each heap is
        // rechecked.
        let second = next
            .into_iter()
            .chain(next_in_domain)
            .min_by_key(Ranked::key)
            .filter(|_| !request.constraints.is_exclusive());
        let runner_up = second.map(|next| RunnerUp {
            node: next.choice.node,
            deciding_score: ranked.deciding_score(&next, &self.usage),
        });
        if let Some((number, avoided)) = avoided_choice {
            self.domains[number].heap.push(Reverse(avoided));
        }
        Some((best, ranked.choice, runner_up))
    }

    /// Pops the candidates that earlier placements have ruled out from the top of a domain's heap.
    fn drop_excluded(&mut self, request: &Request, capacity: &ProposedCapacity<'_>, number: usize) {
        if !request.constraints.is_exclusive() {
            return;
        }
        while let Some(Reverse(top)) = self.domains[number].heap.peek().copied() {
            if request.is_allowed_on(capacity.table.class(top.row_index), top.node, capacity) {
                return;
            }
            self.domains[number].heap.pop();
        }
    }
}

/// The part of the score that all nodes of a domain share.
#[derive(Clone, Copy)]
struct DomainCost {
    cost: i64,
    in_domain: Option<u32>,
}

impl DomainCost {
    fn rank(self, choice: Choice) -> Ranked {
        let cost = choice.affinity_cost.saturating_add(self.cost);
        Ranked { cost, in_domain: self.in_domain.unwrap_or(choice.anti_affinity), choice }
    }
}

impl Ranked {
    /// Returns the sort key. Lower is better.
    fn key(&self) -> (u32, i64, u32, u32, u32, NodeId) {
        let Choice { penalty, anti_affinity, usage, node, .. } = self.choice;
        (penalty, self.cost, self.in_domain, anti_affinity, usage, node)
    }

    /// Returns the first score on which this candidate beats `other`.
    fn deciding_score(&self, other: &Self, usage: &UsageScore) -> DecidingScore {
        let (own, others) = (&self.choice, &other.choice);
        // Without a failure domain, the domain count equals the node count.
        let of_nodes = self.in_domain == own.anti_affinity && other.in_domain == others.anti_affinity;
        match () {
            () if own.penalty != others.penalty => DecidingScore::StartFailure,
            () if self.cost != other.cost && own.affinity_cost < others.affinity_cost => {
                DecidingScore::Affinity
            }
            () if self.cost != other.cost => DecidingScore::Spread,
            () if self.in_domain != other.in_domain && of_nodes => DecidingScore::AntiAffinity,
            () if self.in_domain != other.in_domain => DecidingScore::Domain,
            () if own.anti_affinity != others.anti_affinity => DecidingScore::AntiAffinity,
            () if own.usage != others.usage => usage.kind(),
            () => DecidingScore::Id,
        }
    }

    /// Converts the candidate to its reported scores. `lost_on` is `None` for the winner.
    fn scored(
        &self,
        lost_on: Option<DecidingScore>,
        request: &Request,
        capacity: &ProposedCapacity<'_>,
    ) -> NodeScore {
        let row = capacity.table.row(self.choice.row_index);
        NodeScore {
            node: self.choice.node,
            affinity: -self.choice.affinity_cost / WEIGHT,
            spread_cost: self.cost.saturating_sub(self.choice.affinity_cost),
            in_domain: self.in_domain,
            anti_affinity: self.choice.anti_affinity,
            cpu_permille: row.cpu_millis.used_permille(request.need.cpu_millis),
            memory_permille: row.memory_bytes.used_permille(request.need.memory_bytes),
            lost_on,
        }
    }
}

impl Selection {
    /// Returns the selection for a slot that has a fixed node.
    pub(super) const fn only(node: NodeId, row_index: RowIndex) -> Self {
        let choice = Choice { penalty: 0, affinity_cost: 0, anti_affinity: 0, usage: 0, node, row_index };
        Self { choice, runner_up: None }
    }
}

/// Counts the group's allocations by row index. Returns an empty vector if there are none.
fn count_by_row<'a>(others: impl Iterator<Item = &'a Alloc>, capacity: &ProposedCapacity<'_>) -> Vec<u32> {
    let mut copies = Vec::new();
    for alloc in others {
        if let Some(row_index) = capacity.table.index_of(alloc.node) {
            copies.resize(capacity.table.index_bound(), 0);
            copies[row_index.index()] += 1;
        }
    }
    copies
}
