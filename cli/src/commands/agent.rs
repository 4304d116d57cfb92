//! `minijob agent`: runs this machine's tasks until it is told to end. The tasks run on.

use std::path::Path;

use client::discovery::{self, registrator};
use proto::error::{Error, Kind};
use proto::key::ClusterKey;
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::address::Address;
use crate::api_client::token;
use crate::config::agent::{Config, Flags, load};
use crate::daemon::signals::Asked;
use crate::daemon::{self, Signals, logging};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;
use crate::{config, runtime};

use super::server::listen;

const EXAMPLES: &str = "\
Examples:
  minijob agent --servers 10.0.0.1:4650,10.0.0.2:4650,10.0.0.3:4650
  minijob agent --servers 10.0.0.1:4650 --key-file /etc/minijob/cluster.key
  minijob agent --name vm7 --meta rack=r1 --meta disks=ssd
  minijob agent --config agent.yml --print-config
  minijob agent --standalone --consul 127.0.0.1:8500     announces this machine's containers, as Registrator does";

/// What `agent` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Announces containers of this machine, and does nothing else: it needs no servers and runs no tasks
    #[arg(long)]
    pub standalone: bool,
    /// What it goes by.
    #[command(flatten)]
    pub flags: Flags,
}

/// Runs the command.
///
/// # Errors
/// What keeps the agent from running tasks.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let config = load(&args.flags, global)?;
    if args.flags.file.print_config {
        config::show(&config.entries(), &mut Out::new(global))?;
        return Ok(Exit::DONE);
    }
    let registries = config.registries.value.resolve(|name| std::env::var(name).ok())?;
    let networks = config::networks::resolve(&config.networks.value)?;
    if args.standalone {
        return alone(&config, registries, global);
    }
    if config.adopt.value.containers && registries.is_empty() {
        return Err(nobody_is_told().into());
    }
    let key = key(config.key_file.value.as_deref())?;
    let is_member = key.is_some() || client::enrollment::has_enrolled(&config.data_dir.value);
    let token = match token::given(global.token.as_deref(), config.token_file.value.as_deref())? {
        Some(token) => Some(token),
        None => token::find(None, &config.servers.value, None)?,
    };
    let data_dir = config.data_dir.value.clone();
    daemon::check_data_dir(&data_dir)?;
    let http = config.http.value.map(listen).transpose()?;
    let keeper = daemon::keeper::ensure(&data_dir, None)?;
    let levels = logging::init(&config.log_level.value, config.log_json.value, global)?;
    runtime::large(async {
        let mut signals = Signals::new()?.rereading()?;
        let token = tokio::select! {
            token = token_of(token, is_member, &config.servers.value) => token,
            () = signals.next() => return Ok(Exit::DONE),
        };
        let servers: Vec<String> = config.servers.value.iter().map(Address::host_and_port).collect();
        let shown = servers.join(",");
        let options = daemon::agent::Options {
            name: config.name.value.clone(),
            data_dir: data_dir.clone(),
            keeper,
            servers,
            token: token.map(|token| token.secret),
            key,
            advertise: config.advertise.value.clone().or_else(|| networks.get("private").cloned()),
            networks,
            docker: config.docker.value.clone(),
            registries,
            adopt: config.adopt.value.clone(),
            watch: config.watch.value.clone(),
            rules: config.rules(),
            http,
            personal: false,
        };
        let mut agent = daemon::agent::start(options).await?;
        info!("node {} of {shown}, data in {}", config.name.value, data_dir.display());
        let mut now = config.clone();
        let ended = loop {
            let asked = tokio::select! {
                error = agent.running.ended() => break Err(error),
                asked = signals.asked() => asked,
            };
            match asked {
                Asked::End => break Ok(()),
                Asked::Reread => reread(args, global, &mut now, &agent, &levels),
            }
        };
        let stopped = tokio::select! {
            stopped = agent.running.stop() => stopped,
            never = daemon::sd_notify::extend_timeout() => match never {},
            () = signals.next() => return Ok(Exit::INTERRUPTED),
        };
        ended.and(stopped)?;
        Ok(Exit::DONE)
    })
}

fn nobody_is_told() -> Error {
    let hint = "`registries: {consul: {}}` in agent.yml, or `--consul 127.0.0.1:8500`";
    Error::new(Kind::Invalid, "containers are to be announced, and it is not said where").hint(hint)
}

/// Announces containers until it is told to end.
fn alone(config: &Config, registries: Vec<discovery::Config>, global: &Global) -> Result<Exit, Failure> {
    if registries.is_empty() {
        return Err(nobody_is_told().into());
    }
    let data_dir = &config.data_dir.value;
    daemon::check_data_dir(data_dir)?;
    logging::init(&config.log_level.value, config.log_json.value, global)?;
    runtime::small(async {
        let mut signals = Signals::new()?;
        let address = config.advertise.value.clone().unwrap_or_else(|| "127.0.0.1".into());
        let adopt = config.adopt.value.resolve(&config.docker.value.socket, &address);
        let names: Vec<&str> = registries.iter().map(discovery::Config::name).collect();
        info!("announcing the containers of {} in {}", adopt.policy.hostname, names.join(", "));
        let stop = CancellationToken::new();
        let mut announcing = std::pin::pin!(registrator::alone(adopt, registries, data_dir, stop.clone()));
        let ended = tokio::select! {
            ended = &mut announcing => ended,
            () = signals.next() => {
                stop.cancel();
                announcing.await
            }
        };
        ended.map_err(|error| Error::new(Kind::Refused, daemon::chain(&error)))?;
        Ok(Exit::DONE)
    })
}

/// Reads the file again and takes over what can change; what waits for a restart is told every time.
fn reread(
    args: &Args,
    global: &Global,
    now: &mut Config,
    agent: &daemon::agent::Agent,
    levels: &logging::Levels,
) {
    match load(&args.flags, global) {
        Ok(read) => {
            config::log_changes(&config::changes(&now.entries(), &read.entries()));
            levels.set(&read.log_level.value);
            agent.follow(read.rules());
            now.take_live(&read);
        }
        Err(error) => config::log_refused(&error),
    }
}

/// Reads the cluster's key.
fn key(file: Option<&Path>) -> Result<Option<ClusterKey>, Error> {
    let key = file.map(ClusterKey::read).transpose();
    key.map_err(|error| Error::new(Kind::Refused, error.to_string()))
}

/// Waits for the token of a server that is on this machine and has not made it yet: both may be started at once. A member needs none.
async fn token_of(found: Option<token::Token>, is_member: bool, servers: &[Address]) -> Option<token::Token> {
    let local = servers.iter().all(Address::is_loopback);
    if found.is_some() || is_member || !local {
        return found;
    }
    tracing::warn!(
        "waiting for the token of a server on this machine; or give one with --token, MINIJOB_TOKEN or token_file, or, where servers have the \
         cluster's key, that key with --key-file"
    );
    loop {
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        if let Ok(Some(token)) = token::find(None, servers, None) {
            return Some(token);
        }
    }
}
