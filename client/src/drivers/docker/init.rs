//! Detects whether a container's init could execute the task's program. Docker reports only that the init
//! started.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use bollard::Docker;
use bollard::query_parameters::LogsOptions;
use futures::StreamExt;

use super::Shared;
use super::error::DockerError;
use super::watch::Last;
use crate::drivers::AttemptId;

/// Looks at the init, 1 ms apart: it forks and executes at once, also on a busy machine.
const LOOKS: u32 = 1000;
/// The exit codes of an init that cannot execute, as shells have them and for anything else.
const CANNOT: [i64; 3] = [127, 126, 1];
/// How often its last words are looked for.
const READS: u32 = 5;
/// How they begin.
const FATAL: &str = "[FATAL tini";

/// How far an init is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Its program runs, or nobody may look.
    Done,
    /// It is about to.
    Begun,
    /// It has ended.
    Ended,
}

impl Shared {
    /// Waits until the init `pid` of a container has executed its program.
    ///
    /// # Errors
    /// With the reason that it gave when it could not.
    pub(super) async fn must_execute(
        &self,
        client: &Docker,
        id: &AttemptId,
        pid: u32,
    ) -> Result<(), DockerError> {
        for _ in 0..LOOKS {
            match progress(pid) {
                Progress::Done => return Ok(()),
                Progress::Begun => tokio::time::sleep(Duration::from_millis(1)).await,
                Progress::Ended => {
                    return self.last_words(client, id).await.map_or(Ok(()), Err);
                }
            }
        }
        Ok(())
    }

    /// Returns why an init could not execute; none: it could.
    async fn last_words(&self, client: &Docker, id: &AttemptId) -> Option<DockerError> {
        // It has ended for the kernel; the engine may not know yet.
        let Last::State(now) = self.last_state(id).await else { return None };
        now.exit_code.filter(|code| CANNOT.contains(code))?;
        let name = self.owner.container(id);
        // The engine reads what it said a moment after it has ended. Whoever says nothing at all has been run.
        for _ in 0..READS {
            let options = LogsOptions { stderr: true, tail: "1".into(), ..LogsOptions::default() };
            let mut lines = std::pin::pin!(client.logs(&name, Some(options)));
            if let Some(line) = lines.next().await {
                return trouble_of(&line.ok()?.to_string());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        None
    }
}

fn progress(pid: u32) -> Progress {
    let program = |pid: u32| fs::read_link(PathBuf::from(format!("/proc/{pid}/exe")));
    let init = match program(pid) {
        Ok(init) => init,
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Progress::Done,
        // What ends has no program any more, long before it is a zombie: it waits for all processes of its container.
        Err(_) => return Progress::Ended,
    };
    let Ok(children) = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")) else {
        // It has just ended, or this kernel does not tell.
        return if program(pid).is_ok() { Progress::Done } else { Progress::Ended };
    };
    let child = children.split_whitespace().next().and_then(|child| child.parse().ok());
    match child.map(program) {
        // Unless the init itself was executed between these looks: then both were something else.
        Some(Ok(child)) if child != init && program(pid).is_ok_and(|now| now == init) => Progress::Done,
        _ => Progress::Begun,
    }
}

/// Reads `[FATAL tini (7)] exec web failed: No such file or directory`.
fn trouble_of(line: &str) -> Option<DockerError> {
    let (program, reason) =
        line.strip_prefix(FATAL)?.split_once(" exec ")?.1.trim_end().rsplit_once(" failed: ")?;
    let known = [libc::ENOENT, libc::EACCES, libc::ENOEXEC].into_iter();
    let errno = known
        .into_iter()
        .find(|errno| nix::errno::Errno::from_raw(*errno).desc().eq_ignore_ascii_case(reason));
    Some(DockerError::Exec { program: Some(program.to_owned()), errno: errno.unwrap_or(0) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_words_of_an_init_name_the_reason() {
        let said = |reason: &str| trouble_of(&format!("[FATAL tini (7)] exec web failed: {reason}\n"));
        let exec = |errno| Some(DockerError::Exec { program: Some("web".into()), errno });
        assert_eq!(said("No such file or directory"), exec(libc::ENOENT));
        assert_eq!(said("Permission denied"), exec(libc::EACCES));
        assert_eq!(said("Exec format error"), exec(libc::ENOEXEC));
        assert_eq!(said("Too many levels of symbolic links"), exec(0));
        assert_eq!(trouble_of("exec web failed: No such file or directory"), None, "a program said so");
    }

    #[test]
    fn what_has_ended_is_seen_to_have() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = child.id();
        while progress(pid) != Progress::Ended {
            std::thread::yield_now();
        }
        child.wait().unwrap();
        assert_eq!(progress(pid), Progress::Ended);
    }
}
