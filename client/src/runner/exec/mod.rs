//! Commands beside a running task: `minijob exec`.
//!
//! The agent starts them itself, as its own children, so that the executor stays small and a command ends with the agent. What a
//! command must have of the task is read from the task's main process at that moment, not from the job: also what an older version of
//! the file or of this program gave it is right then.
//!
//! Reading order: `proc` reads what the kernel says of a process; `context` is all that a command takes over from one; `enter` is what
//! the child does to itself before it executes; `spawn` starts it on a thread of its own; `wire` moves bytes to and from it; `hang_up`
//! ends it.

pub mod context;
mod enter;
mod hang_up;
mod proc;
pub mod spawn;
pub mod wire;

use std::time::Duration;

/// After a command exits, reading stops once its output is idle for this long. Background processes may keep
/// the pipe open.
pub(crate) const EXEC_QUIET: Duration = Duration::from_millis(200);
