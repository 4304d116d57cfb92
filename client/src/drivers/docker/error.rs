//! Classifies Docker errors as transient or permanent.

use super::engine::{Away, Refusal};
use crate::drivers::StartFailure;

/// What went wrong.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum DockerError {
    /// Nobody answers.
    #[error(transparent)]
    Away(#[from] Away),
    /// The engine will not.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The image is not to be had: why, and whether that may change by itself.
    #[error("{message}")]
    Image {
        /// In the registry's words.
        message: String,
        /// Whether the same pull must fail again.
        hopeless: bool,
    },
    /// Its program cannot be executed.
    #[error("it cannot be executed")]
    Exec {
        /// Which, as the engine or the init said; none: the one that was asked for.
        program: Option<String>,
        /// The kernel's reason; 0: another one.
        errno: i32,
    },
    /// A volume of it has a container of docker-compose, which runs.
    #[error(
        "{by} of docker-compose uses the volume {volume}: `minijob run --take-over FILE` takes its place, `docker stop {by}` ends it"
    )]
    Claimed {
        /// Its name at the engine.
        volume: String,
        /// The container's name.
        by: String,
    },
    /// Nobody wants the start any more.
    #[error("it was called off")]
    CalledOff,
}

/// What the engine says of a program that is not in the image.
const NO_PROGRAM: [&str; 3] = ["executable file not found", "no such file or directory", "stat "];

impl DockerError {
    /// Returns what is told of a start that came to this; `program` is what was to run.
    pub(super) fn of_start(self, program: &str) -> StartFailure {
        let failure = |step: &str, errno, message: String, hopeless| StartFailure {
            step: step.to_owned(),
            errno,
            message: format!("{step}: {message}"),
            hopeless,
        };
        match self {
            Self::Away(away) => failure("docker", None, away.to_string(), false),
            Self::Image { message, hopeless } => failure("image", None, message, hopeless),
            Self::Exec { program: named, errno } => {
                let program = named.as_deref().unwrap_or(program);
                let why = match errno {
                    0 => "it cannot be executed",
                    errno => nix::errno::Errno::from_raw(errno).desc(),
                };
                failure("exec", (errno != 0).then_some(errno), format!("{program}: {why}"), true)
            }
            Self::CalledOff => failure("docker", None, self.to_string(), false),
            // It begins by itself once the other has ended.
            Self::Claimed { .. } => failure("volume", None, self.to_string(), false),
            Self::Refused(refusal) => {
                let words = &refusal.message;
                let is_exec = words.contains("exec: ")
                    || words.contains("exec \"")
                    || words.contains("starting container process");
                if is_exec && words.contains("permission denied") {
                    return Self::Exec { program: quoted(words), errno: libc::EACCES }.of_start(program);
                }
                if is_exec && NO_PROGRAM.iter().any(|sign| words.contains(sign)) {
                    return Self::Exec { program: quoted(words), errno: libc::ENOENT }.of_start(program);
                }
                // A port or a network may come free; what it does not understand it never will.
                let is_busy = [
                    "already allocated",
                    "address already in use",
                    "no available",
                    "could not find an available",
                ]
                .iter()
                .any(|sign| words.contains(sign));
                let hopeless = matches!(refusal.status, 400 | 404) && !is_busy;
                failure("docker", None, refusal.message, hopeless)
            }
        }
    }
}

/// Reads the program out of `exec: "web": executable file not found in $PATH`.
fn quoted(words: &str) -> Option<String> {
    let (program, _) = words.split_once("exec: \"")?.1.split_once('"')?;
    Some(program.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(status: u16, message: &str) -> StartFailure {
        DockerError::from(Refusal { status, message: message.into() }).of_start("/bin/web")
    }

    #[test]
    fn a_program_that_is_not_in_the_image_is_named() {
        for words in [
            "OCI runtime create failed: container_linux.go:380: starting container process caused: exec: \"/bin/web\": stat /bin/web: no such file or directory: unknown",
            "failed to create task for container: failed to create shim task: OCI runtime create failed: runc create failed: unable to start container process: exec: \"web\": executable file not found in $PATH: unknown",
        ] {
            let failure = told(400, words);
            assert_eq!(
                (failure.step.as_str(), failure.errno, failure.hopeless),
                ("exec", Some(libc::ENOENT), true)
            );
            assert!(failure.message.contains("web: No such file"), "{failure}");
        }
    }

    #[test]
    fn what_may_come_free_is_tried_again() {
        assert!(!told(500, "driver failed programming external connectivity: Bind for 0.0.0.0:80 failed: port is already allocated").hopeless);
        assert!(!told(500, "anything").hopeless);
        assert!(told(400, "invalid reference format").hopeless);
    }
}
