//! `minijob agent`: runs this node's tasks. The tasks keep running when the agent exits.

use client::discovery::{self, registrator};
use client::enrollment::JoinTokenSource;
use network::control::IngressAddresses;
use proto::error::Error;
use tokio::signal::unix::SignalKind;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::address::Address;
use crate::api_client::token;
use crate::config::agent::{Config, Flags, ReloadableSettings, load};
use crate::daemon::{self, Signals, logging};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::{config, runtime};

use super::server::listen;

const EXAMPLES: &str = "\
Examples:
  minijob agent --servers 10.0.0.1:4650,10.0.0.2:4650,10.0.0.3:4650
  minijob agent --servers 10.0.0.1:4650 --join-token-file /etc/minijob/join-token
  minijob agent --name vm7 --meta rack=r1 --meta disks=ssd
  minijob agent --config agent.yml --print-config

To only register this host's containers, as Registrator does:
  minijob agent --standalone --consul 127.0.0.1:8500";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Only register this host's containers; do not connect to servers or run tasks
    #[arg(long)]
    pub standalone: bool,
    #[command(flatten)]
    pub flags: Flags,
}

/// Runs the agent until it receives a termination signal.
///
/// # Errors
/// Fails if the configuration is invalid, or if the agent cannot start or hits a fatal error.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut config = load(&args.flags, global)?;
    if args.flags.file.print_config {
        return config::print_entries(&config.entries(), global);
    }
    let registries = config.registries.value.resolve(|name| std::env::var(name).ok())?;
    // Reject a selector that matches nothing before the executor starts.
    config::networks::resolve(&config.networks.value)?;
    if args.standalone {
        return run_standalone(args, &config, registries, global);
    }
    if config.registrator.value.containers && registries.is_empty() {
        return Err(no_registry_error().into());
    }
    let join_token = join_token(&args.flags, &config);
    let is_member = join_token.is_some() || client::enrollment::has_enrolled(&config.data_dir.value);
    let token = find_token(&config, global)?;
    let data_dir = config.data_dir.value.clone();
    daemon::check_data_dir(&data_dir)?;
    let http = config.http.value.map(listen).transpose()?;
    let executor_handle = daemon::executor_process::ensure(&data_dir, None)?;
    let levels = logging::init(&config.log_level.value, config.log_json.value, global)?;
    runtime::multi_threaded(async {
        let mut signals = Signals::new()?.with_reload()?;
        let token = tokio::select! {
            token = wait_for_token(token, is_member, &config.servers.value) => token,
            () = signals.next() => return Ok(Exit::SUCCESS),
        };
        let servers: Vec<String> = config.servers.value.iter().map(Address::host_and_port).collect();
        let server_list = servers.join(",");
        let options = daemon::agent::Options {
            config: client::config::Config {
                servers,
                token: token.map(|token| token.secret),
                join_token,
                registries,
                ..plain_settings(&config)
            },
            executor: executor_handle,
            advertise: config.advertise.value.clone(),
            networks: config.networks.value.clone(),
            docker: config.docker.value.clone(),
            registrator: config.registrator.value.clone(),
            settings: config.reloadable(),
            http,
            dev_mode: false,
        };
        let mut agent = daemon::agent::start(options).await?;
        info!("node {} started, servers {server_list}, data in {}", config.name.value, data_dir.display());
        let on_hangup = || reload(args, global, &mut config, Some(&agent.settings), &levels);
        let ended = agent.running.until_signal(&mut signals, on_hangup).await;
        let stopped = tokio::select! {
            stopped = agent.running.stop() => stopped,
            never = daemon::sd_notify::extend_timeout() => never,
            () = signals.next() => return Ok(Exit::INTERRUPTED),
        };
        ended.and(stopped)?;
        Ok(Exit::SUCCESS)
    })
}

/// Returns the agent's configuration with the settings that need no lookup.
fn plain_settings(config: &Config) -> client::config::Config {
    let https = Some(config.ingress_https.value);
    client::config::Config {
        name: Some(config.name.value.clone()),
        names_port: config.names.value.then_some(config.names_port.value),
        ingress: Some(IngressAddresses { http: config.ingress_http.value, https }),
        artifacts: config.artifacts.value,
        watch: config.watch.value.clone(),
        ..client::config::Config::new(config.data_dir.value.clone())
    }
}

fn find_token(config: &Config, global: &Global) -> Result<Option<token::Token>, Error> {
    match token::explicit(global.token.as_deref(), config.token_file.value.as_deref())? {
        Some(token) => Ok(Some(token)),
        None => token::find(None, &config.servers.value, None),
    }
}

fn join_token(flags: &Flags, config: &Config) -> Option<JoinTokenSource> {
    let from_file = config.join_token_file.value.clone().map(JoinTokenSource::File);
    flags.join_token.clone().map(JoinTokenSource::Value).or(from_file)
}

fn no_registry_error() -> Error {
    let hint = "set `registries: {consul: {}}` in agent.yml, or pass `--consul 127.0.0.1:8500`";
    Error::invalid("container registration is enabled, but no service registry is configured").hint(hint)
}

/// Registers containers until the process receives a termination signal.
fn run_standalone(
    args: &Args,
    config: &Config,
    registries: Vec<discovery::Config>,
    global: &Global,
) -> Result<Exit, Failure> {
    if registries.is_empty() {
        return Err(no_registry_error().into());
    }
    let data_dir = &config.data_dir.value;
    daemon::check_data_dir(data_dir)?;
    let levels = logging::init(&config.log_level.value, config.log_json.value, global)?;
    runtime::single_threaded(async {
        let mut signals = Signals::new()?.with_reload()?;
        let address = config.advertise.value.clone().unwrap_or_else(|| "127.0.0.1".into());
        let options = config.registrator.value.resolve(&config.docker.value.socket, &address);
        let names: Vec<&str> = registries.iter().map(discovery::Config::name).collect();
        info!("registering the containers of {} in {}", options.policy.hostname, names.join(", "));
        let stop = CancellationToken::new();
        let mut registering =
            std::pin::pin!(registrator::run_standalone(options, registries, data_dir, stop.clone()));
        let mut active = config.clone();
        let terminated = async {
            while signals.next_any().await == SignalKind::hangup() {
                reload(args, global, &mut active, None, &levels);
            }
        };
        let ended = tokio::select! {
            ended = &mut registering => ended,
            () = terminated => {
                stop.cancel();
                registering.await
            }
        };
        ended.map_err(|error| Error::refused(daemon::error_chain(&error)))?;
        Ok(Exit::SUCCESS)
    })
}

/// Reloads the configuration file and applies the reloadable settings. Changes that need a restart are logged
/// on every reload. A standalone agent runs no tasks, so it has no `settings`.
fn reload(
    args: &Args,
    global: &Global,
    active: &mut Config,
    settings: Option<&watch::Sender<ReloadableSettings>>,
    levels: &logging::LogLevelHandle,
) {
    match load(&args.flags, global) {
        Ok(loaded) => {
            config::log_changes(&config::changes(&active.entries(), &loaded.entries()));
            config::log_overridden(&loaded.overridden);
            levels.set(&loaded.log_level.value);
            if let Some(settings) = settings {
                settings.send_replace(loaded.reloadable());
            }
            active.apply_reload(loaded);
        }
        Err(error) => config::log_reload_error(&error),
    }
}

/// Waits for a local server to create its token file, since both daemons may start at the same time. Returns
/// immediately if a token was found, the agent uses a certificate, or a server is remote.
async fn wait_for_token(
    found: Option<token::Token>,
    is_member: bool,
    servers: &[Address],
) -> Option<token::Token> {
    let local = servers.iter().all(Address::is_loopback);
    if found.is_some() || is_member || !local {
        return found;
    }
    tracing::warn!(
        "waiting for the local server's token file; alternatively set --token, MINIJOB_TOKEN or token_file, or pass \
         --join-token if the servers use a cluster key"
    );
    loop {
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        if let Ok(Some(token)) = token::find(None, servers, None) {
            return Some(token);
        }
    }
}
