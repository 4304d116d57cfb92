//! A file of docker-compose where docker-compose runs the same project: both would want its ports, and both would write to its data.

use import::compose::Facts;
use proto::error::{Error, Kind};
use proto::model::Job;

use super::{engine, here};
use crate::api_client::Servers;

/// Refuses to begin a project beside its own containers. An engine that does not answer runs none.
pub(super) async fn refuse(
    args: &engine::Args,
    (jobs, projects): (&[Job], &[Facts]),
    servers: &Servers,
) -> Result<(), Error> {
    if projects.is_empty() || !args.socket.path().exists() {
        return Ok(());
    }
    let (local, _scratch) = args.engine()?;
    for project in projects {
        let all = local.containers(&project.name).await.unwrap_or_default();
        let running = all.iter().filter(|old| old.now.runs && !old.is_own_command);
        let names: Vec<&str> = running.map(|old| old.name.as_str()).collect();
        if !names.is_empty() && here::may_get(servers, jobs).await? {
            let message =
                format!("docker-compose runs {} on this machine: {}", project.name, names.join(", "));
            let hint = format!(
                "`minijob run --take-over FILE` moves it with its data and its ports; `docker compose -p {} down` ends it",
                project.name
            );
            return Err(Error::new(Kind::Refused, message).hint(hint));
        }
    }
    Ok(())
}
