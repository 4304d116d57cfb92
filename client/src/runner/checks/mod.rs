//! Executes health checks. [`client_core::checks`] schedules them and interprets the results.
//!
//! Checks are futures. Only script checks occupy a thread, and few of them run concurrently.

mod grpc;
mod http;
mod script;

use std::future::Future;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use proto::model::service::ALIVE;
use proto::model::{Check, Probe};
use proto::time::BootTime;
use proto::units::show_duration;
use tokio::net::TcpStream;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::timeout;

use crate::clock::Clock;
use crate::drivers::{AttemptId, Driver, Health};

/// Maximum number of concurrent network and Docker checks.
const CHECKS_AT_ONCE: usize = 256;

/// Maximum number of concurrent script checks. Each one uses a thread and a process.
const CHECK_SCRIPTS_AT_ONCE: usize = 16;

/// Maximum number of bytes read from a check's output or response.
const CHECK_OUTPUT_BYTES: usize = 4 << 10;

/// Maximum length of a check's failure message, which is replicated through Raft.
const CHECK_WHY_CHARS: usize = 300;

/// What an answer says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It is well.
    Good,
    /// It is not; which check says so, and why.
    Bad(String),
    /// Nobody can say: who knows it is away, or has not looked yet.
    None,
    /// Not yet, and it has time left; which check says so, and why.
    Early(String),
}

/// What all questions of an agent share.
#[derive(Clone)]
pub struct CheckRunner {
    driver: Arc<dyn Driver>,
    clock: Clock,
    calls: Arc<Semaphore>,
    scripts: Arc<Semaphore>,
}

/// Who is asked: one attempt to run a task.
#[derive(Debug)]
pub struct Target {
    /// Which.
    pub id: AttemptId,
    /// Its main process.
    pub pid: u32,
    /// Its own directory.
    pub folder: PathBuf,
    /// The same, held by the first script.
    held: OnceCell<OwnedFd>,
}

/// Where a service of it is reached: a host or an address, and a port of the node.
pub type Address = (String, u16);

impl Target {
    /// Means this attempt.
    #[must_use]
    pub fn new(id: AttemptId, pid: u32, folder: PathBuf) -> Self {
        Self { id, pid, folder, held: OnceCell::new() }
    }
}

impl CheckRunner {
    /// Asks the tasks of a driver.
    #[must_use]
    pub fn new(driver: Arc<dyn Driver>, clock: Clock) -> Self {
        let (calls, scripts) = (Semaphore::new(CHECKS_AT_ONCE), Semaphore::new(CHECK_SCRIPTS_AT_ONCE));
        Self { driver, clock, calls: Arc::new(calls), scripts: Arc::new(scripts) }
    }

    /// Asks once, as soon as few enough others are being asked. Returns when that was, and the answer, at the latest after the check's
    /// `timeout`.
    pub async fn ask(&self, target: &Target, check: &Check, address: Option<Address>) -> (BootTime, Answer) {
        let places = if matches!(check.probe, Probe::Script(_)) { &self.scripts } else { &self.calls };
        // It is never closed; without a place the question is only less bounded.
        let place = places.acquire().await;
        let asked = self.clock.boot();
        let answer = self.answer(target, check, address).await;
        drop(place);
        let named = |why| line(&format!("{}: {why}", check.probe));
        let answer = match answer {
            Answer::Bad(why) => Answer::Bad(named(why)),
            Answer::Early(why) => Answer::Early(named(why)),
            Answer::Good | Answer::None => answer,
        };
        (asked, answer)
    }

    /// Runs a program beside a task, as soon as few enough others run, and waits for its end.
    ///
    /// # Errors
    /// How it ended instead of with 0 and the last line that it said, or why it did not begin.
    pub async fn run(&self, target: &Target, argv: Vec<String>, patience: Duration) -> Result<(), String> {
        // It is never closed; without a place the program is only less bounded.
        let place = self.scripts.acquire().await;
        let answer = in_time(patience, script::run(&*self.driver, target, argv)).await;
        drop(place);
        match answer {
            Answer::Bad(why) => Err(line(&why)),
            _ => Ok(()),
        }
    }

    async fn answer(&self, target: &Target, check: &Check, address: Option<Address>) -> Answer {
        let patience = check.timeout;
        match (&check.probe, address) {
            (Probe::Http(request), Some(address)) => in_time(patience, http::call(&address, request)).await,
            (Probe::Grpc(service), Some(address)) => in_time(patience, grpc::call(&address, service)).await,
            (Probe::Tcp, Some((host, port))) => {
                let connect = async {
                    TcpStream::connect((host.as_str(), port)).await.map(drop).map_err(|error| said(&error))
                };
                in_time(patience, connect).await
            }
            (Probe::Script(argv), _) => {
                in_time(patience, script::run(&*self.driver, target, argv.clone())).await
            }
            (Probe::Docker, _) => match self.driver.health(target.id.clone()).await {
                Ok(Ok(Health::Healthy)) => Answer::Good,
                Ok(Ok(Health::Unhealthy(why))) => Answer::Bad(why),
                Ok(Ok(Health::None)) => {
                    Answer::Bad("there is none, neither in the image nor in the job".into())
                }
                Ok(Ok(Health::Starting(why))) if !why.is_empty() => Answer::Early(why),
                Ok(Ok(Health::Starting(_)) | Err(_)) | Err(_) => Answer::None,
            },
            (Probe::Ttl(within), _) => alive(&target.folder.join(ALIVE), *within),
            // A service that asks a port has one: the file's reader and the servers see to it.
            (Probe::Http(_) | Probe::Tcp | Probe::Grpc(_), None) => {
                Answer::Bad("the allocation has no such port".into())
            }
        }
    }
}

/// Looks when a task has touched its file last. A clock that was put back makes it younger than now, and good.
fn alive(file: &Path, within: Duration) -> Answer {
    let Ok(touched) = std::fs::symlink_metadata(file).and_then(|file| file.modified()) else {
        return Answer::Bad(format!("there is no file `{ALIVE}` in its directory"));
    };
    match touched.elapsed() {
        Ok(age) if age > within => {
            let age = show_duration(Duration::from_secs(age.as_secs()));
            Answer::Bad(format!("the task has said nothing for {age}"))
        }
        _ => Answer::Good,
    }
}

async fn in_time(patience: Duration, answer: impl Future<Output = Result<(), String>>) -> Answer {
    match timeout(patience, answer).await {
        Ok(Ok(())) => Answer::Good,
        Ok(Err(why)) => Answer::Bad(why),
        Err(_) => Answer::Bad(format!("no answer within {}", show_duration(patience))),
    }
}

/// Says what went wrong without the number that the kernel has for it.
fn said(error: &std::io::Error) -> String {
    match error.raw_os_error() {
        Some(number) => nix::errno::Errno::from_raw(number).desc().to_lowercase(),
        None => error.to_string(),
    }
}

/// Makes a line for people of what others say.
fn line(text: &str) -> String {
    let clean = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    clean.take(CHECK_WHY_CHARS).collect::<String>().trim_end().to_owned()
}

#[cfg(test)]
mod tests;
