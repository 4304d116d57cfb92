//! Lists, shows and starts the runs of periodic and parameterized jobs.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{JobKey, RequestId};
use proto::model::{Run, RunStatus};
use proto::view::{RunList, RunView, StartedRun};
use server_core::health::RescheduleInfo;
use server_core::state::{JobRecord, Kind, Outcome, RUNS_KEPT};

use super::versions::resolve_key;
use super::{Caller, Capability, Wait, resolve};
use crate::cluster::Cluster;

/// Lists the kept runs of a job, newest first.
///
/// # Errors
/// `forbidden`, `not_found`, or `invalid` if the job has never had a schedule or parameters.
pub fn list_runs(
    cluster: &Cluster,
    caller: &Caller,
    key: &JobKey,
    limit: Option<u32>,
) -> Result<RunList, Error> {
    caller.require(Capability::Read)?;
    let state = cluster.snapshot();
    let record = resolve::job(&state, caller, &resolve_key(caller, key)?)?;
    require_runs(record)?;
    let mut items: Vec<Run> = record.runs.iter().map(|run| Run::clone(run)).collect();
    items.sort_unstable_by_key(|run| Reverse(run.id));
    items.truncate(limit.map_or(usize::MAX, |limit| limit as usize));
    Ok(RunList { items, next: None, revision: state.revision, warnings: Vec::new() })
}

/// Returns one run of a job.
///
/// # Errors
/// As for [`list_runs`], or `not_found` if the run is not kept.
pub async fn get_run(
    cluster: &Cluster,
    caller: &Caller,
    key: &JobKey,
    id: u64,
    wait: Wait,
) -> Result<RunView, Error> {
    caller.require(Capability::Read)?;
    let key = resolve_key(caller, key)?;
    let state = wait.snapshot(cluster).await;
    let record = resolve::job(&state, caller, &key)?;
    let run = find(record, id)?.clone();
    let retry_at = record.runs.open.get(&id).and_then(|open| open.retry_at);
    let is_placed = run.alloc.and_then(|id| state.allocs.get(id)).is_some_and(|alloc| alloc.is_active());
    let group = record.current().job.groups.keys().next();
    let waiting = group
        .filter(|_| run.status == RunStatus::Pending && !is_placed)
        .and_then(|group| RescheduleInfo::new(&state, record, group)?.waiting_with_advice());
    Ok(RunView { run, waiting, retry_at, revision: state.revision })
}

/// Requests a run of a job.
///
/// # Errors
/// `forbidden`, `not_found`, a rejection if the parameters are wrong or the job accepts no further run, or an error
/// of [`Cluster::write`].
pub async fn start_run(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    key: &JobKey,
    parameters: BTreeMap<String, String>,
    idempotency_key: Option<String>,
) -> Result<StartedRun, Error> {
    caller.require(Capability::Submit)?;
    let key = resolve_key(caller, key)?;
    caller.require_job(Capability::Submit, &key)?;
    let kind = Kind::StartRun { key: key.clone(), parameters, idempotency_key };
    match cluster.write(caller, request, kind).await {
        Ok(Outcome::Run { id, is_new }) => Ok(StartedRun { id, is_new }),
        Ok(other) => {
            Err(Error::new(ErrorKind::Internal, format!("unexpected outcome of a write: {other:?}")))
        }
        Err(error) if error.kind == ErrorKind::NotFound => {
            Err(resolve::job(&cluster.snapshot(), caller, &key).err().unwrap_or(error))
        }
        Err(error) => Err(error),
    }
}

/// Returns a kept run.
///
/// # Errors
/// `not_found`, or `invalid` if the job has never had a schedule or parameters.
pub(super) fn find(record: &JobRecord, id: u64) -> Result<&Run, Error> {
    require_runs(record)?;
    record.runs.get(id).map(|run| &**run).ok_or_else(|| {
        let key = &record.key;
        let message = match (1..=record.runs.last_id).contains(&id) {
            true => {
                format!("run {id} of job `{key}` is older than the last {RUNS_KEPT} runs, which are kept")
            }
            false => format!("job `{key}` has no run {id}"),
        };
        Error::new(ErrorKind::NotFound, message).hint(format!("`minijob runs {key}` lists the runs"))
    })
}

fn require_runs(record: &JobRecord) -> Result<(), Error> {
    if record.current().job.has_runs() || record.runs.last_id > 0 {
        return Ok(());
    }
    let key = &record.key;
    let message = format!("job `{key}` has no runs, because it has neither `schedule` nor `parameters`");
    Err(Error::new(ErrorKind::Invalid, message).hint(format!("`minijob status {key}` shows its allocations")))
}
