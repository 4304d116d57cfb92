//! Maps the outcome of a command to its exit code.

use std::io;

use proto::error::Error;

/// The exit code of a command that ran to completion. It can be nonzero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exit(pub u8);

impl Exit {
    pub const SUCCESS: Self = Self(0);
    /// The requested operation failed, and the command has already printed the cause.
    pub const FAILED: Self = Self(1);
    /// A write may or may not have been applied.
    pub const UNKNOWN: Self = Self(6);
    /// The user pressed Ctrl-C. By shell convention, the code is 128 plus the number of SIGINT.
    pub const INTERRUPTED: Self = Self(130);
}

/// An error that aborts a command.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A server or the CLI itself rejected the request. The error kind determines the exit code.
    #[error("{0}")]
    Rejected(#[from] Error),
    /// A remote command could not be run. The exit code is the one that a shell would return.
    #[error("{0}")]
    WithExitCode(Error, Exit),
    /// Writing to standard output failed.
    #[error("cannot write the output")]
    Output(#[source] io::Error),
}

impl Failure {
    /// Returns the error to print and the exit code. A broken pipe (as with `| head`) is not an error and
    /// exits with 0.
    #[must_use]
    pub fn error_and_exit_code(&self) -> (Option<Error>, u8) {
        match self {
            Self::Rejected(error) if error.outcome_unknown => (Some(error.clone()), Exit::UNKNOWN.0),
            Self::Rejected(error) => (Some(error.clone()), error.kind.exit_code()),
            Self::WithExitCode(error, exit) => (Some(error.clone()), exit.0),
            Self::Output(cause) if cause.kind() == io::ErrorKind::BrokenPipe => (None, Exit::SUCCESS.0),
            Self::Output(cause) => {
                let message = format!("{self}: {cause}");
                (Some(Error::internal(message)), Exit::FAILED.0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::error::Kind;

    use super::*;

    #[test]
    fn error_kind_determines_the_exit_code() {
        let code = |kind| Failure::Rejected(Error::new(kind, "x")).error_and_exit_code().1;
        assert_eq!(code(Kind::Refused), 1);
        assert_eq!(code(Kind::Invalid), 2);
        assert_eq!(code(Kind::NotFound), 3);
        assert_eq!(code(Kind::Unavailable), 4);
        assert_eq!(code(Kind::Forbidden), 5);
    }

    #[test]
    fn broken_pipe_succeeds_but_full_disk_fails() {
        let gone = Failure::Output(io::Error::from(io::ErrorKind::BrokenPipe)).error_and_exit_code();
        assert_eq!((gone.0.is_none(), gone.1), (true, 0));
        let full = Failure::Output(io::Error::from(io::ErrorKind::StorageFull)).error_and_exit_code();
        assert_eq!((full.0.is_some(), full.1), (true, 1));
    }
}
