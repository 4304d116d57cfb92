//! Task drivers: the [`Driver`] trait and its implementations.
//!
//! A driver starts each attempt at most once, reports its exit until that is collected, and lists its
//! attempts after an agent restart. [`process`] runs programs through the executor, [`docker`] runs
//! containers, and [`router`] chooses between the two.

pub mod container;
mod convert;
pub mod docker;
pub mod exits;
pub mod isolation;
pub mod process;
pub mod router;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::fmt;
use std::future::Future;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

pub use container::Container;
pub use executor::logs::{Also as LogAlso, Policy as LogPolicy};
pub use exits::Ends;
pub use isolation::{Bind, Isolation};
use proto::ids::AllocId;
use proto::model::Auth;
pub use proto::model::Limits;
use proto::view::ImagePull;

/// Initial backoff before retrying a driver that did not answer.
pub(crate) const DRIVER_RETRY_FIRST: Duration = Duration::from_millis(100);

/// Maximum backoff before retrying a driver that did not answer.
pub(crate) const DRIVER_RETRY_MAX: Duration = Duration::from_secs(5);

/// A future that can be stored and sent.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Names one attempt to run one task of one allocation.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct AttemptId {
    /// The allocation.
    pub alloc: u64,
    /// The task's name within it.
    pub task: String,
    /// Counts the attempts of the task.
    pub attempt: u32,
}

impl fmt::Display for AttemptId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}#{}", AllocId(self.alloc), self.task, self.attempt)
    }
}

/// The identity a task runs as, looked up by the agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserIds {
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// Supplementary groups, complete.
    pub groups: Vec<u32>,
}

/// What is to be started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartSpec {
    /// The attempt.
    pub id: AttemptId,
    /// What runs.
    pub program: Program,
    /// Arguments, without the program's name.
    pub args: Vec<String>,
    /// The whole environment; the driver may add variables that begin with `MINIJOB_`.
    pub env: Vec<(String, String)>,
    /// Working directory; without one the root, or what the image says.
    pub workdir: Option<PathBuf>,
    /// Identity of a process; the driver's own without one.
    pub user: Option<UserIds>,
    /// Absolute directory of the log files.
    pub log_dir: PathBuf,
    /// How much output is kept.
    pub logs: LogPolicy,
    /// Where else it goes.
    pub logs_also: LogAlso,
    /// Signal for what outlives the main process.
    pub stop_signal: i32,
    /// Time that gets before it is killed.
    pub stop_timeout: Duration,
    /// Fence from the first instruction on, in ms of boot time.
    pub deadline_boot_ms: Option<u64>,
    /// How long before that it is told to stop.
    pub fence_grace: Duration,
    /// What it reserves of the CPU: a container's share of it when others want it, too.
    pub cpu_millis: u64,
    /// What the kernel enforces on all of its processes together. One that cannot be enforced fails the start.
    pub limits: Limits,
    /// What sets it apart from the machine.
    pub isolation: Isolation,
    /// What of the machine it finds elsewhere.
    pub binds: Vec<Bind>,
    /// Folders of its own: what it mounts may be put below them, and a `/tmp` of its own does not hide them.
    pub folders: Vec<PathBuf>,
}

impl StartSpec {
    /// Returns a spec with defaults: no arguments or variables, SIGTERM, 10 s, default logs, no fence, no limits, nothing apart.
    pub fn new(id: AttemptId, command: impl Into<String>, log_dir: impl Into<PathBuf>) -> StartSpec {
        StartSpec {
            id,
            program: Program::Command(command.into()),
            args: Vec::new(),
            env: Vec::new(),
            workdir: None,
            user: None,
            log_dir: log_dir.into(),
            logs: LogPolicy::default(),
            logs_also: LogAlso::default(),
            stop_signal: libc::SIGTERM,
            stop_timeout: Duration::from_secs(10),
            deadline_boot_ms: None,
            fence_grace: Duration::ZERO,
            cpu_millis: 0,
            limits: Limits::default(),
            isolation: Isolation::default(),
            binds: Vec::new(),
            folders: Vec::new(),
        }
    }
}

/// What an attempt runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Program {
    /// A program of the node: a path, or a name looked up in the `PATH` of the attempt.
    Command(String),
    /// A container.
    Container(Box<Container>),
}

impl Program {
    /// Returns what messages call it: the program, or the image whose own program runs.
    pub fn name(&self) -> &str {
        match self {
            Program::Command(command) => command,
            Program::Container(container) => {
                let entrypoint = container.settings.entrypoint.as_ref().and_then(|words| words.first());
                entrypoint.unwrap_or(&container.settings.image)
            }
        }
    }
}

/// A started attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Started {
    /// Main process; what the driver calls so.
    pub pid: u32,
    /// Wall time in ms since 1970.
    pub started_at_ms: u64,
}

/// Why an attempt did not start. Nothing of it is remembered: the same start may be tried again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StartFailure {
    /// What failed: `exec`, `workdir`, `user`, ...
    pub step: String,
    /// The system's error number.
    pub errno: Option<i32>,
    /// One line for people that names the step, its object and the reason.
    pub message: String,
    /// Whether the same start must fail again.
    pub hopeless: bool,
}

/// Nobody answered: the request may or may not have happened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the driver is gone: {why}")]
pub struct Gone {
    /// What is known about it.
    pub why: String,
}

/// The driver understood and will not.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refused {
    /// `unknown`, `running`, `invalid`, `full`, `leaving`.
    pub kind: String,
    /// One line for people.
    pub message: String,
}

/// Why the main process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndCause {
    /// It exited with this code.
    Exit(i32),
    /// A signal that was not our SIGKILL.
    Signal(i32),
    /// The kernel killed it for memory.
    Oom,
    /// Somebody else removed its container.
    Removed,
    /// Our SIGKILL, because a stop took too long.
    Killed,
    /// Its fence: told to stop shortly before the deadline, killed when it came.
    Lease,
    /// Nobody knows.
    Lost,
}

/// The end of an attempt: nothing of it runs any more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ended {
    /// The attempt.
    pub id: AttemptId,
    /// Why the main process ended.
    pub cause: EndCause,
    /// Whether a stop was asked for before that.
    pub stopped_by_us: bool,
    /// Wall time in ms since 1970.
    pub at_ms: u64,
    /// From start to end in ms, on a clock that does not jump.
    pub ran_ms: u64,
    /// The last output, at most 4 KiB.
    pub tail: String,
    /// Bytes of output that did not get where they should: a full disk, a slow journal.
    pub dropped_bytes: u64,
}

/// One attempt the driver knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Known {
    /// The attempt.
    pub id: AttemptId,
    /// Its main process.
    pub pid: u32,
    /// Wall time of its start.
    pub started_at_ms: u64,
    /// What it does.
    pub state: KnownState,
}

/// What a known attempt does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KnownState {
    /// It runs; `stopping` when a stop was asked for.
    Running {
        /// Whether a stop was asked for.
        stopping: bool,
    },
    /// It has ended and was not collected. The tail may be missing here; the stream of ends has it.
    Ended(Box<Ended>),
}

/// What an attempt uses of the machine, all of its processes together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Memory in bytes without page cache that could be dropped; none: nobody tells. Where no group counts it is the sum of
    /// what is resident, in which shared pages count once per process.
    pub memory_bytes: Option<u64>,
    /// The most it ever was, page cache included where a group counts. Without a group: of the processes that live.
    pub memory_peak_bytes: Option<u64>,
    /// CPU time in µs since the start.
    pub cpu_us: Option<u64>,
    /// Processes that live; 0 after the end.
    pub processes: u32,
}

/// What a container says of itself, by the health check of its image or its job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// It has no such check, or is no container.
    None,
    /// It has not passed yet, and has time left to do so; the last line that it said, if any.
    Starting(String),
    /// It passes.
    Healthy,
    /// It fails; the last line that it said.
    Unhealthy(String),
}

/// The answer of a request: the outer error says that nobody answered, the inner that the answer is no.
pub type Reply<T, E = Refused> = Result<Result<T, E>, Gone>;

/// Runs tasks. Every method may be repeated: it is idempotent per attempt.
pub trait Driver: Send + Sync {
    /// Starts an attempt. A second start of the same one answers like the first, also when it has ended, until it is
    /// collected; a start that failed leaves nothing.
    fn start(&self, spec: StartSpec) -> BoxFuture<'_, Reply<Started, StartFailure>>;

    /// Says that nobody wants a start any more that is under way: one that waits for something long, such as an image, fails soon. A start
    /// that comes to its end nevertheless answers as ever.
    fn call_off(&self, id: &AttemptId) {
        let _ = id;
    }

    /// Sends one signal to the main process and its group; an attempt that has ended is no error.
    fn signal(&self, id: AttemptId, signal: i32) -> BoxFuture<'_, Reply<()>>;

    /// Sends `signal` and, `timeout` later, SIGKILL to all that is left, whether the agent lives or not. Answers at once; the
    /// end comes by itself. A second stop can only shorten the time.
    fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> BoxFuture<'_, Reply<()>>;

    /// Lists what the driver holds: running, and ended but not collected.
    fn list(&self) -> BoxFuture<'_, Result<Vec<Known>, Gone>>;

    /// Subscribes to ends: first all that are not collected, then each new one. An end may come more than once.
    fn ends(&self) -> Ends;

    /// Lets the driver forget an ended attempt. One that is not known is fine; one that runs is refused.
    fn collect(&self, id: AttemptId) -> BoxFuture<'_, Reply<()>>;

    /// Arms, moves or (`None`) removes the fence: at this boot time in ms all of the attempt is killed.
    fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> BoxFuture<'_, Reply<()>>;

    /// Returns how far the images are that tasks of an allocation wait for, by task. Nothing is asked for that: it is what was heard last.
    fn pulls(&self, alloc: AllocId) -> Vec<(String, ImagePull)> {
        let _ = alloc;
        Vec::new()
    }

    /// Asks the registry of an image what its tag means now, `sha256:...`, as that user or as whom the node is there; else why nobody can say.
    fn digest(&self, image: String, auth: Option<Auth>) -> BoxFuture<'_, Result<String, String>> {
        let _ = (image, auth);
        Box::pin(async { Err("this node has no container engine".to_owned()) })
    }

    /// Looks at what an attempt uses now. Measured when asked for, and not before; one that has ended answers with its last.
    fn stats(&self, id: AttemptId) -> BoxFuture<'_, Reply<Usage>>;

    /// Returns whether an attempt that runs has a health check of its own: [`Self::health`] then knows what it says.
    fn has_health(&self, id: &AttemptId) -> bool {
        let _ = id;
        false
    }

    /// Returns the address that a running attempt has for itself; none: it is reached at its node alone.
    fn address(&self, id: &AttemptId) -> Option<IpAddr> {
        let _ = id;
        None
    }

    /// Returns the command by which a person at the node gets a shell beside an attempt without the agent; none: there is none.
    fn by_hand(&self, id: &AttemptId) -> Option<String> {
        let _ = id;
        None
    }

    /// Asks what an attempt's own health check says.
    fn health(&self, id: AttemptId) -> BoxFuture<'_, Reply<Health>> {
        let _ = id;
        Box::pin(async { Ok(Ok(Health::None)) })
    }
}
