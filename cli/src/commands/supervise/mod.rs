//! `minijob supervise`: the agent's core without servers, for one container or one machine.

mod data; // where it keeps its data
mod document; // what happens to tasks, for scripts
mod listen; // signals of the owner as orders
mod show; // what tasks print and what happens to them
mod source;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use client::drivers::Driver;
use client::drivers::docker;
use client::drivers::process::Processes;
use client::standalone::{Config, Sinks, Supervisor};
use executor::Connector;
use import::Format;
use proto::error::{Error, Kind};
use proto::model::{Job, Placement};
use tokio::sync::mpsc;

use super::run::command;
use crate::config::docker_socket::DockerSocket;
use crate::daemon::{self, logging};
use crate::exit::{Exit, Failure};
use crate::files::{self, Loaded};
use crate::global::Global;
use crate::output::Stderr;
use crate::runtime;
use data::Data;
use source::Source;

/// Capacity of the queue of requests caused by signals. The kernel already merges simultaneous signals.
const SIGNAL_QUEUE: usize = 8;

const EXAMPLES: &str = "\
Examples:
  minijob supervise shop.yml                 every task of a file, restarted as it says
  minijob supervise jobs/                    every *.yml and *.yaml; SIGHUP reads them again
  minijob supervise --restart -1 -- ./app    one command; its exit code is the one of supervise

Exit codes: that of the critical task, else 0 when everything ended well, 1 when something failed.";

const USAGE: &str = "\
minijob supervise [OPTIONS] <FILE>...
       minijob supervise [OPTIONS] -- <COMMAND>...";

/// What `supervise` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, override_usage = USAGE)]
pub struct Args {
    /// Job files; a directory means its *.yml and *.yaml, `-` is standard input
    #[arg(required_unless_present_any = ["command", "over"], conflicts_with = "command", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Passes output on as it is: no prefixes, standard error to standard error
    #[arg(long)]
    pub raw: bool,
    /// Keeps output and tasks' directories here [default: a temporary directory, removed at the end]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Gives tasks of job files all of its own environment too, as -- COMMAND and files of monexec have it
    #[arg(long)]
    pub inherit_env: bool,
    /// Where the container engine listens.
    #[command(flatten)]
    pub engine: DockerSocket,
    /// How much it logs [default: error]
    #[arg(
        long,
        env = "RUST_LOG",
        default_value = "error",
        value_name = "LEVEL",
        hide_env_values = true,
        hide_default_value = true
    )]
    pub log_level: String,
    /// How they are read.
    #[command(flatten)]
    pub reading: files::Reading,
    /// A command instead of files.
    #[command(flatten)]
    pub command: command::Args,
}

/// Runs the command.
///
/// # Errors
/// Invalid files before anything is started; what keeps tasks from being run.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let source = job_source(args, global)?;
    let loaded = source.read()?;
    loaded.tell(Stderr::new(global), false);
    tell_rules(&loaded, Stderr::new(global));
    let data = Data::open(args.data_dir.as_deref())?;
    let keeper = daemon::keeper::ensure(data.path(), Some(data.removals()))?;
    logging::init(&args.log_level, false, global)?;
    let result = runtime::small(life(args, global, source, &loaded, &data, keeper));
    // Also after a failure: what is left is of no use to anybody.
    let removed = data.close();
    let exit = result?;
    removed?;
    Ok(exit)
}

/// Says of which jobs it is left out where they may run and what they wait for: here is one machine, and no servers that place.
fn tell_rules(loaded: &Loaded, stderr: Stderr) {
    let is_ruled = |job: &&Job| job.groups.values().any(|group| group.placement != Placement::default());
    for job in loaded.jobs.iter().filter(is_ruled) {
        stderr.notice(&format!(
            "{}: its rules of placement choose among nodes; it runs on this machine",
            job.key.name
        ));
    }
    let waits = |job: &&Job| job.groups.values().any(|group| !group.depends_on.is_empty());
    for job in loaded.jobs.iter().filter(waits) {
        stderr.notice(&format!(
            "{}: its `depends_on` is left out; without servers all of it starts at once",
            job.key.name
        ));
    }
    let is_fenced = |job: &&Job| job.groups.values().any(|group| group.has_fence());
    for job in loaded.jobs.iter().filter(is_fenced) {
        stderr.notice(&format!("{}: its fence is left out; there are no servers to lose", job.key.name));
    }
}

async fn life(
    args: &Args,
    global: &Global,
    source: Source,
    loaded: &Loaded,
    data: &Data,
    keeper: Connector,
) -> Result<Exit, Failure> {
    let broken = |cause: &dyn std::fmt::Display| Error::new(Kind::Internal, format!("cannot start: {cause}"));
    client::standalone::init::reap_if_first().map_err(|cause| broken(&cause))?;
    let signals = listen::Signals::new()?;
    let stderr = Stderr::new(global);
    let (sinks, output, lines) = Sinks::new();
    let shown = show::Shown::begin(output, lines, args.raw, global).map_err(|cause| broken(&cause))?;
    let environment = environment(args, &source, loaded, stderr);
    let config = Config { data_dir: data.path().to_owned(), keeps_output: data.is_kept(), environment };
    let has_containers =
        loaded.jobs.iter().any(|job| job.groups.values().any(|group| group.has_containers()));
    let drivers = has_containers
        .then(|| daemon::agent::drivers(&keeper, &docker::Config::at(&args.engine.path()), data.path()));
    let (driver, status): (Arc<dyn Driver>, _) = match &drivers {
        Some(drivers) => (drivers.driver.clone(), drivers.keeper.clone()),
        None => {
            let driver = Processes::new(&keeper);
            let status = driver.status();
            (Arc::new(driver), status)
        }
    };
    let (orders, obeyed) = mpsc::channel(SIGNAL_QUEUE);
    let listening = listen::Listening::begin(signals, orders, source, stderr);
    let work = async {
        let supervisor = Supervisor::start(config, driver, sinks).await;
        let supervisor = supervisor.map_err(|error| Error::new(Kind::Refused, daemon::chain(&error)))?;
        let code = supervisor.run(&loaded.jobs, obeyed).await;
        code.map_err(|gone| Error::new(Kind::Internal, gone.to_string()))
    };
    let code = tokio::select! {
        code = work => code?,
        why = daemon::agent::keeper_is_gone(status) => {
            return Err(daemon::agent::gone(data.path(), &why).into());
        }
    };
    shown.end();
    if let Some(drivers) = drivers.filter(|_| !data.is_kept()) {
        drivers.containers.sweep(true).await;
    }
    // It would find out by itself that nobody needs it, some seconds later.
    tokio::task::spawn_blocking(move || executor::dismiss(&keeper)).await.ok();
    Ok(listening.forced().unwrap_or(Exit(code)))
}

/// What tasks have beneath the environment of their own. monexec passes all of its own on, and its files rely on that.
fn environment(args: &Args, source: &Source, loaded: &Loaded, stderr: Stderr) -> BTreeMap<String, String> {
    let is_usual = source.command.is_some() || loaded.is_all(Format::Monexec);
    if args.inherit_env || is_usual {
        return own_environment();
    }
    if loaded.is_any(Format::Monexec) {
        show::say(
            stderr,
            "beside job files those of monexec do not pass the environment on: --inherit-env does",
        );
    }
    BTreeMap::new()
}

/// What a command has of this program's own environment: all but what minijob itself put there.
fn own_environment() -> BTreeMap<String, String> {
    let all = std::env::vars_os();
    let texts = all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    texts.filter(|(name, _)| !name.starts_with("MINIJOB_")).collect()
}

fn job_source(args: &Args, global: &Global) -> Result<Source, Error> {
    let here = std::env::current_dir().ok();
    let command = args.command.job(global, here.as_deref(), "supervise")?;
    let namespace = global.namespace().map(str::to_owned);
    Ok(Source { files: args.files.clone(), reading: args.reading.clone(), namespace, command })
}
