//! Executes health checks. [`client_core::checks`] schedules them and interprets the results.
//!
//! Checks are futures. Only script checks occupy a thread. Each check waits for its job's share of a pool.

mod grpc;
mod http;
mod script;
mod tcp;
mod ttl;

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client_core::checks::OVERDUE_AFTER;
use executor::logs::redact::Redactor;
use pool::{Exhausted, Owner};
use proto::ids::JobKey;
use proto::model::{Check, Probe};
use proto::time::BootTime;
use proto::units::show_duration;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use self::script::Background;
use crate::clock::Clock;
use crate::drivers::{AttemptId, Driver, Health, Reply};
use crate::node::limits::Limits;
use crate::runner::tasks::environment::TaskEnvironment;

/// How long a script counts as starting. A script that takes longer probably waits and needs no CPU.
const SCRIPT_START_TIME: Duration = Duration::from_millis(500);

/// Time for Docker or the executor to start a check and report its result, in addition to the check's timeout.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of bytes read from a check's output or response.
const CHECK_OUTPUT_BYTES: usize = 4 << 10;

/// Maximum length of a check's failure message, which is replicated through Raft.
const MAX_MESSAGE_CHARS: usize = 300;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckOutcome {
    Passed,
    /// The check failed. The message names the check and the cause.
    Failed(String),
    /// The check could not run, or its result is unavailable. The message names the check and the cause.
    Unknown(String),
    /// The check is within its start period. Once it has failed, the message names the check and the cause.
    Starting(Option<String>),
}

#[derive(Clone)]
pub struct CheckRunner {
    driver: Arc<dyn Driver>,
    clock: Clock,
    limits: Limits,
}

pub struct Target {
    pub id: AttemptId,
    owner: Owner,
    /// PID of the main process.
    pub pid: u32,
    pub dir: PathBuf,
    /// Supplies the environment of scripts if the main process has overwritten its own.
    environment: Option<TaskEnvironment>,
    /// A pidfd of the main process, opened by the first script check.
    pidfd: OnceCell<OwnedFd>,
    heartbeat: ttl::Heartbeat,
    reactions: tcp::Reactions,
    redactor: OnceLock<Redactor>,
}

/// The host and port at which a task's service is reached.
pub type Address = (String, u16);

impl Target {
    #[must_use]
    pub fn new(job: JobKey, id: AttemptId, pid: u32, dir: PathBuf) -> Self {
        let (pidfd, heartbeat, reactions, redactor) = Default::default();
        Self {
            id,
            owner: Owner::Job(job),
            pid,
            dir,
            environment: None,
            pidfd,
            heartbeat,
            reactions,
            redactor,
        }
    }

    pub fn redactor(&self) -> &Redactor {
        self.redactor
            .get_or_init(|| self.environment.as_ref().map(|it| it.redactor(&self.id)).unwrap_or_default())
    }

    #[must_use]
    pub fn with_environment(self, environment: TaskEnvironment) -> Self {
        Self { environment: Some(environment), ..self }
    }
}

impl CheckRunner {
    #[must_use]
    pub fn new(driver: Arc<dyn Driver>, clock: Clock, limits: Limits) -> Self {
        Self { driver, clock, limits }
    }

    /// Runs a check once its job's share allows it. Returns its start time and its outcome. The check fails if it
    /// exceeds its `timeout`, and its outcome is unknown if it cannot start within [`OVERDUE_AFTER`].
    pub async fn run_once(
        &self,
        target: &Target,
        check: &Check,
        address: Option<Address>,
    ) -> (BootTime, CheckOutcome) {
        let limited = self.run_limited(target, check, address).await;
        let (started_at, outcome) = limited
            .unwrap_or_else(|exhausted| (self.clock.boot(), CheckOutcome::Unknown(exhausted.to_string())));
        let with_name =
            |message: String| sanitize(&format!("{}: {}", check.probe, target.redactor().text(&message)));
        let outcome = match outcome {
            CheckOutcome::Failed(message) => CheckOutcome::Failed(with_name(message)),
            CheckOutcome::Unknown(message) => CheckOutcome::Unknown(with_name(message)),
            CheckOutcome::Starting(message) => CheckOutcome::Starting(message.map(with_name)),
            CheckOutcome::Passed => outcome,
        };
        (started_at, outcome)
    }

    async fn run_limited(
        &self,
        target: &Target,
        check: &Check,
        address: Option<Address>,
    ) -> Result<(BootTime, CheckOutcome), Exhausted> {
        let (pool, starts) = match check.probe {
            Probe::Script(_) => (&self.limits.scripts, Some(&self.limits.script_starts)),
            Probe::Docker => (&self.limits.docker_checks, None),
            Probe::Http(_) | Probe::Tcp | Probe::Grpc(_) | Probe::Ttl(_) => {
                (&self.limits.network_checks, None)
            }
        };
        let _permit = pool.acquire_within(&target.owner, 1, OVERDUE_AFTER).await?;
        let starting = match starts {
            Some(starts) => Some(starts.acquire_within(&target.owner, 1, OVERDUE_AFTER).await?),
            None => None,
        };
        let started_at = self.clock.boot();
        let limit = check.timeout.saturating_add(DRIVER_TIMEOUT);
        let mut probe = std::pin::pin!(timeout(limit, self.run_probe(target, check, address)));
        let early = timeout(SCRIPT_START_TIME, &mut probe).await;
        drop(starting);
        let outcome = match early {
            Ok(outcome) => outcome,
            Err(_) => probe.await,
        };
        let silent = |_| CheckOutcome::Unknown("Docker or the executor is not responding".into());
        Ok((started_at, outcome.unwrap_or_else(silent)))
    }

    /// Runs a command in a task's context once its job's share allows it, and waits for it to exit.
    ///
    /// # Errors
    /// The inner error means that the command could not start, timed out or failed, and includes its last line of
    /// output. The outer error means that Docker has not provided a result.
    pub async fn run(&self, target: &Target, argv: Vec<String>, limit: Duration) -> Reply<(), String> {
        let _permit = self.limits.scripts.acquire(&target.owner, 1).await;
        let result = script::run(&*self.driver, target, argv, Background::Keep, limit).await?;
        Ok(result.map_err(|message| sanitize(&message)))
    }

    async fn run_probe(&self, target: &Target, check: &Check, address: Option<Address>) -> CheckOutcome {
        let limit = check.timeout;
        match (&check.probe, address) {
            (Probe::Http(request), Some(address)) => with_timeout(limit, http::call(&address, request)).await,
            (Probe::Grpc(service), Some(address)) => with_timeout(limit, grpc::call(&address, service)).await,
            (Probe::Tcp, Some(address)) => {
                target.reactions.check(target.pid, address, limit, tcp::tolerated_silence(check)).await
            }
            (Probe::Script(argv), _) => {
                match script::run(&*self.driver, target, argv.clone(), Background::Kill, limit).await {
                    Ok(result) => result.map_or_else(CheckOutcome::Failed, |()| CheckOutcome::Passed),
                    Err(error) => CheckOutcome::Unknown(format!("Docker is unavailable: {}", error.message)),
                }
            }
            (Probe::Docker, _) => match self.driver.health(target.id.clone()).await {
                Ok(Ok(Health::Healthy)) => CheckOutcome::Passed,
                Ok(Ok(Health::Unhealthy(message))) => CheckOutcome::Failed(message),
                Ok(Ok(Health::None)) => {
                    CheckOutcome::Failed("no health check is defined in the image or the job".into())
                }
                Ok(Ok(Health::Starting(message))) => {
                    CheckOutcome::Starting(Some(message).filter(|message| !message.is_empty()))
                }
                Ok(Err(refused)) => CheckOutcome::Unknown(refused.message),
                Err(error) => CheckOutcome::Unknown(error.message),
            },
            (Probe::Ttl(ttl), _) => target.heartbeat.check(&target.dir, *ttl, self.clock),
            // Job validation ensures that a service with a network check has a port.
            (Probe::Http(_) | Probe::Tcp | Probe::Grpc(_), None) => {
                CheckOutcome::Failed("the allocation has no such port".into())
            }
        }
    }
}

async fn with_timeout(limit: Duration, probe: impl Future<Output = Result<(), String>>) -> CheckOutcome {
    match timeout(limit, probe).await {
        Ok(Ok(())) => CheckOutcome::Passed,
        Ok(Err(message)) => CheckOutcome::Failed(message),
        Err(_) => timed_out(limit),
    }
}

fn timed_out(limit: Duration) -> CheckOutcome {
    CheckOutcome::Failed(format!("timed out after {}", show_duration(limit)))
}

/// Converts untrusted output to a single line of limited length.
fn sanitize(text: &str) -> String {
    let clean = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    clean.take(MAX_MESSAGE_CHARS).collect::<String>().trim_end().to_owned()
}

#[cfg(test)]
mod tests;
