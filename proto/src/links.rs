//! The paths of the web UI's pages. Pages and notifications link to them.
//!
//! The names of namespaces, jobs and nodes contain no character that needs to be encoded in a URL.

use crate::ids::AllocId;

pub const OVERVIEW: &str = "/ui";
pub const LOGIN: &str = "/ui/login";
pub const JOBS: &str = "/ui/jobs";
/// The editor for a new job.
pub const NEW_JOB: &str = "/ui/new";
pub const SERVICES: &str = "/ui/services";
pub const NODES: &str = "/ui/nodes";
pub const ALERTS: &str = "/ui/alerts";
pub const CLUSTER: &str = "/ui/cluster";
pub const LOGS: &str = "/ui/logs";
pub const ROUTE: &str = "/ui/route";
pub const FIND: &str = "/ui/find";

/// Returns the path of a job's page. Its other pages, such as `/logs`, are below it.
#[must_use]
pub fn job(namespace: &str, name: &str) -> String {
    format!("{JOBS}/{namespace}/{name}")
}

#[must_use]
pub fn node(name: &str) -> String {
    format!("{NODES}/{name}")
}

#[must_use]
pub fn alloc(id: AllocId) -> String {
    format!("/ui/allocs/{id}")
}

#[must_use]
pub fn alert(id: u64) -> String {
    format!("{ALERTS}/{id}")
}
