//! What `run` does at the container engine of this machine before the servers hear of anything.

use import::docker::Local;
use proto::error::{Error, Kind};
use tempfile::TempDir;

use crate::config::docker_socket::DockerSocket;

/// What is asked of the engine of this machine.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Options for the container engine of this machine")]
// The group of the command that these belong to has this name already.
#[group(skip)]
pub struct Args {
    /// Moves a docker-compose project that runs here: its containers stop, the job goes on with their volumes and ports, and should it not
    /// get healthy they are started again
    #[arg(long, conflicts_with_all = ["command", "detach", "wait", "prune", "check_version"])]
    pub take_over: bool,
    /// Builds the images for which docker-compose files say how
    #[arg(long, conflicts_with = "command")]
    pub build: bool,
    /// Pushes them to this registry, where nodes fetch them [default: they stay here, and so does the job]
    #[arg(long, value_name = "REGISTRY", requires = "build")]
    pub push: Option<String>,
    /// Where it listens.
    #[command(flatten)]
    pub socket: DockerSocket,
}

impl Args {
    /// Returns whether the engine has anything to do.
    pub(super) const fn is_asked(&self) -> bool {
        self.take_over || self.build
    }

    /// Returns whether the job can run on this machine alone.
    pub(super) const fn keeps_it_here(&self) -> bool {
        self.take_over || (self.build && self.push.is_none())
    }

    /// Returns the engine, and what must be kept as long as it is used.
    pub(super) fn engine(&self) -> Result<(Local, TempDir), Error> {
        let scratch = tempfile::tempdir().map_err(|cause| {
            Error::new(Kind::Internal, format!("there is no place for temporary files: {cause}"))
        })?;
        Ok((Local::at(&self.socket.path(), scratch.path()), scratch))
    }
}
