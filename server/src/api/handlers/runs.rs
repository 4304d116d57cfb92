//! Lists, shows and starts the runs of periodic and parameterized jobs.

use std::cmp::Reverse;

use proto::api::Capability;
use proto::api::jobs::{GetRun, ListRuns, StartRun};
use proto::error::{Error, Kind as ErrorKind};
use proto::model::{Run, RunStatus};
use proto::view::{RunList, RunView, StartedRun};
use server_core::health::RescheduleInfo;
use server_core::state::{JobRecord, Kind, Outcome, RUNS_KEPT};

use super::{Call, Handler, resolve, wait_for};

/// Lists the kept runs of a job, newest first.
///
/// # Errors
/// `invalid` if the job has never had a schedule or parameters.
impl Handler for ListRuns {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<RunList, Error> {
        let state = cluster.snapshot();
        let record = resolve::job(&state, caller, &caller.job_key(&self.namespace, &self.name)?)?;
        require_runs(record)?;
        let mut items: Vec<Run> = record.runs.iter().map(|run| Run::clone(run)).collect();
        items.sort_unstable_by_key(|run| Reverse(run.id));
        items.truncate(self.limit.map_or(usize::MAX, |limit| limit as usize));
        Ok(RunList { items, next: None, revision: state.revision, warnings: Vec::new() })
    }
}

/// Returns one run of a job.
///
/// # Errors
/// As for [`ListRuns`], or `not_found` if the run is not kept.
impl Handler for GetRun {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<RunView, Error> {
        let id = self.id.parse::<u64>();
        let id = id.map_err(|_| Error::invalid(format!("`{}` is not a run number", self.id)))?;
        let key = caller.job_key(&self.namespace, &self.name)?;
        let state = wait_for(cluster, self.revision, self.wait).await?;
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
}

/// Requests a run of a job.
///
/// # Errors
/// A rejection if the parameters are wrong or the job accepts no further run.
impl Handler for StartRun {
    async fn handle(self, Call { cluster, caller, request, .. }: Call<'_>) -> Result<StartedRun, Error> {
        let key = caller.job_key(&self.namespace, &self.name)?;
        caller.require_job(Capability::Submit, &key)?;
        let Self { parameters, idempotency_key, .. } = self;
        let kind = Kind::StartRun { key: key.clone(), parameters, idempotency_key };
        match cluster.write(caller, request, kind).await {
            Ok(Outcome::Run { id, is_new }) => Ok(StartedRun { id, is_new }),
            Ok(other) => Err(Error::internal(format!("unexpected outcome of a write: {other:?}"))),
            Err(error) if error.kind == ErrorKind::NotFound => {
                Err(resolve::job(&cluster.snapshot(), caller, &key).err().unwrap_or(error))
            }
            Err(error) => Err(error),
        }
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
        Error::not_found(message).hint(format!("`minijob runs {key}` lists the runs"))
    })
}

fn require_runs(record: &JobRecord) -> Result<(), Error> {
    if record.current().job.has_runs() || record.runs.last_id > 0 {
        return Ok(());
    }
    let key = &record.key;
    let message = format!("job `{key}` has no runs, because it has neither `schedule` nor `parameters`");
    Err(Error::invalid(message).hint(format!("`minijob status {key}` shows its allocations")))
}
