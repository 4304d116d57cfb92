//! `minijob up --ssh`: creates, extends or upgrades a cluster from another machine.
//!
//! The command keeps no state. It inspects all hosts, plans from what it finds, and runs the local `up` on each, so a
//! repetition continues an interrupted run.

mod apply;
mod binary;
mod cluster;
mod credentials;
mod host;
mod network;
mod plan;

use std::collections::BTreeMap;
use std::path::Path;

use proto::error::Error;
use serde_json::json;

use self::binary::{Binary, PROGRAM};
use self::cluster::Cluster;
use self::host::{Destination, Host};
use self::plan::{Plan, Step, architecture};
use crate::commands::prompt;
use crate::config::contexts;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Progress, Tone, count};

// The options for other hosts.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "SSH options")]
#[group(skip)]
pub struct Args {
    /// Set up these hosts instead of this one; add `=ADDRESS` to choose the address at which the others reach a host
    #[arg(long, value_name = "USER@HOST,..", value_delimiter = ',', value_parser = Destination::parse)]
    #[arg(conflicts_with_all = ["restart", "join", "join_token", "advertise"])]
    pub ssh: Vec<Destination>,
    /// Serve the routes of all jobs on these hosts
    #[arg(long)]
    ingress: bool,
    /// Contact address for Let's Encrypt
    #[arg(long, value_name = "ADDRESS", value_parser = parse_email)]
    email: Option<String>,
    /// Directory or URL of the release files [default: this binary if it fits a host, else the current directory]
    #[arg(long, value_name = "LOCATION")]
    release: Option<String>,
    /// Install Docker, upgrade or replace hosts, and create another cluster without asking
    #[arg(long)]
    yes: bool,
}

/// The servers would refuse a wrong address only at the end.
fn parse_email(text: &str) -> Result<String, &'static str> {
    let is_valid = text.trim_matches('@').contains('@') && !text.contains([' ', ',']);
    is_valid.then(|| text.to_owned()).ok_or("write one address, such as ops@example.com")
}

/// The binaries by architecture.
type Binaries<'h> = BTreeMap<&'h str, Binary>;

pub(super) fn main(up: &super::Args, global: &Global) -> Result<Exit, Failure> {
    let args = &up.remote;
    let mut progress = Progress::new(global);
    let has_context = contexts::load()?.current.is_some();

    // The path of a Unix socket must be short.
    let sockets = tempfile::tempdir_in("/tmp")
        .map_err(|cause| Error::refused(format!("cannot write to /tmp: {cause}")))?;
    progress.text(&format!("checking {}", count(args.ssh.len(), "host")));
    let (hosts, cluster) = inspect(&args.ssh, sockets.path())?;
    let binaries = find_binaries(&hosts, args.release.as_deref())?;
    let differs = |host: &Host| is_ours(host) && binaries[architecture(host)].sha256 != host.fact("sha256");
    let plan = Plan::new(&hosts, &network::choose(&hosts, &cluster)?, &cluster, differs);

    let mut steps: Vec<String> = plan.steps.iter().map(Step::describe).collect();
    steps
        .extend(args.ingress.then(|| "each of these hosts: serve routes on the ports 80 and 443".to_owned()));
    steps.iter().for_each(|step| progress.text(step));
    if up.dry_run {
        return progress.write_json(&json!({"changed": false, "steps": steps})).map(|()| Exit::SUCCESS);
    }

    confirm(args, &plan, &cluster, has_context)?;
    let key = credentials::cluster_key(&hosts, up.key_file.as_deref())?;
    let cluster = carry_out(args, &plan, &binaries, &key, &mut progress).map_err(|error| {
        if error.hint.is_empty() { error.hint("the same command continues from here") } else { error }
    })?;

    let context = credentials::save_context(&plan, &cluster)?;
    if args.ingress {
        apply::enable_ingress(&plan, args.email.as_deref(), &mut progress)?;
    }

    let key_file = Some(credentials::default_key_file(&hosts[0])?).filter(|file| file.exists());
    report(&cluster, &context, key_file.as_deref(), &mut progress);
    let changed = plan.steps.iter().any(Step::has_changes);
    progress
        .write_json(&json!({"changed": changed, "steps": steps, "context": context, "key_file": key_file}))?;
    Ok(Exit::SUCCESS)
}

/// Fails with the problems of all hosts. They are inspected in turn, because `ssh` may ask questions.
fn inspect(destinations: &[Destination], sockets: &Path) -> Result<(Vec<Host>, Cluster), Error> {
    let (mut hosts, mut problems) = (Vec::new(), Vec::new());
    for (number, destination) in destinations.iter().enumerate() {
        match Host::inspect(destination, &sockets.join(number.to_string())) {
            Ok(host) => hosts.push(host),
            Err(error) => problems.extend([error.message].into_iter().chain(error.details)),
        }
    }

    let cluster = Cluster::find(&hosts)?;
    problems.extend(hosts.iter().filter_map(|host| plan::obstacle(host, &hosts, &cluster)));
    if !problems.is_empty() {
        return Err(Error::refused("not all hosts are ready, so nothing was changed").details(problems));
    }
    Ok((hosts, cluster))
}

/// Returns false for a host whose binary belongs to a package.
fn is_ours(host: &Host) -> bool {
    ["", PROGRAM].contains(&host.fact("program"))
}

fn find_binaries<'h>(hosts: &'h [Host], release: Option<&str>) -> Result<Binaries<'h>, Error> {
    let architectures: std::collections::BTreeSet<&str> =
        hosts.iter().filter(|host| is_ours(host)).map(architecture).collect();
    architectures.into_iter().map(|name| Ok((name, Binary::find(name, release)?))).collect()
}

fn confirm(args: &Args, plan: &Plan<'_>, cluster: &Cluster, has_context: bool) -> Result<(), Error> {
    let names = |is_selected: fn(&&Step<'_>) -> bool| {
        plan.steps.iter().filter(is_selected).map(|step| step.host.to_string()).collect::<Vec<_>>()
    };
    let upgraded = names(|step| step.restarts);

    if let Some(problem) = cluster.unready_server().filter(|_| !upgraded.is_empty()) {
        let hint = "a restart could cost the quorum; start or remove that server first";
        return Err(Error::refused(format!("cannot upgrade while {problem}")).hint(hint));
    }
    if !args.yes && !upgraded.is_empty() {
        prompt::confirm_plan("this upgrades these hosts, one at a time", upgraded)?;
    }
    if !args.yes && plan.steps.iter().any(|step| step.replaces) {
        prompt::confirm_plan(
            "these hosts take the place of lost nodes, which must stay off",
            names(|step| step.replaces),
        )?;
    }
    if !args.yes && cluster.join.is_empty() && has_context {
        let heading = "no listed host is in a cluster, so these would form a new one (to extend a cluster, also list one of its servers)";
        prompt::confirm_plan(heading, names(|_| true))?;
    }
    Ok(())
}

fn carry_out(
    args: &Args,
    plan: &Plan<'_>,
    binaries: &Binaries<'_>,
    key: &str,
    progress: &mut Progress,
) -> Result<Cluster, Error> {
    offer_packages(args, plan, progress)?;
    if plan.is_formed && plan.steps.iter().any(|step| step.restarts) {
        apply::save_snapshot(plan.first_server(), progress)?;
    }

    for step in &plan.steps {
        apply::install(plan, step, binaries.get(architecture(step.host)), progress)?;
    }
    for step in plan.steps.iter().filter(|step| step.joins) {
        apply::join(plan, step, key, progress)?;
    }

    let missing_server = |cluster: &Cluster| {
        let has_joined = |address: &&String| {
            cluster.servers.iter().any(|server| {
                server.address == **address
                    && server.voter
                    && (server.reachable || plan.steps.iter().all(|step| step.host.name() != server.name))
            })
        };
        plan.join
            .iter()
            .find(|address| !has_joined(address))
            .map(|address| format!("the server at {address} has not joined"))
    };
    Cluster::wait(plan.first_server(), |cluster| {
        missing_server(cluster)
            .or_else(|| plan.steps.iter().find_map(|step| apply::missing_node(cluster, step.host)))
    })
}

fn offer_packages(args: &Args, plan: &Plan<'_>, progress: &mut Progress) -> Result<(), Error> {
    let lacking: Vec<&Host> =
        plan.steps.iter().filter(|step| step.lacks_packages()).map(|step| step.host).collect();
    if lacking.is_empty() {
        return Ok(());
    }

    let names = lacking.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let problem = format!("Docker or nftables is missing on {names}");
    if !args.yes {
        let answer = prompt::ask(&format!("{problem}; install the distribution's packages? [Y/n]"));
        let answer = answer.ok_or_else(|| {
            Error::refused(problem).hint("pass `--yes` to install the distribution's packages")
        })?;
        if answer.starts_with(['n', 'N']) {
            return Ok(());
        }
    }
    lacking.into_iter().try_for_each(|host| apply::install_packages(host, progress))
}

fn report(cluster: &Cluster, context: &str, key_file: Option<&Path>, progress: &mut Progress) {
    let (servers, nodes) = (count(cluster.servers.len(), "server"), count(cluster.nodes.len(), "node"));
    progress
        .text(&format!("the cluster is up, with {servers} and {nodes}; {context} is the current context"));

    if let Some(problem) = cluster.unready_server() {
        progress.toned(Tone::Warn, format!("warning: {problem}"));
    } else if let [only] = &cluster.servers[..] {
        progress.toned(
            Tone::Warn,
            format!(
                "warning: nothing fails over while {} is down; add two hosts at once for three servers",
                only.name
            ),
        );
    }
    if let Some(file) = key_file {
        progress.toned(Tone::Warn, format!("store {} in your password manager, and delete the file: no backup can be restored without it", file.display()));
    }
    progress.text("next:\n  minijob init --route DOMAIN\n  minijob alert add --help\n  minijob doctor");
}
