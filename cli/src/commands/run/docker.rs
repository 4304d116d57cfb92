//! The options and checks of `run` that concern the local Docker daemon.

use import::compose::ProjectInfo;
#[cfg(feature = "daemons")]
use import::docker::LocalDocker;
use proto::error::Error;
use proto::model::Job;
use tempfile::TempDir;

use super::local_node;
use crate::api_client::Servers;
use crate::config::docker_socket::DockerSocket;

// The Docker options of `run`.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Local Docker options")]
// The parent command already has an argument group named `Args`.
#[group(skip)]
pub struct Args {
    /// Replace a docker-compose project running on this host, keeping its volumes and ports; roll back if the
    /// job does not become healthy
    #[arg(long, conflicts_with_all = ["command", "detach", "wait", "prune", "check_version"])]
    pub take_over: bool,
    /// Also build the Compose services that have both `build` and `image`
    #[arg(long, conflicts_with = "command")]
    pub build: bool,
    #[command(flatten)]
    pub socket: DockerSocket,
}

#[cfg(feature = "daemons")]
impl Args {
    /// Returns a Docker client and its scratch directory, which must outlive it.
    pub(super) fn client(&self) -> Result<(LocalDocker, TempDir), Error> {
        let scratch = tempfile::tempdir()
            .map_err(|cause| Error::internal(format!("cannot create a temporary directory: {cause}")))?;
        Ok((LocalDocker::new(&self.socket.path(), scratch.path()), scratch))
    }
}

/// Fails if docker-compose runs one of the projects here and any of `jobs` may be placed on this host,
/// because two copies of a project would use the same ports and data. An unreachable Docker daemon counts as
/// having no containers.
#[cfg(feature = "daemons")]
pub(super) async fn check_compose_conflict(
    args: &Args,
    jobs: &[Job],
    projects: &[ProjectInfo],
    servers: &Servers,
) -> Result<(), Error> {
    if projects.is_empty() || !args.socket.path().exists() {
        return Ok(());
    }

    let (local, _scratch) = args.client()?;
    for project in projects {
        let containers = local.containers(&project.name).await.unwrap_or_default();
        let running = containers.iter().filter(|container| container.state.running && !container.is_one_off);
        let names: Vec<&str> = running.map(|container| container.state.name.as_str()).collect();

        if !names.is_empty() && local_node::may_run_locally(servers, jobs).await? {
            let name = &project.name;
            let message =
                format!("docker-compose is already running {name} on this host: {}", names.join(", "));
            let hint = format!(
                "migrate it with its data and ports using `minijob run --take-over FILE`, or stop it with `docker compose -p {name} down`"
            );
            return Err(Error::refused(message).hint(hint));
        }
    }
    Ok(())
}
