//! `minijob run`: submits job files and follows them.

pub mod command; // a program of the command line as a job
pub mod engine; // what is done at the container engine of this machine

mod beside; // docker-compose may run the same project
mod build; // images are made before the job
mod here; // which node is this machine
mod prune; // what is no longer in a directory
mod report; // how it went, in words, documents and exit codes
mod submit; // the write, and what it placed
mod take_over; // a project of docker-compose that runs becomes a job
mod watch; // from the write to the outcome

use std::path::PathBuf;
use std::time::Duration;

use import::compose::Facts;
use proto::error::{Error, Kind};
use proto::model::Job;
use proto::units::parse_duration;

pub use submit::{Present, submit};
pub use watch::{FOLLOW_TIMEOUT, Follow, watch};

use crate::api_client::{Servers, read};
use crate::commands::alert;
use crate::exit::{Exit, Failure};
use crate::files::{self, Loaded};
use crate::global::Global;
use crate::output::{Out, Progress, Stderr};
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob run web.yml                          until it is healthy, or has failed
  minijob run shop/                            every *.yml and *.yaml of a directory
  minijob run --var tag=1.5 shop.yml           with a value for its ${var.tag}
  minijob run --prune shop/                    and what came from it and is no longer there is stopped
  minijob run --wait --exit-code backup.yml    a batch job as if it ran here
  minijob run --build --push registry.local:5000 docker-compose.yml   with images that are built here
  minijob run --take-over docker-compose.yml   a project that runs here becomes a job, or runs on
  cat web.yml | minijob run -m 'new image' -
  minijob run --port http -- python3 -m http.server '${port.http}'    a command as a job
  minijob run --batch --wait -- ./backup --all                        one that ends
  minijob run --generate -- sleep 60 > sleep.yml                      its job file";

const USAGE: &str = "\
minijob run [OPTIONS] <FILE>...
       minijob run [OPTIONS] -- <COMMAND>...";

/// What `run` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, override_usage = USAGE)]
pub struct Args {
    /// Job files; a directory means its *.yml and *.yaml, `-` is standard input
    #[arg(required_unless_present_any = ["command", "over"], conflicts_with = "command", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Submits and does not follow
    #[arg(long, conflicts_with_all = ["wait", "timeout"])]
    pub detach: bool,
    /// Refuses unless the job is at this version; 0: it must not exist
    #[arg(long, value_name = "N")]
    pub check_version: Option<u64>,
    /// Kept in the job's history
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub message: String,
    /// Follows a batch job until it has ended
    #[arg(long)]
    pub wait: bool,
    /// Also stops jobs that came from the same directory and are no longer in it
    #[arg(long, conflicts_with = "command")]
    pub prune: bool,
    /// Ends with the task's own exit code
    #[arg(long, requires = "wait")]
    pub exit_code: bool,
    /// Follows no longer than this [default: 5m; with --wait: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
    /// Prints the job file of -- COMMAND instead of running it
    #[arg(long, requires = "command")]
    pub generate: bool,
    /// How they are read.
    #[command(flatten)]
    pub reading: files::Reading,
    /// What is done at the container engine of this machine.
    #[command(flatten)]
    pub engine: engine::Args,
    /// A command instead of files.
    #[command(flatten)]
    pub command: command::Args,
}

/// Runs the command.
///
/// # Errors
/// Invalid files before anything is submitted; the first refusal of a server.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut command = args.command.job(global, None, "run")?;
    command.iter_mut().for_each(|job| args.reading.pin(job));
    if let Some(job) = command.as_ref().filter(|_| args.generate) {
        return Out::new(global).bytes(jobspec::jobfile::brief(job).as_bytes()).map(|()| Exit::DONE);
    }
    let is_command = command.is_some();
    let loaded = match command {
        Some(job) => Loaded::only(job),
        None => read_files(args, global)?,
    };
    fits(args, &loaded)?;
    let present = match args.check_version {
        Some(version) => Present::At(version),
        None if is_command && args.command.name.is_none() => Present::Same,
        None => Present::Changes,
    };
    loaded.jobs.iter().for_each(|job| warn_of_silence(job, Stderr::new(global)));
    runtime::small(async {
        let servers = Servers::new(global)?;
        let stderr = Stderr::new(global);
        let mut progress = Progress::new(global);
        if is_command && args.reading.node.is_none() {
            warn_of_nodes(&servers, stderr).await;
        }
        let Loaded { mut jobs, projects, .. } = loaded;
        if args.engine.is_asked() {
            let done = at_engine(args, (&mut jobs, &projects), &servers, &mut progress, stderr).await?;
            if let Some(exit) = done {
                return Ok(exit);
            }
        }
        beside::refuse(&args.engine, (&jobs, &projects), &servers).await?;
        let submitted = submit(&servers, &jobs, present, &args.message, &mut progress).await?;
        if args.prune {
            prune::prune(&servers, &jobs, &mut progress).await?;
        }
        let is_for_long = jobs.iter().any(|job| !job.has_an_end() || !job.alerts.channels.is_empty());
        if !stderr.is_json() && is_for_long {
            alert::warn(&servers, &jobs, stderr).await;
        }
        if args.detach {
            return report::detached(&submitted, &mut progress);
        }
        let reports = tokio::select! {
            reports = watch(&servers, &submitted, args.follow(&jobs), &mut progress, stderr) => reports?,
            _ = tokio::signal::ctrl_c() => return report::left(&submitted, &mut progress),
        };
        let is_batch = jobs.iter().any(Job::has_an_end);
        report::all(&reports, args.exit_code && is_batch, &mut progress, stderr)
    })
}

/// Does what the engine of this machine is asked for. Returns how it ended where nothing is left to do.
async fn at_engine(
    args: &Args,
    (jobs, projects): (&mut [Job], &[Facts]),
    servers: &Servers,
    progress: &mut Progress,
    stderr: Stderr,
) -> Result<Option<Exit>, Failure> {
    let (local, _scratch) = args.engine.engine()?;
    if args.engine.build {
        build::build(&args.engine, &local, (&mut *jobs, projects), servers, progress).await?;
    }
    let ([job], [project], true) = (jobs, projects, args.engine.take_over) else { return Ok(None) };
    let node = here::pin(servers, job, "where the project runs").await?;
    let moved = take_over::Move {
        servers,
        local: &local,
        project: &project.name,
        job,
        node: &node,
        message: &args.message,
        follow: args.follow(&[]),
        stderr,
    };
    moved.run(progress).await.map(Some)
}

impl Args {
    /// Returns how long and how far these jobs are followed.
    fn follow(&self, jobs: &[Job]) -> Follow {
        let endless = self.wait && jobs.iter().any(Job::has_an_end);
        let timeout = self.timeout.or((!endless).then_some(FOLLOW_TIMEOUT));
        Follow { timeout, to_the_end: self.wait }
    }
}

fn read_files(args: &Args, global: &Global) -> Result<Loaded, Failure> {
    let mut reading = args.reading.clone();
    reading.compose.builds = args.engine.build;
    reading.compose.has_node = args.engine.keeps_it_here();
    let loaded = files::load(&args.files, &reading, global.namespace())
        .map_err(|error| files::or_command(error, &args.files, "run"))
        .map_err(|error| files::no_harm(error, "nothing was submitted"))?;
    loaded.tell(Stderr::new(global), true);
    Ok(loaded)
}

/// Refuses flags that make no sense for these jobs.
fn fits(args: &Args, loaded: &Loaded) -> Result<(), Error> {
    let Loaded { jobs, projects, .. } = loaded;
    if args.check_version.is_some() && jobs.len() != 1 {
        let message = format!("--check-version is about one job, and these are {}", jobs.len());
        return Err(Error::new(Kind::Invalid, message));
    }
    if args.engine.take_over && (jobs.len(), projects.len()) != (1, 1) {
        let message = "--take-over is about one project of docker-compose";
        return Err(Error::new(Kind::Invalid, message)
            .hint("name its file: `minijob run --take-over docker-compose.yml`"));
    }
    if args.prune {
        prune::origins(jobs)?;
    }
    if args.wait { ends(jobs) } else { Ok(()) }
}

/// Refuses to wait for the end of what has none. Beside a batch job a service is followed until it is healthy.
fn ends(jobs: &[Job]) -> Result<(), Error> {
    match jobs.first() {
        Some(first) if !jobs.iter().any(Job::has_an_end) => {
            let message = format!("`{}` is a service, which never ends", first.key);
            let hint = "--wait is for batch jobs (`--batch`, `type: batch`); without it a service is followed until it is healthy";
            Err(Error::new(Kind::Invalid, message).hint(hint))
        }
        _ => Ok(()),
    }
}

/// Who turns checks off is to know what that means.
fn warn_of_silence(job: &Job, stderr: Stderr) {
    for task in job.groups.values().flat_map(|group| group.unasked()) {
        let name = &job.key.name;
        stderr.notice(&format!("{name}: no check asks task `{task}`: should it hang, nobody is told"));
    }
}

/// A command of this machine may be nowhere else.
async fn warn_of_nodes(servers: &Servers, stderr: Stderr) {
    // Whoever cannot be asked is told by the submission.
    let nodes = read::nodes(servers, None).await.map_or(0, |nodes| nodes.view.items.len());
    if nodes > 1 {
        stderr.notice(&format!(
            "it may be placed on any of {nodes} nodes, and the program must be there: `--node NAME` names one"
        ));
    }
}
