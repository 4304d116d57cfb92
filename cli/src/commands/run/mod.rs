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
mod take_over;
mod watch;

use std::path::PathBuf;

use import::compose::ProjectInfo;
use proto::error::Error;
use proto::model::Job;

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
  minijob run --build --push registry.local:5000 docker-compose.yml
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
    let mut command = args.command.job(&args.reading, global, None, "run")?;
    command.iter_mut().for_each(|job| args.reading.pin(job));
    if let Some(job) = command.as_ref().filter(|_| args.generate) {
        return Out::new(global).document(&jobspec::jobfile::brief(job)).map(|()| Exit::SUCCESS);
    }
    let is_command = command.is_some();
    let loaded = match command {
        Some(job) => Loaded::from_job(job),
        None => read_files(args, global)?,
    };
    validate_flags(args, &loaded)?;
    let sets = if args.prune { prune::sets(&args.paths)? } else { prune::Sets::new() };
    let on_existing = match args.check_version {
        Some(version) => OnExisting::RequireVersion(version),
        None if is_command && args.command.name.is_none() => OnExisting::RequireIdentical,
        None => OnExisting::Update,
    };
    loaded.jobs.iter().for_each(|job| warn_unchecked_tasks(job, Stderr::new(global)));
    loaded
        .jobs
        .iter()
        .flat_map(jobspec::validate::warnings)
        .for_each(|text| Stderr::new(global).notice(&text));
    with_servers(global, async |servers| {
        let stderr = Stderr::new(global);
        let mut progress = Progress::new(global);
        if is_command && args.reading.node.is_none() {
            warn_if_multiple_nodes(&servers, stderr).await;
        }
        let images = ImageUpdates::new(&loaded, args.pull, &args.docker.socket).await?;
        let Loaded { mut jobs, projects, .. } = loaded;
        ownership::check(&servers, &mut jobs, &images, args.reading.node.as_deref(), args.replace, stderr)
            .await?;
        let removed = prune::find(&servers, &sets, &jobs, args.replace, stderr).await?;
        if args.docker.take_over || args.docker.build {
            let done =
                run_docker_steps(args, (&mut jobs, &projects), &images, &servers, &mut progress).await?;
            if let Some(exit) = done {
                return Ok(exit);
            }
        }
        docker::check_compose_conflict(&args.docker, &jobs, &projects, &servers).await?;
        let ctrl_c = async { tokio::signal::ctrl_c().await.unwrap_or_default() };
        let submitted =
            submit(&servers, &jobs, &images, on_existing, &args.message, ctrl_c, &mut progress).await?;
        let (first, later): (Vec<_>, Vec<_>) =
            removed.into_iter().partition(|it| it.is_in_the_way || args.follow.detach);
        prune::prune(&servers, &first, &mut progress).await?;
        let needs_alerting =
            jobs.iter().any(|job| !job.is_batch() || job.has_runs() || !job.alerts.channels.is_empty());
        if !stderr.is_json() && needs_alerting {
            alert::print_warnings(&servers, &jobs, stderr).await;
        }
        let options = args.follow_options(&jobs, &projects);
        let result = args.follow.follow(&servers, &submitted, options, &mut progress).await;
        match result {
            Ok(Exit::SUCCESS) => prune::prune(&servers, &later, &mut progress).await?,
            _ => prune::skip(&later, &mut progress),
        }
        result
    })
}

/// Performs `--build` and `--take-over` with the local Docker daemon. Returns the exit code after a takeover,
/// or `None` if the jobs still have to be submitted.
async fn run_docker_steps(
    args: &Args,
    (jobs, projects): (&mut [Job], &[ProjectInfo]),
    images: &ImageUpdates,
    servers: &Servers,
    progress: &mut Progress,
) -> Result<Option<Exit>, Failure> {
    let (local, _scratch) = args.docker.client()?;
    if args.docker.build {
        build::build(&args.docker, &local, (&mut *jobs, projects), servers, progress).await?;
    }
    let ([job], [project], true) = (jobs, projects, args.docker.take_over) else { return Ok(None) };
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
    takeover.run(progress).await.map(Some)
}

impl Args {
    fn follow_options(&self, jobs: &[Job], projects: &[ProjectInfo]) -> FollowOptions {
        let is_batch = jobs.iter().any(Job::is_batch);
        let timeout = match self.follow.options().timeout {
            Timeout::Default if self.wait && is_batch => Timeout::Never,
            timeout => timeout,
        };
        FollowOptions {
            timeout,
            wait_for_completion: self.wait,
            skip_min_healthy_time: projects.len() == jobs.len() && !self.wait,
            pass_exit_code: self.exit_code && is_batch,
            ..FollowOptions::default()
        }
    }
}

fn read_files(args: &Args, global: &Global) -> Result<Loaded, Failure> {
    let mut reading = args.reading.clone();
    reading.compose.builds = args.docker.build;
    let loaded = target::load(&args.paths, reading, args.docker.pins_to_local_node(), global)?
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
    if args.docker.take_over && (jobs.len(), projects.len()) != (1, 1) {
        let message = "--take-over requires exactly one docker-compose project";
        return Err(
            Error::invalid(message).hint("pass its file: `minijob run --take-over docker-compose.yml`")
        );
    }
    if args.wait && (projects.is_empty() || args.exit_code) { require_batch_job(jobs) } else { Ok(()) }
}

/// Rejects `--wait` if none of the jobs is a batch job. Services submitted alongside one are followed until
/// they are healthy.
fn require_batch_job(jobs: &[Job]) -> Result<(), Error> {
    let finishes = |job: &Job| job.is_batch() && !job.has_runs();
    if let Some(Job { key, .. }) = jobs.iter().find(|job| job.has_runs() && !jobs.iter().any(finishes)) {
        let message =
            format!("submitting `{key}` starts no run, because the job has a schedule or parameters");
        let hint = format!("omit --wait, then start a run with `minijob trigger {key} --wait`");
        return Err(Error::invalid(message).hint(hint));
    }
    match jobs.first() {
        Some(first) if !jobs.iter().any(Job::is_batch) => {
            let message = format!("`{}` is a service and never finishes", first.key);
            let hint = "--wait is for batch jobs (`--batch` or `type: batch`); omit it to wait until the service is healthy";
            Err(Error::invalid(message).hint(hint))
        }
        _ => Ok(()),
    }
}

fn warn_unchecked_tasks(job: &Job, stderr: Stderr) {
    for task in job.groups.values().filter(|it| it.count > 0).flat_map(|group| group.unchecked_tasks()) {
        let name = &job.key.name;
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
