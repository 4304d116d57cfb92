//! Lists the volumes, and changes which data a slot starts on. No handler here copies or deletes data.

use std::collections::{BTreeMap, BTreeSet};
use std::slice::from_ref;
use std::time::Duration;

use futures::future::try_join_all;
use proto::api::Capability;
use proto::api::jobs::{AcceptVolume, ListVolumes, MoveVolume, ReleaseVolume};
use proto::error::Error;
use proto::ids::{JobKey, NodeId, random_request_id};
use proto::model::{DataContent, Job, Volume};
use proto::names::alloc_name;
use proto::view::{VolumeList, WriteResult};
use proto::volumes::Operation;
use server_core::scheduler::DataSearch;
use server_core::state::volumes::{BoundVolume, Slot};
use server_core::state::{JobRecord, Kind, State};

use super::jobs::with_placement;
use super::{Call, Handler, resolve, transfers};
use crate::api::views;
use crate::volumes::Agents;

/// How long a list waits for the sizes. An agent replies within two seconds.
const SIZE_TIMEOUT: Duration = Duration::from_secs(3);

/// Lists volume bindings by job and slot. An empty namespace means all that the caller may access.
impl Handler for ListVolumes {
    async fn handle(self, Call { context, cluster, caller, .. }: Call<'_>) -> Result<VolumeList, Error> {
        let state = cluster.snapshot();
        let mut list = views::volume_list(&state, caller.listed(&self.namespace)?);
        if !self.sizes {
            return Ok(list);
        }

        let listed: BTreeSet<_> = list.items.iter().map(|item| (item.node, item.namespace.clone())).collect();
        let places = volumes_by_place(&state).into_iter().filter(|(place, _)| listed.contains(place));
        // A node that fails or is slow only lacks its sizes in the list.
        let requests = places.map(|((node, namespace), volumes)| async move {
            let agents = transfers::agents(context, caller, &namespace).ok()?;
            let sizes = measure(&agents, node, &volumes).await?;
            Some(((node, namespace), sizes))
        });
        let sizes: BTreeMap<_, _> = futures::future::join_all(requests).await.into_iter().flatten().collect();

        for item in &mut list.items {
            item.sizes = sizes.get(&(item.node, item.namespace.clone())).cloned().unwrap_or_default();
            item.sizes.retain(|name, _| item.volumes.contains(name));
        }
        Ok(list)
    }
}

/// Returns the sizes that the agent knows, by the name of the volume.
async fn measure(agents: &Agents, node: NodeId, volumes: &[Volume]) -> Option<BTreeMap<String, u64>> {
    let request = agents.ask::<Vec<Option<u64>>>(node, volumes, Operation::Measure);
    let sizes = tokio::time::timeout(SIZE_TIMEOUT, request).await.ok()?.ok()?;

    let known =
        volumes.iter().zip(sizes).filter_map(|(volume, size)| Some((volume.source.name().to_owned(), size?)));
    Some(known.collect())
}

/// Returns the volumes on the nodes that are up, by node and namespace.
fn volumes_by_place(state: &State) -> BTreeMap<(NodeId, String), Vec<Volume>> {
    let mut places = BTreeMap::<_, Vec<_>>::new();
    for (key, record) in state.jobs.iter() {
        for bound in state.bound_volumes(record) {
            places.entry((bound.node, key.namespace.clone())).or_default().push(bound.volume);
        }
    }
    for (_, node, unbound) in state.volumes.all_unbound().filter(|(.., copy)| copy.tag.is_none()) {
        places.entry((node, unbound.job.namespace.clone())).or_default().push(unbound.volume.clone());
    }
    places.retain(|(node, _), _| state.nodes.is_up(*node));
    places
}

/// Drops the volume bindings of a job or one of its allocations, so that waiting slots can be placed on any
/// node without their data. Running allocations keep their bindings, and
/// no data is deleted.
///
/// # Errors
/// `refused` if all bindings are in use, or if several slots would give up data on nodes that are up.
impl Handler for ReleaseVolume {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        rebind(call, &self.namespace, &self.target, None).await
    }
}

/// Binds the slots of a job, or of one allocation, to the node to which an operator has moved their data. No
/// data is copied.
///
/// # Errors
/// As for [`ReleaseVolume`], or `not_found` for an unknown node.
impl Handler for MoveVolume {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        rebind(call, &self.namespace, &self.target, Some(&self.node)).await
    }
}

/// Binds the empty slots that `text` names to `node`. Without a node, it releases their bindings.
async fn rebind(
    call: Call<'_>,
    namespace: &str,
    text: &str,
    node: Option<&str>,
) -> Result<WriteResult, Error> {
    let Call { cluster, caller, .. } = call;
    let (key, group, index) = resolve::slots(&cluster.snapshot(), caller, namespace, text)?;
    let to = match node {
        Some(node) => Some(resolve::node(&cluster.snapshot(), node)?.identity.id),
        None => None,
    };
    call.caller.require_job(Capability::Submit, &key)?;

    let state = cluster.snapshot();
    let record = resolve::job(&state, caller, &key)?;
    let mut moved = state.bound_volumes(record);
    moved.retain(|bound| {
        let (own_group, own_index) = &bound.slot;
        let is_selected = group.as_ref().is_none_or(|group| group == own_group)
            && index.is_none_or(|index| index == *own_index);
        is_selected && Some(bound.node) != to && record.occupant_of(own_group, *own_index).is_none()
    });
    if to.is_none()
        && let Some(rejection) = state.reject_stranding_release(record, &moved)
    {
        return Err(rejection.into());
    }

    let target = if moved.is_empty() { None } else { to };
    if let Some(node) = target {
        check_copied(call, record, &moved, node).await?;
    }

    let kind = Kind::RebindVolume { key: key.clone(), group, index, to };
    let mut result = call.write_job(&key, kind).await?;
    if let Some(node) = target {
        result.warnings.extend(old_copy_warnings(&state, &moved, node));

        let volumes: Vec<Volume> = moved.into_iter().map(|bound| bound.volume).collect();
        accept(call, &key, node, &volumes).await?;
    }
    Ok(with_placement(cluster, &key, result).await)
}

/// Returns a warning for each volume of which `node` has a listed old copy.
fn old_copy_warnings(state: &State, moved: &[BoundVolume], node: NodeId) -> Vec<String> {
    let mut warnings = Vec::new();
    for bound in moved {
        let name = bound.volume.source.name();
        if state.volumes.unbound(name, node).is_some() {
            let target = state.node_name(node);
            let source = state.node_name(bound.node);
            warnings.push(format!(
                "{name} on {target} was an old copy; unless you have updated it, the later writes are only on {source}"
            ));
        }
    }
    warnings
}

/// Fails unless `node` has data in the volumes, and that data belongs to no other slot of their groups.
async fn check_copied(
    call: Call<'_>,
    record: &JobRecord,
    moved: &[BoundVolume],
    node: NodeId,
) -> Result<(), Error> {
    let key = &record.key;
    let agents = transfers::agents(call.context, call.caller, &key.namespace)?;
    let name = agents.name(node);

    for BoundVolume { slot: (group, index), .. } in moved {
        let is_exclusive = !record.current().job.colocate
            && record.spec(group).is_some_and(|spec| spec.needs_node_per_slot());
        let is_moved = |index: u32| moved.iter().any(|other| other.slot == (group.clone(), index));
        let mut siblings = record.volumes.iter().filter(|(other, slot, _)| other == group && slot != index);
        if is_exclusive
            && let Some((_, other, _)) = siblings.find(|(_, slot, at)| *at == node || is_moved(*slot))
        {
            let [own, other] = [*index, other].map(|index| alloc_name(&key.name, group, index));
            let message = format!("{own} and {other} would write to the same volumes on {name}");
            return Err(Error::refused(message).hint("name one allocation, and a node that has no other"));
        }
    }

    let volumes: Vec<Volume> = moved.iter().map(|bound| bound.volume.clone()).collect();
    let found = agents.examine(node, &volumes).await?;
    let is_all_empty = found.iter().all(|(_, found)| !found.has_data());
    // Some volumes of a job may well be empty, but not all.
    let lacking = found.iter().find(|(_, found)| is_all_empty || found.content == DataContent::Missing);
    if let Some((volume, _)) = lacking {
        let hint = format!("copy the data there first, or give it up with `minijob volume release {key}`");
        return Err(
            Error::refused(format!("{} on {name} is missing or empty", volume.source.name())).hint(hint)
        );
    }
    Ok(())
}

/// Accepts the volumes that do not hold the expected data. Changes nothing if all do.
///
/// # Errors
/// `invalid` if slots on several nodes are affected, and `unavailable` if no node with the volumes responds.
impl Handler for AcceptVolume {
    async fn handle(self, call: Call<'_>) -> Result<Vec<String>, Error> {
        let state = call.cluster.snapshot();
        let record = transfers::find_job(&state, call.caller, &self.namespace, &self.target)?;
        let key = &*record.key;
        call.caller.require_job(Capability::Submit, key)?;
        if let Some(rejection) = record.reject_if_transferring() {
            return Err(rejection.into());
        }

        let selected = select_volumes(&state, record, &self.target)?;
        let agents = transfers::agents(call.context, call.caller, &key.namespace)?;
        let changed = find_changed(&agents, record, selected).await?;
        let Some((first, _)) = changed.first() else { return Ok(Vec::new()) };
        if let Some((other, _)) = changed.iter().find(|(other, _)| other.node != first.node) {
            let [one, other] = [first, other].map(|bound| alloc_name(&key.name, &bound.slot.0, bound.slot.1));
            let message = format!("several slots of `{key}` have lost their data");
            return Err(
                Error::invalid(message).hint(format!("accept each by its name, such as {one} and {other}"))
            );
        }

        let volumes: Vec<Volume> = changed.iter().map(|(bound, _)| bound.volume.clone()).collect();
        for (bound, _) in changed.iter().filter(|(_, content)| *content == DataContent::Missing) {
            create_missing(&agents, bound).await?;
        }
        accept(call, key, first.node, &volumes).await?;

        let describe = |(bound, content): &(BoundVolume, DataContent)| {
            let is_empty = matches!(content, DataContent::Missing | DataContent::Empty);
            let data = if is_empty { "the empty volume" } else { "the new data in" };
            format!("accepted {data} {} on {}", bound.volume.source.name(), agents.name(bound.node))
        };
        Ok(changed.iter().map(describe).collect())
    }
}

/// Returns the volumes of `target`, including those of system groups. Nodes that are down count only if all are down.
fn select_volumes(state: &State, record: &JobRecord, target: &str) -> Result<Vec<BoundVolume>, Error> {
    let mut selected = record.system_volumes();
    selected.retain(|bound| bound.belongs_to(&record.key.name, target));
    match state.volumes_of(record, target) {
        Ok(bound) => selected.extend(bound),
        Err(error) if selected.is_empty() => return Err(error),
        // A system group has volumes, but no bindings.
        Err(_) => {}
    }

    if selected.iter().any(|bound| state.nodes.is_up(bound.node)) {
        selected.retain(|bound| state.nodes.is_up(bound.node));
    }
    Ok(selected)
}

/// Returns the volumes that do not hold the expected data, with what they hold instead.
async fn find_changed(
    agents: &Agents,
    record: &JobRecord,
    mut volumes: Vec<BoundVolume>,
) -> Result<Vec<(BoundVolume, DataContent)>, Error> {
    volumes.sort_by_key(BoundVolume::location);
    volumes.dedup_by_key(|bound| bound.location());

    let mut changed = Vec::new();
    for bound in volumes {
        let Some(expected) = record.volumes.id(bound.volume.source.name(), bound.node) else { continue };
        let Some((_, found)) = agents.examine(bound.node, from_ref(&bound.volume)).await?.pop() else {
            continue;
        };
        if found.verify(expected).is_err() {
            changed.push((bound, found.content));
        }
    }
    Ok(changed)
}

/// Creates a missing volume if a start would.
async fn create_missing(agents: &Agents, bound: &BoundVolume) -> Result<(), Error> {
    let BoundVolume { volume, node, .. } = bound;
    if volume.create || (volume.is_docker() && !volume.docker.external) {
        return agents.run(*node, from_ref(volume), Operation::Create).await;
    }
    let message = format!("{} does not exist on {}", volume.source.name(), agents.name(*node));
    Err(Error::refused(message).hint("mount its disk, or create it there and repeat the command"))
}

/// Marks the volumes, and records them as the job's data.
async fn accept(call: Call<'_>, key: &JobKey, node: NodeId, volumes: &[Volume]) -> Result<(), Error> {
    let ids = transfers::agents(call.context, call.caller, &key.namespace)?.mark(node, volumes).await?;
    if ids.is_empty() {
        return Ok(());
    }

    // The request's own ID may belong to a rebinding.
    let request = random_request_id();
    Call { request, ..call }.write_job(key, Kind::AcceptData { key: key.clone(), node, ids }).await.map(drop)
}

/// Returns the nodes on which the volumes of a job's new slots already exist.
///
/// # Errors
/// `refused` if the user must choose between nodes, if a node that may have the data does not answer, or if a running
/// slot would exchange its data for an empty volume.
pub(super) async fn find_existing(call: Call<'_>, job: &Job) -> Result<Vec<(Slot, NodeId)>, Error> {
    let state = call.cluster.snapshot();
    let search = DataSearch::new(&state, job);
    if call.cluster.leader_epoch().is_some() {
        for (old, new) in search.exchanged_volumes() {
            check_exchange(call, &job.key, &old, &new).await?;
        }
    }

    let requests = search.requests();
    // A single node leaves no choice, and a follower that serves a stale plan reaches no agent.
    if requests.is_empty() || state.nodes.len() == 1 || call.cluster.leader_epoch().is_none() {
        return search.bindings(&BTreeMap::new());
    }

    let agents = &transfers::agents(call.context, call.caller, &job.key.namespace)?;
    let replies = try_join_all(requests.iter().map(|(node, volumes)| agents.examine(*node, volumes))).await;
    let replies = replies.map_err(|error| {
        let message = format!("cannot find out whether the volumes of `{}` already exist: {error}", job.key);
        Error::refused(message).hint("try again, or choose the node with `--node NAME`")
    })?;

    let mut answers = BTreeMap::new();
    for (node, reply) in requests.keys().zip(replies) {
        for (volume, found) in reply {
            answers.insert((volume.source.name().to_owned(), *node), found.content == DataContent::Files);
        }
    }
    search.bindings(&answers)
}

/// Fails unless the old volume is empty, or one of the new ones has data.
async fn check_exchange(
    call: Call<'_>,
    key: &JobKey,
    old: &BoundVolume,
    new: &[Volume],
) -> Result<(), Error> {
    let agents = transfers::agents(call.context, call.caller, &key.namespace)?;
    let before = agents.examine(old.node, from_ref(&old.volume)).await;
    let after = agents.examine(old.node, new).await;

    // An agent that does not answer proves neither.
    let is_old_empty = before.is_ok_and(|all| all.iter().all(|(_, found)| !found.has_data()));
    let has_new_data = after.is_ok_and(|all| all.iter().any(|(_, found)| found.has_data()));
    if is_old_empty || has_new_data {
        return Ok(());
    }

    let names = Vec::from_iter(new.iter().map(|volume| volume.source.name())).join(", ");
    let instead = if new.is_empty() { String::new() } else { format!(" on {names}") };
    let message = format!(
        "{} has its data in {} on {}, and would start without it{instead}",
        alloc_name(&key.name, &old.slot.0, old.slot.1),
        old.volume.source.name(),
        agents.name(old.node)
    );
    let hint = format!(
        "correct the job's volumes; to go on without that data, first run `minijob stop {key}`, or deploy a version in which that volume is `shared`"
    );
    Err(Error::refused(message).hint(hint))
}
