//! Detects a project that docker-compose is already running on this host. Both copies would use the same
//! ports and data.

use import::compose::ProjectInfo;
use proto::error::{Error, Kind};
use proto::model::Job;

use super::{docker, local_node};
use crate::api_client::Servers;

/// Fails if a project has running containers here and its job may be placed on this host. An unreachable
/// Docker daemon counts as having none.
pub(super) async fn check(
    args: &docker::Args,
    (jobs, projects): (&[Job], &[ProjectInfo]),
    servers: &Servers,
) -> Result<(), Error> {
    if projects.is_empty() || !args.socket.path().exists() {
        return Ok(());
    }
    let (local, _scratch) = args.client()?;
    for project in projects {
        let all = local.containers(&project.name).await.unwrap_or_default();
        let running = all.iter().filter(|old| old.state.running && !old.is_one_off);
        let names: Vec<&str> = running.map(|old| old.state.name.as_str()).collect();
        if !names.is_empty() && local_node::may_run_locally(servers, jobs).await? {
            let message = format!(
                "docker-compose is already running {} on this host: {}",
                project.name,
                names.join(", ")
            );
            let hint = format!(
                "migrate it with its data and ports using `minijob run --take-over FILE`, or stop it with `docker compose -p {} down`",
                project.name
            );
            return Err(Error::new(Kind::Refused, message).hint(hint));
        }
    }
    Ok(())
}
