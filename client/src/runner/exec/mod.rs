//! Runs commands in the context of a running task (`minijob exec`).
//!
//! Docker runs the commands of containers. The commands of process tasks are children of the agent, so the
//! executor stays small and they exit with the agent. Their context is read from the task's main process instead
//! of the job, so it is correct even if the job has changed since the task started.

pub mod context;
#[expect(unsafe_code, reason = "some system calls have no suitable safe wrapper")]
mod enter;
pub mod pipe;
pub(super) mod proc;
pub mod spawn;

use std::time::Duration;

/// After a command exits, reading stops once its output is idle for this long. Background processes may keep
/// the pipe open.
pub(crate) const EXEC_IDLE_TIMEOUT: Duration = Duration::from_millis(200);
