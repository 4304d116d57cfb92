//! Derives the entries of the catalog from the state.

use std::collections::{BTreeMap, BTreeSet};

use proto::catalog::{CopyEntry, CopyFault, GroupEntry, GroupKey, NodeEntry, ServiceEntry};
use proto::ids::{AllocId, NodeId};
use proto::model::{AllocState, CheckResult, Desired, Group, Network, ReplicationRole, Service, TaskPhase};

use super::OneOffs;
use super::ingress::earlier_ports;
use crate::state::{Alloc, State};

/// Returns `None` for a revoked node, because the other nodes accept tunnels from every node in the catalog.
pub(super) fn node_entry(state: &State, id: NodeId, one_offs: &OneOffs) -> Option<NodeEntry> {
    if state.credentials.revoked.contains_key(&id.0) {
        return None;
    }

    let node = state.nodes.get(&id)?;
    let placed = state.allocs_on(node).filter(|alloc| !alloc.is_terminal()).map(|alloc| &*alloc.job);
    let unknown = node.trusted_unknown_allocs().map(|unknown| &unknown.origin.job);
    let one_off = one_offs.iter().filter(|(host, _)| *host == id).map(|(_, job)| job);

    Some(NodeEntry {
        jobs: placed.chain(unknown).chain(one_off).cloned().collect(),
        is_ingress: state.ingress.settings.nodes.contains(&id),
        name: node.identity.name.clone(),
        hostname: node.identity.attributes.get("hostname").cloned().unwrap_or_default(),
        address: node.identity.address.clone(),
        tunnel_port: node.identity.tunnel_port(),
        is_up: node.is_up(),
        key: state.credentials.enrolled_agents.get(&id).and_then(|agent| agent.key),
    })
}

/// Returns a group's entry without its copies, or `None` if the group neither exists nor has an address.
pub(super) fn group_entry(state: &State, key: &GroupKey) -> Option<GroupEntry> {
    let spec = state.jobs.get(&key.job).and_then(|record| record.spec(&key.group));
    let addresses = state.addresses.of_group(key);
    if spec.is_none() && addresses.is_none() {
        return None;
    }

    let routes = spec.into_iter().flat_map(|spec| &spec.routes);
    let auth_ports = routes.filter_map(|route| route.forward_auth.as_ref()?.endpoint());
    Some(GroupEntry {
        address: addresses.map(|(address, _)| address),
        slots: addresses.map(|(_, slots)| slots.to_vec()).unwrap_or_default(),
        replicas: state.addresses.of_replicas(key),
        container_names: spec.map(container_names).unwrap_or_default(),
        networks: spec.map(private_networks).unwrap_or_default(),
        cluster_networks: spec.map(cluster_networks).unwrap_or_default(),
        service_names: spec.into_iter().flat_map(|spec| spec.service_names(&key.job, &key.group)).collect(),
        allow_from: spec.map(|spec| spec.access.allow_from.clone()).unwrap_or_default(),
        routed_ports: routed_ports(state, key),
        auth_ports: auth_ports.map(|endpoint| endpoint.port).collect(),
        ..GroupEntry::default()
    })
}

fn routed_ports(state: &State, key: &GroupKey) -> BTreeSet<String> {
    let Some(record) = state.jobs.get(&key.job) else { return BTreeSet::new() };
    let Some(spec) = record.spec(&key.group) else { return BTreeSet::new() };

    let earlier = spec.routes.iter().flat_map(|route| earlier_ports(record, &key.group, route));
    spec.routed_ports().into_iter().map(str::to_owned).chain(earlier).collect()
}

fn private_networks(group: &Group) -> BTreeSet<String> {
    let joined = group.networks.iter().filter(|(name, _)| group.access.private && group.joins(name));
    joined.map(|(_, network)| network.name.clone()).collect()
}

fn cluster_networks(group: &Group) -> BTreeMap<String, BTreeSet<String>> {
    let mut networks = BTreeMap::<_, BTreeSet<_>>::new();
    for (task, container) in group.tasks.iter().filter_map(|(name, task)| Some((name, task.container()?))) {
        for (key, endpoint) in &container.networks {
            let Some(network) = group.networks.get(key).filter(|network| network.cluster) else { continue };
            let names =
                endpoint.aliases.iter().chain(&container.aliases).chain([task]).chain(&container.hostname);
            networks
                .entry(network.name.clone())
                .or_default()
                .extend(names.map(|name| name.to_ascii_lowercase()));
        }
    }
    networks
}

fn container_names(group: &Group) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (task, container) in group.tasks.iter().filter_map(|(name, task)| Some((name, task.container()?))) {
        // Docker resolves no names on its default network.
        if container.networks.is_empty() && container.network != Network::Shared && !group.has_siblings() {
            continue;
        }
        let aliases =
            container.networks.values().flat_map(|endpoint| &endpoint.aliases).chain(&container.aliases);
        let all = aliases.chain([task]).chain(&container.name).chain(&container.hostname);
        names.extend(all.map(|name| name.to_ascii_lowercase()));
    }
    names
}

/// Returns the entry of an allocation, or `None` if it is terminal or in a batch group.
///
/// A lost allocation stays until its replacement serves, because perhaps only its agent is down. The peer links find out.
#[must_use]
pub fn copy_entry(state: &State, alloc: &Alloc) -> Option<CopyEntry> {
    let record = state.jobs.get(&alloc.job)?;
    if alloc.is_terminal() || (alloc.lost && !state.stands_in(alloc)) {
        return None;
    }
    let spec = record.spec_of(alloc).filter(|spec| !spec.kind.is_batch())?;

    let is_wanted = alloc.desired == Desired::Run && alloc.state != AllocState::Stopping && !alloc.is_held();
    // Scaling up during a blue/green deployment must not send connections to its canaries.
    let is_blue_green = || {
        let own_spec =
            record.version(alloc.version).and_then(|version| version.spec_version.get(&*alloc.group));
        record
            .versions
            .iter()
            .filter(|version| version.spec_version.get(&*alloc.group) == own_spec)
            .filter_map(|version| version.job.groups.get(&*alloc.group))
            .any(|group| spec.update.canary >= group.count)
    };
    let has_canary_tags = spec.services.iter().any(|service| !service.canary_tags.is_empty());
    let awaits_promotion = alloc.is_canary() && (is_blue_green() || has_canary_tags);

    let services = if is_wanted && !alloc.lost {
        spec.services.iter().filter_map(|service| service_entry(state, alloc, spec, service)).collect()
    } else {
        Vec::new()
    };
    Some(CopyEntry {
        node: alloc.node,
        slot: alloc.index,
        is_eligible: is_wanted && !awaits_promotion,
        fault: fault_of(alloc),
        services,
    })
}

fn fault_of(alloc: &Alloc) -> Option<CopyFault> {
    if alloc.failing_checks().next().is_some() {
        return Some(CopyFault::Checks);
    }
    alloc.fails_requests().then_some(CopyFault::Requests)
}

/// Returns whether [`copy_entry`] reads the same values from two records of an allocation.
pub(super) fn has_same_entry(old: &Alloc, new: &Alloc) -> bool {
    old.state == new.state
        && old.desired == new.desired
        && old.role == new.role
        && old.replication_role == new.replication_role
        && old.lost == new.lost
        && old.version == new.version
        && old.fails_requests() == new.fails_requests()
        && old.is_passing() == new.is_passing()
        && old.awaited_since == new.awaited_since
        && old.ports == new.ports
        && old.tasks == new.tasks
}

/// Returns the entry of a service whose task runs and has passed its checks.
fn service_entry(state: &State, alloc: &Alloc, spec: &Group, service: &Service) -> Option<ServiceEntry> {
    let task = alloc.tasks.iter().find(|task| task.name == service.task)?;
    if task.phase != TaskPhase::Running || !task.health.as_ref().is_none_or(CheckResult::last_passed) {
        return None;
    }

    let mut port = match &service.port {
        Some(wanted) => alloc.host_ports(spec).into_iter().find(|(name, _)| name == wanted)?.1,
        None => 0,
    };
    let mut address = spec.service_address(service, &state.nodes.get(&alloc.node)?.identity);
    if let Some(name) = service.port.as_ref().filter(|name| spec.is_route_only(name)) {
        // Only a virtual address leads to a port that is not published.
        let key = GroupKey { job: alloc.job.as_ref().clone(), group: alloc.group.to_string() };
        let (group_address, slots) = state.addresses.of_group(&key)?;
        address = Some(slots.get(alloc.index as usize).copied().unwrap_or(group_address).into());
        port = spec.listen_port(name, port);
    }

    let has_canary_tags = alloc.is_canary() && !service.canary_tags.is_empty();
    let tags = if has_canary_tags { &service.canary_tags } else { &service.tags };
    let role_tag = alloc.replication_role.and_then(ReplicationRole::tag);
    Some(ServiceEntry {
        name: spec.service_name(&alloc.job, &alloc.group, service),
        address,
        port,
        tags: tags.iter().cloned().chain(role_tag.map(str::to_owned)).collect(),
        meta: service.meta.clone(),
    })
}

/// Returns the allocations that a restore has removed from the state, but that still run in a group with an address.
pub(super) fn unknown_copies(state: &State) -> impl Iterator<Item = (GroupKey, AllocId, CopyEntry)> {
    let nodes = state.nodes.with_orphans().filter(|node| state.epochs.restored.is_some() && node.is_up());
    let unknown = nodes.flat_map(|node| node.trusted_unknown_allocs());
    unknown.filter(|unknown| state.allocs.get(unknown.id).is_none()).filter_map(|unknown| {
        let origin = unknown.origin;
        let node = unknown.node;
        let group = GroupKey { job: origin.job.clone(), group: origin.group.clone() };
        state.addresses.of_group(&group)?;

        // Two copies of one slot must not share its connections, because they may have different data.
        let occupant = state
            .jobs
            .get(&origin.job)
            .and_then(|record| state.occupant(record, &origin.group, origin.index));
        let is_superseded = occupant.is_some_and(|occupant| {
            occupant.is_passing()
                && state.nodes.get(&occupant.node).is_some_and(|host| !state.awaits_report(host))
        });
        let is_eligible = !is_superseded && !node.orphans_to_stop.contains(&unknown.id);

        let entry = CopyEntry {
            node: node.identity.id,
            slot: origin.index,
            is_eligible,
            fault: None,
            services: Vec::new(),
        };
        Some((group, unknown.id, entry))
    })
}
