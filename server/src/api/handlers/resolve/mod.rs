//! Resolves a name or an id prefix to a job, allocation or node, and suggests a similar name if nothing
//! matches.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::api::Capability;
use proto::error::Error;
use proto::ids::{AllocId, JobKey, JobVersion, NodeId};
use proto::model::{Desired, StopReason, TaskPhase};
use server_core::state::{Alloc, JobRecord, NodeRecord, Role, State, VersionRecord};

use super::Caller;

/// Maximum number of candidates listed for an ambiguous name.
const CANDIDATES: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Job(JobKey),
    /// A slot, given as `job.group.index`, or as `job.index`.
    Slot(JobKey, String, u32),
    /// An allocation, given by ID or ID prefix.
    Alloc(AllocId),
}

/// Returns the job with the given key.
///
/// # Errors
/// As for [`no_job`].
pub fn job<'s>(state: &'s State, caller: &Caller, key: &JobKey) -> Result<&'s Arc<JobRecord>, Error> {
    state.jobs.get(key).filter(|_| caller.can_see(key)).ok_or_else(|| no_job(state, caller, key))
}

/// Returns the requested version of a job. Defaults to the current version.
///
/// # Errors
/// `not_found`, with the retained versions.
pub fn version(record: &JobRecord, requested: Option<JobVersion>) -> Result<&Arc<VersionRecord>, Error> {
    let Some(requested) = requested else { return Ok(record.current()) };
    record.version(requested).ok_or_else(|| {
        let retained: Vec<String> = record.versions.iter().map(|kept| kept.version.to_string()).collect();
        let (key, retained) = (&record.key, retained.join(", "));
        let message = format!("version {requested} of job `{key}` not found; available versions: {retained}");
        let hint = format!("run `minijob history {key}` to see what each version changed");
        Error::not_found(message).hint(hint)
    })
}

/// Returns `forbidden` for a job outside the caller's scope, whether or not it exists. Otherwise returns
/// `not_found`, with a similar job or another namespace that has a job of this name as the hint.
#[must_use]
pub fn no_job(state: &State, caller: &Caller, key: &JobKey) -> Error {
    if let Err(refusal) = caller.require_job(Capability::Read, key) {
        return refusal;
    }
    let error = Error::not_found(format!("job `{key}` not found"));
    let visible = || state.jobs.iter().map(|(known, _)| known).filter(|known| caller.can_see(known));
    if let Some(other) = visible().find(|known| known.name == key.name) {
        return error.hint(format!("namespace `{}` has a job `{}`", other.namespace, other.name));
    }
    let names = visible().filter(|known| known.namespace == key.namespace).map(|known| known.name.as_str());
    error.hint(suggestion(&key.name, names, "`minijob status` lists all jobs"))
}

/// Returns the error for a name that selects none of the `available` tasks, groups or services of `owner`.
pub(super) fn no_choice(owner: &str, noun: &str, requested: &str, available: &[&str]) -> Error {
    let error = match requested {
        "" => Error::invalid(format!("{owner} has several {noun}s: name one")),
        _ => Error::not_found(format!("{owner} has no {noun} `{requested}`")),
    };
    error.hint(format!("available {noun}s: {}", available.join(", ")))
}

/// Returns a hint that suggests the [`nearest`] name, or else `fallback`.
pub(super) fn suggestion<'n>(text: &str, names: impl Iterator<Item = &'n str>, fallback: &str) -> String {
    nearest(text, names).map_or_else(|| fallback.to_owned(), proto::names::did_you_mean)
}

/// Returns the name that is most similar to `text`, if any is similar enough. The first name wins a tie.
pub fn nearest<'n>(text: &str, names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let max = (text.chars().count() / 3).max(1);
    let scored = names.map(|name| (strsim::osa_distance(text, name), name));
    let similar = scored.filter(|(distance, _)| *distance <= max);
    similar.min_by_key(|(distance, _)| *distance).map(|(_, name)| name)
}

/// Resolves `text` as an allocation ID, `job.group.index`, a job name, or an ID prefix, in that order.
///
/// # Errors
/// `invalid` if `text` is empty or an ambiguous prefix, with the candidates as details. `not_found` if
/// nothing matches.
pub fn target(state: &State, caller: &Caller, namespace: &str, text: &str) -> Result<Target, Error> {
    let target = find_target(state, caller, namespace, text)?;

    // The CLI sends `default` unless its user has selected a namespace, and an ID must work then.
    if let Target::Alloc(id) = &target
        && let Some(alloc) = state.allocs.get(*id)
        && !["", proto::model::DEFAULT_NAMESPACE, &alloc.job.namespace].contains(&namespace)
    {
        let error = Error::not_found(format!("namespace `{namespace}` has no allocation `{text}`"));
        return Err(error.hint(format!("it belongs to namespace `{}`", alloc.job.namespace)));
    }
    Ok(target)
}

fn find_target(state: &State, caller: &Caller, namespace: &str, text: &str) -> Result<Target, Error> {
    // An allocation ID needs no namespace, so one outside the caller's scope is not refused yet.
    let namespace = caller.namespace(namespace).unwrap_or_else(|_| namespace.to_owned());
    if text.is_empty() {
        let error = Error::invalid("no job or allocation was specified");
        return Err(error.hint("specify a job, an allocation name such as `web.0`, or an allocation ID"));
    }
    let known = text.parse().ok().and_then(|id: AllocId| state.allocs.get(id));
    if let Some(alloc) = known.filter(|alloc| caller.can_see(&alloc.job)) {
        return Ok(Target::Alloc(alloc.id));
    }
    if let Some(slot) = slot(state, caller, &namespace, text) {
        return slot;
    }
    let key = JobKey::new(namespace, text);
    if state.jobs.get(&key).is_some() && caller.can_see(&key) {
        return Ok(Target::Job(key));
    }
    by_prefix(state, caller, &key)
}

/// Like [`target`], but returns the job, and the group and index if the text selects a single slot.
pub(super) fn slots(
    state: &State,
    caller: &Caller,
    namespace: &str,
    text: &str,
) -> Result<(JobKey, Option<String>, Option<u32>), Error> {
    Ok(match target(state, caller, namespace, text)? {
        Target::Job(key) => (key, None, None),
        Target::Slot(key, group, index) => (key, Some(group), Some(index)),
        Target::Alloc(id) => {
            let alloc = state.allocs.get(id).ok_or_else(|| no_alloc(text))?;
            (alloc.job.as_ref().clone(), Some(alloc.group.to_string()), Some(alloc.index))
        }
    })
}

/// Resolves a node by name, ID or unique ID prefix. If several nodes have had the name, returns the most
/// recently registered one.
///
/// # Errors
/// `invalid` if `text` is empty or an ambiguous prefix, with the candidates as details. `not_found` with the
/// closest name if nothing matches.
pub fn node<'s>(state: &'s State, text: &str) -> Result<&'s NodeRecord, Error> {
    if text.is_empty() {
        return Err(Error::invalid("no node was specified").hint("`minijob node status` lists all nodes"));
    }
    if let Some(node) = exact_node(state, text)? {
        return Ok(node);
    }
    let nodes = || state.nodes.values().map(|node| node.as_ref());
    let prefix = text.to_ascii_lowercase();
    let found: Vec<&NodeRecord> =
        nodes().filter(|node| node.identity.id.to_string().starts_with(&prefix)).collect();
    match found.as_slice() {
        [one] => Ok(one),
        [] => {
            let names = nodes().map(|node| node.identity.name.as_str());
            let hint = suggestion(text, names, "`minijob node status` lists all nodes");
            Err(Error::not_found(format!("node `{text}` not found")).hint(hint))
        }
        several => {
            let line = |node: &&NodeRecord| format!("{} {}", node.identity.id, node.identity.name);
            let message = format!("{} nodes have an id that begins with `{prefix}`", several.len());
            let lines = several.iter().take(CANDIDATES).map(line).collect();
            Err(Error::invalid(message).details(lines))
        }
    }
}

/// Returns the ID and the name of a node, or of all nodes if `text` is empty.
///
/// # Errors
/// See [`node`].
pub fn node_or_all(state: &State, text: &str) -> Result<Vec<(proto::ids::NodeId, String)>, Error> {
    let describe = |node: &NodeRecord| (node.identity.id, node.identity.name.clone());
    Ok(match text {
        "" => state.nodes.values().map(|node| describe(node)).collect(),
        _ => vec![describe(node(state, text)?)],
    })
}

/// Returns the most recently registered node with this name, or the node with this complete ID.
///
/// # Errors
/// See [`check_unambiguous`].
pub(super) fn exact_node<'s>(state: &'s State, text: &str) -> Result<Option<&'s NodeRecord>, Error> {
    check_unambiguous(text, state.nodes.iter().map(|(id, node)| (id.0, node.identity.name.as_str())))?;
    let named = state.nodes.named(text).max_by_key(|node| node.registered_at);
    Ok(named.or_else(|| state.nodes.get(&text.parse::<NodeId>().ok()?)).map(|node| &**node))
}

/// Checks `text` against the IDs and names of `members`.
///
/// # Errors
/// `invalid` if it is the name of one member and spells the ID of another.
pub(super) fn check_unambiguous<'m>(
    text: &str,
    members: impl Iterator<Item = (u64, &'m str)>,
) -> Result<(), Error> {
    let (named, spelled): (Vec<_>, Vec<_>) = members
        .filter(|(id, name)| *name == text || proto::ids::spells_id(text, *id))
        .partition(|(_, name)| *name == text);
    let (Some((id, _)), Some((other_id, other_name))) = (named.first(), spelled.first()) else {
        return Ok(());
    };
    let (id, other_id) = (NodeId(*id), NodeId(*other_id));
    let message =
        format!("`{text}` is the name of {id}, and also matches the ID of {other_name} ({other_id})");
    Err(Error::invalid(message).hint(format!("specify `{id}` or `{other_name}` instead")))
}

/// Resolves `text` to a single allocation. A slot resolves to its occupant, or else its most recent one. A job
/// must have exactly one allocation, not counting replacements.
///
/// # Errors
/// As for [`target`], or `invalid` with the candidates if a job has several allocations.
pub fn one_alloc<'s>(
    state: &'s State,
    caller: &Caller,
    namespace: &str,
    text: &str,
) -> Result<&'s Alloc, Error> {
    match target(state, caller, namespace, text)? {
        Target::Alloc(id) => state.allocs.get(id).ok_or_else(|| no_alloc(text)),
        Target::Slot(key, group, index) => {
            let of_slot = |alloc: &&Alloc| *alloc.group == *group && alloc.index == index;
            let all = state.allocs_of(&key).filter(of_slot);
            all.max_by_key(|alloc| (has_occupied_slot(alloc), alloc.is_active(), alloc.id))
                .ok_or_else(|| no_alloc(text))
        }
        Target::Job(key) => only_one(state, &key),
    }
}

/// Like [`one_alloc`], but for a job considers only allocations with running tasks, or else non-terminal
/// allocations.
///
/// # Errors
/// As for [`target`], `invalid` with the candidates if several allocations of the job are running, or
/// `refused` if none is.
pub fn running_alloc<'s>(
    state: &'s State,
    caller: &Caller,
    namespace: &str,
    text: &str,
) -> Result<&'s Alloc, Error> {
    let Target::Job(key) = target(state, caller, namespace, text)? else {
        return one_alloc(state, caller, namespace, text);
    };
    let runs = |alloc: &&Alloc| {
        alloc.tasks.iter().any(|task| matches!(task.phase, TaskPhase::Running | TaskPhase::Stopping))
    };
    let live = live_allocs(state, &key);
    let running: Vec<&Alloc> = live.iter().copied().filter(runs).collect();
    match if running.is_empty() { &live } else { &running }.as_slice() {
        [one] => Ok(one),
        [] => {
            let error = Error::refused(format!("job `{key}` has no running allocations"));
            Err(error.hint(format!("run `minijob status {key}` to see why")))
        }
        several => Err(ambiguous_job(state, &key, several)),
    }
}

fn ambiguous_job(state: &State, key: &JobKey, several: &[&Alloc]) -> Error {
    let message = format!("job `{key}` has {} allocations: name one", several.len());
    Error::invalid(message).details(candidates(state, several))
}

fn only_one<'s>(state: &'s State, key: &JobKey) -> Result<&'s Alloc, Error> {
    let all: Vec<&Alloc> = state.allocs_of(key).collect();
    let live = live_allocs(state, key);
    match (live.as_slice(), all.as_slice()) {
        ([one], _) | ([], [one]) => Ok(one),
        ([], []) => {
            let error = Error::not_found(format!("job `{key}` has no allocation"));
            Err(error.hint(format!("run `minijob status {key}` to see why")))
        }
        ([], several) | (several, _) => Err(ambiguous_job(state, key, several)),
    }
}

/// Returns whether an allocation is or was the occupant of its slot. This is false for a replacement, even an
/// abandoned one.
pub fn has_occupied_slot(alloc: &Alloc) -> bool {
    match alloc.role {
        Role::Occupant => true,
        Role::Replacement(_) => false,
        Role::Leaving => matches!(alloc.desired, Desired::Stop(reason) if reason != StopReason::Abandoned),
    }
}

/// Returns the non-terminal allocations of a job that are not on hold. Of a slot with an occupant, returns only
/// the occupant. A lost allocation is omitted once its slot has another.
fn live_allocs<'s>(state: &'s State, key: &JobKey) -> Vec<&'s Alloc> {
    let mut live: Vec<&Alloc> =
        state.allocs_of(key).filter(|one| !one.is_terminal() && !one.is_held()).collect();
    let slot = |alloc: &'s Alloc| (&*alloc.group, alloc.index);

    let reachable: BTreeSet<_> = live.iter().copied().filter(|alloc| !alloc.lost).map(slot).collect();
    live.retain(|alloc| !alloc.lost || !reachable.contains(&slot(alloc)));

    let occupied: BTreeSet<_> = live.iter().copied().filter(|alloc| alloc.is_occupant()).map(slot).collect();
    live.retain(|alloc| alloc.is_occupant() || !occupied.contains(&slot(alloc)));
    live
}

fn no_alloc(text: &str) -> Error {
    Error::not_found(format!("allocation `{text}` not found"))
}

/// Parses `job.group.index`, or `job.index` for the group that is named after the job or is its only group.
/// Returns `None` if `text` has neither form. Job and group names cannot contain dots.
fn slot(state: &State, caller: &Caller, namespace: &str, text: &str) -> Option<Result<Target, Error>> {
    let (name, index) = text.rsplit_once('.')?;
    let index = index.parse().ok()?;
    let Some((name, group)) = name.split_once('.') else {
        let key = JobKey::new(namespace, name);
        if !caller.can_see(&key) {
            return Some(Err(no_job(state, caller, &key)));
        }
        let groups = &state.jobs.get(&key)?.current().job.groups;
        let has_own_name =
            groups.contains_key(name) || state.allocs_of(&key).any(|alloc| *alloc.group == *name);
        let group = if has_own_name { name } else { groups.keys().next().filter(|_| groups.len() == 1)? };
        return Some(Ok(Target::Slot(key, group.to_owned(), index)));
    };
    if group.contains('.') {
        return None;
    }
    let key = JobKey::new(namespace, name);
    let record = match job(state, caller, &key) {
        Ok(record) => record,
        Err(error) => return Some(Err(error)),
    };
    let groups = &record.current().job.groups;
    if groups.contains_key(group) || state.allocs_of(&key).any(|alloc| *alloc.group == *group) {
        return Some(Ok(Target::Slot(key, group.to_owned(), index)));
    }
    let names: Vec<&str> = groups.keys().map(String::as_str).collect();
    let error = Error::not_found(format!("job `{key}` has no group `{group}`"));
    Some(Err(error.hint(format!("available groups: {}", names.join(", ")))))
}

fn by_prefix(state: &State, caller: &Caller, key: &JobKey) -> Result<Target, Error> {
    let prefix = key.name.to_ascii_lowercase();
    let visible = state.allocs.iter().map(|(_, alloc)| alloc).filter(|alloc| caller.can_see(&alloc.job));
    let found: Vec<&Alloc> = visible.filter(|alloc| alloc.id.to_string().starts_with(&prefix)).collect();
    match found.as_slice() {
        [one] => Ok(Target::Alloc(one.id)),
        [] if !caller.can_see(key) => Err(no_job(state, caller, key)),
        [] => {
            let message = format!("job or allocation `{}` not found", key.name);
            Err(Error { message, ..no_job(state, caller, key) })
        }
        several => {
            let message = format!("{} allocations have an id that begins with `{prefix}`", several.len());
            Err(Error::invalid(message).details(candidates(state, several)))
        }
    }
}

fn candidates(state: &State, allocs: &[&Alloc]) -> Vec<String> {
    let line = |alloc: &&Alloc| {
        let node = state.node_name(alloc.node);
        format!("{} {} on {node}", alloc.id, alloc.name())
    };
    let mut lines: Vec<String> = allocs.iter().take(CANDIDATES).map(line).collect();
    if allocs.len() > CANDIDATES {
        lines.push(format!("and {} more", allocs.len() - CANDIDATES));
    }
    lines
}

#[cfg(test)]
mod tests;
