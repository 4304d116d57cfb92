//! The rows of the route table.

use axum::Extension;
use axum::handler::Handler as _;
use axum::routing::{delete, get, post};
use proto::view;
use schemars::{JsonSchema, SchemaGenerator};
use server_core::state::DeploymentAction::{Fail, Pause, Promote, Resume};

use super::Access::{ClusterKey, Enrollment, Needs, NeedsOrKey, Public};
use super::Mode::{LeaderRead, LeaderWrite, LocalRead, LocalWrite};
use super::{Endpoint, MakeSchema, Param, ResponseBody, Rpc};
use crate::api::handlers::Capability::{Admin, Exec, Mute, Node, Operator, Peer, Read, Submit};
use crate::api::http::{
    alerts, deployments, jobs, join_tokens, members, nodes, openapi, probes, reads, reschedule_pause,
    settings, streams, tasks, tokens, versions, volumes,
};

/// All gRPC methods.
pub(in crate::api) const RPCS: &[Rpc] = &[
    // Jobs and allocations.
    ("Control/PutJob", Needs(Submit), LeaderWrite),
    ("Control/StopJob", Needs(Submit), LeaderWrite),
    ("Control/ScaleJob", Needs(Submit), LeaderWrite),
    ("Control/StartJob", Needs(Submit), LeaderWrite),
    ("Control/RevertJob", Needs(Submit), LeaderWrite),
    ("Control/RestartJob", Needs(Submit), LeaderWrite),
    ("Control/RestartAlloc", Needs(Submit), LeaderWrite),
    ("Control/Signal", Needs(Submit), LeaderWrite),
    ("Control/SetService", Needs(Submit), LeaderWrite),
    ("Control/ReleaseVolume", Needs(Submit), LeaderWrite),
    ("Control/MoveVolume", Needs(Submit), LeaderWrite),
    ("Control/PlanJob", Needs(Submit), LeaderRead),
    ("Control/Exec", Needs(Exec), LeaderWrite),
    ("Control/ListJobs", Needs(Read), LeaderRead),
    ("Control/JobStatus", Needs(Read), LeaderRead),
    ("Control/JobHistory", Needs(Read), LeaderRead),
    ("Control/ExportJob", Needs(Submit), LeaderRead),
    ("Control/AllocStatus", Needs(Read), LeaderRead),
    ("Control/Why", Needs(Read), LeaderRead),
    ("Control/ListUptime", Needs(Read), LeaderRead),
    ("Control/ListVolumes", Needs(Read), LeaderRead),
    ("Control/Events", Needs(Read), LeaderRead),
    ("Control/Logs", Needs(Read), LeaderRead),
    // Deployments.
    ("Control/ChangeDeployment", Needs(Submit), LeaderWrite),
    ("Control/ListDeployments", Needs(Read), LeaderRead),
    ("Control/GetDeployment", Needs(Read), LeaderRead),
    // Runs.
    ("Runs/StartRun", Needs(Submit), LeaderWrite),
    ("Runs/ListRuns", Needs(Read), LeaderRead),
    ("Runs/GetRun", Needs(Read), LeaderRead),
    // Secrets.
    ("Secrets/SetSecret", Needs(Submit), LeaderWrite),
    ("Secrets/RemoveSecret", Needs(Submit), LeaderWrite),
    ("Secrets/GetSecret", Needs(Admin), LeaderWrite),
    ("Secrets/ListSecrets", Needs(Read), LeaderRead),
    ("Secrets/SecretHistory", Needs(Read), LeaderRead),
    // Nodes.
    ("Control/SetEligibility", Needs(Operator), LeaderWrite),
    ("Control/RemoveVolume", Needs(Operator), LeaderWrite),
    ("Control/PurgeNode", Needs(Operator), LeaderWrite),
    ("Control/StopUnknown", Needs(Operator), LeaderWrite),
    ("Control/DrainNode", Needs(Operator), LeaderWrite),
    ("Control/ResumeRescheduling", Needs(Operator), LeaderWrite),
    ("Control/ListNodes", Needs(Read), LeaderRead),
    ("Control/NodeStatus", Needs(Read), LeaderRead),
    ("Control/ListMonitored", Needs(Read), LeaderRead),
    ("Control/PlanLoss", Needs(Read), LeaderRead),
    // Alerts.
    ("Control/PutAlerts", Needs(Operator), LeaderWrite),
    ("Control/TestChannel", Needs(Operator), LeaderWrite),
    ("Control/AcknowledgeAlert", Needs(Mute), LeaderWrite),
    ("Control/MuteAlerts", Needs(Mute), LeaderWrite),
    ("Control/ListChats", Needs(Operator), LeaderRead),
    ("Control/ListAlerts", Needs(Read), LeaderRead),
    // Cluster administration.
    ("Control/SetSettings", Needs(Admin), LeaderWrite),
    ("Control/RemoveServer", Needs(Admin), LeaderWrite),
    ("Control/RevokeMember", Needs(Admin), LeaderWrite),
    ("Control/ReinstateMember", Needs(Admin), LeaderWrite),
    ("Control/RestoreSnapshot", Needs(Admin), LeaderWrite),
    ("Control/SetOperatorToken", NeedsOrKey(Admin), LeaderWrite),
    ("Control/GetSnapshot", Needs(Admin), LeaderRead),
    ("Control/ListSettings", Needs(Read), LeaderRead),
    ("Control/GetSetting", Needs(Read), LeaderRead),
    ("Control/ListMembers", Needs(Admin), LeaderRead),
    ("Control/GetKeys", Needs(Admin), LeaderRead),
    ("Control/ListServers", Needs(Read), LocalRead),
    ("Control/Version", Needs(Read), LocalRead),
    ("Audit/List", Needs(Admin), LeaderRead),
    // API tokens.
    ("Tokens/CreateToken", Needs(Admin), LeaderWrite),
    ("Tokens/RevokeToken", Needs(Admin), LeaderWrite),
    ("Tokens/ListTokens", Needs(Admin), LeaderRead),
    ("Tokens/WhoAmI", Needs(Read), LeaderRead),
    ("Tokens/CreateLoginCode", Needs(Read), LocalWrite),
    // Join tokens.
    ("JoinTokens/Create", Needs(Admin), LeaderWrite),
    ("JoinTokens/Revoke", Needs(Admin), LeaderWrite),
    ("JoinTokens/List", Needs(Admin), LeaderRead),
    // Agents.
    ("Agent/Session", Needs(Node), LocalWrite),
    ("Agent/Logs", Needs(Node), LocalWrite),
    ("Agent/Exec", Needs(Node), LocalWrite),
    ("Enrollment/Renew", Needs(Node), LocalWrite),
    ("Enrollment/GetOwnNode", Needs(Node), LocalRead),
    ("Enrollment/GetCa", Enrollment, LocalRead),
    ("Enrollment/Join", Enrollment, LocalWrite),
    ("Enrollment/Enroll", Enrollment, LocalWrite),
    ("Enrollment/RenewExpired", Enrollment, LocalWrite),
    // Other servers.
    ("Peer/Status", ClusterKey, LocalWrite),
    ("Peer/Join", ClusterKey, LocalWrite),
    ("Peer/Probe", ClusterKey, LocalWrite),
    ("Audit/Append", Needs(Peer), LocalWrite),
    ("Raft/PreVote", Needs(Peer), LocalWrite),
    ("Raft/Vote", Needs(Peer), LocalWrite),
    ("Raft/Append", Needs(Peer), LocalWrite),
    ("Raft/BeginSnapshot", Needs(Peer), LocalWrite),
    ("Raft/Snapshot", Needs(Peer), LocalWrite),
    ("Raft/TimeoutNow", Needs(Peer), LocalWrite),
];

/// Defines an HTTP endpoint: method and path, access rule, mode, summary, query parameters, the request body type if it
/// has one, response body and handler.
macro_rules! endpoint {
    ($method:ident $path:literal, $access:expr, $mode:expr, $summary:literal, $params:expr, $response:expr, $handler:expr) => {
        Endpoint {
            method: stringify!($method),
            path: $path,
            access: $access,
            mode: $mode,
            summary: $summary,
            params: $params,
            body: None,
            response: $response,
            handler: || $method($handler),
        }
    };
    ($method:ident $path:literal, $access:expr, $mode:expr, $summary:literal, $params:expr, $body:ty, $response:expr, $handler:expr) => {
        Endpoint {
            body: Some(of::<$body>()),
            ..endpoint!($method $path, $access, $mode, $summary, $params, $response, $handler)
        }
    };
}

/// All HTTP endpoints, in the order of the documentation.
pub(in crate::api) fn endpoints() -> impl Iterator<Item = Endpoint> {
    job_endpoints()
        .into_iter()
        .chain(deployment_endpoints())
        .chain(run_endpoints())
        .chain(secret_endpoints())
        .chain(cluster_endpoints())
        .chain(token_endpoints())
}

fn job_endpoints() -> Vec<Endpoint> {
    use versions::{PlainBody, PlanBody, RestartBody, RevertBody, ScaleBody};
    use view::{Export, History, JobList, JobStatus, List, Plan, WriteResult};
    vec![
        endpoint!(get "/v1/jobs", Needs(Read), LeaderRead, "List jobs, with unhealthy jobs first", READ, json::<JobList>(), jobs::list),
        endpoint!(post "/v1/jobs", Needs(Submit), LeaderWrite, "Submit the jobs of a job file", &[], jobs::PutBody, json::<List<jobs::PutItem>>(), jobs::put),
        endpoint!(get "/v1/jobs/{name}", Needs(Read), LeaderRead, "Get the status of a job", READ, json::<JobStatus>(), jobs::show),
        endpoint!(delete "/v1/jobs/{name}", Needs(Submit), LeaderWrite, "Stop a job", STOP, json::<WriteResult>(), jobs::stop),
        endpoint!(get "/v1/jobs/{name}/history", Needs(Read), LeaderRead, "List the retained versions of a job, newest first", IN_NAMESPACE, json::<History>(), versions::history),
        endpoint!(get "/v1/jobs/{name}/export", Needs(Submit), LeaderRead, "Export a job version as a job file", JOB_VERSION, json::<Export>(), versions::export),
        endpoint!(post "/v1/jobs/{name}/scale", Needs(Submit), LeaderWrite, "Change the count of a group", IN_NAMESPACE, ScaleBody, json::<WriteResult>(), versions::scale),
        endpoint!(post "/v1/jobs/{name}/start", Needs(Submit), LeaderWrite, "Start a stopped job", IN_NAMESPACE, PlainBody, json::<WriteResult>(), versions::start),
        endpoint!(post "/v1/jobs/{name}/restart", Needs(Submit), LeaderWrite, "Restart all allocations of a job", IN_NAMESPACE, RestartBody, json::<WriteResult>(), versions::restart),
        endpoint!(post "/v1/jobs/{name}/revert", Needs(Submit), LeaderWrite, "Roll a job back to an earlier version", IN_NAMESPACE, RevertBody, json::<WriteResult>(), versions::revert),
        endpoint!(get "/v1/jobs/{name}/logs", Needs(Read), LeaderRead, "Get the logs of a job or allocation as text", LOGS, ResponseBody::Text("text/plain"), streams::logs),
        endpoint!(post "/v1/plan", Needs(Submit), LeaderRead, "Show what submitting a job file would change", &[], PlanBody, json::<List<Plan>>(), versions::plan),
        endpoint!(get "/v1/why/{target}", Needs(Read), LeaderRead, "Explain the state of a job, allocation or node", IN_NAMESPACE, json::<view::Explanation>(), reads::why),
        endpoint!(get "/v1/uptime", Needs(Read), LeaderRead, "Get the uptime of jobs", UPTIME, json::<view::UptimeList>(), reads::uptime),
        endpoint!(get "/v1/allocs/{id}", Needs(Read), LeaderRead, "Get the status of an allocation", IN_NAMESPACE, json::<view::AllocView>(), reads::alloc),
        endpoint!(post "/v1/allocs/{id}/restart", Needs(Submit), LeaderWrite, "Restart an allocation", IN_NAMESPACE, PlainBody, json::<WriteResult>(), reads::restart_alloc),
        endpoint!(post "/v1/allocs/{id}/signal", Needs(Submit), LeaderWrite, "Send a signal to a running task", IN_NAMESPACE, tasks::SignalBody, json::<view::SignalResult>(), tasks::signal),
        endpoint!(post "/v1/allocs/{id}/service", Needs(Submit), LeaderWrite, "Set additional tags and metadata on a running task's service", IN_NAMESPACE, tasks::ServiceBody, json::<view::ServiceView>(), tasks::set_service),
        endpoint!(get "/v1/volumes", Needs(Read), LeaderRead, "List the bindings of slots to node-local volumes", IN_NAMESPACE, json::<view::VolumeList>(), volumes::list),
        endpoint!(post "/v1/volumes/{target}/release", Needs(Submit), LeaderWrite, "Release the volume bindings of a job or slot", IN_NAMESPACE, PlainBody, json::<WriteResult>(), volumes::release),
        endpoint!(post "/v1/volumes/{target}/move", Needs(Submit), LeaderWrite, "Bind a job or slot to the node to which its data was moved", IN_NAMESPACE, volumes::MoveBody, json::<WriteResult>(), volumes::relocate),
    ]
}

fn deployment_endpoints() -> Vec<Endpoint> {
    use deployments::{DeploymentBody, change};
    use view::{DeploymentList, DeploymentView, WriteResult};
    vec![
        endpoint!(get "/v1/deployments", Needs(Read), LeaderRead, "List deployments, newest first", DEPLOYMENTS, json::<DeploymentList>(), deployments::list),
        endpoint!(get "/v1/jobs/{name}/deployment", Needs(Read), LeaderRead, "Get the deployment of a job version", JOB_VERSION, json::<DeploymentView>(), deployments::show),
        endpoint!(post "/v1/jobs/{name}/deployment/promote", Needs(Submit), LeaderWrite, "Promote the canaries of a deployment", IN_NAMESPACE, DeploymentBody, json::<WriteResult>(), change.layer(Extension(Promote))),
        endpoint!(post "/v1/jobs/{name}/deployment/pause", Needs(Submit), LeaderWrite, "Pause a deployment", IN_NAMESPACE, DeploymentBody, json::<WriteResult>(), change.layer(Extension(Pause))),
        endpoint!(post "/v1/jobs/{name}/deployment/resume", Needs(Submit), LeaderWrite, "Resume a paused deployment", IN_NAMESPACE, DeploymentBody, json::<WriteResult>(), change.layer(Extension(Resume))),
        endpoint!(post "/v1/jobs/{name}/deployment/fail", Needs(Submit), LeaderWrite, "Mark a deployment as failed", IN_NAMESPACE, DeploymentBody, json::<WriteResult>(), change.layer(Extension(Fail))),
    ]
}

fn run_endpoints() -> Vec<Endpoint> {
    use crate::api::http::runs;
    vec![
        endpoint!(get "/v1/jobs/{name}/runs", Needs(Read), LeaderRead, "List the runs of a job, newest first", RUNS, json::<view::RunList>(), runs::list),
        endpoint!(post "/v1/jobs/{name}/runs", Needs(Submit), LeaderWrite, "Start a run of a job", IN_NAMESPACE, runs::RunBody, json::<view::StartedRun>(), runs::start),
        endpoint!(get "/v1/jobs/{name}/runs/{id}", Needs(Read), LeaderRead, "Get one run of a job", READ, json::<view::RunView>(), runs::show),
    ]
}

fn secret_endpoints() -> Vec<Endpoint> {
    use crate::api::http::secrets;
    vec![
        endpoint!(get "/v1/secrets", Needs(Read), LeaderRead, "List secrets and the jobs that use them", IN_NAMESPACE, json::<view::SecretList>(), secrets::list),
        endpoint!(post "/v1/secrets/{name}", Needs(Submit), LeaderWrite, "Set a secret and deploy the jobs that use it", IN_NAMESPACE, secrets::SetSecretBody, json::<view::SecretWrite>(), secrets::set),
        endpoint!(delete "/v1/secrets/{name}", Needs(Submit), LeaderWrite, "Remove a secret that is not in use", &[NAMESPACE, REQUEST_ID], json::<view::WriteResult>(), secrets::remove),
        endpoint!(get "/v1/secrets/{name}/history", Needs(Read), LeaderRead, "List the retained versions of a secret, newest first", IN_NAMESPACE, json::<view::SecretList>(), secrets::history),
        endpoint!(post "/v1/secrets/{name}/reveal", Needs(Admin), LeaderWrite, "Read the value of a secret, which the audit log records", IN_NAMESPACE, secrets::RevealBody, json::<view::SecretValueView>(), secrets::reveal),
    ]
}

fn cluster_endpoints() -> Vec<Endpoint> {
    use versions::PlainBody;
    use view::{NodeList, NodeStatus, ServerList, WriteResult};
    vec![
        endpoint!(get "/v1/nodes", Needs(Read), LeaderRead, "List nodes", READ, json::<NodeList>(), nodes::nodes),
        endpoint!(get "/v1/monitored", Needs(Read), LeaderRead, "List monitored external services and node conditions", &[], json::<view::MonitoredList>(), nodes::monitored),
        endpoint!(get "/v1/loss", Needs(Read), LeaderRead, "Simulate the loss of nodes", LOSS, json::<view::LossView>(), nodes::loss),
        endpoint!(get "/v1/nodes/{name}", Needs(Read), LeaderRead, "Get the status of a node", &[], json::<NodeStatus>(), nodes::node),
        endpoint!(delete "/v1/nodes/{name}", Needs(Operator), LeaderWrite, "Remove a node that is down", &[REQUEST_ID], json::<WriteResult>(), nodes::purge),
        endpoint!(post "/v1/nodes/{name}/cordon", Needs(Operator), LeaderWrite, "Stop placing new allocations on a node", &[], PlainBody, json::<WriteResult>(), nodes::cordon),
        endpoint!(post "/v1/nodes/{name}/uncordon", Needs(Operator), LeaderWrite, "Resume placing new allocations on a node", &[], PlainBody, json::<WriteResult>(), nodes::uncordon),
        endpoint!(post "/v1/nodes/{name}/stop-unknown", Needs(Operator), LeaderWrite, "Stop the allocations on a node that the servers do not know", &[], PlainBody, json::<WriteResult>(), nodes::stop_unknown),
        endpoint!(post "/v1/nodes/{name}/drain", Needs(Operator), LeaderWrite, "Drain a node, or change the deadline of its drain", &[], nodes::DrainBody, json::<WriteResult>(), nodes::drain),
        endpoint!(delete "/v1/nodes/{name}/drain", Needs(Operator), LeaderWrite, "Cancel the drain of a node", &[REQUEST_ID], json::<WriteResult>(), nodes::cancel_drain),
        endpoint!(get "/v1/servers", Needs(Read), LocalRead, "List the servers of the cluster", &[], json::<ServerList>(), nodes::servers),
        endpoint!(delete "/v1/servers/{name}", Needs(Admin), LeaderWrite, "Remove a server from the cluster", &[], json::<WriteResult>(), nodes::remove_server),
        endpoint!(get "/v1/join-tokens", Needs(Admin), LeaderRead, "List join tokens", &[], json::<view::JoinTokenList>(), join_tokens::list),
        endpoint!(post "/v1/join-tokens", Needs(Admin), LeaderWrite, "Create a join token for agents", &[], join_tokens::JoinTokenBody, json::<view::NewJoinToken>(), join_tokens::create),
        endpoint!(post "/v1/join-tokens/{id}/revoke", Needs(Admin), LeaderWrite, "Revoke a join token", &[], PlainBody, json::<WriteResult>(), join_tokens::revoke),
        endpoint!(get "/v1/members", Needs(Admin), LeaderRead, "List cluster members, including revoked ones", &[], json::<view::MemberList>(), members::list),
        endpoint!(post "/v1/members/{name}/revoke", Needs(Admin), LeaderWrite, "Revoke a server or an agent", &[], PlainBody, json::<WriteResult>(), members::revoke),
        endpoint!(post "/v1/members/{name}/reinstate", Needs(Admin), LeaderWrite, "Reinstate a revoked member", &[], PlainBody, json::<WriteResult>(), members::reinstate),
        endpoint!(get "/v1/settings", Needs(Read), LeaderRead, "List the cluster settings", &[], json::<view::SettingList>(), settings::list),
        endpoint!(get "/v1/settings/{name}", Needs(Read), LeaderRead, "Get one cluster setting", &[], json::<view::SettingView>(), settings::show),
        endpoint!(post "/v1/settings", Needs(Admin), LeaderWrite, "Change cluster settings", &[], settings::SettingsBody, json::<WriteResult>(), settings::set),
        endpoint!(post "/v1/reschedule/resume", Needs(Operator), LeaderWrite, "Resume rescheduling after a mass loss of nodes", &[], PlainBody, json::<WriteResult>(), reschedule_pause::resume),
        endpoint!(get "/v1/alerts", Needs(Read), LeaderRead, "List alerts, notification channels and mutes", &[], json::<view::AlertList>(), alerts::list),
        endpoint!(post "/v1/alerts", Needs(Operator), LeaderWrite, "Replace the alert configuration", &[], alerts::AlertsBody, json::<WriteResult>(), alerts::put),
        endpoint!(post "/v1/alerts/{id}/acknowledge", Needs(Mute), LeaderWrite, "Acknowledge an alert", &[], PlainBody, json::<WriteResult>(), alerts::acknowledge),
        endpoint!(post "/v1/channels/{name}/test", Needs(Operator), LeaderWrite, "Send a test notification to a channel", &[], PlainBody, json::<WriteResult>(), alerts::test),
        endpoint!(post "/v1/mutes", Needs(Mute), LeaderWrite, "Mute or unmute alerts", &[], alerts::MuteBody, json::<WriteResult>(), alerts::mute),
        endpoint!(get "/v1/events", Needs(Read), LeaderRead, "List events, oldest first", EVENTS, ResponseBody::Events(of::<view::EventList>()), streams::events),
        endpoint!(get "/v1/audit", Needs(Admin), LeaderRead, "List the entries of the audit log, oldest first", AUDIT, ResponseBody::Events(of::<view::AuditList>()), streams::audit),
        endpoint!(get "/v1/sd/prometheus", Needs(Read), LeaderRead, "List scrape targets for Prometheus service discovery", IN_NAMESPACE, json::<Vec<view::ScrapeGroup>>(), reads::scrape_targets),
        endpoint!(get "/v1/version", Needs(Read), LocalRead, "Get the server's program and protocol versions", &[], json::<view::Version>(), reads::version),
        endpoint!(get "/v1/openapi.json", Needs(Read), LocalRead, "Get this OpenAPI document", &[], ResponseBody::Object, openapi::show),
        endpoint!(get "/health", Public, LocalRead, "Check that the cluster has a leader (no token required)", &[], json::<probes::Health>(), probes::health),
        endpoint!(get "/metrics", Needs(Read), LocalRead, "Get metrics in the OpenMetrics text format", &[], ResponseBody::Text("application/openmetrics-text"), probes::metrics),
    ]
}

fn token_endpoints() -> Vec<Endpoint> {
    vec![
        endpoint!(get "/v1/tokens", Needs(Admin), LeaderRead, "List API tokens", &[], json::<view::TokenList>(), tokens::list),
        endpoint!(post "/v1/tokens", Needs(Admin), LeaderWrite, "Create an API token", &[], tokens::CreateBody, json::<view::NewToken>(), tokens::create),
        endpoint!(post "/v1/tokens/{name}/revoke", Needs(Admin), LeaderWrite, "Revoke an API token", &[], versions::PlainBody, json::<view::WriteResult>(), tokens::revoke),
        endpoint!(get "/v1/whoami", Needs(Read), LeaderRead, "Get the name, role and scopes of the caller's token", &[], json::<view::TokenView>(), tokens::whoami),
    ]
}

const NAMESPACE: Param =
    Param("namespace", "string", "The namespace. Defaults to the token's namespace, or else `default`.");
const WAIT: Param =
    Param("wait", "string", "How long to wait for a state newer than `revision`, such as `30s`.");
const REVISION: Param =
    Param("revision", "integer", "The revision that the client has already seen. Used with `wait`.");
const REQUEST_ID: Param = Param("request_id", "string", "An idempotency key of 32 hexadecimal digits.");
const IN_NAMESPACE: &[Param] = &[NAMESPACE];
const READ: &[Param] = &[NAMESPACE, WAIT, REVISION];
const JOB_VERSION: &[Param] =
    &[NAMESPACE, Param("version", "integer", "The job version. Defaults to the current version.")];
const STOP: &[Param] = &[
    NAMESPACE,
    Param("purge", "boolean", "Also delete the job once all of its allocations have ended."),
    REQUEST_ID,
];
const LOGS: &[Param] = &[
    NAMESPACE,
    Param("task", "string", "The task name. Defaults to all tasks."),
    Param("tail", "integer", "The number of most recent lines to return for each task."),
    Param("since", "string", "The maximum age of the output, such as `10m`."),
    Param("follow", "boolean", "Keep streaming new output."),
    Param("stdout", "boolean", "Return only standard output."),
    Param("stderr", "boolean", "Return only standard error."),
    Param("all", "boolean", "Include all older allocations of the job."),
    Param("timestamps", "boolean", "Prefix each line with its timestamp."),
    Param("run", "integer", "The run of a periodic or parameterized job. Defaults to the latest run."),
];
const EVENTS: &[Param] = &[
    NAMESPACE,
    Param("subject", "string", "The name of a job or node."),
    Param("after", "integer", "Return only events after this revision."),
    Param("limit", "integer", "The number of most recent events to return."),
    Param("severity", "string", "The minimum severity, such as `warning`."),
    Param("kinds", "string", "A comma-separated list of event kinds."),
    Param("since", "string", "The maximum age of the events, such as `2d`."),
    Param("follow", "boolean", "Keep streaming new events."),
];

const AUDIT: &[Param] = &[
    Param("after", "integer", "Return only entries after this ID."),
    Param("actor", "string", "Return only the entries of this token or member."),
    Param("since", "string", "The maximum age of the entries, such as `2d`."),
    Param("limit", "integer", "The number of most recent entries to return."),
    Param("follow", "boolean", "Keep streaming new entries."),
];

const UPTIME: &[Param] =
    &[NAMESPACE, Param("job", "string", "Return only this job, including its health history.")];

const DEPLOYMENTS: &[Param] =
    &[NAMESPACE, Param("job", "string", "Return the deployments of all retained versions of this job.")];

const RUNS: &[Param] = &[NAMESPACE, Param("limit", "integer", "The number of most recent runs to return.")];

const LOSS: &[Param] = &[
    Param("nodes", "string", "A comma-separated list of node names or IDs."),
    Param("failure_domains", "string", "A comma-separated list of failure domains whose nodes are all lost."),
];

const fn of<T: JsonSchema>() -> MakeSchema {
    SchemaGenerator::subschema_for::<T>
}

const fn json<T: JsonSchema>() -> ResponseBody {
    ResponseBody::Json(of::<T>())
}
