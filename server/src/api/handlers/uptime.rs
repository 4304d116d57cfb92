//! Reports how long jobs have been healthy.

use proto::error::Error;
use proto::ids::JobKey;
use proto::view::UptimeList;

use super::{Caller, Capability, resolve};
use crate::api::views;
use crate::cluster::Cluster;

/// Shows for how long jobs were healthy, the unhealthy first: all of a namespace (empty: of all that the caller may see), or one by its name, with its
/// history.
///
/// # Errors
/// Forbidden; not found, with the nearest name.
pub fn list_uptime(
    cluster: &Cluster,
    caller: &Caller,
    namespace: &str,
    name: &str,
) -> Result<UptimeList, Error> {
    caller.need(Capability::Read)?;
    let (state, now) = (cluster.snapshot(), cluster.now());
    let items = if name.is_empty() {
        let only = if namespace.is_empty() { None } else { Some(caller.namespace(namespace)?) };
        let asked = |key: &JobKey| only.as_ref().is_none_or(|only| *only == key.namespace);
        let shown = state.jobs.iter().filter(|(key, _)| asked(key) && caller.sees(&key.namespace));
        let mut items: Vec<_> =
            shown.map(|(_, record)| views::uptime(&state, record, now).in_short()).collect();
        items.sort_by(|a, b| (a.health, &a.namespace, &a.name).cmp(&(b.health, &b.namespace, &b.name)));
        items
    } else {
        let key = JobKey::new(caller.namespace(namespace)?, name);
        vec![views::uptime(&state, resolve::job(&state, caller, &key)?, now)]
    };
    Ok(UptimeList { items, next: None, revision: state.revision, warnings: Vec::new() })
}
