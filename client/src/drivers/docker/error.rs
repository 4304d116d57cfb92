//! Classifies Docker errors by whether the job is at fault.

use super::daemon::{ApiError, Daemon, Unavailable};
use super::images::ImageError;
use crate::drivers::StartFailure;

pub(super) type Result<T, E = DockerError> = std::result::Result<T, E>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum DockerError {
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Image(ImageError),
    #[error("cannot execute the program")]
    Exec {
        /// The program that Docker or the init reported. `None` means the requested program.
        program: Option<String>,
        /// The OS error code, or 0 if it is not recognized.
        errno: i32,
    },
    #[error("`{name}` is not in {file} of the image: use a name from that file, or a numeric ID")]
    Account { name: String, file: &'static str },
    /// Docker refuses to create a container with the job's settings.
    #[error(transparent)]
    InvalidSettings(ApiError),
    #[error(
        "volume {volume} is in use by docker-compose container {container}: replace it with `minijob run --take-over FILE`, or stop it with `docker stop {container}`"
    )]
    VolumeInUse { volume: String, container: String },
    /// A named network cannot be created or joined.
    #[error("{0}")]
    Network(String),
    /// A container that the agent does not own has the task's `docker.name`.
    #[error(
        "the name {name} belongs to a container that this agent did not create: rename it with `docker rename {name} {name}-old`, or change `docker.name` (`container_name` in a Compose file)"
    )]
    ForeignName { name: String },
    #[error("the name {name} is reserved for the names that the agent generates: change `docker.name`")]
    ReservedName { name: String },
    #[error(
        "the name {name} belongs to the container of {task}: stop that job with `minijob stop`, or change `docker.name` (`container_name` in a Compose file)"
    )]
    NameInUse { name: String, task: String },
    /// The file that records a container's attempt cannot be used.
    #[error("cannot access the directory `containers` in the agent's data directory: {0}")]
    RunFile(String),
    #[error("{message}")]
    Volume { message: String, job_fault: bool },
    /// An external network is missing, or a network cannot get the job's settings.
    #[error("{0}")]
    NetworkSettings(String),
    #[error("start canceled")]
    Canceled,
}

impl From<std::io::Error> for DockerError {
    fn from(error: std::io::Error) -> Self {
        Self::RunFile(error.to_string())
    }
}

impl Daemon {
    /// Converts the error of a request. See [`Self::classify`].
    pub(super) fn check<T>(&self, result: Result<T, bollard::errors::Error>) -> Result<T> {
        result.or_else(|error| Err(self.classify(error)?.into()))
    }

    /// Like [`Self::check`], but returns `None` for a missing object.
    pub(super) fn optional<T>(&self, result: Result<T, bollard::errors::Error>) -> Result<Option<T>> {
        match self.check(result) {
            Err(DockerError::Api(rejection)) if rejection.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }
}

/// Fragments of Docker errors which mean that the program is not in the image.
const NOT_FOUND_PATTERNS: [&str; 3] = ["executable file not found", "no such file or directory", "stat "];

/// Fragments of Docker errors which mean that the job's user or working directory does not fit the image.
const JOB_PATTERNS: [&str; 3] = ["unable to find user", "unable to find group", "chdir to cwd"];

impl DockerError {
    /// Converts the error to a start failure. `program` is the program that was requested.
    pub(super) fn into_start_failure(self, program: &str) -> StartFailure {
        let (step, message, job_fault) = match self {
            Self::Unavailable(error) => ("docker", error.to_string(), false),
            Self::Image(error) => ("image", error.to_string(), error.is_job_fault()),
            Self::Exec { program: named, errno } => {
                return exec_failure(named.as_deref().unwrap_or(program), errno);
            }
            Self::Account { .. } => ("user", self.to_string(), true),
            Self::InvalidSettings(error) => ("docker", hide_passwords(&error.message), true),
            Self::NetworkSettings(message) => ("network", message, true),
            Self::Network(message) => ("network", message, false),
            Self::ForeignName { .. } | Self::ReservedName { .. } => ("docker", self.to_string(), true),
            Self::Canceled | Self::NameInUse { .. } | Self::RunFile(_) => ("docker", self.to_string(), false),
            Self::Volume { message, job_fault } => ("volume", message, job_fault),
            Self::VolumeInUse { .. } => ("volume", self.to_string(), false),
            Self::Api(rejection) => {
                let text = &rejection.message;
                let is_exec = text.contains("exec: ") || text.contains("exec \"");
                if is_exec && text.contains("permission denied") {
                    return exec_failure(quoted_program(text).unwrap_or(program), libc::EACCES);
                }
                if is_exec && NOT_FOUND_PATTERNS.iter().any(|pattern| text.contains(pattern)) {
                    return exec_failure(quoted_program(text).unwrap_or(program), libc::ENOENT);
                }
                let is_misconfigured = JOB_PATTERNS.iter().any(|pattern| text.contains(pattern));
                // A missing object, such as a network, is missing on this node. Docker also responds with 400
                // to many errors of the container runtime.
                let job_fault = is_misconfigured
                    || (!is_busy(text) && rejection.status == 400 && !text.contains("OCI runtime"));
                ("docker", hide_passwords(text), job_fault)
            }
        };
        StartFailure { job_fault, ..StartFailure::of_node(step, message) }
    }
}

fn exec_failure(program: &str, errno: i32) -> StartFailure {
    let reason = if errno == 0 { "cannot be executed" } else { nix::errno::Errno::from_raw(errno).desc() };
    let failure = StartFailure::of_node("exec", format!("{program}: {reason}"));
    StartFailure { errno: (errno != 0).then_some(errno), job_fault: true, ..failure }
}

/// Returns whether a Docker error means that a port or address range is in use, which is a problem of the node.
pub(super) fn is_busy(text: &str) -> bool {
    let patterns =
        ["already allocated", "address already in use", "no available", "could not find an available"];
    patterns.iter().any(|pattern| text.contains(pattern))
}

/// Hides the passwords among mount options, which Docker repeats when it cannot mount a CIFS volume.
fn hide_passwords(text: &str) -> String {
    let hide = |option: &str| match option.find("password=").or_else(|| option.find("pass=")) {
        Some(at) => format!(
            "{}password=(hidden){}",
            &option[..at],
            option[at..].find(": ").map_or("", |end| &option[at + end..])
        ),
        None => option.to_owned(),
    };
    text.split(',').map(hide).collect::<Vec<_>>().join(",")
}

/// Extracts the program from `exec: "web": executable file not found in $PATH`.
fn quoted_program(text: &str) -> Option<&str> {
    let (program, _) = text.split_once("exec: \"")?.1.split_once('"')?;
    Some(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_failure(status: u16, message: &str) -> StartFailure {
        DockerError::from(ApiError { status, message: message.into() }).into_start_failure("/bin/web")
    }

    #[test]
    fn mount_error_contains_no_password() {
        let message =
            start_failure(500, "mount //nas/a, data: user=a,password=S3CRET: no such device").message;
        assert_eq!(message, "docker: mount //nas/a, data: user=a,password=(hidden): no such device");
    }

    #[test]
    fn missing_program_is_named_in_error() {
        for text in [
            "OCI runtime create failed: container_linux.go:380: starting container process caused: exec: \"/bin/web\": stat /bin/web: no such file or directory: unknown",
            "failed to create task for container: failed to create shim task: OCI runtime create failed: runc create failed: unable to start container process: exec: \"web\": executable file not found in $PATH: unknown",
        ] {
            let failure = start_failure(400, text);
            assert_eq!(
                (failure.step.as_str(), failure.errno, failure.job_fault),
                ("exec", Some(libc::ENOENT), true)
            );
            assert!(failure.message.contains("web: No such file"), "{failure}");
        }
    }

    #[test]
    fn job_is_at_fault_only_for_its_own_settings() {
        for (status, text, expected) in [
            (500, "unable to find user web: no matching entries in passwd file", true),
            (400, "invalid reference format", true),
            (400, "OCI runtime create failed: exec: \"web\": executable file not found in $PATH", true),
            (
                400,
                "OCI runtime create failed: starting container process caused: open /sys/fs/cgroup/x: no such file or directory",
                false,
            ),
            (500, "anything", false),
            (400, "Bind for 0.0.0.0:80 failed: address already in use", false),
            (404, "network minijob-1 not found", false),
            (500, "Bind for 0.0.0.0:80 failed: port is already allocated", false),
        ] {
            assert_eq!(start_failure(status, text).job_fault, expected, "{text}");
        }
    }
}
