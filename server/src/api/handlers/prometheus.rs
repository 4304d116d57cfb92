//! Prometheus HTTP service discovery.

use proto::error::Error;
use proto::view::ScrapeGroup;

use super::{Caller, Capability};
use crate::api::views;
use crate::cluster::Cluster;

/// Lists the running services that expose metrics. An empty namespace means all that the caller may access.
///
/// # Errors
/// `forbidden` without the `read` capability or access to the namespace.
pub fn scrape_targets(
    cluster: &Cluster,
    caller: &Caller,
    namespace: &str,
) -> Result<Vec<ScrapeGroup>, Error> {
    caller.require(Capability::Read)?;
    let only = if namespace.is_empty() { None } else { Some(caller.namespace(namespace)?) };
    let mut targets = views::targets(&cluster.snapshot());
    targets.retain(|target| {
        let namespace = target.labels.get(views::NAMESPACE);
        namespace.is_some_and(|it| caller.can_access(it) && only.as_ref().is_none_or(|only| only == it))
    });
    Ok(targets)
}
