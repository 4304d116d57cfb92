//! A group's constraints and affinities, evaluated once per node class.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jobspec::expr::{self, Expr, NodeAttributes, Path};
use proto::ids::NodeId;
use proto::model::{Group, Job};

use super::cache::FeasibilityCache;
use crate::state::{Alloc, Class, State};

#[derive(Clone, Debug, Default)]
pub(crate) struct Constraints {
    /// The name or id of the only allowed node.
    pin: Option<String>,
    /// The host volumes and paths that the node must provide.
    volumes: BTreeSet<String>,
    /// The namespace to which the node must offer the volumes.
    namespace: String,
    /// The nodes with an old or incomplete copy of the volumes.
    stale_data: BTreeSet<NodeId>,
    /// The nodes on which another slot uses the volumes.
    foreign_data: BTreeSet<NodeId>,
    /// Whether each placement adds its node to those.
    has_node_per_slot: bool,
    constraints: Vec<Rule>,
    affinities: Vec<(Rule, i64)>,
    /// The attribute that must differ between allocations, and the number of allocations with each value.
    distinct: Option<(Path, BTreeMap<String, usize>)>,
}

/// An expression with its cached result per node class.
#[derive(Clone, Debug)]
struct Rule {
    expr: Option<Arc<Expr>>,
    by_class: Arc<Vec<bool>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConstraintViolation {
    Pin,
    NoVolume,
    StaleData,
    ForeignData,
    /// The constraint with this index does not match.
    Constraint(usize),
    /// The node lacks the attribute that must be distinct.
    NoValue,
    /// Another allocation of the group has the same value.
    SameValue,
}

impl Rule {
    fn new(text: &str, state: &State, cache: &mut FeasibilityCache) -> Self {
        let (expr, by_class) = cache.get(text, state.nodes.classes());
        Self { expr, by_class }
    }

    fn is_node_specific(&self) -> bool {
        self.expr.as_ref().is_some_and(|expr| expr.is_node_specific())
    }

    fn matches(&self, state: &State, class: Class, node: NodeId) -> bool {
        match &self.expr {
            Some(expr) if expr.is_node_specific() => {
                state.nodes.get(&node).is_some_and(|node| expr.matches(&NodeAttributes::new(&node.identity)))
            }
            _ => self.by_class.get(class.index()).copied().unwrap_or(false),
        }
    }
}

impl Constraints {
    /// Compiles a group's rules. `others` are the group's existing allocations, which count for `distinct`.
    pub(crate) fn new<'a>(
        state: &State,
        namespace: &str,
        group: &Group,
        others: impl Iterator<Item = &'a Alloc>,
        cache: &mut FeasibilityCache,
    ) -> Self {
        let placement = &group.placement;
        let distinct = placement.distinct.as_ref().and_then(|text| text.parse::<Path>().ok());
        let affinities = placement.affinities.iter();
        let mut rules = Self {
            pin: placement.node.clone(),
            volumes: group.host_volumes().map(str::to_owned).collect(),
            namespace: namespace.to_owned(),
            stale_data: state.nodes_with_stale_data(namespace, group),
            foreign_data: BTreeSet::new(),
            has_node_per_slot: false,
            constraints: group.all_constraints().map(|text| Rule::new(text, state, cache)).collect(),
            affinities: affinities
                .map(|it| (Rule::new(&it.when, state, cache), i64::from(it.weight)))
                .collect(),
            distinct: distinct.map(|path| (path, BTreeMap::new())),
        };
        if rules.distinct.is_some() {
            others.for_each(|alloc| rules.record_placement(state, alloc.node));
        }
        rules
    }

    /// Keeps each slot of a group off the nodes of the `others`, if they would write to the same directory.
    pub(crate) fn with_node_per_slot<'a>(
        mut self,
        job: &Job,
        group: &Group,
        others: impl Iterator<Item = &'a Alloc>,
    ) -> Self {
        self.has_node_per_slot = group.count > 1 && !job.colocate && group.needs_node_per_slot();
        if self.has_node_per_slot {
            self.foreign_data.extend(others.map(|alloc| alloc.node));
        }
        self
    }

    /// Removes the constraints that the tasks imply, such as a running Docker daemon.
    pub(crate) fn only_explicit(mut self, group: &Group) -> Self {
        self.constraints.truncate(group.placement.constraints.len());
        self
    }

    pub(crate) fn exclude_foreign_data(&mut self, nodes: BTreeSet<NodeId>) {
        self.foreign_data.extend(nodes);
    }

    /// Returns whether no rule can exclude a node.
    pub(crate) fn is_empty(&self) -> bool {
        self.pin.is_none()
            && self.stale_data.is_empty()
            && self.foreign_data.is_empty()
            && self.volumes.is_empty()
            && self.constraints.is_empty()
            && !self.is_exclusive()
    }

    /// Returns whether one placement can rule out other nodes.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.distinct.is_some() || self.has_node_per_slot
    }

    /// Returns, by class index, whether each class passes the rules that do not depend on the individual
    /// node.
    pub(crate) fn by_class(&self, state: &State) -> Vec<bool> {
        let classes = state.nodes.classes();
        let mut results = vec![false; classes.index_bound()];
        for (class, attributes) in classes.iter() {
            let shared = |rule: &&Rule| !rule.is_node_specific();
            let holds = |rule: &Rule| rule.by_class.get(class.index()).copied().unwrap_or(false);
            results[class.index()] =
                self.volumes.iter().all(|name| attributes.has_volume(&self.namespace, name))
                    && self.constraints.iter().filter(shared).all(holds);
        }
        results
    }

    /// Returns whether no rule can exclude a whole class.
    pub(crate) fn allows_all_classes(&self) -> bool {
        self.volumes.is_empty() && self.constraints.iter().all(Rule::is_node_specific)
    }

    /// Returns whether the result can differ between nodes of the same class.
    pub(crate) fn needs_node_check(&self) -> bool {
        self.pin.is_some()
            || !self.stale_data.is_empty()
            || !self.foreign_data.is_empty()
            || self.is_exclusive()
            || self.constraints.iter().any(Rule::is_node_specific)
    }

    pub(crate) fn has_affinities(&self) -> bool {
        !self.affinities.is_empty()
    }

    /// Returns the first constraint that a node violates.
    pub(crate) fn violation(&self, state: &State, class: Class, node: NodeId) -> Option<ConstraintViolation> {
        let is_named =
            |pin: &String| state.nodes.get(&node).is_some_and(|it| expr::is_named(&it.identity, pin));
        if !self.pin.as_ref().is_none_or(is_named) {
            return Some(ConstraintViolation::Pin);
        }
        let attributes = state.nodes.classes().attributes(class);
        let has_volume = |name: &String| attributes.is_some_and(|it| it.has_volume(&self.namespace, name));
        if !self.volumes.iter().all(has_volume) {
            return Some(ConstraintViolation::NoVolume);
        }
        if self.stale_data.contains(&node) {
            return Some(ConstraintViolation::StaleData);
        }
        if let Some(failed) = self.constraints.iter().position(|rule| !rule.matches(state, class, node)) {
            return Some(ConstraintViolation::Constraint(failed));
        }
        if self.foreign_data.contains(&node) {
            return Some(ConstraintViolation::ForeignData);
        }
        let (path, taken) = self.distinct.as_ref()?;
        match attribute_value(state, path, class, node) {
            None => Some(ConstraintViolation::NoValue),
            Some(value) => {
                taken.get(&value).is_some_and(|count| *count > 0).then_some(ConstraintViolation::SameValue)
            }
        }
    }

    /// Returns whether a node exists and violates no constraint.
    pub(crate) fn allows(&self, state: &State, node: NodeId) -> bool {
        state.nodes.class_of(node).is_some_and(|class| self.violation(state, class, node).is_none())
    }

    /// Returns the number of matching nodes for each constraint, in order.
    pub(crate) fn match_counts(&self, state: &State) -> Vec<usize> {
        let table = state.nodes.table();
        let holds = |rule: &Rule| {
            table.all().filter(|(index, row)| rule.matches(state, table.class(*index), row.node)).count()
        };
        self.constraints.iter().map(holds).collect()
    }

    /// Returns the sum of the weights of the affinities that match a node.
    pub(crate) fn affinity(&self, state: &State, class: Class, node: NodeId) -> i64 {
        let matching = self.affinities.iter().filter(|(rule, _)| rule.matches(state, class, node));
        matching.map(|(_, weight)| weight).sum()
    }

    /// Records an allocation of the group on `node`, for the rules that keep its allocations apart.
    pub(crate) fn record_placement(&mut self, state: &State, node: NodeId) {
        if self.has_node_per_slot {
            self.foreign_data.insert(node);
        }
        if let Some(count) = self.distinct_count(state, node) {
            *count += 1;
        }
    }

    /// Returns the number of allocations with the node's value of the `distinct` attribute.
    pub(crate) fn distinct_count(&mut self, state: &State, node: NodeId) -> Option<&mut usize> {
        let (path, taken) = self.distinct.as_mut()?;
        let value = attribute_value(state, path, state.nodes.class_of(node)?, node)?;
        Some(taken.entry(value).or_default())
    }
}

pub(crate) fn attribute_value(state: &State, path: &Path, class: Class, node: NodeId) -> Option<String> {
    if path.is_node_specific() {
        return state.nodes.get(&node).and_then(|node| NodeAttributes::new(&node.identity).value(path));
    }
    state.nodes.classes().attributes(class)?.value(path)
}
