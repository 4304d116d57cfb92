//! Tells the servers where a job comes from, so that they can protect another project of the same name.

use std::path::Path;

use proto::error::{Error, Kind};
use proto::model::{Claim, Job, Origin};

use super::local_node::is_this_host;
use crate::api_client::{Servers, read};

/// Adds the facts that only this host knows to the origin of each job. `node` is the value of `--node`.
pub async fn add_claims(
    servers: &Servers,
    jobs: &mut [Job],
    node: Option<&str>,
    replace: bool,
) -> Result<(), Error> {
    for job in jobs {
        let before = match read::export(servers, &job.key).await {
            // The submission reports a missing permission, and the audit log records it as such.
            Err(error) if matches!(error.kind, Kind::NotFound | Kind::Forbidden) => Origin::default(),
            result => result?.origin.unwrap_or_default(),
        };

        let origin = job.origin.get_or_insert_default();
        if !origin.is_converted && !before.is_converted {
            continue;
        }

        let nodes = read::nodes(servers, None).await?.view.items;
        let local_nodes: Vec<String> = nodes.into_iter().filter(is_this_host).map(|node| node.name).collect();
        origin.node = local_nodes.first().cloned();
        origin.claim = Claim {
            replace,
            local_nodes,
            chosen_node: node.map(str::to_owned),
            is_old_file_gone: Path::new(&before.file).try_exists().is_ok_and(|exists| !exists),
        };
    }
    Ok(())
}
