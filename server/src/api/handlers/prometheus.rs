//! Prometheus HTTP service discovery.

use proto::error::Error;
use proto::view::ScrapeGroup;

use super::Caller;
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
    Ok(views::targets(&cluster.snapshot(), caller.listed(namespace)?))
}
