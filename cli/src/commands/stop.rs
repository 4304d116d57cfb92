//! `minijob stop`: stops all allocations of a job.

use proto::api::jobs::StopJob;
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::view::{Health, WriteResult};

use super::target;
use super::write_result::interrupted_at;
use crate::api_client::{Servers, read, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

const EXAMPLES: &str = "\
Examples:
  minijob stop web                      Stop a job
  minijob stop web db                   Stop several jobs in order
  minijob stop --purge --if-exists web  Stop and delete a job, if it exists

Tasks receive their stop signal, then SIGKILL if they do not exit in time.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Jobs to stop
    #[arg(required = true, value_name = "JOB")]
    pub jobs: Vec<String>,
    /// Also delete the jobs and their history once all tasks have exited
    #[arg(long)]
    pub purge: bool,
    /// Do not fail if a job does not exist
    #[arg(long)]
    pub if_exists: bool,
    /// Wait until each job's tasks have exited, except on nodes that are down
    #[arg(long)]
    pub wait: bool,
}

/// Stops the jobs in order and reports each one. Stops none of them if a name is wrong or outside the token's scope.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let keys: Vec<JobKey> = args.jobs.iter().map(|job| global.key(job)).collect();
    with_servers(global, async |servers| {
        let failed = |error, key, done| interrupted_at(error, key, &keys, done, "stopped");
        // The first request checks its own job.
        for (job, key) in args.jobs.iter().zip(&keys).skip(1) {
            let status = read::job_status(&servers, &key.namespace, &key.name, None).await;
            if_exists(status, &servers, job, args, global).await.map_err(|error| failed(error, key, 0))?;
        }
        for (done, (job, key)) in args.jobs.iter().zip(&keys).enumerate() {
            let note =
                runs_note(&servers, key, args.purge).await.map_err(|error| failed(error, key, done))?;
            let result = stop(&servers, &key.namespace, &key.name, args.purge).await;
            let written = if_exists(result, &servers, job, args, global).await;
            let written = written.map_err(|error| failed(error, key, done))?;
            if let Some(note) = note.filter(|_| !out.json && written.as_ref().is_some_and(|it| it.changed)) {
                out.line(&note)?;
            }
            let waits = args.wait && written.is_some();
            if waits {
                wait_until_ended(&servers, key).await.map_err(|error| failed(error, key, done + 1))?;
            }
            if out.json {
                out.write_json(&written.unwrap_or_default())?;
            } else if waits {
                out.line(&format!("{key}: stopped"))?;
            } else {
                out.line(&stop_message(key, args.purge, written.as_ref()))?;
            }
        }
        Ok(Exit::SUCCESS)
    })
}

/// Returns the result of a request for `job`, or `None` if the job does not exist and `--if-exists` is set.
async fn if_exists<T>(
    result: Result<T, Error>,
    servers: &Servers,
    job: &str,
    args: &Args,
    global: &Global,
) -> Result<Option<T>, Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) => match target::suggest_scale(servers, global, job, 0, error).await {
            error if error.kind == Kind::NotFound && args.if_exists => Ok(None),
            error => Err(error),
        },
    }
}

/// Stops a job. Idempotent.
pub async fn stop(servers: &Servers, namespace: &str, name: &str, purge: bool) -> Result<WriteResult, Error> {
    servers.send(&StopJob { name: name.to_owned(), namespace: namespace.to_owned(), purge }).await
}

/// Describes the effect of a stop on a periodic or parameterized job. Must be called before the stop.
async fn runs_note(servers: &Servers, job: &JobKey, purge: bool) -> Result<Option<String>, Error> {
    let runs = match read::runs(servers, job, None).await {
        Ok(list) => list.view.items,
        Err(error) if error.kind == Kind::Unavailable => return Err(error),
        // Either the job has no runs, or the stop reports the same error.
        Err(_) => return Ok(None),
    };
    let status = read::job_status(servers, &job.namespace, &job.name, None).await;
    let Some(summary) = status.ok().and_then(|status| status.view.summary.runs) else { return Ok(None) };
    let open: Vec<_> = runs.iter().rev().filter(|run| run.status.is_in_progress()).collect();
    let canceled = match open.as_slice() {
        [] => "no run is in progress".to_owned(),
        [only] => format!("canceling run {}", only.id),
        several => format!("canceling {} runs", several.len()),
    };
    let paused = match summary.schedule {
        _ if purge => String::new(),
        Some(_) => format!("; the schedule is paused until `minijob start {job}`"),
        None => format!("; the job accepts no runs until `minijob start {job}`"),
    };
    Ok(Some(format!("{job}: {canceled}{paused}")))
}

async fn wait_until_ended(servers: &Servers, job: &JobKey) -> Result<(), Error> {
    let mut after = None;
    loop {
        let status = match read::job_status(servers, &job.namespace, &job.name, after).await {
            Err(error) if error.kind == Kind::NotFound => return Ok(()),
            result => result?.view,
        };
        if status.summary.health != Health::Stopped {
            return Err(Error::refused(format!("{job}: the job was started again")));
        }
        if status.allocs.iter().all(|alloc| alloc.state.is_terminal() || alloc.lost)
            && status.unknown_allocs.is_empty()
        {
            return Ok(());
        }
        after = Some(status.revision);
    }
}

fn stop_message(job: &JobKey, purge: bool, written: Option<&WriteResult>) -> String {
    match written {
        None => format!("{job}: job not found"),
        Some(written) if !written.changed => format!("{job}: already stopped"),
        Some(_) if purge => format!("{job}: stopping; it will be purged once all tasks have exited"),
        Some(_) => format!("{job}: stopping; run `minijob status {job}` to see progress"),
    }
}
