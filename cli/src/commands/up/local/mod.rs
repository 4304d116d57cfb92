//! Installs the server and the agent as systemd services on this host.

mod peer_keys;
mod restart;
mod role;
mod wait;

use std::path::{Path, PathBuf};

use proto::catalog::DEFAULT_TUNNEL_PORT;
use proto::error::Error;
use proto::key::ClusterKey;
use proto::view::Diagnosis;
use serde_json::json;

pub use self::wait::Probe;
use self::wait::Readiness;
use super::Args;
use crate::address::Address;
use crate::config::{self, agent, contexts, server};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::install::{self, File, Setup, Systemd};
use crate::output::{Out, Stderr};
use crate::runtime;

/// The name of the context that `up` adds for the cluster.
const CONTEXT: &str = "cluster";

/// # Errors
/// - `Kind::Invalid` if the addresses do not match this host.
/// - `Kind::Forbidden` if the user is not root.
/// - `Kind::Refused` without systemd, or if the host or its key belongs to another cluster.
/// - `Kind::Unavailable` if the services do not start in time.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let setup = setup(args)?;
    let program = program()?;
    let files = install::planned_files(&program, &setup);
    if args.dry_run {
        if let Some(key) = &args.key_file {
            ClusterKey::read_all(key).map_err(|error| Error::refused(error.to_string()))?;
        }
        return dry_run(&files, global);
    }
    if !install::is_booted() {
        return Err(no_systemd_error(&program, args, &setup).into());
    }
    if !nix::unistd::geteuid().is_root() {
        let message = "only root may install system services";
        return Err(Error::forbidden(message).hint("run `sudo minijob up`").into());
    }
    if args.restart {
        return restart::main(&program, global);
    }
    if program.starts_with("/tmp") || program.starts_with("/home") || program.starts_with("/root") {
        let text = format!(
            "the services will run {}: keep it there, or move it to /usr/local/bin and run `up` again",
            program.display()
        );
        Stderr::new(global).notice(&text);
    }
    check_existing_config(args, &setup, &configs(global)?)?;
    let (mut changed, systemd) = (Vec::new(), Systemd { program: "systemctl" });
    if let Some(key) = &args.key_file {
        let to = PathBuf::from(Setup::key_file());
        if !to.exists() {
            runtime::single_threaded(check_new_key(key, &setup))?;
        }
        if install::install_key(Path::new("/"), key, &to)? {
            changed.push(to);
            if systemd.is_up(install::SERVER) {
                systemd.run(&["reload", install::SERVER])?;
            }
        }
    }
    if let Some(token) = &args.join_token {
        let to = configs(global)?.1.join_token_file.value.unwrap_or_else(|| setup.join_token_file().into());
        changed.extend(install::install_join_token(token, &to)?.then_some(to));
    }
    let is_stopped = |unit: &str| files.iter().any(|file| file.path.ends_with(unit)) && !systemd.is_up(unit);
    let starts_service = is_stopped(install::SERVER) || is_stopped(install::AGENT);
    changed.extend(install::apply(Path::new("/"), &files, systemd)?);
    let (server, agent) = configs(global)?;
    let probe = match &setup {
        Setup::Cluster { local: None, .. } => Probe::remote(&agent),
        _ => Probe::local(&server, &agent),
    };
    let data = &server.data_dir.value;
    if let Setup::Cluster { local: Some(_), .. } = &setup
        && contexts::add(CONTEXT, &setup.servers_from_here(), &data.join("token"), &data.join(wait::CA_FILE))?
    {
        changed.extend(contexts::path());
    }
    let readiness =
        runtime::single_threaded(check_and_wait(&server, &agent, &probe, &setup, Stderr::new(global)))?;
    let up = readiness == Readiness::Up;
    let has_changed = starts_service || !changed.is_empty();
    let document = json!({"changed": has_changed, "files": changed, "address": probe.address, "up": up});
    Out::new(global).print(&document, |out| report(&changed, has_changed, &probe, readiness, &setup, out))
}

/// Refuses a key before it is installed, if all running servers have another one.
async fn check_new_key(file: &Path, setup: &Setup) -> Result<(), Failure> {
    let answers = peer_keys::compare(file, setup).await?;
    if !answers.has_match {
        answers.reject_mismatch(file)?;
    }
    Ok(())
}

/// Warns about the problems of this host, and waits until the cluster can be used.
async fn check_and_wait(
    server: &server::Config,
    agent: &agent::Config,
    probe: &Probe,
    setup: &Setup,
    stderr: Stderr,
) -> Result<Readiness, Failure> {
    for Diagnosis { message, fix, .. } in check_host(agent).await {
        stderr.notice(&format!("warning: {message}\n  fix: {fix}"));
    }

    let readiness = probe.wait().await?;
    // Servers that are set up at the same time cannot compare their keys beforehand.
    if readiness == Readiness::Bootstrapping
        && let Some(file) = &server.key_file.value
    {
        peer_keys::compare(file, setup).await?.reject_mismatch(file)?;
    }

    if readiness == Readiness::Up && matches!(setup, Setup::Cluster { local: Some(_), .. }) {
        for name in probe.wait_for_peer_agents().await? {
            stderr.notice(&format!(
                "warning: the host of server {name} has not joined as a node\n  \
                     fix: check `journalctl -u minijob-agent` on {name}"
            ));
        }
    }
    Ok(readiness)
}

/// Runs the local checks of `minijob doctor`.
pub async fn check_host(agent: &agent::Config) -> Vec<Diagnosis> {
    let host = client::doctor::Host {
        node: &agent.name.value,
        data_dir: &agent.data_dir.value,
        docker_socket: &agent.docker.value.socket,
        wants_names: agent.names.value,
    };
    client::doctor::check(host).await
}

/// Prints the changed files, the resulting state and the next steps.
fn report(
    changed: &[PathBuf],
    has_changed: bool,
    probe: &Probe,
    readiness: Readiness,
    setup: &Setup,
    out: &mut Out,
) -> Result<(), Failure> {
    for path in changed {
        out.line(&format!("wrote {}", path.display()))?;
    }
    if !changed.is_empty() && matches!(setup, Setup::Cluster { .. }) {
        out.line(&format!(
            "if this host has a firewall, let the other nodes connect to TCP port {DEFAULT_TUNNEL_PORT} for service names"
        ))?;
    }
    if readiness == Readiness::Bootstrapping {
        let Setup::Cluster { local: Some(own), .. } = setup else { return Ok(()) };
        let others = setup.servers_from_here()[1..].join(" and ");
        out.line(&format!("the server is listening on {} and waiting for the other servers", own.listen))?;
        let next =
            format!("next: run the same command on {others}; the cluster forms once all servers are up");
        return out.line(&next);
    }
    let node = &probe.node;
    if readiness == Readiness::Unknown {
        out.line(&format!(
            "node {node} was started, but its state is unknown: the admin token was rotated and is not on this host"
        ))?;
        return out.line(&format!("next: run `minijob node status {node}` on a host that has the token"));
    }
    let state = if has_changed { "is up" } else { "is already up, nothing changed" };
    let servers_label = if probe.address.contains(',') { "the servers are at" } else { "the server is at" };
    out.line(&format!("node {node} {state}; {servers_label} {}", probe.address))?;
    out.line(match setup {
        Setup::Cluster { local: None, .. } => {
            "next: run `minijob status` on a server, or on any host with a context for this cluster"
        }
        _ => {
            "next:\n  minijob run JOB.yml\n  minijob status\n  journalctl -u minijob-server -u minijob-agent"
        }
    })
}

fn setup(args: &Args) -> Result<Setup, Error> {
    let Some(join) = &args.join else { return Ok(Setup::SingleNode) };
    let join = Address::parse_list(join)?;
    let setup = match args.advertise {
        Some(own) if args.join_token.is_some() => {
            let servers = join.iter().map(Address::host_and_port).collect();
            Setup::Cluster { servers, local: None, advertise: Some(own.ip()) }
        }
        advertise => role::detect(&join, advertise)?,
    };

    let is_server = matches!(setup, Setup::Cluster { local: Some(_), .. });
    let has_enrolled = client::enrollment::has_enrolled(Path::new("/var/lib/minijob/agent"));
    let has_token = args.join_token.is_some() || has_enrolled || Path::new(&setup.join_token_file()).exists();
    let has_key = Path::new(&Setup::key_file()).exists();
    if let Some(missing) = args.key_file.as_ref().filter(|file| is_server && has_key && !file.exists()) {
        let error = Error::refused(format!("{} does not exist", missing.display()));
        return Err(error.hint(format!("omit --key-file to keep the key in {}", Setup::key_file())));
    }
    if is_server && !has_key && args.key_file.is_none() {
        let error = Error::invalid("this host runs a server, which needs the cluster key");
        let hint = "pass --key-file; `minijob operator key FILE` creates the key of a new cluster";
        return Err(error.hint(hint));
    }
    if !is_server && (args.key_file.is_some() || !has_token) {
        let message = "this host is not listed in --join, so it runs only an agent, which needs a join token instead \
                       of the cluster key";
        let hint = "run `sudo minijob join-token create` on a server, and run the command that it prints on this host; \
                    for a server behind NAT, pass its listed address with --advertise";
        return Err(Error::invalid(message).hint(hint));
    }
    Ok(setup)
}

/// Checks that the existing configuration files, which `up` never overwrites, agree with the requested role.
fn check_existing_config(
    args: &Args,
    setup: &Setup,
    (server, agent): &(server::Config, agent::Config),
) -> Result<(), Error> {
    let exists = |daemon: &str| Path::new(config::SYSTEM_DIR).join(daemon).exists();
    let conflict = |file: &str, problem: &str| {
        let hint = "to start over, export the jobs that you want to keep, run `minijob down --purge`, which deletes all \
                    of minijob's data on this host, remove server.yml and agent.yml from /etc/minijob, and run `up` again";
        Err(Error::refused(format!("{file} already exists and {problem}")).hint(hint))
    };
    let is_agent_local = agent.servers.value.iter().all(Address::is_loopback);
    let Setup::Cluster { local, .. } = setup else {
        if exists("agent.yml") && !exists("server.yml") && !is_agent_local {
            return conflict("/etc/minijob/agent.yml", "makes this host a worker of another cluster");
        }
        return Ok(());
    };
    if local.is_some() && exists("server.yml") && server.join.value.is_empty() {
        return conflict("/etc/minijob/server.yml", "configures a single-server cluster");
    }
    if exists("agent.yml") && is_agent_local {
        return conflict("/etc/minijob/agent.yml", "lists only the local server");
    }
    if exists("agent.yml") && args.join_token.is_some() && agent.join_token_file.value.is_none() {
        return conflict("/etc/minijob/agent.yml", "has no `join_token_file`");
    }
    Ok(())
}

/// Returns the absolute path of this binary, for the systemd units.
fn program() -> Result<PathBuf, Error> {
    let unknown =
        |cause| Error::internal(format!("cannot determine the path of the minijob binary: {cause}"));
    std::env::current_exe().and_then(std::fs::canonicalize).map_err(unknown)
}

fn dry_run(files: &[File], global: &Global) -> Result<Exit, Failure> {
    let show = |file: &File| {
        let note = if file.kind == install::Kind::Config { " (only if missing)" } else { "" };
        format!("## {}{note}\n{}", file.path.display(), file.text.trim_end())
    };
    let text = files.iter().map(show).collect::<Vec<_>>().join("\n\n");
    let files: Vec<_> = files.iter().map(|file| json!({"path": file.path, "text": file.text})).collect();
    Out::new(global).print(&json!({"files": files}), |out| out.verbatim(&text))
}

/// Builds the error for a host without systemd, with the commands to run the daemons manually.
fn no_systemd_error(program: &Path, args: &Args, setup: &Setup) -> Error {
    let key =
        args.key_file.as_deref().map(|file| std::path::absolute(file).unwrap_or_else(|_| file.to_owned()));
    let key = key.map_or_else(String::new, |file| format!(" --key-file {}", file.display()));
    let (mut server, mut agent) = (Some(String::new()), String::new());
    if let Setup::Cluster { servers, local, advertise } = setup {
        let servers = servers.join(",");
        server = local.map(|own| {
            let expect =
                if own.expect > 1 { format!(" --bootstrap-expect {}", own.expect) } else { String::new() };
            let public =
                setup.server_behind_nat().map(|public| format!(" --advertise {public}")).unwrap_or_default();
            format!(" --listen {}{public} --join {servers}{expect}{key}", own.listen)
        });
        let token = match &args.join_token {
            Some(token) => format!("--join-token {}", token.reveal()),
            None => format!("--join-token-file {}", setup.join_token_file()),
        };
        agent = format!(" --servers {servers} {token}");
        agent.extend(advertise.map(|address| format!(" --advertise {address}")));
    }
    let program = program.display();
    let server = server.map(|flags| format!("{program} server --data-dir /var/lib/minijob/server{flags}"));
    let commands = if server.is_some() { "these commands" } else { "this command" };
    let mut details = vec![format!(
        "configure your process supervisor to run {commands} as root, with automatic restarts:"
    )];
    details.extend(server);
    details.push(format!("{program} agent --data-dir /var/lib/minijob/agent{agent}"));
    Error::refused("cannot install services: systemd is not running on this host")
        .details(details)
        .hint("or try `minijob dev`, which needs no service")
}

/// Loads the server and agent configuration from the system directory.
///
/// # Errors
/// Fails if either file is invalid.
pub fn configs(global: &Global) -> Result<(server::Config, agent::Config), Error> {
    fn flags<F: clap::Args>(daemon: &str) -> Result<(F, Global, config::ArgOrigins), Error> {
        let path = format!("{}/{daemon}.yml", config::SYSTEM_DIR);
        let args = ["--config", &path];
        config::parse_flags(if Path::new(&path).exists() { &args } else { &[] })
    }
    let (server_flags, _, origins) = flags("server")?;
    let server = server::load(&server::Flags { origins, ..server_flags })?;
    let (agent_flags, _, origins) = flags("agent")?;
    Ok((server, agent::load(&agent::Flags { origins, ..agent_flags }, global)?))
}
