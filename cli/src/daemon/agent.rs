//! Assembles the agent.

use std::collections::BTreeMap;
use std::net::{TcpListener, ToSocketAddrs as _, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::config::Config;
use client::discovery;
use client::drivers::docker;
use client::drivers::process::{Processes, Status};
use client::drivers::router::DriverRouter;
use client::probes;
use client::runner::tasks::user::DefaultUser;
use client::runner::tasks::volumes::VolumePolicy;
use executor::Connector;
use proto::error::{Error, Kind};
use proto::key::ClusterKey;
use proto::model::Resources;
use proto::units::show_duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Running;
use crate::config::agent::Rules;
use crate::config::{Adopt, Amounts};
use crate::install;

/// How long the keeper may stay away before the agent ends. A keeper whose guard lives is back within milliseconds, on a busy
/// machine within a second or two; one that stays away can only be made by a new agent process, and until then no task starts,
/// stops or is seen to end.
const KEEPER_AWAY_MAX: Duration = Duration::from_secs(10);

/// How long a container engine or a registry may be away before servers are told: an update of it takes some seconds.
const AWAY_MAX: Duration = Duration::from_secs(15);

/// How long an agent that starts waits for the first word of the engine.
const ENGINE_FIRST_WORD: Duration = Duration::from_secs(1);

/// What an agent is given.
pub struct Options {
    /// Its node's name.
    pub name: String,
    /// Where it keeps its allocations and its node id; made if missing.
    pub data_dir: PathBuf,
    /// The parent of its tasks, which runs already.
    pub keeper: Connector,
    /// Servers as `host:port`, tried in turn.
    pub servers: Vec<String>,
    /// What lets it in, where servers speak without TLS.
    pub token: Option<String>,
    /// The cluster's key, to enrol with.
    pub key: Option<ClusterKey>,
    /// The address that others reach this machine's tasks at; none: the one that reaches the servers.
    pub advertise: Option<String>,
    /// Its addresses by name, as services choose among them.
    pub networks: BTreeMap<String, String>,
    /// What may change while it runs.
    pub rules: Rules,
    /// Its container engine.
    pub docker: docker::Config,
    /// Where others learn what its tasks offer.
    pub registries: Vec<discovery::Config>,
    /// Which containers of others they learn of too.
    pub adopt: Adopt,
    /// Units of systemd that it looks at.
    pub watch: Vec<String>,
    /// Where it answers probes, bound already; none: nowhere.
    pub http: Option<TcpListener>,
    /// A developer's own: tasks run as who started it, and are ended, and waited for, when it ends; else they run on.
    pub personal: bool,
}

impl Rules {
    fn put_into(self, config: &mut Config) {
        let given = |amounts: Amounts, rest: Resources| Resources {
            cpu_millis: amounts.cpu.map_or(rest.cpu_millis, u64::from),
            memory_bytes: amounts.memory.unwrap_or(rest.memory_bytes),
        };
        config.capacity = Some(given(self.capacity, client::node::fingerprint::read().capacity));
        config.reserve = given(self.reserve, Resources::default());
        config.meta = self.meta;
        config.failure_domain = self.failure_domain;
        config.volumes = VolumePolicy { named: self.volumes, allowed: self.allow_paths };
        config.allow_root = self.allow_root;
        config.default_user = self.default_user.map_or(DefaultUser::SameAsAgent, DefaultUser::Named);
    }
}

/// An agent that runs.
pub struct Agent {
    /// The agent itself.
    pub running: Running,
    rules: watch::Sender<Rules>,
}

impl Agent {
    /// Lets it go by other rules from now on. Tasks that run are left alone.
    pub fn follow(&self, rules: Rules) {
        self.rules.send_replace(rules);
    }
}

/// Starts an agent. It goes on trying while no server answers.
///
/// # Errors
/// What keeps it from running tasks. Later it ends by itself, and says so, when the keeper stays away for 10 s: whoever
/// supervises it starts it again, which makes a new keeper.
pub async fn start(options: Options) -> Result<Agent, Error> {
    let mut config = config_of(&options);
    let Options { personal, data_dir, keeper, .. } = options;
    let Drivers { driver, containers, keeper: status, mut engine } =
        drivers(&keeper, &options.docker, &data_dir);
    config.engine = Some(first_word(&mut engine).await);
    let agent = tokio::select! {
        agent = client::agent::Agent::start(config.clone(), driver) => agent,
        why = keeper_is_gone(status.clone()) => return Err(gone(&data_dir, &why)),
    };
    let agent = agent.map_err(|error| Error::new(Kind::Refused, super::chain(&error)))?;
    let stop = CancellationToken::new();
    let asked = stop.clone();
    if let Some(listener) = options.http {
        answer_probes(listener, &agent, config.token.clone(), stop.clone()).await?;
    }
    let mut drain = options.rules.drain_on_shutdown;
    let (rules, mut changed) = watch::channel(options.rules);
    let mut announced = agent.announced();
    let running = Running::spawn("agent", stop, async move {
        let follow = async {
            loop {
                tokio::select! {
                    change = changed.changed() => {
                        if change.is_err() {
                            std::future::pending::<()>().await;
                        }
                        let rules = changed.borrow_and_update().clone();
                        drain = rules.drain_on_shutdown;
                        rules.put_into(&mut config);
                    }
                    status = settled(&mut engine, config.engine.clone(), engine_is_up) => {
                        config.engine = Some(status);
                    }
                    status = registry_settled(announced.as_mut(), config.announced.clone()) => {
                        config.announced = status;
                    }
                }
                agent.adopt(&config);
            }
        };
        tokio::select! {
            () = asked.cancelled() => {}
            () = follow => {}
            why = keeper_is_gone(status) => {
                // Its tasks cannot be asked to end, not even a developer's own.
                agent.stop().await;
                return Err(gone(&data_dir, &why));
            }
        }
        if let Some(within) = drain {
            leave(&agent, within).await;
        }
        part(&agent, personal, drain.is_some()).await;
        agent.stop().await;
        if personal {
            containers.sweep(true).await;
        }
        // It would find out by itself that nobody needs it, some time later. One that holds anything stays.
        tokio::task::spawn_blocking(move || executor::dismiss(&keeper)).await.ok();
        Ok(())
    });
    Ok(Agent { running, rules })
}

/// Returns what the agent is told, but for its engine.
fn config_of(options: &Options) -> Config {
    let mut config = Config::new(options.data_dir.clone());
    config.name = Some(options.name.clone());
    config.address = options.advertise.clone().unwrap_or_else(|| address_towards(&options.servers));
    config.servers = options.servers.clone();
    (config.token, config.key) = (options.token.clone(), options.key.clone());
    config.registries = options.registries.clone();
    config.networks = options.networks.clone();
    let adopt =
        options.adopt.containers.then(|| options.adopt.resolve(&options.docker.socket, &config.address));
    config.adopt = adopt;
    config.watch = options.watch.clone();
    options.rules.clone().put_into(&mut config);
    if options.personal {
        config.default_user = DefaultUser::SameAsAgent;
        config.allow_root = true;
    }
    config
}

/// Lets probes see how the agent is until it stops.
async fn answer_probes(
    listener: TcpListener,
    agent: &client::agent::Handle,
    token: Option<String>,
    stop: CancellationToken,
) -> Result<(), Error> {
    let serve = probes::serve(listener, agent.observer(), token, stop).await;
    serve.map_err(|cause| Error::new(Kind::Refused, format!("cannot answer probes: {cause}")))
}

/// What runs tasks, and how it is.
pub struct Drivers {
    /// The drivers of a node, put together.
    pub driver: Arc<DriverRouter>,
    /// The one of containers.
    pub containers: Arc<docker::Containers>,
    /// Whether the keeper can be reached.
    pub keeper: watch::Receiver<Status>,
    /// Whether the container engine can be.
    pub engine: watch::Receiver<docker::Status>,
}

/// Returns the drivers of a node, whose containers are known by its data directory.
#[must_use]
pub fn drivers(keeper: &Connector, engine: &docker::Config, data_dir: &Path) -> Drivers {
    let processes = Processes::new(keeper);
    let containers = Arc::new(docker::Containers::new(&processes, engine, data_dir));
    let (keeper, engine) = (processes.status(), containers.status());
    Drivers { driver: Arc::new(DriverRouter::new(processes, containers.clone())), containers, keeper, engine }
}

/// Waits for what is known first of the engine, for a moment: servers need not be told twice.
async fn first_word(engine: &mut watch::Receiver<docker::Status>) -> docker::Status {
    let _ = tokio::time::timeout(ENGINE_FIRST_WORD, engine.changed()).await;
    engine.borrow_and_update().clone()
}

const fn engine_is_up(status: &docker::Status) -> bool {
    matches!(status, docker::Status::Up { .. })
}

/// Waits until the registry is otherwise than servers were told; for ever where there is none.
async fn registry_settled(
    registry: Option<&mut watch::Receiver<discovery::Status>>,
    told: discovery::Status,
) -> discovery::Status {
    match registry {
        Some(registry) => settled(registry, Some(told), |status| *status == discovery::Status::Up).await,
        None => std::future::pending().await,
    }
}

/// Waits until what the node needs is otherwise than servers were told. What has gone may be back in a moment: while the engine is updated, what
/// runs once on every node must not be taken from this one.
async fn settled<T: Clone + PartialEq>(
    status: &mut watch::Receiver<T>,
    told: Option<T>,
    is_up: impl Fn(&T) -> bool,
) -> T {
    loop {
        let now = status.borrow_and_update().clone();
        if Some(&now) != told.as_ref() {
            if is_up(&now) || !told.as_ref().is_some_and(&is_up) {
                return now;
            }
            let back = async { status.wait_for(&is_up).await.is_ok() };
            if tokio::time::timeout(AWAY_MAX, back).await.is_err() {
                return status.borrow_and_update().clone();
            }
            continue;
        }
        if status.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Waits until the node's work runs elsewhere, and says what becomes of it.
async fn leave(agent: &client::agent::Handle, within: Duration) {
    tracing::info!(
        "the node is drained first, within {}; a second signal ends it at once",
        show_duration(within)
    );
    match agent.leave(within).await {
        Ok(0) => tracing::info!("nothing is left on the node"),
        Ok(left) => tracing::warn!(left, "the time is over; what is left runs on"),
        // Without its manager there is nothing to wait for.
        Err(_) => {}
    }
}

/// Lets tasks run on, unless they are a developer's own, or the machine goes down: whoever ends them then knows neither their order nor their
/// signals, nor how long they may take.
async fn part(agent: &client::agent::Handle, personal: bool, was_drained: bool) {
    // Without its manager there is nothing left to end.
    if personal {
        agent.stop_tasks().await.ok();
    } else if tokio::task::spawn_blocking(install::goes_down).await.unwrap_or(false) {
        tracing::info!("the machine goes down: tasks are stopped first, and start again when it is back");
        agent.halt().await.ok();
    } else if !was_drained {
        tracing::info!("ending; tasks run on");
    }
}

/// Waits until the keeper has been away for [`KEEPER_AWAY_MAX`], and returns what the last try to reach it met.
pub async fn keeper_is_gone(mut status: watch::Receiver<Status>) -> String {
    let is_here = |status: &Status| matches!(status, Status::Connected { .. });
    loop {
        if status.wait_for(|status| !is_here(status)).await.is_err() {
            break;
        }
        let back = async { status.wait_for(is_here).await.is_ok() };
        match tokio::time::timeout(KEEPER_AWAY_MAX, back).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(_) => {
                if let Status::Away { why } = &*status.borrow() {
                    return why.clone();
                }
            }
        }
    }
    // The driver was dropped, with the agent: somebody ends it already.
    std::future::pending().await
}

/// Returns what is said of a keeper that is gone.
#[must_use]
pub fn gone(data_dir: &Path, why: &str) -> Error {
    let data_dir = data_dir.display();
    let message =
        format!("the keeper of {data_dir} is gone: {why}; a new start of the agent makes a new one");
    Error::new(Kind::Unavailable, message)
}

/// Returns the address of this machine that packets to the servers come from; loopback when none can be reached.
///
/// Connecting a datagram socket sends nothing: it asks the kernel which way it would go.
fn address_towards(servers: &[String]) -> String {
    let towards = |server: &String| {
        let there = server.to_socket_addrs().ok()?.next()?;
        let here = if there.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(here).ok()?;
        socket.connect(there).ok()?;
        Some(socket.local_addr().ok()?.ip().to_string())
    };
    servers.iter().find_map(towards).unwrap_or_else(|| "127.0.0.1".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: Status = Status::Connected { executor_pid: 7, deaths: 0 };

    fn away(why: &str) -> Status {
        Status::Away { why: why.to_owned() }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_keeper_that_stays_away_is_gone() {
        let (sender, status) = watch::channel(HERE);
        let begun = tokio::time::Instant::now();
        let moves = async {
            tokio::time::sleep(Duration::from_secs(100)).await;
            sender.send_replace(away("refused"));
            tokio::time::sleep(Duration::from_secs(9)).await;
            sender.send_replace(HERE);
            tokio::time::sleep(Duration::from_secs(100)).await;
            sender.send_replace(away("refused"));
            tokio::time::sleep(Duration::from_secs(5)).await;
            // Another failed try is no sign of life.
            sender.send_replace(away("no such file"));
            std::future::pending::<()>().await;
        };
        let why = tokio::select! {
            why = keeper_is_gone(status) => why,
            () = moves => panic!("it has no end"),
        };
        assert_eq!(why, "no such file");
        assert_eq!(begun.elapsed().as_secs(), 219);
        let error = gone(Path::new("/data"), &why);
        assert!(error.message.starts_with("the keeper of /data is gone: no such file"), "{}", error.message);
    }
}
