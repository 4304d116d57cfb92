//! Suggests a command or a change that would let an unplaced group fit.
//!
//! The advice depends on the free capacity, which changes constantly, so it is computed on request and never
//! stored.

use std::collections::BTreeSet;

use proto::ids::NodeId;
use proto::model::{DEFAULT_NAMESPACE, Group, Resources};
use proto::units::{show_cpu, show_size};

use super::volumes;
use crate::scheduler::capacity::ProposedCapacity;
use crate::scheduler::colocation::whole_job;
use crate::scheduler::dependencies::has_unmet_dependency;
use crate::scheduler::filter::cache::FeasibilityCache;
use crate::scheduler::filter::constraints::ConstraintViolation;
use crate::scheduler::filter::{FilterReason, Request, group_allocs};
use crate::state::{Alloc, JobRecord, MoveCause, NodeRecord, Row, State};

/// Suggests how to make one more allocation of a group fit. Returns an empty string if there is no known
/// obstacle or the group is waiting for a dependency, a preparation or an unknown allocation.
///
/// Scans all nodes.
#[must_use]
pub fn advice(state: &State, record: &JobRecord, group: &str) -> String {
    if has_unmet_dependency(state, record, group) || state.slot_hold(record, group, None, state.now).is_some()
    {
        return String::new();
    }
    if record.group(group).and_then(|it| it.wait.as_ref()).is_some_and(|wait| wait.is_for_own_group) {
        return String::new();
    }
    let access = record.spec(group).map(|spec| state.volume_access(record, group, spec, 0));
    if access.is_some_and(|it| it != crate::state::volumes::Access::Anywhere) {
        return String::new();
    }
    let (job, cache) = (&record.current().job, &mut FeasibilityCache::default());
    let is_colocated = job.colocate && job.groups.get(group).is_some_and(|it| !it.kind.is_per_node());
    let staying = state.colocated_allocs(record).next().filter(|it| !state.nodes.is_draining(it.node));
    // The user can change only the new version, and the job moves with it unless the deployment waits for a user.
    let cause =
        if record.current().deployment.needs_user() { MoveCause::Start } else { MoveCause::NewVersion };
    let request = match staying {
        None if is_colocated => whole_job(state, record, (group, cause), cache),
        _ => Request::new(state, record, group, cache),
    };
    let Some(request) = request else { return String::new() };
    let capacity = ProposedCapacity::new(state);
    let node = staying.filter(|_| is_colocated).map(|alloc| alloc.node);
    let advice = swap_advice(state, record, &request)
        .or_else(|| update_advice(state, record, group))
        .or_else(|| move_advice(state, record, &request, &capacity, node?))
        .or_else(|| volumes::advice(record, &request, &capacity))
        .unwrap_or_else(|| Advisor::new(state, record, &request, &capacity).advice());
    let mut allocs = state.active_allocs(record, group).filter(|alloc| !state.drains_last(alloc));
    let Some(stuck) = allocs.find(|alloc| state.nodes.is_draining(alloc.node)) else { return advice };
    let name = state.node_name(stuck.node);
    let force = format!("to stop it until {name} is uncordoned, run `minijob node drain {name} --force`");
    if advice.is_empty() { force } else { format!("{advice}; {force}") }
}

/// Returns the command that makes a cordoned node eligible. `uncordon` is refused during a drain.
fn uncordon_command(node: &NodeRecord) -> String {
    let name = &node.identity.name;
    match node.is_draining() {
        true => format!("`minijob node drain {name} --cancel`"),
        false => format!("`minijob node uncordon {name}`"),
    }
}

/// Recognizes a port that another group of the job only gives up once its own replacement, which also waits, is placed.
fn swap_advice(state: &State, record: &JobRecord, request: &Request) -> Option<String> {
    let is_stuck = |alloc: &&Alloc| {
        let waits = record.group(&alloc.group).is_some_and(|group| group.wait.is_some());
        waits && alloc.is_active() && *alloc.group != *request.group && !record.current().has_spec_of(alloc)
    };
    let holds_port = |alloc: &&Alloc| {
        let mut held = record.spec_of(alloc).into_iter().flat_map(Group::reserved_ports);
        held.any(|held| request.spec().reserved_ports().any(|port| port.conflicts_with(&held)))
    };
    let holder = state.live_allocs(record).filter(is_stuck).find(holds_port)?;
    Some(format!(
        "group `{}` holds the port and is also waiting; swap ports in two steps: move one group to a free port, then submit the final ports",
        holder.group
    ))
}

/// Recognizes an outdated allocation that cannot be replaced on its node, because the node is cordoned.
fn update_advice(state: &State, record: &JobRecord, group: &str) -> Option<String> {
    let outdated = state.active_allocs(record, group).filter(|alloc| !record.current().has_spec_of(alloc));
    let node =
        outdated.filter_map(|alloc| state.nodes.get(&alloc.node)).find(|node| !node.is_schedulable())?;
    Some(format!("to update the copy on {}, run {}", node.identity.name, uncordon_command(node)))
}

/// Suggests moving a colocated job off `node`, if the job can move and the node only lacks capacity or a port.
fn move_advice(
    state: &State,
    record: &JobRecord,
    request: &Request,
    capacity: &ProposedCapacity<'_>,
    node: NodeId,
) -> Option<String> {
    let (name, key, row) = (state.node_name(node), &record.key, capacity.table.index_of(node)?);
    let is_short = match request.filter_reason(row, &capacity.table.row(row), capacity)? {
        FilterReason::Cpu | FilterReason::Memory | FilterReason::Full => true,
        FilterReason::Port(port) => request.port_holder(state, node, port).is_none_or(|it| it.job != *key),
        _ => false,
    };
    let is_pinned = record.current().job.groups.values().any(|group| group.placement.node.is_some());
    (is_short && !is_pinned && record.data_nodes().is_empty() && state.nodes.len() > 1).then(|| format!(
        "see `minijob node status {name}`; to let the whole job choose a node again, run `minijob stop {key}` and `minijob start {key}`"
    ))
}

struct Advisor<'a> {
    state: &'a State,
    record: &'a JobRecord,
    request: &'a Request,
    found: Examples,
}

/// The reasons why nodes do not fit. Each reason has one example: the node with the lowest id, or the one closest to
/// fitting.
#[derive(Default)]
struct Examples {
    port: Option<(u16, NodeId)>,
    /// A node that would fit if it were not cordoned.
    cordoned: Option<NodeId>,
    /// The node with the smallest CPU or memory shortfall, with that shortfall in thousandths of the request.
    closest: Option<(u64, Row)>,
    /// Among the nodes that lack CPU or memory, the one whose total capacity is closest to the request.
    largest: Option<Row>,
    rules: BTreeSet<ConstraintViolation>,
    impaired: Option<NodeId>,
    full: bool,
    /// A down node that would otherwise fit, and a down node that would not.
    down: (Option<NodeId>, Option<NodeId>),
}

impl<'a> Advisor<'a> {
    fn new(
        state: &'a State,
        record: &'a JobRecord,
        request: &'a Request,
        capacity: &ProposedCapacity<'_>,
    ) -> Self {
        let mut advisor = Self { state, record, request, found: Examples::default() };
        let own = group_allocs(state, record, &request.group).map(|alloc| alloc.node);
        let draining: BTreeSet<NodeId> = own.filter(|node| state.nodes.is_draining(*node)).collect();
        for (row_index, row) in capacity.table.all().filter(|(_, row)| !draining.contains(&row.node)) {
            let Some(reason) = request.filter_reason(row_index, &row, capacity) else { continue };
            let other_reason = request.filter_reason_if_schedulable(row_index, &row, capacity);
            advisor.record(reason, other_reason.is_none(), &row);
        }
        advisor
    }

    fn record(&mut self, reason: FilterReason, is_only_reason: bool, row: &Row) {
        let least = |known: Option<NodeId>| Some(known.map_or(row.node, |known| known.min(row.node)));
        match reason {
            FilterReason::Down if is_only_reason => self.found.down.0 = least(self.found.down.0),
            FilterReason::Down => self.found.down.1 = least(self.found.down.1),
            FilterReason::Cordoned if is_only_reason => self.found.cordoned = least(self.found.cordoned),
            FilterReason::Cordoned => {}
            FilterReason::Constraint(rule) => drop(self.found.rules.insert(rule)),
            FilterReason::Impaired => self.found.impaired = least(self.found.impaired),
            FilterReason::Full => self.found.full = true,
            FilterReason::Cpu | FilterReason::Memory => self.record_shortfall(row),
            FilterReason::Port(port) => {
                let node = least(self.found.port.map(|(_, node)| node));
                self.found.port = node.map(|node| (port, node));
            }
            // A reservation ends without any action.
            FilterReason::Reserved => {}
        }
    }

    fn record_shortfall(&mut self, row: &Row) {
        let need = self.request.need;
        let lacks = |need: u64, free: u64| need.saturating_sub(free).saturating_mul(1000) / need.max(1);
        let lack_of = |has: Resources| {
            lacks(need.cpu_millis, has.cpu_millis) + lacks(need.memory_bytes, has.memory_bytes)
        };
        let lack = lack_of(row.free());
        if self.found.closest.as_ref().is_none_or(|(least, known)| (lack, row.node) < (*least, known.node)) {
            self.found.closest = Some((lack, *row));
        }
        let size = |row: &Row| (lack_of(row.total()), row.node);
        if self.found.largest.as_ref().is_none_or(|known| size(row) < size(known)) {
            self.found.largest = Some(*row);
        }
    }

    /// Returns the easiest fix: first a single command, then more capacity, then changes to the nodes or the
    /// job.
    fn advice(&self) -> String {
        if self.state.nodes.is_empty() {
            return "add a node by running `minijob agent` on a host".to_owned();
        }
        let closest = self.port_advice().or_else(|| self.cordon_advice()).or_else(|| self.capacity_advice());
        closest.or_else(|| self.other_advice()).unwrap_or_default()
    }

    fn port_advice(&self) -> Option<String> {
        let (port, node) = self.found.port?;
        let node = self.state.nodes.get(&node)?;
        let name = &node.identity.name;
        Some(match self.request.port_holder(self.state, node.identity.id, port) {
            None if self.state.is_ingress_port(node.identity.id, proto::model::Port::exclusive(port)) => {
                format!("the ingress on {name} has port {port}; use `routes`, another port or another node")
            }
            // The allocation of a removed group is about to stop.
            Some(holder) if holder.job == self.record.key && self.record.group(&holder.group).is_none() => {
                String::new()
            }
            Some(holder) if holder.job == self.record.key => {
                let scale_hint = self.scale_down_hint().map(|it| format!("; {it}")).unwrap_or_default();
                format!(
                    "a static port can be used only once per node: omit the number under `ports` to get a dynamic port{scale_hint}"
                )
            }
            Some(holder) if holder.job.namespace == self.record.key.namespace => {
                format!("free port {port} on {name} with `minijob stop {}`, or use another port", holder.job)
            }
            _ => format!(
                "use a port other than {port}; `minijob node status {name}` shows what is running there"
            ),
        })
    }

    fn cordon_advice(&self) -> Option<String> {
        let node = self.state.nodes.get(&self.found.cordoned?)?;
        Some(format!("{} would fit: run {}", node.identity.name, uncordon_command(node)))
    }

    fn capacity_advice(&self) -> Option<String> {
        let ((_, closest), largest) = (self.found.closest.as_ref()?, self.found.largest.as_ref()?);
        let need = self.request.need;
        if !need.fits(largest.total()) {
            let has = format_lacking(need, largest.total());
            let name = self.name_of(largest.node)?;
            return Some(format!(
                "no node is large enough: {name} has {has} in total; request less under `resources`, or add a larger node"
            ));
        }
        let name = self.name_of(closest.node)?;
        let free = format_lacking(need, closest.free());
        let scale_hint = self.scale_down_hint().map(|it| format!(", {it}")).unwrap_or_default();
        Some(format!(
            "{name} is closest with {free} free (see `minijob node status {name}`); request less under `resources`, or add a node{scale_hint}"
        ))
    }

    fn other_advice(&self) -> Option<String> {
        if let Some(name) = self.found.impaired.and_then(|node| self.name_of(node)) {
            return Some(format!(
                "fix the problem that `minijob node status {name}` shows; the job then starts by itself"
            ));
        }
        if let Some(node) = self.found.down.0 {
            return self.down_advice(node);
        }
        if let Some(rule) = self.found.rules.first() {
            return Some(self.constraint_advice(*rule));
        }
        if self.found.full {
            return Some("add a node; `minijob node status` lists the current nodes".to_owned());
        }
        self.down_advice(self.found.down.1?)
    }

    fn down_advice(&self, node: NodeId) -> Option<String> {
        let name = self.name_of(node)?;
        Some(format!(
            "restart the agent on {name}; `minijob node status {name}` shows when the node went down"
        ))
    }

    fn constraint_advice(&self, rule: ConstraintViolation) -> String {
        match rule {
            ConstraintViolation::Pin => {
                let pin = self.request.spec().placement.node.as_deref().unwrap_or_default();
                if self.state.nodes.named(pin).any(|node| node.is_draining()) {
                    return "change `node` in the job file".to_owned();
                }
                format!(
                    "check the node with `minijob node status {pin}`, or list all nodes with `minijob node status`"
                )
            }
            ConstraintViolation::NoVolume => {
                let (paths, names): (Vec<&str>, Vec<&str>) =
                    self.request.spec().host_volumes().partition(|volume| volume.starts_with('/'));
                let volumes = (!names.is_empty()).then_some(proto::model::Permission::HostVolumes(&names));
                let allowed = (!paths.is_empty()).then_some(proto::model::Permission::Paths(&paths));
                let needed = volumes.into_iter().chain(allowed);
                let lines: Vec<String> =
                    needed.map(|it| format!("`{}`", it.setting(&self.request.job.namespace))).collect();
                format!("add this to a node's agent.yml and reload its agent: {}", lines.join(" and "))
            }
            ConstraintViolation::Constraint(number)
                if self.request.spec().all_constraints().nth(number) == Some(Group::DOCKER_CONSTRAINT) =>
            {
                "install Docker (for example Debian's docker.io); `minijob node status NODE` shows why the daemon is unreachable".to_owned()
            }
            ConstraintViolation::Constraint(_) => {
                let hint = "`minijob node status NODE` shows a node's attributes";
                let constraints: Vec<&str> = self.request.spec().all_constraints().collect();
                // With a single constraint, the cause already includes the node count.
                if constraints.len() < 2 {
                    return hint.to_owned();
                }
                let nodes = self.state.nodes.len();
                let each = constraints.iter().zip(self.request.constraints.match_counts(self.state));
                let counts: Vec<String> =
                    each.map(|(text, count)| format!("`{text}` matches {count} of {nodes} nodes")).collect();
                format!("{}; {hint}", counts.join(", "))
            }
            ConstraintViolation::StaleData => "find the copy with `minijob volume list`, and delete it with `minijob volume rm`".to_owned(),
            // Two members of a database would corrupt a shared directory.
            ConstraintViolation::ForeignData if self.request.spec().primary.is_some() => "add a node".to_owned(),
            ConstraintViolation::ForeignData => "add a node, or set `multi_writer: true` on the volume if several allocations may write to one directory".to_owned(),
            ConstraintViolation::NoValue | ConstraintViolation::SameValue => match self.scale_down_hint() {
                Some(scale_hint) => format!("add a node with another value, {scale_hint}"),
                None => "add a node with another value".to_owned(),
            },
        }
    }

    /// Suggests scaling the group down to the number of allocations that are already placed.
    fn scale_down_hint(&self) -> Option<String> {
        // During a rollout, the allocations that fit include replacements.
        if self.record.replacements.contains_key(self.request.group.as_str()) {
            return None;
        }
        let placed = group_allocs(self.state, self.record, &self.request.group)
            .filter(|alloc| alloc.is_active() && !self.state.nodes.is_draining(alloc.node))
            .count();
        let job = &self.record.current().job;
        let key = &self.record.key;
        let alone = job.groups.len() == 1 && key.namespace == DEFAULT_NAMESPACE;
        let target = if alone { key.to_string() } else { format!("{key}/{}", self.request.group) };
        // A system group cannot be scaled.
        let counts = !self.request.spec().kind.is_per_node();
        (placed > 0 && counts).then(|| format!("or scale down with `minijob scale {target} {placed}`"))
    }

    fn name_of(&self, id: NodeId) -> Option<&str> {
        self.state.nodes.get(&id).map(|node| node.identity.name.as_str())
    }
}

/// Formats those of the two amounts that are less than `need`.
fn format_lacking(need: Resources, Resources { cpu_millis, memory_bytes }: Resources) -> String {
    let cpu = (need.cpu_millis > cpu_millis).then(|| match cpu_millis {
        1000 => "1 core".to_owned(),
        2000.. if cpu_millis.is_multiple_of(1000) => format!("{} cores", cpu_millis / 1000),
        _ => format!("{} of cpu", show_cpu(u32::try_from(cpu_millis).unwrap_or(u32::MAX))),
    });
    // Round down to whole MiB, because a host's memory is rarely a round number.
    let memory = (need.memory_bytes > memory_bytes)
        .then(|| format!("{} of memory", show_size(memory_bytes >> 20 << 20)));
    cpu.into_iter().chain(memory).collect::<Vec<_>>().join(" and ")
}
