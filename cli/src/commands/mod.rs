//! The commands. Each has a module with its arguments (`Args`) and its entry point (`main`).
//!
//! To add one, write its module, then declare it, add a variant to [`Command`] and add an arm to [`dispatch`], all in this file.

mod adopt;
mod agent;
mod alert;
mod alloc;
pub mod completion;
mod context;
mod convert;
mod dev;
mod down;
mod events;
mod exec;
mod export;
mod history;
mod logs;
mod man;
mod members;
mod node;
mod operator;
mod plan;
mod restart;
mod revert;
mod run;
mod scale;
mod schema;
mod server;
mod service;
mod signal;
mod start;
mod status;
mod stop;
mod supervise;
mod up;
mod uptime;
mod validate;
mod version;
mod volume;
mod why;

// Shared by several commands.
mod placement;
mod since;
mod target;
mod written;

use clap::{CommandFactory as _, Parser, Subcommand};

use crate::config::contexts;
use crate::exit::{Exit, Failure};
use crate::global::Global;

const AFTER_HELP: &str = "\
Begin with:
  minijob dev hello.yml            try it out: server and agent in one process
  minijob run hello.yml            submit a job and follow it until it is healthy
  minijob status                   what runs, the unhealthy first
  minijob logs -f hello            what it prints

Exit codes: 0 done, 1 it failed, 2 wrong usage or invalid file, 3 not found, 4 no server reachable, 5 not permitted, 130 Ctrl-C.";

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(
    name = "minijob",
    version,
    about = "Puts work on the right machines, keeps it running, and tells when it does not"
)]
#[command(after_help = AFTER_HELP, propagate_version = false)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

/// The commands, in the order in which a new user meets them.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Tries it out: server and agent in one process; Ctrl-C stops everything it started
    Dev(dev::Args),
    /// Submits job files and follows them until they are healthy or have failed
    Run(run::Args),
    /// Checks job files without a server
    Validate(validate::Args),
    /// Prints other tools' files as job files
    Convert(convert::Args),
    /// Prints the JSON Schema of job files, by which editors check them
    Schema(schema::Args),
    /// Shows all jobs, the unhealthy first; or one job, or one allocation
    Status(status::Args),
    /// Shows what tasks print
    Logs(logs::Args),
    /// Runs a command beside a running task
    Exec(exec::Args),
    /// Sends a signal to a running task
    Signal(signal::Args),
    /// Says what a running task adds to its services: tags, and texts by name
    Service(service::Args),
    /// Stops a job
    Stop(stop::Args),
    /// Starts a stopped job again, as it was
    Start(start::Args),
    /// Restarts a job, one allocation after the other, or one allocation
    Restart(restart::Args),
    /// Changes how many allocations a group wants
    Scale(scale::Args),
    /// Shows what submitting job files would change, and where their work would go
    Plan(plan::Args),
    /// Shows the versions of a job: when, by whom, what changed
    History(history::Args),
    /// Makes an earlier version of a job a new one
    Revert(revert::Args),
    /// Prints a version of a job as a job file
    Export(export::Args),
    /// Shows what happened
    Events(events::Args),
    /// Runs jobs on this machine or in this container without servers
    Supervise(supervise::Args),
    /// Tells why a job, an allocation or a node is as it is
    Why(why::Args),
    /// Shows for how long jobs were healthy
    Uptime(uptime::Args),
    /// Says who is told when something goes wrong, and shows what they were told
    Alert(alert::Args),
    /// Shows one allocation
    Alloc(alloc::Args),
    /// Shows nodes, and says whether they take work
    Node(node::Args),
    /// Says where data is that is on one node alone, or gives it up
    Volume(volume::Args),
    /// Shows and changes what all servers go by
    Operator(operator::Args),
    /// Runs a server; `server members` shows those of the cluster
    Server(server::Args),
    /// Runs an agent, which runs tasks on this machine
    Agent(agent::Args),
    /// Shows what an agent would change in Consul that announces containers as Registrator does
    Adopt(adopt::Args),
    /// Installs and starts server and agent as system services of this machine
    Up(up::Args),
    /// Stops and removes the system services that `up` installed
    Down(down::Args),
    /// Shows the clusters that you work with, and chooses one
    Context(context::Args),
    /// Prints what lets a shell complete commands
    Completion(completion::Args),
    /// Prints the manual, or writes a page for every command
    Man(man::Args),
    /// Shows the version of this program
    Version(version::Args),
}

/// Runs a command. Each command builds its own runtime, because the executor must be forked before any thread exists.
///
/// # Errors
/// The command's failure, or an invalid `contexts.yml` if the command sends requests to a cluster.
pub fn dispatch(command: Command, global: &Global) -> Result<Exit, Failure> {
    // Only commands that send requests read the contexts. The others must work even if that file is invalid.
    let in_context = || contexts::settle(global);
    match command {
        Command::Dev(args) => dev::main(&args, global),
        Command::Run(args) => run::main(&args, &in_context()?),
        Command::Validate(args) => validate::main(&args, global),
        Command::Convert(args) => convert::main(&args, global),
        Command::Schema(args) => schema::main(&args, global),
        Command::Status(args) => status::main(&args, &in_context()?),
        Command::Logs(args) => logs::main(&args, &in_context()?),
        Command::Exec(args) => exec::main(&args, &in_context()?),
        Command::Signal(args) => signal::main(&args, &in_context()?),
        Command::Service(args) => service::main(&args, &in_context()?),
        Command::Stop(args) => stop::main(&args, &in_context()?),
        Command::Start(args) => start::main(&args, &in_context()?),
        Command::Restart(args) => restart::main(&args, &in_context()?),
        Command::Scale(args) => scale::main(&args, &in_context()?),
        Command::Plan(args) => plan::main(&args, &in_context()?),
        Command::History(args) => history::main(&args, &in_context()?),
        Command::Revert(args) => revert::main(&args, &in_context()?),
        Command::Export(args) => export::main(&args, &in_context()?),
        Command::Events(args) => events::main(&args, &in_context()?),
        Command::Supervise(args) => supervise::main(&args, global),
        Command::Why(args) => why::main(&args, &in_context()?),
        Command::Uptime(args) => uptime::main(&args, &in_context()?),
        Command::Alert(args) => alert::main(&args, &in_context()?),
        Command::Alloc(args) => alloc::main(&args, &in_context()?),
        Command::Node(args) => node::main(&args, &in_context()?),
        Command::Volume(args) => volume::main(&args, &in_context()?),
        Command::Operator(args) => operator::main(&args, &in_context()?),
        Command::Server(server::Args { what: Some(members::What::Members), .. }) => {
            members::main(&in_context()?)
        }
        Command::Server(args) => server::main(&args, global),
        Command::Agent(args) => agent::main(&args, global),
        Command::Adopt(args) => adopt::main(&args, global),
        Command::Up(args) => up::main(&args, global),
        Command::Down(args) => down::main(&args, global),
        Command::Context(args) => context::main(&args, global),
        Command::Completion(args) => completion::main(&args, global),
        Command::Man(args) => man::main(&args, global, Cli::command()),
        Command::Version(args) => version::main(&args, global),
    }
}
