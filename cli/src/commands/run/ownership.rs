//! Tells the servers where a job comes from, so that they can protect another project of the same name.

use std::path::Path;

use proto::error::{Error, Kind};
use proto::model::{Claim, Job, Origin};

use super::local_node::is_this_host;
use crate::api_client::{Servers, read};

/// Adds a claim to the origin of each job whose ownership the servers check. A claim holds the facts that
/// only this host knows. `node` and `replace` are the values of `--node` and `--replace`.
pub async fn add_claims(
    servers: &Servers,
    jobs: &mut [Job],
    node: Option<&str>,
    replace: bool,
) -> Result<(), Error> {
    for job in jobs {
        let old_origin = match read::export(servers, &job.key).await {
            // Ignore a missing permission here, so that the submission is denied and the audit log records a
            // denied submission.
            Err(error) if matches!(error.kind, Kind::NotFound | Kind::Forbidden) => Origin::default(),
            result => result?.origin.unwrap_or_default(),
        };

        let origin = job.origin.get_or_insert_default();
        // The servers check the ownership only if the new or the existing job comes from a Compose or monexec
        // file.
        if !origin.is_converted && !old_origin.is_converted {
            continue;
        }

        let nodes = read::nodes(servers, None).await?.view.items;
        let local_nodes: Vec<String> = nodes.into_iter().filter(is_this_host).map(|node| node.name).collect();
        origin.node = local_nodes.first().cloned();
        origin.claim = Claim {
            replace,
            local_nodes,
            chosen_node: node.map(str::to_owned),
            is_old_file_gone: Path::new(&old_origin.file).try_exists().is_ok_and(|exists| !exists),
        };
    }
    Ok(())
}
