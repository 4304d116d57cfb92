//! Chooses the node of a one-off task, and finds the volumes that the job may write to meanwhile. A one-off task is
//! not stored and reserves no capacity.

use std::collections::BTreeSet;

use proto::error::Error;
use proto::ids::NodeId;
use proto::model::{Group, Volume};

use super::colocation::unfinished;
use super::filter::cache::FeasibilityCache;
use super::filter::constraints::Constraints;
use crate::state::volumes::Access;
use crate::state::{JobRecord, State};

/// Where a one-off task runs, and what runs beside it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OneOffPlacement {
    pub node: NodeId,
    /// The slot whose index and kept volumes the task receives.
    pub index: u32,
    /// Whether the group runs or can start at any moment.
    pub is_active: bool,
    /// The group's volumes that an active group of the job writes to.
    pub busy_volumes: Vec<String>,
    /// Whether the slot has kept anonymous volumes.
    pub has_kept_volumes: bool,
}

/// Places a one-off task of `group`, whose specification is `spec`. `index` and `node` are the user's choices.
///
/// # Errors
/// `invalid` if the volumes could be on several nodes. `refused` if no node is suitable, or if the node with the
/// volumes is down.
pub fn place_one_off(
    state: &State,
    record: &JobRecord,
    (group, spec): (&str, &Group),
    (index, node): (Option<u32>, Option<NodeId>),
) -> Result<OneOffPlacement, Error> {
    let name = format!("{}/{group}", record.key);
    let borrowed = match state.volume_access(record, group, spec, index.unwrap_or(0)) {
        Access::Anywhere => None,
        Access::On(node) => Some(vec![(None, node)]),
        Access::Wait(reason) | Access::Stop(reason) => {
            return Err(Error::refused(format!("cannot run a task of {name}: {reason}")));
        }
    };
    let (mut slots, has_data) = match borrowed.unwrap_or_else(|| data_slots(record, group, spec)) {
        slots if slots.is_empty() => (other_slots(state, record, group, spec), spec.has_local_data()),
        slots => (slots, true),
    };
    let names = |slots: &[Slot]| {
        let nodes: BTreeSet<_> = slots.iter().map(|(_, node)| state.node_name(*node)).collect();
        Vec::from_iter(nodes)
    };
    let suitable = names(&slots).join(", ");
    slots.retain(|(slot, at)| node.is_none_or(|it| it == *at) && slot.zip(index).is_none_or(|(a, b)| a == b));
    let Some(&(slot, node)) = slots.first() else {
        let hint = match suitable.is_empty() {
            true => "a node must be up, meet the group's constraints and allow its volumes".to_owned(),
            false => format!("omit the slot and `--node`, or choose one of these nodes: {suitable}"),
        };
        return Err(Error::refused(format!("no node can run this task of {name}")).hint(hint));
    };
    if has_data && slots.iter().any(|(_, other)| *other != node) {
        let message = format!("the volumes of {name} differ between nodes: {}", names(&slots).join(", "));
        return Err(Error::invalid(message).hint("choose one with `--node NAME`"));
    }
    if !state.nodes.is_up(node) {
        let node = state.node_name(node);
        let error = Error::refused(format!("node {node}, which has the volumes of {name}, is down"));
        return Err(error.hint(format!("run `minijob node status {node}`")));
    }
    let index = slot.or(index).unwrap_or(0);
    let is_busy =
        |volume: &Volume| active_groups(state, record).any(|(_, other)| other.writes_to(&volume.source));
    let busy = spec.volumes.iter().filter(|(_, volume)| is_busy(volume));
    Ok(OneOffPlacement {
        node,
        index,
        is_active: active_groups(state, record).any(|(name, _)| name == group),
        busy_volumes: busy.map(|(name, _)| name.clone()).collect(),
        has_kept_volumes: spec.kind.is_per_node() || record.volumes.kept(group, index).next().is_some(),
    })
}

/// Returns the groups that run or can start without a user's command.
pub fn active_groups<'s>(
    state: &'s State,
    record: &'s JobRecord,
) -> impl Iterator<Item = (&'s str, &'s Group)> {
    let job = &record.current().job;
    let may_start = move |name: &str, spec: &Group| {
        !record.stopped && (job.schedule.is_some() || (!job.has_runs() && unfinished(record, name, spec) > 0))
    };
    let desired = job.groups.iter().map(|(name, spec)| (name.as_str(), &**spec));
    let running = state.live_allocs(record).filter_map(|alloc| Some((&*alloc.group, record.spec_of(alloc)?)));
    desired.filter(move |(name, spec)| may_start(name, spec)).chain(running)
}

/// A node, and the group's slot on it if there is one.
type Slot = (Option<u32>, NodeId);

/// Returns the nodes that are known to have the group's volumes, because it or another group has run there.
fn data_slots(record: &JobRecord, group: &str, spec: &Group) -> Vec<Slot> {
    let bound = || record.volumes.iter().filter(|(name, slot, _)| record.bound_node(name, *slot).is_some());
    let mut slots: Vec<Slot> = bound().filter(|it| it.0 == group).map(|it| (Some(it.1), it.2)).collect();
    if let Some(own) = record.group(group).filter(|_| spec.data_volumes().next().is_some()) {
        slots.extend(own.node_slots.iter().map(|(node, slot)| (Some(slot), node)));
    }
    let shares_data = |name: &str| {
        let mut theirs = record.spec(name).into_iter().flat_map(|it| it.data_volumes());
        theirs.any(|theirs| spec.volumes.values().any(|own| own.source.overlaps(&theirs.source)))
    };
    if slots.is_empty() {
        slots.extend(bound().filter(|it| shares_data(it.0)).map(|it| (None, it.2)));
    }
    slots
}

/// Returns the suitable nodes that are up, best first: those that run the group already have its image.
fn other_slots(state: &State, record: &JobRecord, group: &str, spec: &Group) -> Vec<Slot> {
    // The networks of a colocated job exist only on its node.
    let is_colocated = record.current().job.colocate && !spec.kind.is_per_node();
    if let Some(node) = record.node.filter(|node| is_colocated && state.nodes.is_up(*node)) {
        return vec![(None, node)];
    }
    let cache = &mut FeasibilityCache::default();
    let rules = Constraints::new(state, &record.key.namespace, spec, std::iter::empty(), cache);
    let is_suitable = |(_, node): &Slot| state.nodes.is_up(*node) && rules.allows(state, *node);
    let live = state.live_allocs(record);
    let own = live.filter(|alloc| *alloc.group == *group).map(|alloc| (Some(alloc.index), alloc.node));
    let mut others: Vec<_> = state.nodes.iter().collect();
    others.sort_by_key(|(_, node)| (node.start_blocker(spec).is_some(), !node.is_schedulable()));
    own.chain(others.into_iter().map(|(id, _)| (None, *id))).filter(is_suitable).collect()
}

#[cfg(test)]
mod tests {
    use proto::error::Kind;
    use proto::ids::JobKey;
    use proto::model::{Job, Mount, Volume, VolumeSource};

    use super::*;
    use crate::state::Kind as Command;
    use crate::testing::{World, job};

    /// Returns a job whose groups `db` and `backup` write to the same volume. `backup` has a count of 0.
    fn shop(count: u32) -> Job {
        let mut job = job("db", count);
        let db = job.groups.get_mut("db").expect("the group exists");
        db.volumes.insert("data".into(), Volume::new(VolumeSource::Docker("pg".into())));
        let mount =
            Mount { volume: "data".into(), to: "/data".into(), read_only: false, options: Vec::new() };
        db.tasks.values_mut().for_each(|task| task.mounts.push(mount.clone()));
        db.placement.distinct = Some("node.name".into());
        let backup = Group { count: 0, ..*db.clone() };
        job.groups.insert("backup".into(), backup.into());
        job
    }

    fn place(world: &World, group: &str, node: Option<NodeId>) -> Result<OneOffPlacement, Error> {
        let record = world.state.jobs.get(&JobKey::new("default", "db")).expect("the job exists");
        place_one_off(&world.state, record, (group, &record.current().job.groups[group]), (None, node))
    }

    #[test]
    fn task_follows_the_volume_that_another_group_writes() {
        let mut world = World::new(3);
        world.put(shop(1));
        world.settle_healthy();
        let node = world.alloc(world.live("db")[0]).node;
        let backup = place(&world, "backup", None).expect("it is placed");
        assert_eq!((backup.node, backup.is_active, backup.busy_volumes), (node, false, vec!["data".into()]));
        assert!(place(&world, "db", None).expect("it is placed").is_active);
        let other = (0..3).map(|number| world.node(number)).find(|other| *other != node);
        assert_eq!(place(&world, "backup", other).map_err(|error| error.kind), Err(Kind::Refused));

        world.apply(Command::StopJob { key: JobKey::new("default", "db"), purge: false });
        assert!(place(&world, "db", None).expect("it is placed").is_active, "it is still stopping");
        world.settle_healthy();
        let db = place(&world, "db", None).expect("it is placed");
        assert_eq!((db.node, db.is_active, db.busy_volumes), (node, false, Vec::new()));
        world.lose(node);
        assert!(place(&world, "db", None).expect_err("the node is down").message.contains("is down"));
    }

    #[test]
    fn volumes_on_several_nodes_need_a_choice() {
        let mut world = World::new(2);
        world.put(shop(2));
        for _ in ["before the first start", "after it"] {
            assert_eq!(place(&world, "db", None).map_err(|error| error.kind), Err(Kind::Invalid));
            assert_eq!(place(&world, "db", Some(world.node(1))).map(|it| it.node), Ok(world.node(1)));
            world.settle_healthy();
        }
    }
}
