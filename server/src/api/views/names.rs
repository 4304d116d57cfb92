//! The names of groups, and the reasons why names do not work.

use std::collections::{BTreeMap, BTreeSet};

use proto::catalog::{GroupKey, Selector, TURNED_OFF, UNREACHABLE_PREFIX};
use proto::ids::JobKey;
use proto::model::{Group, NodeIdentity, Protocol, ReplicationRole};
use proto::names::{MAX_NAME_LEN, group_name};
use proto::view::{ExplanationLine, RoleNames, ServiceName, ServiceNameList, SlotName};
use server_core::catalog::copy_entry;
use server_core::scheduler::desired_slots;
use server_core::state::{Alloc, JobRecord, NodeRecord, State, list_some};

/// Maximum number of nodes that one warning names, and of warnings of one kind.
const MAX_LISTED: usize = 3;

#[derive(Clone, Copy, Default)]
struct CopyCounts {
    /// The copies that get connections.
    healthy: u32,
    total: u32,
}

/// Lists the names of the jobs that `include` accepts.
#[must_use]
pub fn service_names(state: &State, include: impl Fn(&JobKey) -> bool, with_slots: bool) -> ServiceNameList {
    let mut items = Vec::new();
    for (_, record) in state.jobs.iter().filter(|(key, _)| include(key)) {
        for (group, mut name) in of_job(state, record) {
            if with_slots {
                name.slots = slots(state, record, group);
            }
            items.push(name);
        }
    }

    let warnings = node_errors(up_nodes(state), true);
    ServiceNameList { items, next: None, revision: state.revision, warnings }
}

/// Returns the names of a job's groups, without their slots.
pub(super) fn of_job<'r>(state: &State, record: &'r JobRecord) -> BTreeMap<&'r str, ServiceName> {
    let counts = count_copies(state, record);
    let name = |group: &str, spec: &Group| {
        if spec.kind.is_batch() {
            return None;
        }

        let key = group_key(record, group);
        let (address, _) = state.addresses.of_group(&key)?;
        let CopyCounts { healthy, total } = counts.get(group).copied().unwrap_or_default();
        let desired = if record.stopped { 0 } else { desired_slots(state, record, group).slots };
        Some(ServiceName {
            name: key.host_name(Selector::Group),
            roles: spec.primary.as_ref().and_then(|_| role_names(state, record, &key)),
            namespace: key.job.namespace,
            job: key.job.name,
            group: key.group,
            address,
            ports: port_numbers(spec, |_| true),
            any_port: has_container_address(spec),
            healthy,
            copies: total.max(desired),
            private: spec.access.private,
            published: port_numbers(spec, |name| spec.access.private && spec.is_published(name)),
            allow_from: spec.access.allow_from.clone(),
            slots: Vec::new(),
        })
    };

    let groups = record.current().job.groups.iter();
    groups.filter_map(|(group, spec)| Some((group.as_str(), name(group, spec)?))).collect()
}

fn role_names(state: &State, record: &JobRecord, key: &GroupKey) -> Option<RoleNames> {
    let is_healthy_replica =
        |alloc: &&Alloc| alloc.is_passing() && alloc.current_role() == Some(ReplicationRole::Replica);
    Some(RoleNames {
        primary: state.primary_of(record, &key.group).map(Alloc::name),
        replicas_name: key.host_name(Selector::Replicas),
        replicas_address: state.addresses.of_replicas(key)?,
        healthy_replicas: state.active_allocs(record, &key.group).filter(is_healthy_replica).count() as u32,
    })
}

fn count_copies<'s>(state: &'s State, record: &JobRecord) -> BTreeMap<&'s str, CopyCounts> {
    let mut by_group: BTreeMap<&str, CopyCounts> = BTreeMap::new();
    for alloc in state.live_allocs(record).filter(|alloc| !alloc.lost) {
        let Some(entry) = copy_entry(state, alloc) else { continue };
        let has_names = state.nodes.get(&alloc.node).is_some_and(|node| provides_names(node));

        let counts = by_group.entry(&alloc.group).or_default();
        counts.total += 1;
        if entry.is_eligible && alloc.is_passing() && has_names {
            counts.healthy += 1;
        }
    }
    by_group
}

fn group_key(record: &JobRecord, group: &str) -> GroupKey {
    GroupKey { job: record.key.as_ref().clone(), group: group.to_owned() }
}

fn port_numbers(group: &Group, include: impl Fn(&str) -> bool) -> BTreeSet<u16> {
    let tcp = group.ports.iter().filter(|(name, port)| port.protocol != Protocol::Udp && include(name));
    tcp.filter_map(|(_, port)| port.to.or(port.number)).collect()
}

fn has_container_address(group: &Group) -> bool {
    group.tasks.values().filter_map(|task| task.container()).any(|container| container.network.publishes())
}

/// Returns whether the group has a name, and a port on which clients can know to connect.
fn is_destination(group: &Group) -> bool {
    let has_fixed_port = || group.ports.values().any(|port| port.to.or(port.number).is_some());
    !group.kind.is_batch() && (has_container_address(group) || has_fixed_port())
}

fn slots(state: &State, record: &JobRecord, group: &str) -> Vec<SlotName> {
    let key = group_key(record, group);
    let job = &record.current().job;
    let addresses = state.addresses.of_group(&key).map(|(_, slots)| slots).unwrap_or_default();
    let count = job.groups.get(group).filter(|spec| !spec.kind.is_per_node()).map_or(0, |spec| spec.count);

    let slot = |(index, address): (u32, &std::net::Ipv4Addr)| {
        let label = format!("{group}-{index}");
        // A group or job that is named like the slot takes precedence.
        let namesake = if group == job.key.name {
            GroupKey { job: JobKey::new(&job.key.namespace, &label), group: label.clone() }
        } else {
            group_key(record, &label)
        };
        let resolves = label.len() <= MAX_NAME_LEN && state.addresses.of_group(&namesake).is_none();

        let alloc = record.occupant_of(group, index).and_then(|id| state.allocs.get(id));
        let alloc = alloc.filter(|alloc| copy_entry(state, alloc).is_some());
        SlotName {
            index,
            name: resolves.then(|| key.host_name(Selector::Slot(index))),
            address: *address,
            node_name: alloc.map(|alloc| state.node_name(alloc.node)),
            healthy: alloc.is_some_and(Alloc::is_passing),
            replication_role: alloc.and_then(Alloc::current_role),
        }
    };
    (0..count).zip(addresses).map(slot).collect()
}

fn up_nodes(state: &State) -> impl Iterator<Item = &NodeRecord> {
    state.nodes.values().map(|node| &**node).filter(|node| node.is_up())
}

fn provides_names(node: &NodeRecord) -> bool {
    node.identity.tunnel_port().is_some()
}

/// Returns whether service names work on any node.
pub(super) fn are_provided(state: &State) -> bool {
    state.nodes.values().any(|node| provides_names(node))
}

/// Returns one warning for each reason why names do not work on some of `nodes`.
fn node_errors<'s>(nodes: impl Iterator<Item = &'s NodeRecord>, includes_turned_off: bool) -> Vec<String> {
    let mut by_error: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for NodeRecord { identity, .. } in nodes {
        let error = identity.attributes.get(NodeIdentity::NAMES_ERROR);
        if let Some(error) = error.filter(|error| includes_turned_off || *error != TURNED_OFF) {
            by_error.entry(error).or_default().insert(&identity.name);
        }
    }

    let describe = |(error, nodes): (&str, BTreeSet<&str>)| {
        format!("service names do not work on {}: {error}", list_some(&Vec::from_iter(nodes), MAX_LISTED))
    };
    by_error.into_iter().take(MAX_LISTED).map(describe).collect()
}

/// Returns whether a task could connect to a group other than its own.
fn are_useful(state: &State) -> bool {
    let running = || state.jobs.iter().filter(|(_, record)| !record.stopped);
    let groups = || running().flat_map(|(_, record)| record.current().job.groups.values());
    groups().nth(1).is_some() && groups().any(|group| is_destination(group))
}

/// Returns the warnings for the list of jobs. An operator who has turned names off needs no reminder there.
pub(super) fn cluster_warnings(state: &State) -> Vec<String> {
    let errors = node_errors(up_nodes(state).filter(|node| node.alloc_count > 0), false);
    if !errors.is_empty() && are_useful(state) { errors } else { Vec::new() }
}

/// Describes why the allocations of a job cannot use names or cannot be reached by name.
pub(super) fn problems(state: &State, record: &JobRecord) -> Vec<ExplanationLine> {
    let active = || state.live_allocs(record).filter(|alloc| alloc.is_active());
    let nodes = active().filter_map(|alloc| state.nodes.get(&alloc.node));
    let are_provided = are_provided(state);
    // If names are turned off on only some nodes, the job works or fails depending on its placement.
    let mut texts = node_errors(nodes.map(|node| &**node), are_provided);
    if !texts.is_empty() && !are_useful(state) {
        texts.clear();
    }
    if are_provided {
        texts.extend(long_slot_names(record));
    }

    let mut lines: Vec<_> = texts.into_iter().map(|text| ExplanationLine::new(None, text)).collect();
    lines.extend(unreachable_from_other_nodes(state, record));
    lines
}

/// Describes the other nodes that cannot reach a node with a copy of the job. The conditions of the job's own nodes
/// are listed with their other conditions.
fn unreachable_from_other_nodes(state: &State, record: &JobRecord) -> Vec<ExplanationLine> {
    let active = || state.live_allocs(record).filter(|alloc| alloc.is_active());
    let own_nodes: BTreeSet<_> = active().map(|alloc| alloc.node).collect();
    let destinations: BTreeSet<_> = active()
        .filter(|alloc| record.spec_of(alloc).is_some_and(is_destination))
        .map(|alloc| state.node_name(alloc.node))
        .collect();

    let mut lines = Vec::new();
    for node in up_nodes(state).filter(|node| !own_nodes.contains(&node.identity.id)) {
        for condition in node.monitored.iter() {
            let unreachable = condition.name.strip_prefix(UNREACHABLE_PREFIX);
            if unreachable.is_some_and(|name| destinations.contains(name)) {
                lines.push(ExplanationLine::new(
                    Some(condition.since),
                    condition.down_message(&node.identity.name),
                ));
            }
        }
    }
    lines.truncate(MAX_LISTED);
    lines
}

fn long_slot_names(record: &JobRecord) -> impl Iterator<Item = String> {
    let groups = record.current().job.groups.iter();
    let with_slots = groups.filter(|(_, spec)| !spec.kind.is_batch() && !spec.kind.is_per_node());
    with_slots.filter_map(|(group, spec)| {
        let label = format!("{group}-{}", spec.count.checked_sub(1)?);
        if label.len() <= MAX_NAME_LEN {
            return None;
        }
        Some(format!(
            "the slot name `{label}` of {} does not resolve, because DNS allows only {MAX_NAME_LEN} characters; \
             shorten the group's name",
            group_name(&record.key.name, group)
        ))
    })
}

#[cfg(test)]
mod tests {
    use proto::ids::NodeId;
    use proto::model::{MonitoredKind, MonitoredResource, MonitoredState};
    use server_core::state::Kind;

    use super::*;
    use crate::api::views::{job_list, job_status};
    use crate::testing::{World, batch, identity, job};

    /// Returns a cluster with one node for each attribute, and the jobs `web` on port 80 and `client`.
    fn world(attributes: &[(&str, &str)]) -> World {
        let mut world = World::new(0);
        for (number, (key, value)) in (1..).zip(attributes) {
            let mut identity = identity(number);
            identity.attributes.insert((*key).to_owned(), (*value).to_owned());
            world.apply(Kind::RegisterNode { identity, reported: Vec::new(), seen: None });
        }
        let mut web = job("web", 3);
        let ports = web.groups.values_mut().flat_map(|group| group.ports.values_mut());
        ports.for_each(|port| port.to = Some(80));
        world.put(&web);
        world.put(&batch("client", 1));
        world
    }

    fn warnings(world: &World, name: &str) -> Vec<String> {
        let record = world.state.jobs.get(&JobKey::new("default", name)).expect("the job");
        let all = job_status(&world.state, record, world.now).warnings;
        all.into_iter().filter(|text| text.contains("name")).collect()
    }

    const WORKS: (&str, &str) = (NodeIdentity::NAMES_PORT, "4652");
    const IS_OFF: (&str, &str) = (NodeIdentity::NAMES_ERROR, TURNED_OFF);

    #[test]
    fn list_counts_the_copies_that_get_connections() {
        let mut world = world(&[WORKS, IS_OFF]);
        for (slot, node) in [(0, 1), (1, 2)] {
            let id = world.place("web", slot, node);
            world.healthy(id);
        }
        world.put(&job("web-1", 1));
        let list = service_names(&world.state, |key| key.name != "web-1", true);
        let [web] = &list.items[..] else { panic!("a batch group has no name: {list:?}") };
        assert_eq!((web.endpoint().as_str(), web.healthy, web.copies), ("web.default.internal:80", 1, 3));
        let slots: Vec<_> =
            web.slots.iter().map(|it| (it.name.as_deref(), it.node_name.as_deref())).collect();
        let expected = [
            (Some("web-0.default.internal"), Some("n1")),
            (None, Some("n2")),
            (Some("web-2.default.internal"), None),
        ];
        assert_eq!(slots, expected);
        assert_eq!(list.warnings, [format!("service names do not work on n2: {TURNED_OFF}")]);
        assert_eq!(warnings(&world, "web"), list.warnings);
    }

    #[test]
    fn status_is_quiet_if_names_are_turned_off_everywhere() {
        for (attribute, expected) in [(IS_OFF, 0), ((NodeIdentity::NAMES_ERROR, "nft is missing"), 1)] {
            let mut world = world(&[attribute]);
            world.place("web", 0, 1);
            assert_eq!(warnings(&world, "web").len(), expected);
            assert_eq!(warnings(&world, "client").len(), 0, "it has no allocation on the node");
            let list = job_list(&world.state, |_| true, world.now).warnings;
            assert_eq!(list.iter().filter(|text| text.contains("service names")).count(), expected);
        }
    }

    #[test]
    fn job_shows_the_nodes_that_cannot_reach_it() {
        let mut world = world(&[WORKS, WORKS]);
        world.place("web", 0, 1);
        let (name, message) = (format!("{UNREACHABLE_PREFIX}n1"), "open TCP port 4652".to_owned());
        let condition =
            MonitoredResource::new(MonitoredKind::Agent, name, MonitoredState::Down, message, world.now);
        let generation = world.state.nodes.get(&NodeId(2)).expect("the node").generation;
        world.apply(Kind::PutMonitored { node: NodeId(2), generation, resources: vec![condition] });
        assert_eq!(warnings(&world, "web"), ["names.unreachable.n1 on n2: open TCP port 4652"]);
    }

    #[test]
    fn slot_name_beyond_the_limit_of_dns_gets_a_warning() {
        let (mut world, name) = (world(&[WORKS]), "a".repeat(MAX_NAME_LEN - 2));
        world.put(&job(&name, 10));
        assert_eq!(warnings(&world, &name).len(), 0);
        world.put(&job(&name, 11));
        assert!(warnings(&world, &name)[0].contains("-10` of"));
    }
}
