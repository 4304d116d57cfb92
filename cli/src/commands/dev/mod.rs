//! `minijob dev`: runs a server and an agent in one process. Ctrl-C stops everything it started.

mod show;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use client::drivers::docker;
use executor::Connector;
use network::control::IngressAddresses;
use proto::error::Error;

use super::run::ImageUpdates;
use super::server::listen;
use crate::api_client::dev_server;
use crate::config::RegistratorConfig;
use crate::config::agent::ReloadableSettings;
use crate::config::docker_socket::DockerSocket;
use crate::daemon::{self, DataDir, Running, Signals, logging};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Progress, Stderr};
use crate::{address, files, runtime};
use show::{Endpoint, LISTEN, NODE};

/// Time after which `dev` reports that it is waiting for tasks to stop.
const STOP_NOTICE_DELAY: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "\
Examples:
  minijob dev                    Start an empty cluster
  minijob dev hello.yml          Start a cluster and run a job
  minijob dev --data-dir ./data  Keep the data between runs

Commands in other terminals, such as `minijob status`, connect automatically.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job files to run
    #[arg(value_name = "FILE")]
    pub paths: Vec<PathBuf>,
    /// Data directory [default: a temporary directory, removed on exit]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address to listen on [default: 127.0.0.1:4650, or a free port if that is in use]
    #[arg(long, env = "MINIJOB_LISTEN", value_name = "ADDR", value_parser = address::parse_listen, hide_env_values = true)]
    pub listen: Option<SocketAddr>,
    /// Address on which to serve routes as `http://NAME.localhost` [default: 127.0.0.1:4680, or a free port]
    #[arg(long, value_name = "ADDR", value_parser = address::parse_listen)]
    pub ingress_http: Option<SocketAddr>,
    /// Let tasks reach services by name, which needs root [default: true]
    #[arg(long, env = "MINIJOB_NAMES", value_name = "BOOL", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true, hide_env_values = true)]
    pub names: Option<bool>,
    #[command(flatten)]
    pub docker: DockerSocket,
    /// Log level [default: warn]
    #[arg(
        long,
        env = "RUST_LOG",
        // Allocation warnings are hidden because the events already report them.
        default_value = "warn,openraft=off,client::runner::allocs::alloc=error",
        value_name = "LEVEL",
        hide_env_values = true,
        hide_default_value = true
    )]
    pub log_level: String,
    #[command(flatten)]
    pub reading: files::ReadOptions,
}

/// # Errors
/// Fails before starting anything if a job file is invalid. Also fails if the server or the agent does.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let loaded = files::load(&args.paths, &args.reading, global.namespace())
        .map_err(|error| files::with_default_hint(error, "nothing was started"))?;
    loaded.print_notes(Stderr::new(global), false);
    let data = DataDir::for_dev(args.data_dir.as_deref())?;
    let removals = data.removals().into_iter().chain([dev_server::removal()]).collect();
    let executor_handle = daemon::executor_process::ensure(&data.path().join("agent"), Some(removals))?;
    logging::init(&args.log_level, false, global)?;
    let cluster = run_cluster(args, global, &loaded, &data, executor_handle.clone());
    let result = runtime::multi_threaded(cluster);
    executor::shut_down(&executor_handle);
    // Remove the temporary data even after a failure.
    let removed = data.close();
    let exit = result?;
    removed?;
    Ok(exit)
}

async fn run_cluster(
    args: &Args,
    global: &Global,
    loaded: &files::Loaded,
    data: &DataDir,
    executor_handle: Connector,
) -> Result<Exit, Failure> {
    let mut signals = Signals::new()?;
    let stderr = Stderr::new(global);
    let images = ImageUpdates::new(loaded, false, &args.docker).await?;
    let listener = listener(args.listen, stderr)?;
    let mut cluster = Cluster::start(listener, data, executor_handle, args).await?;
    // Without the discovery file, other terminals need the address and token. That is not fatal.
    let discovery_file = dev_server::write(&cluster.endpoint.url, &cluster.endpoint.token);
    if let Err(cause) = &discovery_file {
        stderr.notice(&format!(
            "other terminals cannot find this cluster automatically and need --addr and --token: {cause}"
        ));
    }
    let mut progress = Progress::new(global);
    let endpoint = cluster.endpoint.clone();
    let (result, interrupted) = tokio::select! {
        result = show::run_and_follow(&endpoint, &loaded.jobs, &images, &args.docker, &mut progress, global) => (result, false),
        error = cluster.wait_for_exit() => (Err(error.into()), false),
        () = signals.next() => (Ok(()), true),
    };
    drop(discovery_file);
    progress.clear();
    if interrupted {
        stderr.notice(&show::shutdown_notice(&endpoint).await);
    }
    let forced = cluster.stop(&mut signals, stderr).await?;
    result?;
    Ok(if forced { Exit::INTERRUPTED } else { Exit::SUCCESS })
}

/// Binds the requested address. Without one, tries the default port and falls back to any free port.
fn listener(requested: Option<SocketAddr>, stderr: Stderr) -> Result<TcpListener, Error> {
    if let Some(address) = requested {
        return listen(address);
    }
    let usual: SocketAddr = LISTEN.parse().expect("a literal address");
    listen(usual).or_else(|_| {
        let listener = listen(SocketAddr::new(usual.ip(), 0))?;
        let port = listener.local_addr().map_or(0, |address| address.port());
        stderr.notice(&format!("port {} is in use; listening on {port}", usual.port()));
        Ok(listener)
    })
}

fn free_ingress_address() -> SocketAddr {
    let candidates = [4680, 0].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    TcpListener::bind(&candidates[..]).and_then(|listener| listener.local_addr()).unwrap_or(candidates[0])
}

/// The in-process server and agent.
struct Cluster {
    endpoint: Endpoint,
    server: Running,
    agent: Running,
}

impl Cluster {
    async fn start(
        listener: TcpListener,
        data: &DataDir,
        executor_handle: Connector,
        args: &Args,
    ) -> Result<Self, Error> {
        let address = listener.local_addr().map_or_else(|_| LISTEN.to_owned(), |address| address.to_string());
        let config = server::server::Config::new(data.path().join("server"), NODE, listener);
        let serving = daemon::server::start(config).await?;
        let http = args.ingress_http.unwrap_or_else(free_ingress_address);
        let config = client::config::Config {
            name: Some(NODE.to_owned()),
            servers: vec![address.clone()],
            token: Some(serving.token.clone()),
            names_port: args.names.unwrap_or(true).then_some(proto::catalog::DEFAULT_TUNNEL_PORT),
            ingress: Some(IngressAddresses { http, https: None }),
            ..client::config::Config::new(data.path().join("agent"))
        };
        let agent = daemon::agent::start(daemon::agent::Options {
            config,
            executor: executor_handle,
            advertise: None,
            networks: BTreeMap::new(),
            docker: docker::Config::at(&args.docker.path()),
            registrator: RegistratorConfig::default(),
            // These restrictions would protect nothing here. Tasks run as the invoking user, and containers
            // get no more access than that user already has through the Docker socket.
            settings: ReloadableSettings {
                allow_paths: vec![proto::model::Grant::to_all("/")],
                allow_root: proto::model::Namespaces::All,
                ..Default::default()
            },
            http: None,
            dev_mode: true,
        })
        .await;
        match agent {
            Ok(agent) => {
                let endpoint = Endpoint { url: format!("http://{address}"), token: serving.token };
                Ok(Self { endpoint, server: serving.running, agent: agent.running })
            }
            Err(error) => {
                // Report the agent's error, not any error from stopping the server.
                let _ = serving.running.stop().await;
                Err(error)
            }
        }
    }

    /// Waits until the server or the agent exits unexpectedly.
    async fn wait_for_exit(&mut self) -> Error {
        tokio::select! {
            error = self.server.unexpected_exit() => error,
            error = self.agent.unexpected_exit() => error,
        }
    }

    /// Stops the tasks, the agent and the server, in that order. A further signal abandons the wait and
    /// leaves the tasks to the executor, which outlives this process to kill them. Returns whether that
    /// happened.
    async fn stop(self, signals: &mut Signals, stderr: Stderr) -> Result<bool, Error> {
        let graceful = async {
            let agent = self.agent.stop().await;
            let server = self.server.stop().await;
            agent.and(server)
        };
        let notice = async {
            tokio::time::sleep(STOP_NOTICE_DELAY).await;
            stderr.notice("waiting for tasks to exit; press Ctrl-C again to kill them");
            std::future::pending::<!>().await
        };
        tokio::select! {
            result = graceful => result.map(|()| false),
            never = notice => never,
            () = signals.next() => Ok(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::error::Kind;
    use tokio_util::sync::CancellationToken;

    fn quiet() -> Stderr {
        Stderr::json()
    }

    fn cluster(agent: Running) -> Cluster {
        let stop = CancellationToken::new();
        let stop_requested = stop.clone();
        let server = Running::spawn("server", stop, async move {
            stop_requested.cancelled().await;
            Ok(())
        });
        Cluster { endpoint: Endpoint { url: String::new(), token: String::new() }, server, agent }
    }

    #[test]
    fn requested_port_in_use_is_an_error() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = taken.local_addr().expect("an address");
        let error = listener(Some(address), quiet()).expect_err("taken");
        assert_eq!(error.kind, Kind::Refused);
        assert!(error.message.contains("address already in use"), "{}", error.message);
    }

    #[tokio::test]
    async fn daemon_failure_is_reported_with_its_cause() {
        let broken = async { Err(Error::new(Kind::Internal, "no executor")) };
        let mut cluster = cluster(Running::spawn("agent", CancellationToken::new(), broken));
        assert_eq!(cluster.wait_for_exit().await.message, "no executor");
        let mut signals = Signals::new().expect("handlers");
        assert_eq!(cluster.stop(&mut signals, quiet()).await, Ok(false));
    }

    #[tokio::test]
    async fn server_stops_after_the_agent() {
        let stop = CancellationToken::new();
        let (stop_requested, ended) = (stop.clone(), CancellationToken::new());
        let agent_ended = ended.clone();
        let agent = Running::spawn("agent", stop, async move {
            stop_requested.cancelled().await;
            agent_ended.cancel();
            Ok(())
        });
        let mut cluster = cluster(agent);
        let server_stop = CancellationToken::new();
        let server_stop_requested = server_stop.clone();
        cluster.server = Running::spawn("server", server_stop, async move {
            server_stop_requested.cancelled().await;
            match ended.is_cancelled() {
                true => Ok(()),
                false => Err(Error::new(Kind::Internal, "the server was stopped before the agent exited")),
            }
        });
        let mut signals = Signals::new().expect("handlers");
        assert_eq!(cluster.stop(&mut signals, quiet()).await, Ok(false));
    }
}
