//! `minijob volume restore`: lists the backups, asks for one, and follows the restore that the leader runs.

use std::collections::BTreeMap;
use std::path::Path;

use proto::api::EncodedJob;
use proto::api::jobs::{FinishRestore, PutJob, RestoreVolume};
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::model::{Job, VolumeSource};
use proto::view::TransferPhase;

use super::transfer::{follow_to_end, wait_for_phase};
use crate::api_client::{self, with_servers};
use crate::commands::prompt::{ask, ask_to_continue};
use crate::commands::run::{FollowArgs, Purpose, build_images};
use crate::commands::{logs, runs};
use crate::config::docker_socket::DockerSocket;
use crate::exit::{Exit, Failure};
use crate::files::{self, Format, ReadOptions, Variables};
use crate::global::Global;
use crate::output::{Out, Progress};

/// The parameter of a restore job that selects the backup.
const BACKUP: &str = "backup";

const EXAMPLES: &str = "\
Examples:
  minijob volume restore db --from restore.yml          List the backups, and ask which to restore
  minijob volume restore db n2 --from restore.yml --backup 4f2a9c1b --yes
  minijob volume restore staging/db --from restore.yml  Rehearse in another namespace
  minijob volume restore db --from OLD-COPY             Return to the data before a restore

To restore from tar files:
  minijob volume restore db n2
  minijob volume import db < db.tar
  minijob volume restore db --finish

The data that a restore replaces stays as an old copy, and is put back if the restore fails.
Ctrl-C stops the progress output, but the restore continues.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job or allocation (web.0 or shop.api.0)
    #[arg(value_name = "JOB or ALLOC")]
    target: String,
    /// Node to restore on [default: the current one, or another if that is down]
    #[arg(required_unless_present_any = ["finish", "from"], conflicts_with = "finish")]
    node: Option<String>,
    /// Job file that restores the volumes, or an old copy NAME@TAG from `volume list`
    #[arg(long, value_name = "FILE", conflicts_with = "finish")]
    from: Option<String>,
    /// Backup to restore; the job receives it as its parameter `backup`
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Let the job start on the volumes that you have filled
    #[arg(long)]
    finish: bool,
    /// Let the job start although a volume is empty
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    variables: Variables,
    #[command(flatten)]
    follow: FollowArgs,
}

pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let name = global.key(&args.target);
    let JobKey { namespace, name: target } = name.clone();
    let allow_empty = args.allow_empty;
    if args.finish {
        return with_servers(global, async |servers| {
            let view = servers.send(&FinishRestore { namespace, target, allow_empty }).await?;
            follow_to_end(&servers, global, &name, view, &args.follow).await
        });
    }

    let mut request = RestoreVolume {
        namespace,
        target,
        node: args.node.clone().unwrap_or_default(),
        job: None,
        parameters: BTreeMap::new(),
        old_copy: None,
        allow_empty,
        dry_run: false,
    };
    match &args.from {
        None => return begin_manual(global, &name, &request),
        Some(copy) if copy.contains('@') && !Path::new(copy).is_file() => {
            let has_variables = !args.variables.var.is_empty() || !args.variables.var_file.is_empty();
            if args.backup.is_some() || has_variables {
                return Err(Error::invalid("--backup, --var and --var-file need a job file").into());
            }
            request.old_copy = Some(copy.clone());
        }
        Some(file) => {
            let (job, others) = submit_file(args, global, file, &name)?;
            request.parameters = choose_and_check_backup(args, global, &name, &job, &others)?;
            request.job = Some(job.key.name);
        }
    }

    ask_and_pin_node(args, global, &name, &mut request)?;
    with_servers(global, async |servers| {
        let view = servers.send(&request).await?;
        follow_to_end(&servers, global, &name, view, &args.follow).await
    })
}

/// Begins a restore that the user fills, and waits until the volumes are empty.
fn begin_manual(global: &Global, name: &JobKey, request: &RestoreVolume) -> Result<Exit, Failure> {
    with_servers(global, async |servers| {
        let view = servers.send(request).await?;
        let view = wait_for_phase(&servers, global, name, view, TransferPhase::Restoring).await?;
        let summary = format!(
            "{name}: waits for {} on {}; run `minijob volume import {name}`, and then `minijob volume restore {name} --finish`",
            view.volumes.join(", "),
            view.to
        );
        Out::new(global).report(&view, &summary)
    })
}

/// Submits the jobs of a restore file. Returns the job that restores, and the other jobs.
fn submit_file(
    args: &Args,
    global: &Global,
    file: &str,
    target: &JobKey,
) -> Result<(Job, Vec<Job>), Failure> {
    let options =
        ReadOptions { variables: args.variables.clone(), format: Some(Format::Job), ..Default::default() };
    let mut jobs = files::load(&[file.into()], &options, Some(&target.namespace))?.jobs;
    let restore_index = find_restore_job(&jobs, target)
        .map_err(|error| Error { message: format!("{file}: {}", error.message), ..error })?;

    jobs.iter().try_for_each(|job| check_replaceable(global, &job.key))?;
    with_servers(global, async |servers| {
        let (docker, mut progress) = (DockerSocket::default(), Progress::new(global));
        Ok(build_images(&mut jobs, Purpose::Deploy, &docker, &servers, &mut progress).await?)
    })?;

    for job in &mut jobs {
        submit_job(global, job, target)?;
    }

    let restore = jobs.remove(restore_index);
    Ok((restore, jobs))
}

/// Lists the backups, lets the user choose one, checks it, and returns the parameters of the restore job. A
/// wrong password, bucket or backup thus ends the command while the service still runs.
fn choose_and_check_backup(
    args: &Args,
    global: &Global,
    target: &JobKey,
    restore: &Job,
    others: &[Job],
) -> Result<BTreeMap<String, String>, Failure> {
    let takes_backup =
        |job: &&Job| job.parameters.as_ref().is_some_and(|declared| declared.contains_key(BACKUP));
    let (checks, lists): (Vec<&Job>, Vec<&Job>) = others.iter().partition(takes_backup);

    for Job { key, .. } in lists {
        Progress::new(global).text(&format!("{target}: listing the backups with job `{key}`"));
        run_and_print(global, key, BTreeMap::new())?;
    }

    let parameters = choose_backup(args, restore)?;
    for Job { key, .. } in checks {
        Progress::new(global).text(&format!("{target}: checking the backup with job `{key}`"));
        run_and_print(global, key, parameters.clone())?;
    }
    Ok(parameters)
}

/// Turns a job of a restore file into one that runs on request, and submits it.
fn submit_job(global: &Global, job: &mut Job, target: &JobKey) -> Result<(), Failure> {
    // A job with parameters runs only on request, and does so each time.
    job.parameters.get_or_insert_default();
    job.origin = None;
    for group in job.groups.values_mut() {
        group.keeps_count = false;
    }

    let put = PutJob {
        job: EncodedJob(job.clone()),
        expected_version: None,
        message: format!("restore of {target}"),
        images: Default::default(),
        namespaces: Default::default(),
    };
    api_client::send(global, &put)?;
    Ok(())
}

/// Runs a job that must succeed, and prints its output.
fn run_and_print(global: &Global, job: &JobKey, parameters: BTreeMap<String, String>) -> Result<(), Failure> {
    let run = with_servers(global, async |servers| {
        Ok(runs::start::run_to_success(&servers, global, job, parameters).await?)
    })?;

    if !Out::new(global).json {
        let target = Some(format!("{}/{}", job.namespace, job.name));
        logs::main(&logs::Args { target, run: Some(run), ..Default::default() }, global)?;
    }
    Ok(())
}

/// Fails if an existing job with this key is a service or has a schedule. A restore file is submitted before
/// the user confirms, so it must not replace such a job. Any other batch job may be replaced.
fn check_replaceable(global: &Global, key: &JobKey) -> Result<(), Failure> {
    with_servers(global, async |servers| {
        let existing = match api_client::read::job_status(&servers, &key.namespace, &key.name, None).await {
            Err(error) if error.kind == Kind::NotFound => return Ok(()),
            status => status?.view.summary,
        };
        if existing.kind.is_batch() && existing.runs.is_none_or(|runs| runs.schedule.is_none()) {
            return Ok(());
        }

        let message =
            format!("the restore file would replace job `{key}`, which is a service or has a schedule");
        Err(Error::refused(message).hint("give the job in the file another name").into())
    })
}

/// Checks that the jobs fit a restore file, and returns the index of the only one that restores a volume.
fn find_restore_job(jobs: &[Job], target: &JobKey) -> Result<usize, Error> {
    for job in jobs {
        if job.key.namespace != target.namespace {
            let message = format!("job `{}` is not in the namespace of `{target}`", job.key);
            return Err(Error::invalid(message).hint("remove `namespace` from the file"));
        }
        if !job.is_batch() || job.schedule.is_some() {
            let message =
                format!("job `{}` is a service or has a schedule, so this is no restore file", job.key);
            return Err(Error::invalid(message).hint("see examples/backup/postgres-restore.yml"));
        }
    }

    let restores = |job: &Job| {
        let mut volumes = job.groups.values().flat_map(|group| group.volumes.values());
        volumes.any(|volume| matches!(volume.source, VolumeSource::Of { restore: true, .. }))
    };
    match (jobs.iter().position(restores), jobs.iter().rposition(restores)) {
        (Some(first), Some(last)) if first == last => Ok(first),
        _ => Err(Error::invalid("exactly one job must have a volume with `restore: true`")
            .hint("see examples/backup/postgres-restore.yml")),
    }
}

/// Returns the parameters of the restore job. Asks the user for the backup unless `--backup` or `--yes` is set.
fn choose_backup(args: &Args, job: &Job) -> Result<BTreeMap<String, String>, Error> {
    let declared = job.parameters.as_ref().and_then(|parameters| parameters.get(BACKUP));
    let backup = match (&args.backup, declared) {
        (Some(backup), _) => Some(backup.clone()),
        (None, None) => return Ok(BTreeMap::new()),
        (None, Some(parameter)) if args.yes => parameter.default.clone(),
        (None, Some(parameter)) => {
            let default = parameter.default.as_ref().map(|backup| format!(" [{backup}]")).unwrap_or_default();
            let answer = ask(&format!("Backup to restore{default}:")).filter(|answer| !answer.is_empty());
            answer.or_else(|| parameter.default.clone())
        }
    };

    let missing =
        || Error::invalid("no backup was chosen, so nothing was restored").hint("pass `--backup ID`");
    Ok([(BACKUP.to_owned(), backup.ok_or_else(missing)?)].into())
}

/// Asks the user to confirm the plan, and pins the request to the node in that plan. Does nothing with
/// `--yes`.
fn ask_and_pin_node(
    args: &Args,
    global: &Global,
    name: &JobKey,
    request: &mut RestoreVolume,
) -> Result<(), Failure> {
    if args.yes {
        return Ok(());
    }
    let plan = api_client::send(global, &RestoreVolume { dry_run: true, ..request.clone() })?;
    request.node = plan.to;

    let statement = format!("{name}: {}", plan.message);
    if plan.phase == TransferPhase::Planned && !ask_to_continue(&statement) {
        let error = Error::refused("the restore was not confirmed").details(vec![statement]);
        return Err(error.hint("pass `--yes` to confirm").into());
    }
    Ok(())
}
