//! A scripted driver for tests. It starts no processes and works with paused time.
//!
//! The script is the task's arguments joined by `;`. The statements are `run DURATION` (`50ms`, `3s`,
//! `forever`), `print TEXT`, `exit CODE`, `die SIGNAL`, `oom`, `ignore-term`, `fail-start ERRNO_NAME` (only
//! as the first statement), `use MEMORY_BYTES CPU_MS PROCESSES` (sets the reported usage) and `health
//! starting|good|bad` (sets the result of the task's own health check). A script that reaches its end exits
//! with 0.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use executor::clock;
use executor::protocol::TAIL_BYTES_MAX;
use proto::model::Pull;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::drivers::exits::{ExitQueue, ExitStream};
use crate::drivers::{
    AttemptId, AttemptInfo, AttemptState, Container, Driver, ExitCause, Exited, Health, Refused, Reply,
    StartFailure, StartSpec, Started, Unavailable, Usage,
};
use crate::drivers::{Containers, RefusalKind};

/// The mock driver. Clones share their attempts, like successive agents on one host.
#[derive(Debug, Clone, Default)]
pub struct Mock {
    shared: Arc<Mutex<Shared>>,
    exits: ExitQueue,
}

#[derive(Debug, Default)]
struct Shared {
    attempts: HashMap<AttemptId, Attempt>,
    next_pid: u32,
    /// All start requests in order, excluding repeats for an existing attempt.
    starts: Vec<StartSpec>,
    pulls: Vec<Pull>,
    unavailable: bool,
}

#[derive(Debug)]
struct Attempt {
    started: Started,
    start_instant: Instant,
    wakeup: Arc<Notify>,
    kill_at: Option<Instant>,
    deadline: Option<Instant>,
    stopping: bool,
    signals: Vec<i32>,
    tail: String,
    usage: Usage,
    health: Health,
    exit: Option<Exited>,
}

/// The duration of every image pull. The pull of the image `missing` then fails.
pub const PULL_TIME: Duration = Duration::from_secs(30);

/// Default usage of a script without a `use` statement.
const IDLE: Usage =
    Usage { memory_bytes: Some(1 << 20), memory_peak_bytes: Some(1 << 20), cpu_us: Some(0), processes: 1 };

/// One statement of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Statement {
    Run(Option<Duration>),
    Print(String),
    Exit(ExitCause),
    IgnoreTerm,
    FailStart(i32),
    Use { memory_bytes: u64, cpu_us: u64, processes: u32 },
    Health(Health),
}

impl Mock {
    /// Returns all starts that created an attempt or failed, in order.
    pub fn starts(&self) -> Vec<StartSpec> {
        self.lock().starts.clone()
    }

    /// Returns the policy of each image pull, in order.
    pub fn pull_policies(&self) -> Vec<Pull> {
        self.lock().pulls.clone()
    }

    /// Returns the signals that an attempt received, including stop signals.
    pub fn signals(&self, id: &AttemptId) -> Vec<i32> {
        self.lock().attempts.get(id).map(|attempt| attempt.signals.clone()).unwrap_or_default()
    }

    /// While set, every request fails as if the driver were unavailable.
    pub fn set_unavailable(&self, unavailable: bool) {
        self.lock().unavailable = unavailable;
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_if_available(&self) -> Result<MutexGuard<'_, Shared>, Unavailable> {
        let shared = self.lock();
        if shared.unavailable {
            Err(Unavailable { message: "the mock is unavailable".into() })
        } else {
            Ok(shared)
        }
    }

    fn start_attempt(&self, spec: StartSpec) -> Reply<Started, StartFailure> {
        let mut shared = self.lock_if_available()?;
        if let Some(attempt) = shared.attempts.get(&spec.id) {
            return Ok(Ok(attempt.started));
        }
        shared.starts.push(spec.clone());
        let script = match parse(&spec.args.join(";")) {
            Ok(script) => script,
            Err(message) => return Ok(Err(failure("script", None, message))),
        };
        if let Some(Statement::FailStart(errno)) = script.first() {
            let reason = nix::errno::Errno::from_raw(*errno).desc();
            return Ok(Err(failure("exec", Some(*errno), format!("exec {}: {reason}", spec.program.name()))));
        }
        let is_checked = script.iter().any(|statement| matches!(statement, Statement::Health(_)));
        shared.next_pid += 1;
        let started = Started { pid: 100_000 + shared.next_pid, started_at_ms: clock::wall_ms() };
        let attempt = Attempt {
            started,
            start_instant: Instant::now(),
            wakeup: Arc::default(),
            kill_at: None,
            deadline: spec.deadline_boot_ms.map(to_instant),
            stopping: false,
            signals: Vec::new(),
            tail: String::new(),
            usage: IDLE,
            health: if is_checked { Health::Starting(String::new()) } else { Health::None },
            exit: None,
        };
        shared.attempts.insert(spec.id.clone(), attempt);
        drop(shared);
        tokio::spawn(self.clone().run_script(spec.id, script));
        Ok(Ok(started))
    }

    async fn run_script(self, id: AttemptId, script: Vec<Statement>) {
        let ignores_term = script.contains(&Statement::IgnoreTerm);
        for statement in script.into_iter().chain([Statement::Exit(ExitCause::Exit(0))]) {
            let cause = match statement {
                Statement::Print(text) => {
                    self.print(&id, &text);
                    None
                }
                Statement::Use { memory_bytes, cpu_us, processes } => {
                    self.set_usage(&id, memory_bytes, cpu_us, processes);
                    None
                }
                Statement::Health(health) => {
                    if let Some(attempt) = self.lock().attempts.get_mut(&id) {
                        attempt.health = health;
                    }
                    None
                }
                Statement::Exit(cause) => Some(cause),
                Statement::Run(duration) => self.wait(&id, duration, ignores_term).await,
                Statement::IgnoreTerm | Statement::FailStart(_) => None,
            };
            if let Some(cause) = cause {
                return self.finish(&id, cause);
            }
        }
    }

    fn print(&self, id: &AttemptId, text: &str) {
        if let Some(attempt) = self.lock().attempts.get_mut(id) {
            attempt.tail.push_str(text);
            attempt.tail.push('\n');
            let excess = attempt.tail.len().saturating_sub(TAIL_BYTES_MAX);
            let from = attempt.tail.ceil_char_boundary(excess);
            attempt.tail.drain(..from);
        }
    }

    fn set_usage(&self, id: &AttemptId, memory_bytes: u64, cpu_us: u64, processes: u32) {
        if let Some(attempt) = self.lock().attempts.get_mut(id) {
            let peak = attempt.usage.memory_peak_bytes.max(Some(memory_bytes));
            attempt.usage = Usage {
                memory_bytes: Some(memory_bytes),
                memory_peak_bytes: peak,
                cpu_us: Some(cpu_us),
                processes,
            };
        }
    }

    /// Waits for `duration`. Returns an exit cause if the attempt is terminated first.
    async fn wait(
        &self,
        id: &AttemptId,
        duration: Option<Duration>,
        ignores_term: bool,
    ) -> Option<ExitCause> {
        let until = duration.map(|duration| Instant::now() + duration);
        loop {
            let (orders, next) = {
                let shared = self.lock();
                let attempt = shared.attempts.get(id)?;
                let now = Instant::now();
                if attempt.kill_at.is_some_and(|at| at <= now) {
                    return Some(ExitCause::Killed);
                }
                if attempt.deadline.is_some_and(|at| at <= now) {
                    return Some(ExitCause::Lease);
                }
                if let Some(&signal) = attempt.signals.iter().find(|&&signal| kills(signal, ignores_term)) {
                    return Some(ExitCause::Signal(signal));
                }
                if until.is_some_and(|at| at <= now) {
                    return None;
                }
                let next = [attempt.kill_at, attempt.deadline, until].into_iter().flatten().min();
                (Arc::clone(&attempt.wakeup), next)
            };
            let passed = async {
                match next {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = orders.notified() => {}
                () = passed => {}
            }
        }
    }

    fn finish(&self, id: &AttemptId, cause: ExitCause) {
        let mut shared = self.lock();
        let Some(attempt) = shared.attempts.get_mut(id) else { return };
        let exit = Exited {
            id: id.clone(),
            cause,
            stop_requested: attempt.stopping,
            at_ms: clock::wall_ms(),
            ran_ms: attempt.start_instant.elapsed().as_millis() as u64,
            tail: attempt.tail.clone(),
            dropped_bytes: 0,
            oom_kills: Default::default(),
        };
        attempt.usage = Usage { memory_bytes: Some(0), processes: 0, ..attempt.usage };
        attempt.exit = Some(exit.clone());
        drop(shared);
        self.exits.put(exit);
    }

    fn modify(&self, id: &AttemptId, change: impl FnOnce(&mut Attempt)) -> Reply<()> {
        let mut shared = self.lock_if_available()?;
        let Some(attempt) = shared.attempts.get_mut(id) else {
            return Ok(Err(refused(RefusalKind::Unknown, format!("unknown attempt {id}"))));
        };
        if attempt.exit.is_none() {
            change(attempt);
            attempt.wakeup.notify_one();
        }
        Ok(Ok(()))
    }
}

#[async_trait]
impl Driver for Mock {
    async fn start(&self, spec: StartSpec) -> Reply<Started, StartFailure> {
        self.start_attempt(spec)
    }

    async fn signal(&self, id: AttemptId, signal: i32) -> Reply<()> {
        self.modify(&id, |attempt| attempt.signals.push(signal))
    }

    async fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> Reply<()> {
        self.modify(&id, |attempt| {
            let kill_at = Instant::now() + timeout;
            attempt.kill_at = Some(attempt.kill_at.map_or(kill_at, |current| current.min(kill_at)));
            attempt.stopping = true;
            if !timeout.is_zero() {
                attempt.signals.push(signal);
            }
        })
    }

    async fn list(&self) -> Result<Vec<AttemptInfo>, Unavailable> {
        let shared = self.lock_if_available()?;
        let mut attempts: Vec<AttemptInfo> =
            shared.attempts.iter().map(|(id, attempt)| attempt_info(id, attempt)).collect();
        attempts.sort_by_key(|info| info.pid);
        Ok(attempts)
    }

    fn exits(&self) -> ExitStream {
        self.exits.subscribe()
    }

    async fn collect(&self, id: AttemptId) -> Reply<()> {
        let mut shared = self.lock_if_available()?;
        if shared.attempts.get(&id).is_some_and(|attempt| attempt.exit.is_none()) {
            return Ok(Err(refused(RefusalKind::Running, format!("{id} is still running"))));
        }
        shared.attempts.remove(&id);
        self.exits.remove(&id);
        Ok(Ok(()))
    }

    async fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> Reply<()> {
        self.modify(&id, |attempt| attempt.deadline = boot_ms.map(to_instant))
    }

    async fn stats(&self, id: AttemptId) -> Reply<Usage> {
        let shared = self.lock_if_available()?;
        let unknown = || refused(RefusalKind::Unknown, format!("unknown attempt {id}"));
        Ok(shared.attempts.get(&id).map(|attempt| attempt.usage).ok_or_else(unknown))
    }

    fn has_health(&self, id: &AttemptId) -> Option<bool> {
        Some(self.lock().attempts.get(id).is_some_and(|attempt| attempt.health != Health::None))
    }

    async fn health(&self, id: AttemptId) -> Reply<Health> {
        let shared = self.lock_if_available()?;
        let unknown = || refused(RefusalKind::Unknown, format!("unknown attempt {id}"));
        Ok(shared.attempts.get(&id).map(|attempt| attempt.health.clone()).ok_or_else(unknown))
    }

    fn containers(&self) -> &dyn Containers {
        self
    }
}

#[async_trait]
impl Containers for Mock {
    async fn pull(&self, _: AttemptId, container: Container) -> Result<(), StartFailure> {
        self.lock().pulls.push(container.settings.pull);
        tokio::time::sleep(PULL_TIME).await;
        (container.settings.image != "missing").then_some(()).ok_or(failure("image", None, "unknown".into()))
    }
}

fn attempt_info(id: &AttemptId, attempt: &Attempt) -> AttemptInfo {
    let state = match &attempt.exit {
        None => AttemptState::Running { stopping: attempt.stopping },
        Some(exit) => AttemptState::Exited(Box::new(exit.clone())),
    };
    AttemptInfo {
        id: id.clone(),
        pid: attempt.started.pid,
        started_at_ms: attempt.started.started_at_ms,
        state,
    }
}

/// Returns whether a signal terminates a mock attempt, following the default signal dispositions.
fn kills(signal: i32, ignores_term: bool) -> bool {
    match signal {
        libc::SIGKILL => true,
        libc::SIGCHLD | libc::SIGCONT | libc::SIGURG | libc::SIGWINCH | libc::SIGSTOP | libc::SIGTSTP => {
            false
        }
        _ => !ignores_term,
    }
}

/// Converts a boot time to a tokio instant by its offset from now, because tokio's clock may be paused.
fn to_instant(boot_ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(boot_ms.saturating_sub(clock::boot_ms()))
}

fn failure(step: &str, errno: Option<i32>, message: String) -> StartFailure {
    StartFailure { step: step.into(), errno, message, job_fault: errno != Some(libc::EAGAIN) }
}

fn refused(kind: RefusalKind, message: String) -> Refused {
    Refused { kind, message }
}

fn parse(script: &str) -> Result<Vec<Statement>, String> {
    script.split(';').map(str::trim).filter(|statement| !statement.is_empty()).map(parse_statement).collect()
}

fn parse_statement(statement: &str) -> Result<Statement, String> {
    let (word, rest) = statement.split_once(' ').unwrap_or((statement, ""));
    let invalid = || format!("script: invalid statement {statement:?}");
    Ok(match word {
        "run" if rest == "forever" => Statement::Run(None),
        "run" => Statement::Run(Some(parse_duration(rest).ok_or_else(invalid)?)),
        "print" => Statement::Print(rest.into()),
        "exit" => Statement::Exit(ExitCause::Exit(rest.parse().map_err(|_| invalid())?)),
        "die" => Statement::Exit(ExitCause::Signal(rest.parse().map_err(|_| invalid())?)),
        "oom" => Statement::Exit(ExitCause::Oom),
        "ignore-term" => Statement::IgnoreTerm,
        "health" => Statement::Health(match rest {
            "starting" => Health::Starting("no table yet".into()),
            "good" => Health::Healthy,
            "bad" => Health::Unhealthy("mock failure".into()),
            _ => return Err(invalid()),
        }),
        "use" => {
            let numbers: Option<Vec<u64>> = rest.split(' ').map(|word| word.parse().ok()).collect();
            let Some(&[memory_bytes, cpu_ms, processes]) = numbers.as_deref() else { return Err(invalid()) };
            Statement::Use { memory_bytes, cpu_us: cpu_ms * 1000, processes: processes as u32 }
        }
        "fail-start" => Statement::FailStart(match rest {
            "ENOENT" => libc::ENOENT,
            "EACCES" => libc::EACCES,
            "EAGAIN" => libc::EAGAIN,
            _ => return Err(invalid()),
        }),
        _ => return Err(invalid()),
    })
}

fn parse_duration(text: &str) -> Option<Duration> {
    if let Some(ms) = text.strip_suffix("ms") {
        return ms.parse().ok().map(Duration::from_millis);
    }
    text.strip_suffix('s')?.parse().ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::super::conformance::{self, Behavior, Subject};
    use super::*;

    struct MockSubject(Mock);

    impl Subject for MockSubject {
        fn driver(&self) -> Arc<dyn Driver> {
            Arc::new(self.0.clone())
        }

        fn configure(&self, spec: &mut StartSpec, behavior: Behavior) {
            let script = match behavior {
                Behavior::Forever => "run forever",
                Behavior::IgnoresTerm => "ignore-term; run forever",
                Behavior::Exits(code) => return spec.args = vec![format!("run 5ms; exit {code}")],
                Behavior::Prints(text) => return spec.args = vec![format!("print {text}; exit 1")],
                Behavior::Missing => "fail-start ENOENT",
            };
            spec.args = vec![script.into()];
        }
    }

    #[tokio::test(start_paused = true)]
    async fn mock_passes_conformance_tests() {
        conformance::all(&MockSubject(Mock::default())).await;
    }

    #[test]
    fn invalid_statement_is_named_in_error() {
        assert!(parse("run 5ms; exit 7").is_ok());
        for wrong in ["run", "run fast", "exit x", "fail-start", "health fine", "dance", "use 1 2"] {
            assert!(parse(wrong).unwrap_err().contains(wrong));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn script_sets_reported_usage() {
        let mock = Mock::default();
        let id = AttemptId { alloc: 1, task: "t".into(), attempt: 0 };
        let mut spec = StartSpec::new(id.clone(), "mock", "/logs");
        spec.args = ["use 5000000 7 3", "use 4000000 9 2", "run forever"].map(str::to_owned).to_vec();
        mock.start(spec).await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
        let expected = Usage {
            memory_bytes: Some(4_000_000),
            memory_peak_bytes: Some(5_000_000),
            cpu_us: Some(9000),
            processes: 2,
        };
        assert_eq!(mock.stats(id).await.unwrap(), Ok(expected));
    }

    #[tokio::test(start_paused = true)]
    async fn scripts_run_on_paused_time() {
        let mock = Mock::default();
        let id = AttemptId { alloc: 1, task: "t".into(), attempt: 0 };
        let mut spec = StartSpec::new(id, "mock", "/logs");
        spec.args = vec!["run 3600s".into(), "exit 3".into()];
        let mut exits = mock.exits();
        mock.start(spec).await.unwrap().unwrap();
        let exit = exits.next().await.unwrap();
        assert_eq!((exit.cause, exit.ran_ms), (ExitCause::Exit(3), 3_600_000));
    }
}
