//! Selects the logs of a periodic or parameterized job by run.

use std::ops::RangeInclusive;

use proto::api::streams::Logs;
use proto::error::Error;
use proto::ids::JobKey;
use proto::model::Run;
use server_core::state::{Alloc, JobRecord, State};

use super::select::{Selection, Source, includes, sources_of, streams_of};
use crate::api::handlers::resolve::Target;
use crate::api::handlers::runs::find;

/// The runs whose logs a request reads.
pub(super) struct RunSelector {
    job: JobKey,
    ids: RangeInclusive<u64>,
}

impl RunSelector {
    /// Returns `None` unless the target is a job with runs.
    ///
    /// # Errors
    /// If the query names a run that does not exist or has no output.
    pub(super) fn new(state: &State, target: &Target, query: &Logs) -> Result<Option<Self>, Error> {
        let record = if let Target::Job(key) = target { state.jobs.get(key) } else { None };
        let (record, ids) = match (record, query.run) {
            (None, Some(_)) => {
                return Err(Error::invalid("a run can be selected only for a job, not for an allocation"));
            }
            (Some(record), Some(id)) => {
                let run = find(record, id)?;
                if run.alloc.is_none() && !(query.follow && run.status.is_in_progress()) {
                    let (key, status) = (&record.key, run.status.as_str());
                    let message =
                        format!("run {id} of job `{key}` has not started ({status}), so it has no logs");
                    let hint = format!("see `minijob runs {key} {id}`");
                    return Err(Error::not_found(message).hint(hint));
                }
                (record, id..=id)
            }
            (Some(record), None) if record.current().job.has_runs() => {
                let has_output = |run: &Run| {
                    run.started_at.is_some() || (run.alloc.is_some() && !run.status.is_in_progress())
                };
                let latest =
                    record.runs.iter().filter(|run| has_output(run)).map(|run| run.id).max().unwrap_or(0);
                let first = if query.all { 0 } else { latest };
                (record, first..=if query.follow { u64::MAX } else { latest })
            }
            _ => return Ok(None),
        };
        Ok(Some(Self { job: JobKey::clone(&record.key), ids }))
    }

    fn follows_job(&self) -> bool {
        *self.ids.end() == u64::MAX
    }

    /// A request that follows the job also reads the older runs that are still in progress.
    fn includes(&self, run: &Run) -> bool {
        self.ids.contains(&run.id) || (self.follows_job() && run.status.is_in_progress())
    }

    pub(super) fn sources<'s>(&self, state: &'s State, query: &Logs) -> Selection<'s> {
        let mut sources = Vec::new();
        let Some(record) = state.jobs.get(&self.job) else { return Selection::default() };
        let allocs: Vec<&Alloc> = state.allocs_of(&self.job).collect();
        for run in record.runs.iter().filter(|run| self.includes(run)) {
            for &alloc in allocs.iter().filter(|alloc| alloc.run == Some(run.id)) {
                sources.extend(sources_of(alloc, query, query.all || run.alloc != Some(alloc.id)));
            }
            sources.extend(collected_sources(state, record, run, query).unwrap_or_default());
        }
        sources.sort_by_key(|source| source.alloc);
        Selection { sources, omitted: 0 }
    }

    pub(super) fn more_may_come(&self, state: &State) -> bool {
        state.jobs.get(&self.job).is_some_and(|record| {
            (self.follows_job() && !record.stopped)
                || record.runs.in_progress().any(|open| self.includes(&open.run))
        })
    }
}

/// Returns the sources of a run whose allocation the servers have garbage-collected. Its node keeps the logs longer.
fn collected_sources<'s>(
    state: &State,
    record: &'s JobRecord,
    run: &Run,
    query: &Logs,
) -> Option<Vec<Source<'s>>> {
    let (alloc, node) = (run.alloc.filter(|id| state.allocs.get(*id).is_none())?, run.node?);
    let version = run.version.and_then(|version| record.version(version)).unwrap_or(record.current());
    let (group, spec) = version.job.groups.iter().next()?;
    let source = |task: &'s String| Source {
        job: &record.key,
        alloc,
        node,
        group,
        index: 0,
        task,
        streams: streams_of(query),
        has_ended: true,
        superseded: query.all,
    };
    Some(spec.tasks.keys().filter(|task| includes(query, task)).map(source).collect())
}
