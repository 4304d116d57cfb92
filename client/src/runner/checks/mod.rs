//! Executes health checks. [`client_core::checks`] schedules them and interprets the results.
//!
//! Checks are futures. Only script checks occupy a thread, and few of them run concurrently.

mod grpc;
mod http;
mod script;
mod ttl;

use std::future::Future;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use executor::logs::redact::Redactor;
use proto::model::{Check, Probe};
use proto::time::BootTime;
use proto::units::show_duration;
use tokio::net::TcpStream;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::timeout;

use self::script::Background;
use crate::clock::Clock;
use crate::drivers::{AttemptId, Driver, Health, Reply};
use crate::runner::tasks::environment::TaskEnvironment;

/// Maximum number of concurrent network and Docker checks.
const MAX_CONCURRENT_CHECKS: usize = 256;

/// Maximum number of concurrent script checks. Each one uses a thread and a process.
const MAX_CONCURRENT_SCRIPTS: usize = 16;

/// Maximum number of bytes read from a check's output or response.
const CHECK_OUTPUT_BYTES: usize = 4 << 10;

/// Maximum length of a check's failure message, which is replicated through Raft.
const MAX_MESSAGE_CHARS: usize = 300;

/// The outcome of one check run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckOutcome {
    Passed,
    /// The check failed. The message names the check and the cause.
    Failed(String),
    /// No result is available, because Docker is unavailable or has not run the check yet.
    Unknown,
    /// The check failed within its start period. The message names the check and the cause.
    Starting(String),
}

/// Runs health checks and limits their concurrency across the agent.
#[derive(Clone)]
pub struct CheckRunner {
    driver: Arc<dyn Driver>,
    clock: Clock,
    calls: Arc<Semaphore>,
    scripts: Arc<Semaphore>,
}

/// The attempt that a check runs against.
#[derive(Debug)]
pub struct Target {
    pub id: AttemptId,
    /// PID of the main process.
    pub pid: u32,
    /// The task directory.
    pub dir: PathBuf,
    /// Supplies the environment of scripts if the main process has overwritten its own.
    environment: Option<TaskEnvironment>,
    /// A pidfd of the main process, opened by the first script check.
    pidfd: OnceCell<OwnedFd>,
    /// Whether Docker provided no result for the last script check.
    is_script_skipped: AtomicBool,
    heartbeat: ttl::Heartbeat,
    redactor: OnceLock<Redactor>,
}

/// The host and port at which a task's service is reached.
pub type Address = (String, u16);

impl Target {
    #[must_use]
    pub fn new(id: AttemptId, pid: u32, dir: PathBuf) -> Self {
        let (pidfd, is_script_skipped, heartbeat, redactor) = Default::default();
        Self { id, pid, dir, environment: None, pidfd, is_script_skipped, heartbeat, redactor }
    }

    /// Returns the redactor for the attempt's secrets.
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
    /// Creates a runner for the tasks of `driver`.
    #[must_use]
    pub fn new(driver: Arc<dyn Driver>, clock: Clock) -> Self {
        let (calls, scripts) =
            (Semaphore::new(MAX_CONCURRENT_CHECKS), Semaphore::new(MAX_CONCURRENT_SCRIPTS));
        Self { driver, clock, calls: Arc::new(calls), scripts: Arc::new(scripts) }
    }

    /// Runs a check once a concurrency slot is free. Returns its start time and its outcome. The check fails
    /// if it exceeds its `timeout`.
    pub async fn run_once(
        &self,
        target: &Target,
        check: &Check,
        address: Option<Address>,
    ) -> (BootTime, CheckOutcome) {
        let permits = if matches!(check.probe, Probe::Script(_)) { &self.scripts } else { &self.calls };
        // The semaphore is never closed, so acquiring cannot fail.
        let permit = permits.acquire().await;
        let started_at = self.clock.boot();
        let outcome = self.run_probe(target, check, address).await;
        drop(permit);
        let with_name =
            |message: String| sanitize(&format!("{}: {}", check.probe, target.redactor().text(&message)));
        let outcome = match outcome {
            CheckOutcome::Failed(message) => CheckOutcome::Failed(with_name(message)),
            CheckOutcome::Starting(message) => CheckOutcome::Starting(with_name(message)),
            CheckOutcome::Passed | CheckOutcome::Unknown => outcome,
        };
        (started_at, outcome)
    }

    /// Runs a command in a task's context once a concurrency slot is free, and waits for it to exit.
    ///
    /// # Errors
    /// The inner error means that the command could not start, timed out or failed, and includes its last line of
    /// output. The outer error means that Docker has not provided a result.
    pub async fn run(&self, target: &Target, argv: Vec<String>, limit: Duration) -> Reply<(), String> {
        // The semaphore is never closed, so acquiring cannot fail.
        let _permit = self.scripts.acquire().await;
        let result = script::run(&*self.driver, target, argv, Background::Keep, limit).await?;
        Ok(result.map_err(|message| sanitize(&message)))
    }

    async fn run_probe(&self, target: &Target, check: &Check, address: Option<Address>) -> CheckOutcome {
        let limit = check.timeout;
        match (&check.probe, address) {
            (Probe::Http(request), Some(address)) => with_timeout(limit, http::call(&address, request)).await,
            (Probe::Grpc(service), Some(address)) => with_timeout(limit, grpc::call(&address, service)).await,
            (Probe::Tcp, Some((host, port))) => {
                let connect = async {
                    TcpStream::connect((host.as_str(), port))
                        .await
                        .map(drop)
                        .map_err(|error| describe_io_error(&error))
                };
                with_timeout(limit, connect).await
            }
            (Probe::Script(argv), _) => {
                let reply = script::run(&*self.driver, target, argv.clone(), Background::Kill, limit).await;
                let was_skipped = target.is_script_skipped.swap(reply.is_err(), Ordering::Relaxed);
                if let (Err(error), false) = (&reply, was_skipped) {
                    tracing::warn!(attempt = %target.id, %error, "script check keeps its last result");
                }
                reply.map_or(CheckOutcome::Unknown, |it| {
                    it.map_or_else(CheckOutcome::Failed, |()| CheckOutcome::Passed)
                })
            }
            (Probe::Docker, _) => match self.driver.health(target.id.clone()).await {
                Ok(Ok(Health::Healthy)) => CheckOutcome::Passed,
                Ok(Ok(Health::Unhealthy(message))) => CheckOutcome::Failed(message),
                Ok(Ok(Health::None)) => {
                    CheckOutcome::Failed("no health check is defined in the image or the job".into())
                }
                Ok(Ok(Health::Starting(message))) if !message.is_empty() => CheckOutcome::Starting(message),
                Ok(Ok(Health::Starting(_)) | Err(_)) | Err(_) => CheckOutcome::Unknown,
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
        Err(_) => CheckOutcome::Failed(format!("timed out after {}", show_duration(limit))),
    }
}

/// Describes an I/O error without its OS error number.
fn describe_io_error(error: &std::io::Error) -> String {
    match error.raw_os_error() {
        Some(number) => nix::errno::Errno::from_raw(number).desc().to_lowercase(),
        None => error.to_string(),
    }
}

/// Converts untrusted output to a single line of limited length.
fn sanitize(text: &str) -> String {
    let clean = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    clean.take(MAX_MESSAGE_CHARS).collect::<String>().trim_end().to_owned()
}

#[cfg(test)]
mod tests;
