//! The parts of a job's definition that its status includes. Every token that sees the job may read them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A service of a group. Its health is that of its task in each allocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceSummary {
    /// The name under which the service is registered.
    pub name: String,
    pub task: String,
    /// The name of the service's port.
    pub port: Option<String>,
    /// The health checks in words, such as `GET /health every 10s`, without query strings and arguments.
    pub checks: Vec<String>,
}
