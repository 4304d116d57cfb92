//! `minijob run`: submits job files and follows them.

pub mod command;
pub mod docker;
pub mod ownership;
pub mod prune;
pub mod target;

mod build;
mod existing;
mod exit_code;
mod following;
mod images;
mod json;
mod local_node;
mod next_steps;
mod planning;
mod print;
mod report;
mod submit;
mod submitted;
#[cfg(feature = "daemons")]
mod take_over;
mod watch;

use std::path::PathBuf;

use import::compose::ProjectInfo;
use proto::error::Error;
use proto::ids::JobKey;
use proto::model::{Condition, Job};

pub use build::{Purpose, build_images};
pub use following::FollowArgs;
pub use images::{ImageUpdates, image_lines};
pub use planning::plan_one_of;
pub use report::{FollowResult, Report};
pub use submit::{OnExisting, submit};
pub use submitted::Submitted;
pub use watch::{FollowOptions, Timeout, watch};

use crate::api_client::{Servers, read, with_servers};
use crate::commands::alert;
use crate::exit::{Exit, Failure};
use crate::files::{self, Loaded};
use crate::global::Global;
use crate::output::{Out, Progress, Stderr};

const EXAMPLES: &str = "\
Examples:
  minijob run web.yml                         Submit and wait until healthy
  minijob run shop/                           Submit a directory of job files
  minijob run --var tag=1.5 shop.yml          Set ${var.tag}
  minijob run --pull web.yml                  Also deploy newer images
  minijob run --prune shop/                   Also stop jobs removed from shop/
  minijob run --wait --exit-code backup.yml   Return a batch job's exit code
  minijob run --take-over docker-compose.yml  Migrate a running compose project
  cat web.yml | minijob run -m 'new image' -

To run a command without a job file:
  minijob run --port http -- python3 -m http.server '${port.http}'
  minijob run --batch --wait -- ./backup --all
  minijob run --generate -- sleep 60 > sleep.yml";

const USAGE: &str = "\
minijob run [OPTIONS] <FILE>...
       minijob run [OPTIONS] -- <COMMAND>...";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, override_usage = USAGE)]
pub struct Args {
    /// Job files, directories of *.yml and *.yaml files, or `-` for standard input
    #[arg(required_unless_present_any = ["command", "files"], conflicts_with = "command", value_name = "FILE")]
    pub paths: Vec<PathBuf>,
    #[command(flatten)]
    pub follow: FollowArgs,
    /// Submit only if the job is at this version; 0 means that it must not exist
    #[arg(long, value_name = "N")]
    pub check_version: Option<u64>,
    /// Message to record in the job's history
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub message: String,
    /// Wait until a batch job finishes, or until the deployment of a compose project can no longer be rolled back
    #[arg(long, conflicts_with = "detach")]
    pub wait: bool,
    /// Stop the jobs that were removed from the directory, in the namespaces that it deploys to
    #[arg(long, conflicts_with = "command")]
    pub prune: bool,
    /// Confirm replacing a job that may belong to another project, or pruning all jobs of a directory
    #[arg(long, conflicts_with = "generate")]
    pub replace: bool,
    /// Deploy the images that the tags now refer to in their registries
    #[arg(long, conflicts_with = "take_over")]
    pub pull: bool,
    /// Exit with the task's exit code
    #[arg(long)]
    pub exit_code: bool,
    /// Print a job file for -- COMMAND instead of running it
    #[arg(long)]
    pub generate: bool,
    #[command(flatten)]
    pub reading: files::ReadOptions,
    #[command(flatten)]
    pub docker: docker::Args,
    #[command(flatten)]
    pub command: command::Args,
}

/// # Errors
/// Fails before submitting anything if a file is invalid. Otherwise stops at the first job that the server
/// rejects.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let loaded = match args.command.job(&args.reading, global, None, "run")? {
        Some(mut job) => {
            args.reading.pin(&mut job);
            if args.generate {
                Out::new(global).document(&jobspec::jobfile::brief(&job))?;
                return Ok(Exit::SUCCESS);
            }
            Loaded::from_job(job)
        }
        None => read_files(args, global)?,
    };

    validate_flags(args, &loaded)?;
    let sets = if args.prune { prune::sets(&args.paths)? } else { prune::Sets::new() };
    warn_about_jobs(&loaded.jobs, Stderr::new(global));

    with_servers(global, async |servers| deploy(args, loaded, &sets, &servers, global).await)
}

/// Checks the jobs against the cluster, submits and follows them, and prunes the job sets.
async fn deploy(
    args: &Args,
    loaded: Loaded,
    sets: &prune::Sets<'_>,
    servers: &Servers,
    global: &Global,
) -> Result<Exit, Failure> {
    let stderr = Stderr::new(global);
    let mut progress = Progress::new(global);
    if args.has_command() && args.reading.node.is_none() {
        warn_if_multiple_nodes(servers, stderr).await;
    }

    let images = ImageUpdates::new(&loaded, args.pull, &args.docker.socket).await?;
    let Loaded { mut jobs, projects, .. } = loaded;
    ownership::add_claims(servers, &mut jobs, args.reading.node.as_deref(), args.replace).await?;
    let removed = prune::find(servers, sets, &jobs, args.replace, stderr).await?;

    build_images(&mut jobs, Purpose::Deploy, &args.docker.socket, servers, &mut progress).await?;

    // `validate_flags` has checked that a takeover has exactly one project.
    #[cfg(feature = "daemons")]
    if args.docker.take_over
        && let ([job], [project]) = (&mut jobs[..], &projects[..])
    {
        return run_takeover(args, job, project, &images, servers, &mut progress).await;
    }
    #[cfg(feature = "daemons")]
    docker::check_compose_conflict(&args.docker, &jobs, &projects, servers).await?;

    let ctrl_c = async { tokio::signal::ctrl_c().await.unwrap_or_default() };
    let mut submitted =
        submit(servers, &jobs, &images, args.on_existing(), &args.message, ctrl_c, &mut progress).await?;
    for submission in &mut submitted {
        submission.is_prerequisite = jobs.iter().any(|job| waits_for_completion(job, &submission.key));
    }

    // A removed job runs until the submitted jobs are healthy, unless it blocks them or the command does not wait.
    let (prune_now, prune_later): (Vec<_>, Vec<_>) =
        removed.into_iter().partition(|job| job.blocks_new_job || args.follow.detach);
    prune::prune(servers, &prune_now, &mut progress).await?;

    if !stderr.is_json() && jobs.iter().any(needs_alerting) {
        alert::print_warnings(servers, &jobs, stderr).await;
    }

    let options = args.follow_options(&jobs, &projects);
    let result = args.follow.follow(servers, &submitted, options, &mut progress).await;
    match result {
        Ok(Exit::SUCCESS) => prune::prune(servers, &prune_later, &mut progress).await?,
        _ => prune::report_skipped(&prune_later, &mut progress),
    }
    result
}

fn waits_for_completion(job: &Job, other: &JobKey) -> bool {
    let mut dependencies = job.groups.values().flat_map(|group| &group.depends_on);
    job.key.namespace == other.namespace
        && dependencies.any(|it| it.condition == Condition::Completed && it.job.as_ref() == Some(&other.name))
}

/// Returns whether a job keeps running unattended, or names alert channels itself.
fn needs_alerting(job: &Job) -> bool {
    !job.is_batch() || job.has_runs() || !job.alerts.channels.is_empty()
}

#[cfg(feature = "daemons")]
async fn run_takeover(
    args: &Args,
    job: &mut Job,
    project: &ProjectInfo,
    images: &ImageUpdates,
    servers: &Servers,
    progress: &mut Progress,
) -> Result<Exit, Failure> {
    // The takeover may resolve all other errors.
    if let Err(error) = planning::fetch_plan(servers, job, images).await
        && error.kind == proto::error::Kind::NameTaken
    {
        return Err(error.into());
    }

    let (local, _scratch) = args.docker.client()?;
    let node = local_node::pin(servers, job, "where the compose project is running").await?;
    let takeover = take_over::Takeover {
        servers,
        local: &local,
        project: &project.name,
        job,
        images,
        node: &node,
        message: &args.message,
        follow: args.follow.options(),
    };
    takeover.run(progress).await
}

impl Args {
    /// Returns whether the job comes from `-- COMMAND` instead of files.
    fn has_command(&self) -> bool {
        !self.command.command.is_empty()
    }

    fn on_existing(&self) -> OnExisting {
        match self.check_version {
            Some(version) => OnExisting::RequireVersion(version),
            // The name was derived from the program's, so an unrelated job may already have it.
            None if self.has_command() && self.command.name.is_none() => OnExisting::RequireIdentical,
            None => OnExisting::Update,
        }
    }

    fn follow_options(&self, jobs: &[Job], projects: &[ProjectInfo]) -> FollowOptions {
        let has_batch_job = jobs.iter().any(Job::is_batch);
        let is_compose_only = projects.len() == jobs.len();
        let timeout = match self.follow.options().timeout {
            Timeout::Default if self.wait && has_batch_job => Timeout::Never,
            timeout => timeout,
        };

        FollowOptions {
            timeout,
            wait_for_completion: self.wait,
            skip_min_healthy_time: is_compose_only && !self.wait,
            pass_exit_code: self.exit_code && has_batch_job,
            ..FollowOptions::default()
        }
    }
}

fn read_files(args: &Args, global: &Global) -> Result<Loaded, Failure> {
    let mut reading = args.reading.clone();
    reading.compose.builds = args.docker.build;

    let loaded = target::load(&args.paths, reading, args.docker.take_over, global)?
        .map_err(|error| files::with_command_hint(error, &args.paths, "run"))
        .map_err(|error| files::with_default_hint(error, "nothing was submitted"))?;
    loaded.print_notes(Stderr::new(global), true);
    Ok(loaded)
}

/// Rejects flags that do not apply to these jobs.
fn validate_flags(args: &Args, loaded: &Loaded) -> Result<(), Error> {
    let Loaded { jobs, projects, .. } = loaded;
    if args.check_version.is_some() && jobs.len() != 1 {
        let message = format!("--check-version requires exactly one job, but {} were given", jobs.len());
        return Err(Error::invalid(message));
    }

    if args.docker.take_over && !cfg!(feature = "daemons") {
        return Err(crate::host::needs_daemons("--take-over"));
    }
    let is_single_project = jobs.len() == 1 && projects.len() == 1;
    if args.docker.take_over && !is_single_project {
        let message = "--take-over requires exactly one docker-compose project";
        return Err(
            Error::invalid(message).hint("pass its file: `minijob run --take-over docker-compose.yml`")
        );
    }

    // For a Compose project, `--wait` alone waits for the end of the deployment, so it needs no batch job.
    if args.wait && (projects.is_empty() || args.exit_code) {
        require_batch_job(jobs)?;
    }
    Ok(())
}

/// Rejects `--wait` unless the submission starts a batch job. A job with a schedule or parameters does not
/// count. Services submitted alongside a batch job are followed until they are healthy.
fn require_batch_job(jobs: &[Job]) -> Result<(), Error> {
    let starts_batch_job = jobs.iter().any(|job| job.is_batch() && !job.has_runs());
    if !starts_batch_job && let Some(Job { key, .. }) = jobs.iter().find(|job| job.has_runs()) {
        let message =
            format!("submitting `{key}` starts no run, because the job has a schedule or parameters");
        let hint = format!("omit --wait, then start a run with `minijob trigger {key} --wait`");
        return Err(Error::invalid(message).hint(hint));
    }

    if !jobs.iter().any(Job::is_batch)
        && let Some(first) = jobs.first()
    {
        let message = format!("`{}` is a service and never finishes", first.key);
        let hint = "--wait is for batch jobs (`--batch` or `type: batch`); omit it to wait until the service is healthy";
        return Err(Error::invalid(message).hint(hint));
    }
    Ok(())
}

fn warn_about_jobs(jobs: &[Job], stderr: Stderr) {
    for job in jobs {
        warn_unchecked_tasks(job, stderr);
    }
    for warning in jobs.iter().flat_map(jobspec::validate::warnings) {
        stderr.notice(&warning);
    }
}

fn warn_unchecked_tasks(job: &Job, stderr: Stderr) {
    let name = &job.key.name;
    let active_groups = job.groups.values().filter(|group| group.count > 0);
    for task in active_groups.flat_map(|group| group.unchecked_tasks()) {
        stderr.notice(&format!("{name}: task `{task}` has no health check, so a hang would go undetected"));
    }
}

/// Warns that a local program may be missing on the other nodes.
async fn warn_if_multiple_nodes(servers: &Servers, stderr: Stderr) {
    // Ignore errors here. The submission reports them.
    let nodes = read::nodes(servers, None).await.map_or(0, |nodes| nodes.view.items.len());
    if nodes > 1 {
        stderr.notice(&format!(
            "the job may be placed on any of {nodes} nodes, and the program must be installed there; choose one with `--node NAME`"
        ));
    }
}
