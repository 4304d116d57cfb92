//! `minijob supervise`: runs jobs with the agent's task runner but without servers, on one host or in one
//! container.

mod alerts;
mod consul;
mod json;
mod listen;
mod show;
mod source;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use client::drivers::Driver;
use client::drivers::docker;
use client::drivers::process::ProcessDriver;
use client::standalone::{Config, Sinks, Supervisor};
use executor::Connector;
use import::Format;
use proto::error::Error;
use proto::model::{Group, Job, Placement};
use tokio::sync::mpsc;

use super::run::command;
use crate::config::docker_socket::DockerSocket;
use crate::daemon::{self, DataDir, logging};
use crate::exit::{Exit, Failure};
use crate::files::{self, Loaded};
use crate::global::Global;
use crate::output::{Out, Stderr, shell_quote};
use crate::runtime;
use alerts::Alerts;
use source::Source;

/// Capacity of the queue from the signal handler to the supervisor. The kernel already merges simultaneous
/// signals.
const SIGNAL_QUEUE: usize = 8;

const EXAMPLES: &str = "\
Examples:
  minijob supervise shop.yml               Run all tasks of a job file
  minijob supervise jobs/                  Run a directory; SIGHUP reloads it
  minijob supervise --restart -1 -- ./app  Run one command, always restarting it
  minijob supervise --consul -- ./app      Also register it in Consul
  minijob supervise --alerts a.yml jobs/   Send notifications about failures

Exits with the exit code of the command or the critical task. Without one, exits
with 0 if all tasks succeeded and 1 if any failed.";

const USAGE: &str = "\
minijob supervise [OPTIONS] <FILE>...
       minijob supervise [OPTIONS] -- <COMMAND>...";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, override_usage = USAGE)]
pub struct Args {
    /// Job files, directories of *.yml and *.yaml files, or `-` for standard input
    #[arg(required_unless_present_any = ["command", "files", "consul"], conflicts_with = "command", value_name = "FILE")]
    pub paths: Vec<PathBuf>,
    /// Print task output without prefixes, keeping standard error separate
    #[arg(long)]
    pub raw: bool,
    /// Directory for logs and task directories [default: a temporary directory, removed on exit]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Pass this process's environment to tasks from job files (always done for -- COMMAND and monexec files)
    #[arg(long)]
    pub inherit_env: bool,
    #[command(flatten)]
    pub registry: consul::Args,
    #[command(flatten)]
    pub alerting: alerts::Args,
    /// Print the job file for -- COMMAND instead of running it
    #[arg(long)]
    pub generate: bool,
    #[command(flatten)]
    pub docker: DockerSocket,
    /// Log level [default: error]
    #[arg(
        long,
        env = "RUST_LOG",
        default_value = "error",
        value_name = "LEVEL",
        hide_env_values = true,
        hide_default_value = true
    )]
    pub log_level: String,
    #[command(flatten)]
    pub reading: files::ReadOptions,
    #[command(flatten)]
    pub command: command::Args,
}

/// # Errors
/// Fails before starting anything if a job file is invalid. Also fails if the supervisor or the executor
/// does.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut source = job_source(args, global)?;
    if let Some(job) = source.command.as_ref().filter(|_| args.generate) {
        let usage = format!("# Run with: minijob supervise {} FILE\n", file_flags(args));
        return Out::new(global).document(&(usage + &jobspec::jobfile::brief(job))).map(|()| Exit::SUCCESS);
    }
    let loaded = source.read()?;
    let mut tasks = loaded.jobs.iter().flat_map(|job| job.groups.values()).flat_map(|it| it.tasks.values());
    if args.inherit_env && !loaded.jobs.is_empty() && tasks.all(|task| task.container().is_some()) {
        let error = Error::invalid("`--inherit-env` applies only to processes, not to containers");
        return Err(error.hint("set the variables in the file").into());
    }
    source.consul_settings = source.consul.settings(&loaded)?;
    let stderr = Stderr::new(global);
    loaded.print_notes(stderr, false);
    warn_ignored_settings(&loaded, stderr);
    consul::warn_unregistered(&loaded, source.consul_settings.as_ref(), stderr);
    let alerts = args.alerting.load(&loaded, stderr)?;
    let data = DataDir::for_supervise(args.data_dir.as_deref())?;
    let executor_handle = daemon::executor_process::ensure(data.path(), Some(data.removals()))?;
    // The failures of alert channels are warnings, and nothing else would show them.
    let level = if args.log_level == "error" { "error,server::alerts=warn" } else { &args.log_level };
    if global.json || args.log_level == "error" {
        logging::init_with(level, global.json, move |text| show::notice_line(stderr, text))?;
    } else {
        logging::init(level, false, global)?;
    }
    runtime::exit_on_panic();
    let result = runtime::single_threaded(async {
        let alerts = Alerts::start(alerts).await;
        let result = supervise(args, global, source, &loaded, (&data, executor_handle), &alerts).await;
        alerts.finish(result.as_ref().err(), args.alerting.alerts_timeout, stderr).await;
        Ok(result?)
    });
    // Remove the temporary data even after a failure.
    let removed = data.close();
    let exit = result?;
    removed?;
    Ok(exit)
}

/// Returns the flags that a job file from `--generate` cannot express.
fn file_flags(args: &Args) -> String {
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let values = [
        ("--advertise", args.registry.advertise.clone()),
        ("--alerts", path(&args.alerting.alerts)),
        ("--alerts-timeout", args.alerting.alerts_timeout.map(proto::units::show_duration)),
        ("--data-dir", path(&args.data_dir)),
    ];
    let mut words = vec!["--inherit-env"];
    words.extend(args.raw.then_some("--raw"));
    if let Some(address) = &args.registry.consul {
        words.extend(std::iter::once("--consul").chain(address.as_deref()));
    }
    words.extend(values.iter().filter_map(|(flag, value)| Some([*flag, value.as_deref()?])).flatten());
    shell_quote(&words)
}

/// Warns about job settings that have no effect without servers: placement rules, dependencies, fences and
/// update policies.
fn warn_ignored_settings(loaded: &Loaded, stderr: Stderr) {
    let warn = |job: &Job, text: &str| stderr.notice(&format!("{}: {text}", job.key.name));
    let jobs_with =
        |has: fn(&Group) -> bool| loaded.jobs.iter().filter(move |job| job.groups.values().any(|it| has(it)));
    for job in jobs_with(|group| group.placement != Placement::default()) {
        warn(job, "placement rules are ignored; the job runs on this host");
    }
    for job in &loaded.jobs {
        let others = job.groups.values().flat_map(|group| &group.depends_on).filter_map(|it| it.job.as_ref());
        for other in others.filter(|name| !loaded.jobs.iter().any(|job| job.key.name == **name)) {
            warn(job, &format!("the dependency on job {other} is ignored; it is not loaded"));
        }
    }
    // The Compose converter gives every service an update policy, which the user did not write.
    let is_compose = loaded.is_all(Format::Compose);
    for job in jobs_with(|group| group.update != Default::default()).filter(|_| !is_compose) {
        warn(job, "`update` is ignored; without servers, there are no deployments");
    }
    for job in jobs_with(Group::has_fence) {
        warn(job, "the fence is ignored, because it has no effect without servers");
    }
}

async fn supervise(
    args: &Args,
    global: &Global,
    source: Source,
    loaded: &Loaded,
    (data, executor_handle): (&DataDir, Connector),
    alerts: &Alerts,
) -> Result<Exit, Error> {
    let start_error = |cause: &dyn std::fmt::Display| Error::internal(format!("cannot start: {cause}"));
    client::standalone::init::reap_if_pid1(&server::alerts::receivers::RUNNING_COMMANDS)
        .map_err(|cause| start_error(&cause))?;
    let signals = listen::signals()?;
    let stderr = Stderr::new(global);
    let (sinks, output, lines) = Sinks::new(alerts.observer());
    let printer =
        show::Printer::start(output, lines, args.raw, global).map_err(|cause| start_error(&cause))?;
    let environment = environment(args, &source, loaded, stderr);
    let registration = source.consul.registration(source.consul_settings.clone(), stderr)?;
    let keeps_output = data.is_persistent();
    let config = Config { data_dir: data.path().to_owned(), keeps_output, registration, environment };
    let has_containers =
        loaded.jobs.iter().any(|job| job.groups.values().any(|group| group.has_containers()));
    let drivers = has_containers.then(|| {
        daemon::agent::drivers(&executor_handle, &docker::Config::at(&args.docker.path()), data.path())
    });
    let (driver, status): (Arc<dyn Driver>, _) = match &drivers {
        Some(drivers) => (drivers.driver.clone(), drivers.executor_status.clone()),
        None => {
            let driver = ProcessDriver::new(&executor_handle);
            let status = driver.status();
            (Arc::new(driver), status)
        }
    };
    let (requests, receiver) = mpsc::channel(SIGNAL_QUEUE);
    let handler = listen::SignalHandler::spawn(signals, requests, source, alerts, stderr);
    let supervision = async {
        let supervisor = Supervisor::start(config, driver, sinks).await;
        let supervisor = supervisor.map_err(|error| Error::refused(daemon::error_chain(&error)))?;
        let code = supervisor.run(&loaded.jobs, receiver).await;
        code.map_err(|error| Error::internal(error.to_string()))
    };
    let code = tokio::select! {
        code = supervision => code?,
        reason = daemon::agent::wait_for_executor_loss(status) => {
            return Err(daemon::agent::executor_lost_error(data.path(), &reason));
        }
    };
    printer.finish();
    if let Some(drivers) = drivers.filter(|_| !data.is_persistent()) {
        drivers.containers.sweep(true).await;
    }
    // Otherwise the executor would exit on its own, but only after a few idle seconds.
    tokio::task::spawn_blocking(move || executor::shut_down(&executor_handle)).await.ok();
    Ok(handler.forced().unwrap_or(Exit(code)))
}

/// Returns the base environment for tasks. monexec passes on its whole environment, and its files rely on
/// that.
fn environment(args: &Args, source: &Source, loaded: &Loaded, stderr: Stderr) -> BTreeMap<String, String> {
    let inherits_by_default = source.command.is_some() || loaded.is_all(Format::Monexec);
    if args.inherit_env || inherits_by_default {
        return inherited_environment();
    }
    if loaded.is_any(Format::Monexec) {
        show::print_notice(
            stderr,
            "tasks from monexec files do not inherit the environment when mixed with job files; pass --inherit-env to enable it",
        );
    }
    BTreeMap::new()
}

/// Returns this process's environment without the `MINIJOB_*` variables.
fn inherited_environment() -> BTreeMap<String, String> {
    let all = std::env::vars_os();
    let texts = all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    texts.filter(|(name, _)| !name.starts_with("MINIJOB_")).collect()
}

fn job_source(args: &Args, global: &Global) -> Result<Source, Error> {
    let cwd = std::env::current_dir().ok();
    let mut command = args.command.job(&args.reading, global, cwd.as_deref(), "supervise")?;
    let (mut consul, mut files) = (args.registry.clone(), args.paths.clone());
    if command.is_none() {
        files = consul.take_file().into_iter().chain(files).collect();
        if files.is_empty() && args.reading.compose.files.is_empty() {
            let hint = "write `minijob supervise --consul [ADDR] FILE`, or put a command after `--`";
            return Err(Error::invalid("no job file or command was given").hint(hint));
        }
    } else if consul.consul.is_some() {
        command = command.map(|job| args.command.with_service(job)).transpose()?;
    }
    let namespace = global.namespace().map(str::to_owned);
    Ok(Source {
        files,
        consul,
        consul_settings: None,
        alerting: args.alerting.clone(),
        reading: args.reading.clone(),
        namespace,
        command,
    })
}
