//! Reports how long jobs have been healthy.

use proto::error::Error;
use proto::ids::JobKey;
use proto::view::UptimeList;

use super::{Caller, Capability, resolve};
use crate::api::views;
use crate::cluster::Cluster;

/// Returns the uptime of the job `name` with its history. If `name` is empty, lists all jobs of the
/// namespace, with unhealthy jobs first. An empty namespace then means all that the caller may access.
///
/// # Errors
/// `forbidden`, or `not_found` with the closest name.
pub fn list_uptime(
    cluster: &Cluster,
    caller: &Caller,
    namespace: &str,
    name: &str,
) -> Result<UptimeList, Error> {
    caller.require(Capability::Read)?;
    let (state, now) = (cluster.snapshot(), cluster.now());
    let items = if name.is_empty() {
        let is_listed = caller.listed(namespace)?;
        let listed = state.jobs.iter().filter(|(key, _)| is_listed(key));
        let mut items: Vec<_> =
            listed.map(|(_, record)| views::uptime(&state, record, now).without_history()).collect();
        items.sort_by(|a, b| (a.health, &a.namespace, &a.name).cmp(&(b.health, &b.namespace, &b.name)));
        items
    } else {
        let key = JobKey::new(caller.namespace(namespace)?, name);
        vec![views::uptime(&state, resolve::job(&state, caller, &key)?, now)]
    };
    Ok(UptimeList { items, next: None, revision: state.revision, warnings: Vec::new() })
}
