//! Prometheus HTTP service discovery.

use proto::error::Error;
use proto::view::ScrapeGroup;

use super::{Caller, Capability};
use crate::api::views;
use crate::cluster::Cluster;

/// Lists the services that have metrics and run, of all namespaces that the caller may see or of one.
///
/// # Errors
/// Forbidden.
pub fn scrape_targets(
    cluster: &Cluster,
    caller: &Caller,
    namespace: &str,
) -> Result<Vec<ScrapeGroup>, Error> {
    caller.need(Capability::Read)?;
    let only = if namespace.is_empty() { None } else { Some(caller.namespace(namespace)?) };
    let mut targets = views::targets(&cluster.snapshot());
    targets.retain(|target| {
        let namespace = target.labels.get(views::NAMESPACE);
        namespace.is_some_and(|it| caller.sees(it) && only.as_ref().is_none_or(|only| only == it))
    });
    Ok(targets)
}
