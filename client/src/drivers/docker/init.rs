//! Detects whether a container's init could execute the task's program. Docker reports only that the init
//! started.

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use bollard::Docker;
use bollard::query_parameters::LogsOptions;
use futures::StreamExt;

use super::Shared;
use super::error::{DockerError, Result};
use super::watch::FinalState;

/// Maximum number of polls of the init, 1 ms apart. The init forks and executes quickly, even on a busy host.
const MAX_POLLS: u32 = 1000;
/// Exit codes of an init that cannot execute the program: not found, not executable, and any other error.
const EXEC_FAILURE_CODES: [i64; 3] = [127, 126, 1];
/// Prefix of the init's error message.
const FATAL: &str = "[FATAL tini";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InitState {
    /// The program is running, or the init cannot be inspected.
    Executed,
    /// The program has not been executed yet.
    Pending,
    Exited,
}

impl Shared {
    /// Waits until the container's init process `pid` has executed its program. `requested_ms` is the wall time
    /// before Docker was asked to start the container.
    ///
    /// # Errors
    /// If the init reports that it cannot execute the program.
    pub(super) async fn wait_for_exec(
        &self,
        client: &Docker,
        docker_id: &str,
        pid: u32,
        requested_ms: u64,
    ) -> Result<()> {
        for _ in 0..MAX_POLLS {
            match init_state(pid) {
                InitState::Executed => return Ok(()),
                InitState::Pending => tokio::time::sleep(Duration::from_millis(1)).await,
                InitState::Exited => {
                    return self.exec_error(client, docker_id, requested_ms).await.map_or(Ok(()), Err);
                }
            }
        }
        Ok(())
    }

    /// Returns the init's exec error, or `None` if it executed the program.
    async fn exec_error(&self, client: &Docker, docker_id: &str, requested_ms: u64) -> Option<DockerError> {
        // The process has exited, but Docker may not have noticed yet.
        let FinalState::State(state) = self.final_state_of(client, docker_id).await else { return None };
        state.exit_code.filter(|code| EXEC_FAILURE_CODES.contains(code))?;
        // Docker stores the remaining output before it reports the exit.
        let options =
            LogsOptions { stderr: true, timestamps: true, tail: "1".into(), ..LogsOptions::default() };
        let line = std::pin::pin!(client.logs(docker_id, Some(options))).next().await?.ok()?.to_string();
        parse_init_error(text_since(&line, requested_ms)?)
    }
}

fn init_state(pid: u32) -> InitState {
    let program = |pid: u32| fs::read_link(format!("/proc/{pid}/exe"));
    let init = match program(pid) {
        Ok(init) => init,
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return InitState::Executed,
        // An exiting init loses its `exe` link long before it becomes a zombie, because it waits for all
        // processes of the container.
        Err(_) => return InitState::Exited,
    };
    let Ok(children) = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")) else {
        // The init has just exited, or the kernel does not provide this file.
        return if program(pid).is_ok() { InitState::Executed } else { InitState::Exited };
    };
    let child = children.split_whitespace().next().and_then(|child| child.parse().ok());
    match child.map(program) {
        // Check the init again. If it was itself executed between the reads, the comparison is meaningless.
        Some(Ok(child)) if child != init && program(pid).is_ok_and(|current| current == init) => {
            InitState::Executed
        }
        _ => InitState::Pending,
    }
}

/// Returns the text of a log line with a timestamp, unless an earlier attempt wrote it. The container's
/// `StartedAt` is not a usable limit, because Docker often records it after the first output.
fn text_since(line: &str, requested_ms: u64) -> Option<&str> {
    let (time, text) = line.split_once(' ')?;
    (super::state::parse_time(Some(&time.to_owned()))? >= requested_ms).then_some(text)
}

/// Parses `[FATAL tini (7)] exec web failed: No such file or directory`.
fn parse_init_error(line: &str) -> Option<DockerError> {
    let (program, reason) =
        line.strip_prefix(FATAL)?.split_once(" exec ")?.1.trim_end().rsplit_once(" failed: ")?;
    let mut known = [libc::ENOENT, libc::EACCES, libc::ENOEXEC].into_iter();
    let errno = known.find(|errno| nix::errno::Errno::from_raw(*errno).desc().eq_ignore_ascii_case(reason));
    Some(DockerError::Exec { program: Some(program.to_owned()), errno: errno.unwrap_or(0) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_error_message_is_parsed_to_errno() {
        let parse = |reason: &str| parse_init_error(&format!("[FATAL tini (7)] exec web failed: {reason}\n"));
        let exec = |errno| Some(DockerError::Exec { program: Some("web".into()), errno });
        assert_eq!(parse("No such file or directory"), exec(libc::ENOENT));
        assert_eq!(parse("Permission denied"), exec(libc::EACCES));
        assert_eq!(parse("Exec format error"), exec(libc::ENOEXEC));
        assert_eq!(parse("Too many levels of symbolic links"), exec(0));
        assert_eq!(
            parse_init_error("exec web failed: No such file or directory"),
            None,
            "output of the program itself is ignored"
        );
    }

    #[test]
    fn only_output_of_earlier_attempts_is_ignored() {
        let line = "2026-01-01T00:00:00.999500000Z exec failed";
        assert_eq!(text_since(line, 1_767_225_600_999), Some("exec failed"));
        assert_eq!(text_since(line, 1_767_225_601_000), None);
    }

    #[test]
    fn exited_process_is_detected() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = child.id();
        while init_state(pid) != InitState::Exited {
            std::thread::yield_now();
        }
        child.wait().unwrap();
        assert_eq!(init_state(pid), InitState::Exited);
    }
}
