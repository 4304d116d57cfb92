//! The operations on nodes. A node is identified by its name, its ID or a unique prefix of its ID.

use super::{DurationParam, EncodedJob};
use crate::ids::Revision;
use crate::view::{LossView, MonitoredList, NodeList, NodeReplacement, NodeStatus, WriteResult};

operations! {
    /// List nodes
    #[derive(Default)]
    ListNodes -> NodeList, Needs(Read), LeaderRead, get "/v1/nodes" {
        query { namespace: String, wait: Option<DurationParam>, revision: Revision }
    }

    /// Get the status of a node
    GetNode -> NodeStatus, Needs(Read), LeaderRead, get "/v1/nodes/{name}" {
        path { name: String }
    }

    /// List monitored external services and node conditions
    ListMonitored -> MonitoredList, Needs(Read), LeaderRead, get "/v1/monitored" {}

    /// Simulate the loss of nodes
    GetLoss -> LossView, Needs(Read), LeaderRead, get "/v1/loss" {
        query {
            /// A comma-separated list of node names or IDs.
            nodes: String,
            /// A comma-separated list of failure domains whose nodes are all lost.
            failure_domains: String,
        }
    }

    /// Simulate the loss of nodes after submitting jobs
    #[derive(Default)]
    PlanLoss -> LossView, Needs(Read), LeaderRead {
        body {
            #[serde(default)] nodes: Vec<String>,
            #[serde(default)] failure_domains: Vec<String>,
            #[serde(default)] jobs: Vec<EncodedJob>,
        }
    }

    /// Remove a node that is down
    PurgeNode -> WriteResult, Needs(Operator), LeaderWrite, delete "/v1/nodes/{name}" {
        path { name: String }
        query + request_id {}
    }

    /// Stop placing new allocations on a node
    CordonNode -> WriteResult, Needs(Operator), LeaderWrite, post "/v1/nodes/{name}/cordon" {
        path { name: String }
        body + request_id {}
    }

    /// Resume placing new allocations on a node
    UncordonNode -> WriteResult, Needs(Operator), LeaderWrite, post "/v1/nodes/{name}/uncordon" {
        path { name: String }
        body + request_id {}
    }

    /// Stop the allocations on a node that the servers do not know
    StopUnknown -> WriteResult, Needs(Operator), LeaderWrite, post "/v1/nodes/{name}/stop-unknown" {
        path { name: String }
        body + request_id {
            /// Stops only the allocations of this job, given as `NAME` or `NAMESPACE/NAME`.
            job: Option<String>,
        }
    }

    /// Drain a node, or change the deadline of its drain
    DrainNode -> WriteResult, Needs(Operator), LeaderWrite, post "/v1/nodes/{name}/drain" {
        path { name: String }
        body + request_id {
            /// Time until the remaining allocations are stopped. 0 stops them immediately. Defaults to 1 hour.
            deadline_ms: Option<u64>,
            /// Waits indefinitely for the remaining allocations.
            #[serde(default)] no_deadline: bool,
            /// How long the drained node and the jobs that wait for it raise no alerts. Defaults to the setting
            /// `maintenance_timeout`.
            maintenance_timeout_ms: Option<u64>,
            /// First moves all local volumes and their jobs to other nodes. The deadline counts from the last move.
            #[serde(default)] move_volumes: bool,
            /// Whether those moves may replace old copies of the volumes.
            #[serde(default)] replace: bool,
            /// A comment that is stored with the drain.
            #[serde(default)] message: String,
        }
    }

    /// Cancel the drain of a node
    CancelDrain -> WriteResult, Needs(Operator), LeaderWrite, delete "/v1/nodes/{name}/drain" {
        path { name: String }
        query + request_id {}
    }

    /// Resume rescheduling after a mass loss of nodes
    ResumeRescheduling -> WriteResult, Needs(Operator), LeaderWrite, post "/v1/reschedule/resume" {
        body + request_id {}
    }

    /// Give the roles of a host that is gone to a new one
    ReplaceNode -> NodeReplacement, Needs(Admin), LeaderWrite, post "/v1/nodes/{name}/replace" {
        path { name: String }
        body {
            /// The new node.
            node: String,
            /// Only check and describe the replacement.
            #[serde(default)] dry_run: bool,
        }
    }
}
