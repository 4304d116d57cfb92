//! `minijob trigger`: starts a run and optionally waits for its result.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::api::jobs::StartRun;
use proto::error::Error;
use proto::ids::JobKey;
use proto::model::RunStatus;
use proto::time::now;
use proto::view::RunView;

use super::summary;
use crate::api_client::{Servers, is_transient, pause_for_outage, read, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Progress, Tone};

/// Minimum time between two reads of a run, because any change in the cluster wakes a blocking read.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(50);

const EXAMPLES: &str = "\
Examples:
  minijob trigger backup         Start a run now
  minijob trigger backup --wait  Also wait, and exit with code 1 unless it succeeds
  minijob trigger report customer=42 --idempotency-key invoice-981

The schedule does not change. The job's `overlap` setting applies to the run.

The task gets each value as MINIJOB_PARAM_<KEY>. Everybody who can read the job
can read the values, so do not pass secrets.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job with a schedule or parameters
    pub job: String,
    /// Values of the job's parameters
    #[arg(value_name = "KEY=VALUE")]
    pub parameters: Vec<String>,
    /// Wait until the run ends, and fail unless it succeeds
    #[arg(long)]
    pub wait: bool,
    /// Start no new run if one of the job's last 100 runs has this key
    #[arg(long, value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub idempotency_key: Option<String>,
}

pub fn trigger(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let key = global.key(&args.job);
    let JobKey { namespace, name } = key.clone();
    let parameters = parse_parameters(&args.parameters)?;
    let request = StartRun { name, namespace, parameters, idempotency_key: args.idempotency_key.clone() };
    let mut progress = Progress::new(global);
    // A follower may not have the run yet.
    with_servers(&Global { stale: false, ..global.clone() }, async |servers| {
        let started = servers.send(&request).await?;
        let action = if started.is_new { "requested" } else { "already has this idempotency key" };
        let id = started.id;
        progress.text(&format!("{key}: run {id} {action}; see `minijob runs {key} {id}`"));
        if !args.wait {
            return progress.write_json(&started).map(|()| Exit::SUCCESS);
        }
        let view = tokio::select! {
            view = wait_until_ended(&servers, &key, id, &mut progress) => view?,
            _ = tokio::signal::ctrl_c() => {
                progress.stderr.notice(&format!("{key}: stopped waiting; run {id} continues"));
                return Ok(Exit::INTERRUPTED);
            }
        };
        progress.write_json(&view)?;
        if view.run.status == RunStatus::Succeeded {
            progress.toned(Tone::Good, summary(&key, &view, now()));
            return Ok(Exit::SUCCESS);
        }
        progress.stderr.error(&failure(&key, &view));
        Ok(Exit::FAILED)
    })
}

/// Starts a run, and returns its ID once it has succeeded.
pub async fn run_to_success(
    servers: &Servers,
    global: &Global,
    job: &JobKey,
    parameters: BTreeMap<String, String>,
) -> Result<u64, Error> {
    let JobKey { namespace, name } = job.clone();
    let request = StartRun { name, namespace, parameters, idempotency_key: None };
    let id = servers.send(&request).await?.id;

    let view = wait_until_ended(servers, job, id, &mut Progress::new(global)).await?;
    if view.run.status == RunStatus::Succeeded { Ok(id) } else { Err(failure(job, &view)) }
}

fn failure(job: &JobKey, view: &RunView) -> Error {
    let run = &view.run;
    let output = run.tail.lines().map(|line| format!("| {line}")).collect();
    let hint =
        run.started_at.map(|_| format!("run `minijob logs {job} --run {}` for the full output", run.id));
    Error::refused(summary(job, view, now())).details(output).hint(hint.unwrap_or_default())
}

fn parse_parameters(arguments: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let mut parameters = BTreeMap::new();
    for argument in arguments {
        let Some((name, value)) = argument.split_once('=') else {
            return Err(Error::invalid(format!("`{argument}` does not have the form KEY=VALUE")));
        };
        if parameters.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(Error::invalid(format!("parameter `{name}` is given twice")));
        }
    }
    Ok(parameters)
}

/// Prints each change of a run until it has a result. Keeps retrying while the servers are unreachable.
async fn wait_until_ended(
    servers: &Servers,
    job: &JobKey,
    id: u64,
    progress: &mut Progress,
) -> Result<RunView, Error> {
    let (mut after, mut shown, mut disconnected) = (None, None, false);
    loop {
        let view = match read::run(servers, job, id, after).await {
            Ok(document) => document.view,
            Err(error) if is_transient(&error) => {
                let notice = format!("{}; retrying", error.message);
                pause_for_outage(&mut disconnected, progress.stderr, &notice).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        if !view.run.status.is_in_progress() {
            return Ok(view);
        }
        let reason = view.waiting.as_ref().map(|waiting| waiting.message.clone());
        let state = Some((view.run.status, view.run.alloc, view.retry_at, reason, view.run.message.clone()));
        if state != shown {
            let is_delayed =
                view.waiting.is_some() || view.retry_at.is_some() || !view.run.message.is_empty();
            progress.toned(if is_delayed { Tone::Warn } else { Tone::Plain }, summary(job, &view, now()));
        }
        (after, shown, disconnected) = (Some(view.revision), state, false);
        tokio::time::sleep(MIN_READ_INTERVAL).await;
    }
}
