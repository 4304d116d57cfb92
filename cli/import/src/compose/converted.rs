//! The intermediate form of a service, between the Compose file and the groups of the job.

use std::collections::BTreeMap;

use proto::model::{Condition, NamedNetwork, Placement, Restart, Route, Task, Update};

use super::extension::ServiceExtension;
use super::ports::PublishedPort;
use super::value::Span;
use super::volumes::ResolvedMount;

/// The enabled services, keyed by task name.
pub(super) type Services = BTreeMap<String, Service>;

/// A converted service that has not been assigned to a group yet.
pub(super) struct Service {
    /// The name in the Compose file.
    pub name: String,
    pub at: Span,
    pub task: Task,
    pub restart: Restart,
    pub ports: Vec<PublishedPort>,
    /// Each route with the container port that it forwards to.
    pub routes: Vec<(u16, Route)>,
    pub volumes: Vec<ResolvedMount>,
    /// The definitions of the networks that the container joins.
    pub networks: BTreeMap<String, NamedNetwork>,
    pub placement: Placement,
    /// The number of replicas, or `None` for one per node.
    pub replicas: Option<u32>,
    /// Whether the service runs to completion.
    pub is_batch: bool,
    /// The converted `deploy.update_config` and its position.
    pub update: Option<(Update, Span)>,
    pub after: Vec<DependsOn>,
    /// The service named by `network_mode: service:NAME`.
    pub network_of: Option<(String, Span)>,
    /// The entries of `links`, as service name and alias.
    pub links: Vec<(String, String, Span)>,
    /// The entries of `volumes_from`, as service name and read-only flag.
    pub volumes_from: Vec<(String, bool, Span)>,
    pub extension: ServiceExtension,
}

pub(super) struct DependsOn {
    pub service: String,
    pub at: Span,
    pub condition: Condition,
    /// Whether it is an error if the service does not exist.
    pub is_required: bool,
    /// Whether the dependent service is replaced when this service changes.
    pub restarts: bool,
}
