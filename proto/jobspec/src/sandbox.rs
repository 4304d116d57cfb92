//! Evaluates templates in a child process with resource limits.
//!
//! The template engines cannot limit their own stack, memory or time. The child is the running binary, which
//! `sandbox_main` diverts before `main`. It reads one request from a socket and writes one result for each
//! item. It has no environment, no privileges and no way to open a file.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use proto::error::Error;
use rustix::process::{self, Resource, Rlimit, Signal};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The only environment variable of the child. Its value names the function to run.
pub(crate) const FUNCTION_VARIABLE: &str = "MINIJOB_SANDBOX";

pub(crate) const PANIC_EXIT_CODE: i32 = 101;

/// Maximum number of children of one process. Further calls wait.
pub const MAX_CHILDREN: usize = 4;
// The limits of one child, for all of its items together.
const MEMORY_MIB: u64 = 128;
const STACK_MIB: u64 = 2;
const OUTPUT_MIB: u64 = 4;
const CPU_SECONDS: u64 = 2;
/// Ends a child that gets no CPU time, for example because it was stopped.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The user and group of a child of root. No task can run with this ID, so none can signal a child.
pub const UID: u32 = proto::model::JOB_UIDS.end - 1;

/// The start of the message for a failure that the host caused, and not the template.
pub(crate) const HOST_FAILURE: &str = "the process that evaluates templates could not run on this host";

static CHILDREN: Mutex<usize> = Mutex::new(0);
static CHILD_EXITED: Condvar = Condvar::new();

/// The item at which a child failed, and why.
#[derive(Debug)]
pub(crate) struct Failure {
    pub index: usize,
    pub message: String,
}

/// Calls `function` in a child with `shared` and each of the `items`, until a call exceeds a limit. Blocks.
/// Starts no child if there are no items.
pub(crate) fn run<O: DeserializeOwned>(
    function: &str,
    shared: &impl Serialize,
    items: &[impl Serialize],
) -> Result<Vec<O>, Failure> {
    let mut outputs = Vec::new();
    if items.is_empty() {
        return Ok(outputs);
    }
    let _slot = Slot::wait();
    let started = rmp_serde::to_vec(&(shared, items))
        .map_err(io::Error::other)
        .and_then(|request| Ok((request, spawn(function)?)));
    let (request, (mut child, socket)) =
        started.map_err(|error| Failure { index: 0, message: format!("{HOST_FAILURE}: {error}") })?;
    let response = exchange(&socket, &request);
    if response.is_err() {
        child.kill().ok();
    }
    // The status is missing if this process is pid 1 and reaps all children elsewhere.
    let status = child.wait().ok();
    let (bytes, message) = match response {
        Ok(bytes) => (bytes, describe(status)),
        Err(error) => error,
    };
    let mut rest = bytes.as_slice();
    for index in 0..items.len() {
        let output = rmp_serde::from_read(&mut rest);
        outputs.push(output.map_err(|_| Failure { index, message: message.clone() })?);
    }
    Ok(outputs)
}

fn spawn(function: &str) -> io::Result<(Child, UnixStream)> {
    let (socket, theirs) = UnixStream::pair()?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    // Unlike the binary's path, this link stays valid when an upgrade replaces the file.
    let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
    let child = Command::new(program)
        .arg0("minijob-sandbox")
        .env_clear()
        .env(FUNCTION_VARIABLE, function)
        .stdin(OwnedFd::from(theirs.try_clone()?))
        .stdout(OwnedFd::from(theirs))
        .stderr(Stdio::null())
        .spawn()?;
    Ok((child, socket))
}

/// Sends the request and reads until the child exits. An error has the bytes read so far and the cause.
fn exchange(mut socket: &UnixStream, request: &[u8]) -> Result<Vec<u8>, (Vec<u8>, String)> {
    let deadline = Instant::now() + TIMEOUT;
    // If the child has died, its exit status explains more than the write error.
    socket.write_all(request).and_then(|()| socket.shutdown(Shutdown::Write)).ok();
    let (mut bytes, mut chunk) = (Vec::new(), vec![0; 64 << 10]);
    while bytes.len() as u64 <= OUTPUT_MIB << 20 {
        // A timeout of zero is an error, which also ends the loop.
        let left = deadline.saturating_duration_since(Instant::now());
        match socket.set_read_timeout(Some(left)).and_then(|()| socket.read(&mut chunk)) {
            Ok(0) => return Ok(bytes),
            Ok(length) => bytes.extend(&chunk[..length]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(bytes),
            Err(_) => return Err((bytes, format!("{HOST_FAILURE}: timed out after {TIMEOUT:?}"))),
        }
    }
    bytes.truncate((OUTPUT_MIB << 20) as usize);
    Err((bytes, format!("exceeds the output limit of {OUTPUT_MIB} MiB")))
}

/// Names the limit or the other cause that ended a child.
fn describe(status: Option<ExitStatus>) -> String {
    // An engine can panic only because of its input. Without a status, a limit is the most likely cause.
    let Some(status) = status.filter(|status| status.code() != Some(PANIC_EXIT_CODE)) else {
        return "the process that evaluates templates failed".to_owned();
    };
    match status.signal().and_then(Signal::from_named_raw) {
        Some(Signal::SEGV) => format!("is nested too deeply and exceeds the stack limit of {STACK_MIB} MiB"),
        Some(Signal::ABORT) => format!("exceeds the memory limit of {MEMORY_MIB} MiB"),
        Some(Signal::XCPU) => format!("exceeds the CPU time limit of {CPU_SECONDS} s"),
        _ => format!("{HOST_FAILURE}: it ended with {status}"),
    }
}

/// Replaces a validation error with `unavailable` if the templates could not be checked at all.
#[must_use]
pub fn unavailable_if_host_failed(error: Error) -> Error {
    match error.details.iter().find(|detail| detail.contains(HOST_FAILURE)).cloned() {
        Some(detail) => Error::unavailable("the server cannot check templates now")
            .details(vec![detail])
            .hint("try again; if this persists, check the server's free memory and its limit on processes"),
        None => error,
    }
}

/// Permission to run one of the [`MAX_CHILDREN`].
struct Slot;

impl Slot {
    fn wait() -> Self {
        let children = CHILDREN.lock().unwrap_or_else(PoisonError::into_inner);
        let free = CHILD_EXITED.wait_while(children, |children| *children >= MAX_CHILDREN);
        *free.unwrap_or_else(PoisonError::into_inner) += 1;
        Self
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *CHILDREN.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        CHILD_EXITED.notify_one();
    }
}

/// The child's side of [`run`].
pub(crate) fn serve<S: Deserialize<'static>, I: Deserialize<'static>, O: Serialize>(
    function: impl Fn(&S, I) -> O,
) -> io::Result<()> {
    confine()?;
    let mut request = Vec::new();
    io::stdin().read_to_end(&mut request)?;
    let (shared, items): (S, Vec<I>) = rmp_serde::from_slice(request.leak()).map_err(io::Error::other)?;
    for item in items {
        let output = rmp_serde::to_vec(&function(&shared, item)).map_err(io::Error::other)?;
        io::stdout().write_all(&output)?;
        io::stdout().flush()?;
    }
    Ok(())
}

/// The process has only one thread.
#[cfg(target_os = "linux")]
fn drop_privileges() -> io::Result<()> {
    use rustix::process::{DumpableBehavior, Gid, Uid};
    use rustix::thread::{self, CapabilitySet, CapabilitySets};

    // The daemons' units protect them from the OOM killer, and a child inherits that.
    std::fs::write("/proc/self/oom_score_adj", "1000").ok();
    if process::geteuid().is_root() {
        // This fails in a container that lacks the ID or the capability. The steps below still apply.
        let (uid, gid) = (Uid::from_raw(UID), Gid::from_raw(UID));
        thread::set_thread_groups(&[]).ok();
        thread::set_thread_res_gid(gid, gid, gid).ok();
        thread::set_thread_res_uid(uid, uid, uid).ok();
    }
    let none = CapabilitySet::empty();
    thread::set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
    thread::set_no_new_privs(true)?;
    Ok(process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Applies the limits and drops all privileges.
fn confine() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    drop_privileges()?;

    for (resource, soft, hard) in [
        (Resource::Data, MEMORY_MIB << 20, MEMORY_MIB << 20),
        (Resource::Stack, STACK_MIB << 20, STACK_MIB << 20),
        (Resource::Cpu, CPU_SECONDS, CPU_SECONDS + 1),
        (Resource::Core, 0, 0),
        (Resource::Nofile, 0, 0),
    ] {
        let inherited = process::getrlimit(resource).maximum.unwrap_or(u64::MAX);
        let limit = Rlimit { current: Some(soft.min(inherited)), maximum: Some(hard.min(inherited)) };
        let applied = process::setrlimit(resource, limit);

        // macOS refuses some of these limits. There, the CLI checks only the user's own templates.
        if cfg!(target_os = "linux") {
            applied?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::error::Kind;

    use super::*;
    use crate::template::Diagnostic;

    #[test]
    fn only_limits_and_panics_are_blamed_on_the_template() {
        let ended = |raw| describe(Some(ExitStatus::from_raw(raw)));
        let (ours, _silent) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        for (message, is_transient) in [
            (run::<()>("unknown function", &(), &[()]).unwrap_err().message, true),
            (exchange(&ours, b"").unwrap_err().1, true),
            (ended(Signal::KILL.as_raw()), true),
            (ended(Signal::XCPU.as_raw()), false),
            (ended(PANIC_EXIT_CODE << 8), false),
        ] {
            let error = Error::invalid("").details(vec![format!("invalid template: {message}")]);
            assert_eq!(
                unavailable_if_host_failed(error).kind == Kind::Unavailable,
                is_transient,
                "{message}"
            );
            assert_eq!(Diagnostic { line: None, message }.is_transient(), is_transient);
        }
    }
}
