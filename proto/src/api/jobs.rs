//! The operations on jobs, deployments, runs, allocations and volumes.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::fields::switch;
use super::{DurationParam, EncodedJob};
use crate::ids::{JobVersion, Revision};
use crate::view::{
    AllocView, DeploymentList, DeploymentView, Explanation, Export, History, JobList, JobStatus, List, Plan,
    PutItem, RebalanceView, RunList, RunView, ScrapeGroup, ServiceNameList, ServiceView, SignalResult,
    StartedRun, TransferView, UptimeList, VolumeList, WriteResult,
};

/// When a submission moves a job to the images that its tags now refer to. By default, only `pull: always` does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImageUpdate {
    /// Resolves all tags in their registries.
    pub pull: bool,
    /// Follows a tag that has moved on the job's node, as Compose does.
    pub follows_local: bool,
    /// The digests that the tags have on the client's host. The job gets those that the registry confirms.
    pub client_digests: BTreeMap<String, String>,
}

operations! {
    /// List jobs, with unhealthy jobs first
    #[derive(Default)]
    ListJobs -> JobList, Needs(Read), LeaderRead, get "/v1/jobs" {
        query { namespace: String, wait: Option<DurationParam>, revision: Revision }
    }

    /// Get the status of a job
    GetJob -> JobStatus, Needs(Read), LeaderRead, get "/v1/jobs/{name}" {
        path { name: String }
        query { namespace: String, wait: Option<DurationParam>, revision: Revision }
    }

    /// Submit a job that the client has parsed
    PutJob -> WriteResult, Needs(Submit), LeaderWrite {
        body {
            job: EncodedJob,
            /// Rejects the write unless the job is at this version. 0 requires that the job does not exist.
            expected_version: Option<JobVersion>,
            /// A comment that is stored with the version.
            #[serde(default)] message: String,
            #[serde(default)] images: ImageUpdate,
            /// The namespaces of the jobs that are submitted together. `allow_from` may name them before they exist.
            #[serde(default)] namespaces: BTreeSet<String>,
        }
    }

    /// Submit the jobs of a job file
    PutJobFile -> List<PutItem>, Needs(Submit), LeaderWrite, post "/v1/jobs" {
        query { namespace: String }
        body + request_id {
            /// The job file's text.
            job_file: String,
            /// The file name to use in error messages.
            file: Option<String>,
            /// The values of the variables that the file declares.
            #[serde(default)] variables: BTreeMap<String, String>,
            #[serde(default)] message: String,
            expected_version: Option<JobVersion>,
            /// Deploys the images that the tags now refer to in their registries.
            #[serde(default)] pull: bool,
            /// Confirms the update of a Compose project of the same name that has other services.
            #[serde(default)] replace: bool,
        }
    }

    /// Show what submitting a parsed job would change
    PlanJob -> Plan, Needs(Submit), LeaderRead {
        body {
            job: EncodedJob,
            #[serde(default)] images: ImageUpdate,
            /// See [`PutJob::namespaces`].
            #[serde(default)] namespaces: BTreeSet<String>,
        }
    }

    /// Show what submitting a job file would change
    PlanJobFile -> List<Plan>, Needs(Submit), LeaderRead, post "/v1/plan" {
        query { namespace: String }
        body {
            /// The job file's text.
            job_file: String,
            /// The file name to use in error messages.
            file: Option<String>,
            /// The values of the variables that the file declares.
            #[serde(default)] variables: BTreeMap<String, String>,
            /// Previews a submission with `pull`.
            #[serde(default)] pull: bool,
            /// Previews a submission with `replace`.
            #[serde(default)] replace: bool,
        }
    }

    /// Stop a job
    StopJob -> WriteResult, Needs(Submit), LeaderWrite, delete "/v1/jobs/{name}" {
        path { name: String }
        query + request_id {
            namespace: String,
            /// Also delete the job once all of its allocations have ended.
            #[serde(deserialize_with = "switch")] purge: bool,
        }
    }

    /// Take the next step in removing a namespace with all its data, and return the objects that remain
    RemoveNamespace -> crate::view::NamespaceContent, Needs(Exec), LeaderWrite, post "/v1/namespaces/remove" {
        query { namespace: String }
        body {
            /// Only return the objects.
            #[serde(default)] dry_run: bool,
        }
    }

    /// List the retained versions of a job, newest first
    JobHistory -> History, Needs(Read), LeaderRead, get "/v1/jobs/{name}/history" {
        path { name: String }
        query { namespace: String }
    }

    // A job definition may hold passwords, so a viewer may not read it.
    /// Export a job version as a job file
    ExportJob -> Export, Needs(Submit), LeaderRead, get "/v1/jobs/{name}/export" {
        path { name: String }
        query {
            namespace: String,
            /// The job version. Defaults to the current version.
            version: Option<JobVersion>,
        }
    }

    /// Change the count of a group
    ScaleJob -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/scale" {
        path { name: String }
        query { namespace: String }
        body + request_id {
            /// May be omitted if the job has only one group.
            #[serde(default)] group: String,
            /// The desired number of allocations.
            count: u32,
        }
    }

    /// Start a stopped job
    StartJob -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/start" {
        path { name: String }
        query { namespace: String }
        body + request_id {}
    }

    /// Restart all allocations of a job
    RestartJob -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/restart" {
        path { name: String }
        query { namespace: String }
        body + request_id {
            /// Restarts only this group. Cannot be combined with `pull`.
            group: Option<String>,
            /// Restarts all allocations at the same time instead of one by one.
            #[serde(default)] at_once: bool,
            /// Restarts only the groups whose image has a newer digest in its registry, using the new image.
            #[serde(default)] pull: bool,
        }
    }

    /// Roll a job back to an earlier version
    RevertJob -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/revert" {
        path { name: String }
        query { namespace: String }
        body + request_id {
            /// The version whose spec is submitted as a new version. Defaults to the newest stable version whose
            /// spec differs from the current one, ignoring counts.
            version: Option<JobVersion>,
            /// Rejects the request if the job has another version when the request arrives. This includes the retry
            /// of a request that has succeeded.
            expected_version: Option<JobVersion>,
        }
    }

    /// Move allocations to spread copies and load over the nodes
    Rebalance -> RebalanceView, Needs(Submit), LeaderWrite, post "/v1/rebalance" {
        query { namespace: String }
        body + request_id {
            /// The jobs that may move, as `name` or `namespace/name`. Defaults to all jobs that a list would show.
            #[serde(default)] jobs: Vec<String>,
            /// Also moves the services that are interrupted by a move.
            #[serde(default)] allow_downtime: bool,
            /// Returns the moves without making them.
            #[serde(default)] dry_run: bool,
        }
    }

    /// List the moves of each job's latest rebalance
    GetRebalance -> RebalanceView, Needs(Read), LeaderRead, get "/v1/rebalance" {
        query { namespace: String, wait: Option<DurationParam>, revision: Revision }
    }

    /// Explain the state of a job, allocation or node
    Why -> Explanation, Needs(Read), LeaderRead, get "/v1/why/{target}" {
        path { target: String }
        query {
            namespace: String,
            /// Explains the half hour around this time instead of the present. The target must be a job or a node.
            at: Option<crate::time::Timestamp>,
        }
    }

    /// Get the usage history of tasks, of a node or of a route
    #[derive(Default)]
    GetUsage -> crate::view::UsageView, Needs(Read), LeaderRead, get "/v1/usage" {
        query {
            namespace: String,
            /// Selects the tasks of this job. The default is all jobs.
            job: String,
            /// Selects this node, its disks and the tasks on it.
            node: String,
            /// Selects this route instead of tasks, by its host and path.
            route: String,
            /// The age at which the range starts, such as `24h`. Without it, the latest sample is returned.
            since: Option<DurationParam>,
            /// The age at which the range ends. The default is now.
            until: Option<DurationParam>,
            /// Adds points of at least this length. With `node`, only the node and its disks are then returned.
            step: Option<DurationParam>,
            /// Returns one series for each slot and node, instead of one for all copies of a task.
            #[serde(deserialize_with = "switch")]
            by_copy: bool,
        }
    }

    /// Get the uptime of jobs
    ListUptime -> UptimeList, Needs(Read), LeaderRead, get "/v1/uptime" {
        query {
            namespace: String,
            /// Return only this job, including its health history.
            job: String,
        }
    }

    /// List scrape targets for Prometheus service discovery
    ListScrapeTargets -> Vec<ScrapeGroup>, Needs(Read), LeaderRead, get "/v1/sd/prometheus" {
        query { namespace: String }
    }

    /// List deployments, newest first
    #[derive(Default)]
    ListDeployments -> DeploymentList, Needs(Read), LeaderRead, get "/v1/deployments" {
        query {
            namespace: String,
            /// Return the deployments of all retained versions of this job.
            job: String,
        }
    }

    /// Get the deployment of a job version
    GetDeployment -> DeploymentView, Needs(Read), LeaderRead, get "/v1/jobs/{name}/deployment" {
        path { name: String }
        query {
            namespace: String,
            /// The job version. Defaults to the current version.
            version: Option<JobVersion>,
            /// Waits up to this long, at most 1h, until the deployment has an outcome or awaits a promotion.
            wait: Option<DurationParam>,
        }
    }

    /// Promote the canaries of a deployment
    PromoteDeployment -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/deployment/promote" {
        path { name: String }
        query { namespace: String }
        body + request_id {
            /// Rejects the request unless this is the job's current version.
            version: Option<JobVersion>,
        }
    }

    /// Pause a deployment
    PauseDeployment -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/deployment/pause" {
        path { name: String }
        query { namespace: String }
        body + request_id {
            /// Rejects the request unless this is the job's current version.
            version: Option<JobVersion>,
        }
    }

    /// Resume a paused deployment
    ResumeDeployment -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/deployment/resume" {
        path { name: String }
        query { namespace: String }
        body + request_id {
            /// Rejects the request unless this is the job's current version.
            version: Option<JobVersion>,
        }
    }

    /// Mark a deployment as failed
    FailDeployment -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/deployment/fail" {
        path { name: String }
        query { namespace: String }
        body + request_id {
            /// Rejects the request unless this is the job's current version.
            version: Option<JobVersion>,
        }
    }

    /// List the runs of a job, newest first
    ListRuns -> RunList, Needs(Read), LeaderRead, get "/v1/jobs/{name}/runs" {
        path { name: String }
        query {
            namespace: String,
            /// The number of most recent runs to return.
            limit: Option<u32>,
        }
    }

    /// Get one run of a job
    GetRun -> RunView, Needs(Read), LeaderRead, get "/v1/jobs/{name}/runs/{id}" {
        path { name: String, id: String }
        query { namespace: String, wait: Option<DurationParam>, revision: Revision }
    }

    /// Start a run of a job
    StartRun -> StartedRun, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/runs" {
        path { name: String }
        query { namespace: String }
        body + request_id {
            /// The values of the job's parameters.
            #[serde(default)] parameters: BTreeMap<String, String>,
            /// If a kept run of the job has this key, the response names that run, and no run starts.
            idempotency_key: Option<String>,
        }
    }

    /// Get the status of an allocation
    GetAlloc -> AllocView, Needs(Read), LeaderRead, get "/v1/allocs/{id}" {
        path { id: String }
        query { namespace: String }
    }

    /// Restart an allocation
    RestartAlloc -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/allocs/{id}/restart" {
        path { id: String }
        query { namespace: String }
        body + request_id {}
    }

    /// Send a signal to a running task
    Signal -> SignalResult, Needs(Submit), LeaderWrite, post "/v1/allocs/{id}/signal" {
        path { id: String }
        query { namespace: String }
        body + request_id {
            signal: String,
            /// May be omitted if the allocation has only one task.
            #[serde(default)] task: String,
        }
    }

    /// Set additional tags and metadata on a running task's service
    SetService -> ServiceView, Needs(Submit), LeaderWrite, post "/v1/allocs/{id}/service" {
        path { id: String }
        query { namespace: String }
        body + request_id {
            /// May be omitted if the allocation has only one service.
            #[serde(default)] service: String,
            #[serde(default)] tags: Vec<String>,
            #[serde(default)] meta: BTreeMap<String, String>,
        }
    }

    /// List the names and virtual addresses of groups
    #[derive(Default)]
    ListServiceNames -> ServiceNameList, Needs(Read), LeaderRead, get "/v1/services" {
        query {
            namespace: String,
            /// Lists only the groups of this job, and adds the names of their slots.
            job: String,
        }
    }

    /// List the node-local volumes of each slot, old copies, and the volumes of purged jobs
    ListVolumes -> VolumeList, Needs(Read), LeaderRead, get "/v1/volumes" {
        query {
            namespace: String,
            /// Ask the agents for the size of each volume, which takes up to three seconds.
            #[serde(deserialize_with = "switch")] sizes: bool,
        }
    }

    /// Release the volume bindings of a job or slot
    ReleaseVolume -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/volumes/{target}/release" {
        path { target: String }
        query { namespace: String }
        body + request_id {}
    }

    /// Bind a job or slot to the node to which its data was moved
    MoveVolume -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/volumes/{target}/move" {
        path { target: String }
        query { namespace: String }
        body + request_id {
            /// The node that now has the data.
            node: String,
        }
    }

    /// Let a job or slot start on the data that its volumes hold now, and describe that data
    AcceptVolume -> Vec<String>, Needs(Submit), LeaderWrite, post "/v1/volumes/{target}/accept" {
        path { target: String }
        query { namespace: String }
        body {}
    }

    /// Start to copy the volumes of a job or slot to another node, and to move it there
    CopyVolume -> TransferView, Needs(Exec), LeaderWrite, post "/v1/volumes/{target}/copy" {
        path { target: String }
        query { namespace: String }
        body {
            /// If empty, the servers choose a node.
            #[serde(default)] node: String,
            /// Whether an old copy on that node may be replaced.
            #[serde(default)] replace: bool,
        }
    }

    /// Start to restore the volumes of a job or slot. The data that they hold stays as an old copy
    RestoreVolume -> TransferView, Needs(Exec), LeaderWrite, post "/v1/volumes/{target}/restore" {
        path { target: String }
        query { namespace: String }
        body + request_id {
            /// If empty, the volumes stay on their node if that is up. Otherwise the servers choose a node.
            #[serde(default)] node: String,
            /// The parameterized job that fills the volumes. Without this or `old_copy`, the volumes wait for an
            /// import, and for the request that finishes the restore.
            job: Option<String>,
            /// The parameters for the run of `job`.
            #[serde(default)] parameters: BTreeMap<String, String>,
            /// The data that an earlier restore has replaced, by its name in the list of volumes.
            old_copy: Option<String>,
            /// Whether the job may start although a volume is empty afterward.
            #[serde(default)] allow_empty: bool,
            /// Only check and describe the restore.
            #[serde(default)] dry_run: bool,
        }
    }

    /// Let a job start on the volumes that were filled by imports or by hand
    FinishRestore -> TransferView, Needs(Exec), LeaderWrite, post "/v1/volumes/{target}/finish" {
        path { target: String }
        query { namespace: String }
        body { #[serde(default)] allow_empty: bool }
    }

    /// Cancel a move, an export or a restore of a job's volumes
    CancelTransfer -> TransferView, Needs(Exec), LeaderWrite, post "/v1/volumes/{target}/cancel" {
        path { target: String }
        query { namespace: String }
        body {}
    }

    /// Get the latest move, export or restore of a job's volumes
    GetTransfer -> TransferView, Needs(Read), LeaderRead, get "/v1/volumes/{target}/transfer" {
        path { target: String }
        query { namespace: String }
    }

    /// Delete a Docker volume or an old copy with its data, and return the name of its node
    RemoveVolume -> String, Needs(Operator), LeaderWrite, post "/v1/volumes/remove" {
        body {
            name: String,
            /// May be omitted if the volume bindings name exactly one node, or the cluster has one node.
            #[serde(default)] node: String,
            /// Whether the volume may be the last copy of its data.
            #[serde(default)] last_copy: bool,
        }
    }
}
