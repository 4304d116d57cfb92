//! Resolves the target of `exec --new`, and describes the one-off task for its agent.

use std::collections::BTreeMap;

use proto::api::cluster::ReportOneOffs;
use proto::error::Error;
use proto::ids::JobKey;
use proto::model::{Group, Lifecycle};
use proto::wire::v1;
use server_core::scheduler::{active_groups, place_one_off};
use server_core::state::{JobRecord, State};

use super::{Call, Caller, Handler, TaskQuery, resolve};
use crate::sessions::ExecChannels;

/// Audits the request, and asks the agent to start the task.
pub(super) async fn start(
    Call { context, cluster, caller, .. }: Call<'_>,
    query: &TaskQuery,
    command: v1::ExecCommand,
    options: v1::OneOffOptions,
) -> Result<ExecChannels, Error> {
    let state = cluster.snapshot();
    let (record, group, index) = find_group(&state, caller, query, &options.group)?;
    let (current, name) = (record.current(), format!("{}/{group}", record.key));
    let spec = &current.job.groups[&group];
    let task = choose("task", &query.task, &name, &spec.tasks, |task| task.lifecycle == Lifecycle::Main)?;
    let node = (!options.node.is_empty()).then(|| resolve::node(&state, &options.node)).transpose()?;
    let placed = place_one_off(&state, record, (&group, spec), (index, node.map(|it| it.identity.id)))?;
    if !options.confirmed {
        check_fences(&state, record, (&group, spec), options.writable)?;
    }
    let writable = if options.writable { " with writable volumes" } else { "" };
    let argv: Vec<&String> = options.entrypoint.iter().chain(&command.argv).collect();
    let node = state.node_name(placed.node);
    cluster.audit(caller, "exec", format!("{name} one-off task {task} on {node}{writable} {argv:?}")).await?;

    let hub = &context.hub;
    let assignment = hub.one_off_assignment(&state, current, (&group, &task), (placed.index, placed.node));
    let alloc_id = assignment.alloc_id;
    let one_off = v1::OneOffTask {
        assignment: Some(assignment),
        options: Some(options),
        is_active: placed.is_active,
        busy_volumes: placed.busy_volumes,
        has_kept_volumes: placed.has_kept_volumes,
        prepare_only: false,
        follows_step: false,
    };
    let request = v1::OpenExec {
        alloc_id,
        task,
        command: Some(command),
        one_off: Some(one_off),
        requester: Some(caller.requester()),
        ..v1::OpenExec::default()
    };
    hub.open_one_off(placed.node, &record.key, request).await
}

impl Handler for ReportOneOffs {
    async fn handle(self, Call { context, .. }: Call<'_>) -> Result<(), Error> {
        let running = self.entries.into_iter().map(|task| (task.node, JobKey::new(task.namespace, task.job)));
        context.hub.confirm_one_offs(running.collect());
        Ok(())
    }
}

/// Returns the job, a group of its current version, and the slot if the query names one.
fn find_group<'s>(
    state: &'s State,
    caller: &Caller,
    query: &TaskQuery,
    group: &str,
) -> Result<(&'s JobRecord, String, Option<u32>), Error> {
    let (key, named, index) = resolve::slots(state, caller, &query.namespace, &query.alloc)?;
    let group = named.as_deref().unwrap_or(group);
    let record = resolve::job(state, caller, &key)?;
    let group = choose("group", group, &key.to_string(), &record.current().job.groups, |it| it.count > 0)?;
    Ok((record, group, index))
}

/// Returns `requested` if it exists. If it is empty, returns the only entry, or the only one that `is_default`.
pub(super) fn choose<T>(
    noun: &str,
    requested: &str,
    owner: &str,
    all: &BTreeMap<String, T>,
    is_default: impl Fn(&T) -> bool,
) -> Result<String, Error> {
    let matches = |(name, entry): &(&String, &T)| match requested {
        "" => all.len() == 1 || is_default(entry),
        requested => *name == requested,
    };
    if let [(name, _)] = all.iter().filter(matches).collect::<Vec<_>>().as_slice() {
        return Ok((*name).clone());
    }
    let names: Vec<&str> = all.keys().map(String::as_str).collect();
    Err(resolve::no_choice(&format!("`{owner}`"), noun, requested, &names))
}

/// Fails with `conflict` if the task would be a second copy of a fenced group, or would write to its volumes.
fn check_fences(
    state: &State,
    record: &JobRecord,
    (group, spec): (&str, &Group),
    is_writable: bool,
) -> Result<(), Error> {
    let writes_to_same = |other: &Group| spec.exclusive_volumes().any(|it| other.writes_to(&it.source));
    let mut fenced = active_groups(state, record).filter(|(_, other)| other.has_fence());
    let found = fenced.find(|(name, other)| *name == group || (is_writable && writes_to_same(other)));
    let Some((name, _)) = found else { return Ok(()) };
    let key = &record.key;
    let message =
        format!("{key}/{name} is fenced so that it never runs twice, and the task would run beside it");
    let hint = format!("pass `--yes` to confirm, or first run `minijob stop --wait {key}`");
    Err(Error::conflict(message).hint(hint))
}
