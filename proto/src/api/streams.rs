//! The operations whose response is a stream. `control.proto` declares their gRPC methods, and the server encodes
//! their responses by hand.

use super::DurationParam;
use super::fields::switch;
use crate::ids::Revision;
use crate::view::{AuditList, EventList};

operations! {
    /// List events, oldest first
    #[derive(Default)]
    Events -> EventList, Needs(Read), LeaderRead, get "/v1/events" {
        query {
            namespace: String,
            /// The name of a job or node.
            subject: String,
            /// Keep streaming new events.
            #[serde(deserialize_with = "switch")] follow: bool,
            /// Return only events after this revision.
            after: Revision,
            /// The number of most recent events to return.
            limit: Option<usize>,
            /// The minimum severity, such as `warning`.
            severity: String,
            /// A comma-separated list of event kinds.
            kinds: String,
            /// The maximum age of the events, such as `2d`.
            since: Option<DurationParam>,
        }
    }

    /// Get the logs of a job or allocation as text
    #[derive(Default)]
    Logs -> String, Needs(Read), LeaderRead, get "/v1/jobs/{name}/logs" {
        path {
            /// A job, `job/group`, an allocation ID, a unique ID prefix, or `job.group.index`. `*` searches all jobs.
            name: String,
        }
        query {
            namespace: String,
            /// The task name. Defaults to all tasks.
            task: String,
            /// Keep streaming new output.
            #[serde(deserialize_with = "switch")] follow: bool,
            /// The number of most recent lines to return for each task.
            tail: Option<u32>,
            /// The maximum age of the output, such as `10m`.
            since: Option<DurationParam>,
            /// Return only standard output.
            #[serde(deserialize_with = "switch")] stdout: bool,
            /// Return only standard error.
            #[serde(deserialize_with = "switch")] stderr: bool,
            /// Include all older allocations of the job.
            #[serde(deserialize_with = "switch")] all: bool,
            /// Prefix each line with its timestamp.
            #[serde(deserialize_with = "switch")] timestamps: bool,
            /// The run of a periodic or parameterized job. Defaults to the latest run.
            run: Option<u64>,
            /// Searches all retained allocations for the lines that contain this regular expression. `tail` then counts
            /// the matches of all tasks together.
            grep: Option<String>,
            /// The minimum age of the output. It implies a search.
            until: Option<DurationParam>,
            /// Searches only this node.
            node: String,
        }
    }

    /// List the entries of the audit log, oldest first
    #[derive(Default)]
    ListAudit -> AuditList, Needs(Admin), LeaderRead, get "/v1/audit" {
        query {
            /// Return only entries after this ID.
            after: u64,
            /// Return only the entries of this token or member.
            actor: String,
            /// The maximum age of the entries, such as `2d`.
            since: Option<DurationParam>,
            /// The number of most recent entries to return.
            limit: u32,
            /// Keep streaming new entries.
            #[serde(deserialize_with = "switch")] follow: bool,
        }
    }
}

impl Logs {
    /// The `name` that selects all jobs.
    pub const ALL_JOBS: &str = "*";

    #[must_use]
    pub fn is_search(&self) -> bool {
        self.grep.is_some() || self.until.is_some() || !self.node.is_empty() || self.name == Self::ALL_JOBS
    }
}
