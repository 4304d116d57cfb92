//! The commands. Each has a module with its arguments (`Args`) and its entry point (`main`).
//!
//! To add one, write its module, then declare it, add a variant to [`Command`], its name to
//! [`HELP_GROUPS`] and an arm to `run_command`, all in this file.

#[cfg(feature = "daemons")]
mod agent;
mod alert;
mod alloc;
mod audit;
pub mod completion;
mod context;
mod convert;
mod deployment;
#[cfg(feature = "daemons")]
mod dev;
mod doctor;
#[cfg(feature = "daemons")]
mod down;
mod events;
mod exec;
mod export;
mod history;
mod ingress;
mod init;
mod join_token;
mod login;
mod logs;
mod man;
mod members;
mod namespace;
mod node;
mod operator;
mod plan;
mod port_forward;
mod prompt;
mod rebalance;
#[cfg(feature = "daemons")]
mod registrator;
mod registry;
mod restart;
mod revert;
mod run;
mod runs;
mod scale;
mod schema;
mod secret;
#[cfg(feature = "daemons")]
mod server;
mod service;
mod signal;
mod start;
mod status;
mod stop;
mod stream;
#[cfg(feature = "daemons")]
mod supervise;
pub mod token;
mod top;
mod ui;
mod up;
mod uptime;
mod validate;
mod version;
mod volume;
mod why;

// Shared by several commands.
mod since;
mod target;
mod write_result;

use clap::{CommandFactory as _, Parser, Subcommand};
pub use run::{FollowResult, Report};

use crate::exit::{Exit, Failure};
use crate::flags::Flags;
use crate::global::Global;

const AFTER_HELP: &str = "\
Getting started:
  minijob dev hello.yml    Try a job on a local server and agent
  minijob run hello.yml    Submit a job and wait until it is healthy
  minijob status           List jobs, unhealthy ones first
  minijob logs -f hello    Follow the logs of a job

Exit codes:
  0    Success
  1    Failure
  2    Invalid usage or invalid file
  3    Not found
  4    No server reachable
  5    Permission denied
  6    Unknown outcome: the change may or may not have been applied
  130  Interrupted by Ctrl-C";

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(
    name = "minijob",
    version,
    about = "Schedule jobs on a cluster, keep them running, and alert on failures"
)]
#[command(after_help = AFTER_HELP, propagate_version = false)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
    #[arg(skip)]
    pub flags: Flags,
}

impl Cli {
    /// Returns the definition of all commands. In that of `Cli::command`, they have no arguments or subcommands yet.
    #[must_use]
    pub fn tree() -> clap::Command {
        let mut root = Self::command();
        root.build();
        root
    }
}

/// The headings of the top-level help, with their commands.
pub const HELP_GROUPS: &[(&str, &[&str])] = &[
    (
        "Daily commands",
        &[
            "run", "plan", "status", "logs", "why", "exec", "restart", "revert", "scale", "stop", "secret",
            "ui",
        ],
    ),
    ("Jobs", &["start", "history", "deployment", "service", "ingress", "registry", "namespace"]),
    ("Scheduled jobs", &["runs", "trigger"]),
    ("Job files", &["init", "validate", "convert", "export", "schema"]),
    ("Debugging", &["top", "events", "audit", "alloc", "port-forward", "signal", "uptime"]),
    (
        "Cluster",
        &[
            "node",
            "rebalance",
            "join-token",
            "alert",
            "volume",
            "operator",
            "token",
            "login",
            "whoami",
            "context",
        ],
    ),
    ("Setup", &["dev", "up", "down", "doctor", "server", "agent", "supervise", "registrator"]),
    ("Other", &["completion", "man", "version"]),
];

/// The top-level commands.
#[derive(Debug, Subcommand)]
// clap defines only the arguments of the selected command, which shortens every start. A doc comment on an `Args`
// struct, or on a type in it, would therefore replace the description that the command has here.
#[command(defer = true)]
pub enum Command {
    /// Run a local server and agent for development
    #[cfg(feature = "daemons")]
    Dev(dev::Args),
    /// Submit jobs and wait until they are healthy or fail
    Run(run::Args),
    /// Write job files for a Dockerfile, or for a database
    Init(init::Args),
    /// Validate job files without a server
    Validate(validate::Args),
    /// Convert other tools' files to job files
    Convert(convert::Args),
    /// Print the JSON Schema for job files
    Schema(schema::Args),
    /// Show the status of all jobs, a job or an allocation
    Status(status::Args),
    /// Open the web UI in a browser
    Ui(ui::Args),
    /// Show task logs
    Logs(logs::Args),
    /// Run a command in a running task
    Exec(exec::Args),
    /// Reach a service through a local port
    PortForward(port_forward::Args),
    /// Send a signal to a running task
    Signal(signal::Args),
    /// List service names, or set extra tags on a task's service
    Service(service::Args),
    /// Serve routes over HTTPS, and show their certificates
    Ingress(ingress::Args),
    /// Set, list, read and remove secrets
    Secret(secret::Args),
    /// Manage the logins to container registries
    Registry(registry::Args),
    /// Remove a namespace with its jobs and data
    Namespace(namespace::Args),
    /// Stop jobs
    Stop(stop::Args),
    /// Start a stopped job
    Start(start::Args),
    /// Restart a job or an allocation
    Restart(restart::Args),
    /// Change the number of allocations in a group
    Scale(scale::Args),
    /// Preview the changes and placements for job files
    Plan(plan::Args),
    /// Show the version history of a job
    History(history::Args),
    /// Roll a job back to an earlier version
    Revert(revert::Args),
    /// List, inspect, promote, pause and fail deployments
    Deployment(deployment::Args),
    /// List the runs of a scheduled or parameterized job
    Runs(runs::Args),
    /// Run a scheduled or parameterized job now
    // The alias is Nomad's name for this command.
    #[command(alias = "dispatch")]
    Trigger(runs::start::Args),
    /// Print a job as a job file
    Export(export::Args),
    /// Show job, node and cluster events
    Events(events::Args),
    /// Show who changed what, and the denied requests
    Audit(audit::Args),
    /// Run jobs on this host or in a container, without servers
    #[cfg(feature = "daemons")]
    Supervise(supervise::Args),
    /// Explain the state of a job, an allocation or a node
    Why(why::Args),
    /// Show the CPU and memory usage of tasks
    Top(top::Args),
    /// Show the uptime of jobs
    Uptime(uptime::Args),
    /// Manage alerts and notification channels
    Alert(alert::Args),
    /// List active allocations
    Alloc(alloc::Args),
    /// List, inspect, cordon and drain nodes
    Node(node::Args),
    /// Move allocations to spread copies and load over the nodes
    Rebalance(rebalance::Args),
    /// Create, list and revoke the tokens with which agents join
    JoinToken(join_token::Args),
    /// List, move, release or delete node-local volumes
    Volume(volume::Args),
    /// Manage the cluster: settings, backups, Raft peers, keys
    Operator(operator::Args),
    /// Create, list and revoke API tokens
    Token(token::Args),
    /// Save a token as the current context
    Login(login::Args),
    /// Show the name, role and scopes of the token in use
    Whoami(token::WhoamiArgs),
    /// Run a server, or list the cluster's servers
    #[cfg(feature = "daemons")]
    Server(server::Args),
    /// List the cluster's servers
    #[cfg(not(feature = "daemons"))]
    #[command(subcommand)]
    Server(members::ServerCommand),
    /// Run an agent, which runs tasks on this node
    #[cfg(feature = "daemons")]
    Agent(agent::Args),
    /// Preview the Consul changes of registrator mode
    #[cfg(feature = "daemons")]
    Registrator(registrator::Args),
    /// Install and start the server and agent as systemd services
    Up(up::Args),
    /// Stop and remove the services installed by `up`
    #[cfg(feature = "daemons")]
    Down(down::Args),
    /// Check this host and its cluster, and print fixes
    Doctor(doctor::Args),
    /// List and switch cluster contexts
    Context(context::Args),
    /// Print a shell completion script
    Completion(completion::Args),
    /// Print or install man pages
    Man(man::Args),
    /// Show the minijob version
    Version(version::Args),
}

/// Runs a command. Each command builds its own runtime, because the executor must be forked before any thread exists.
///
/// # Errors
/// The command's failure, or an invalid `contexts.yml` if the command sends requests to a cluster.
pub fn dispatch(command: Command, global: &Global) -> Result<Exit, Failure> {
    #[cfg(feature = "daemons")]
    if matches!(
        command,
        Command::Server(_) | Command::Agent(_) | Command::Dev(_) | Command::Supervise(_) | Command::Up(_)
    ) {
        crate::daemon::reset_inherited();
    }
    run_command(command, global)
}

fn run_command(command: Command, global: &Global) -> Result<Exit, Failure> {
    // Only commands that send requests read the contexts. The others must work even if that file is invalid.
    let in_context = || crate::api_client::in_context(global);
    match command {
        #[cfg(feature = "daemons")]
        Command::Dev(args) => dev::main(&args, global),
        Command::Run(args) => run::main(&args, &in_context()?),
        Command::Init(args) => init::main(&args, global),
        Command::Validate(args) => validate::main(&args, global),
        Command::Convert(args) => convert::main(&args, global),
        Command::Schema(args) => schema::main(&args, global),
        Command::Status(args) => status::main(&args, &in_context()?),
        Command::Ui(args) => ui::main(&args, &in_context()?),
        Command::Logs(args) => logs::main(&args, &in_context()?),
        Command::Exec(args) => exec::main(&args, &in_context()?),
        Command::PortForward(args) => port_forward::main(&args, &in_context()?),
        Command::Signal(args) => signal::main(&args, &in_context()?),
        Command::Ingress(args) => ingress::main(&args, &in_context()?),
        Command::Service(args) => service::main(&args, &in_context()?),
        Command::Registry(args) => registry::main(&args, &in_context()?),
        Command::Secret(args) => secret::main(&args, &in_context()?),
        Command::Namespace(args) => namespace::main(&args, &in_context()?),
        Command::Stop(args) => stop::main(&args, &in_context()?),
        Command::Start(args) => start::main(&args, &in_context()?),
        Command::Restart(args) => restart::main(&args, &in_context()?),
        Command::Scale(args) => scale::main(&args, &in_context()?),
        Command::Plan(args) => plan::main(&args, &in_context()?),
        Command::History(args) => history::main(&args, &in_context()?),
        Command::Revert(args) => revert::main(&args, &in_context()?),
        Command::Deployment(args) => deployment::main(&args, &in_context()?),
        Command::Runs(args) => runs::main(&args, &in_context()?),
        Command::Trigger(args) => runs::start::trigger(&args, &in_context()?),
        Command::Export(args) => export::main(&args, &in_context()?),
        Command::Events(args) => events::main(&args, &in_context()?),
        Command::Audit(args) => audit::main(&args, &in_context()?),
        #[cfg(feature = "daemons")]
        Command::Supervise(args) => supervise::main(&args, global),
        Command::Why(args) => why::main(&args, &in_context()?),
        Command::Top(args) => top::main(&args, &in_context()?),
        Command::Uptime(args) => uptime::main(&args, &in_context()?),
        Command::Rebalance(args) => rebalance::main(&args, &in_context()?),
        Command::Alert(args) => alert::main(&args, &in_context()?),
        Command::Alloc(_) => alloc::main(&in_context()?),
        Command::JoinToken(args) => join_token::main(&args, &in_context()?),
        Command::Node(args) => node::main(&args, &in_context()?),
        Command::Volume(args) => volume::main(&args, &in_context()?),
        Command::Token(args) => token::main(&args, &in_context()?),
        Command::Login(args) => login::main(&args, global),
        Command::Whoami(_) => token::whoami(&in_context()?),
        Command::Operator(args) => operator::main(&args, &in_context()?),
        #[cfg(feature = "daemons")]
        Command::Server(server::Args { command: Some(members::ServerCommand::Members), .. }) => {
            members::main(&in_context()?)
        }
        #[cfg(feature = "daemons")]
        Command::Server(args) => server::main(&args, global),
        #[cfg(feature = "daemons")]
        Command::Agent(args) => agent::main(&args, global),
        #[cfg(feature = "daemons")]
        Command::Registrator(args) => registrator::main(&args, global),
        #[cfg(not(feature = "daemons"))]
        Command::Server(members::ServerCommand::Members) => members::main(&in_context()?),
        Command::Up(args) => up::main(&args, global),
        #[cfg(feature = "daemons")]
        Command::Down(args) => down::main(&args, global),
        Command::Doctor(args) => doctor::main(&args, &in_context()?),
        Command::Context(args) => context::main(&args, global),
        Command::Completion(args) => completion::main(&args, global),
        Command::Man(args) => man::main(&args, global, Cli::command()),
        Command::Version(args) => version::main(&args, global),
    }
}
