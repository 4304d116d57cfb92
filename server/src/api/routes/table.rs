//! The rows of the route table.

use axum::routing::{delete, get, post};
use proto::view;
use schemars::{JsonSchema, SchemaGenerator};

use super::Access::{ClusterKey, Enrollment, Needs, NeedsOrKey, Public};
use super::Mode::{LeaderRead, LeaderWrite, LocalRead, LocalWrite};
use super::{Endpoint, MakeSchema, Param, ResponseBody, Rpc};
use crate::api::handlers::Capability::{Exec, Node, Operator, Peer, Read, Submit};
use crate::api::http::{
    alerts, jobs, members, nodes, openapi, probes, reads, reschedule_pause, settings, streams, tasks,
    versions, volumes,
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
    ("Control/ForgetVolume", Needs(Submit), LeaderWrite),
    ("Control/MoveVolume", Needs(Submit), LeaderWrite),
    ("Control/PlanJob", Needs(Submit), LeaderRead),
    ("Control/Exec", Needs(Exec), LeaderWrite),
    ("Control/ListJobs", Needs(Read), LeaderRead),
    ("Control/JobStatus", Needs(Read), LeaderRead),
    ("Control/JobHistory", Needs(Read), LeaderRead),
    ("Control/ExportJob", Needs(Read), LeaderRead),
    ("Control/AllocStatus", Needs(Read), LeaderRead),
    ("Control/Why", Needs(Read), LeaderRead),
    ("Control/ListUptime", Needs(Read), LeaderRead),
    ("Control/ListVolumes", Needs(Read), LeaderRead),
    ("Control/Events", Needs(Read), LeaderRead),
    ("Control/Logs", Needs(Read), LeaderRead),
    // Nodes.
    ("Control/SetEligibility", Needs(Operator), LeaderWrite),
    ("Control/PurgeNode", Needs(Operator), LeaderWrite),
    ("Control/DrainNode", Needs(Operator), LeaderWrite),
    ("Control/ReleaseBrake", Needs(Operator), LeaderWrite),
    ("Control/ListNodes", Needs(Read), LeaderRead),
    ("Control/NodeStatus", Needs(Read), LeaderRead),
    ("Control/ListNeighbours", Needs(Read), LeaderRead),
    ("Control/PlanLoss", Needs(Read), LeaderRead),
    // Alerts.
    ("Control/PutAlerts", Needs(Operator), LeaderWrite),
    ("Control/TestChannel", Needs(Operator), LeaderWrite),
    ("Control/AcknowledgeAlert", Needs(Submit), LeaderWrite),
    ("Control/MuteAlerts", Needs(Submit), LeaderWrite),
    ("Control/ListChats", Needs(Operator), LeaderRead),
    ("Control/ListAlerts", Needs(Read), LeaderRead),
    // Cluster administration.
    ("Control/SetSettings", Needs(Operator), LeaderWrite),
    ("Control/RemoveServer", Needs(Operator), LeaderWrite),
    ("Control/DenyMember", Needs(Operator), LeaderWrite),
    ("Control/AllowMember", Needs(Operator), LeaderWrite),
    ("Control/RestoreSnapshot", Needs(Operator), LeaderWrite),
    ("Control/SetOperatorToken", NeedsOrKey(Operator), LeaderWrite),
    ("Control/GetSnapshot", Needs(Operator), LeaderRead),
    ("Control/ListSettings", Needs(Read), LeaderRead),
    ("Control/GetSetting", Needs(Read), LeaderRead),
    ("Control/ListMembers", Needs(Read), LeaderRead),
    ("Control/GetKeys", Needs(Read), LeaderRead),
    ("Control/ListServers", Needs(Read), LocalRead),
    ("Control/Version", Needs(Read), LocalRead),
    // Agents.
    ("Agent/Session", Needs(Node), LocalWrite),
    ("Agent/Logs", Needs(Node), LocalWrite),
    ("Agent/Exec", Needs(Node), LocalWrite),
    ("Enrol/Renew", Needs(Node), LocalWrite),
    ("Enrol/Enrol", Enrollment, LocalWrite),
    // Other servers.
    ("Peer/Greet", ClusterKey, LocalWrite),
    ("Peer/Join", ClusterKey, LocalWrite),
    ("Raft/PreVote", Needs(Peer), LocalWrite),
    ("Raft/Vote", Needs(Peer), LocalWrite),
    ("Raft/Append", Needs(Peer), LocalWrite),
    ("Raft/BeginSnapshot", Needs(Peer), LocalWrite),
    ("Raft/Snapshot", Needs(Peer), LocalWrite),
    ("Raft/TakeOver", Needs(Peer), LocalWrite),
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
    job_endpoints().into_iter().chain(cluster_endpoints())
}

fn job_endpoints() -> Vec<Endpoint> {
    use versions::{PlainBody, PlanBody, RestartBody, RevertBody, ScaleBody};
    use view::{Export, History, JobList, JobStatus, List, Plan, Written};
    vec![
        endpoint!(get "/v1/jobs", Needs(Read), LeaderRead, "a list of jobs, the unhealthy first", READ, json::<JobList>(), jobs::list),
        endpoint!(post "/v1/jobs", Needs(Submit), LeaderWrite, "submits the jobs of a file", &[], jobs::PutBody, json::<List<jobs::PutItem>>(), jobs::put),
        endpoint!(get "/v1/jobs/{name}", Needs(Read), LeaderRead, "all about one job", READ, json::<JobStatus>(), jobs::show),
        endpoint!(delete "/v1/jobs/{name}", Needs(Submit), LeaderWrite, "stops a job", STOP, json::<Written>(), jobs::stop),
        endpoint!(get "/v1/jobs/{name}/history", Needs(Read), LeaderRead, "the versions that are kept, the newest first", WITHIN, json::<History>(), versions::history),
        endpoint!(get "/v1/jobs/{name}/export", Needs(Read), LeaderRead, "a version as a job file", EXPORT, json::<Export>(), versions::export),
        endpoint!(post "/v1/jobs/{name}/scale", Needs(Submit), LeaderWrite, "changes the count of a group", WITHIN, ScaleBody, json::<Written>(), versions::scale),
        endpoint!(post "/v1/jobs/{name}/start", Needs(Submit), LeaderWrite, "starts a stopped job again", WITHIN, PlainBody, json::<Written>(), versions::start),
        endpoint!(post "/v1/jobs/{name}/restart", Needs(Submit), LeaderWrite, "replaces all work by the same", WITHIN, RestartBody, json::<Written>(), versions::restart),
        endpoint!(post "/v1/jobs/{name}/revert", Needs(Submit), LeaderWrite, "makes an earlier version a new one", WITHIN, RevertBody, json::<Written>(), versions::revert),
        endpoint!(get "/v1/jobs/{name}/logs", Needs(Read), LeaderRead, "output as text", LOGS, ResponseBody::Text("text/plain"), streams::logs),
        endpoint!(post "/v1/plan", Needs(Submit), LeaderRead, "what submitting a file would change", &[], PlanBody, json::<List<Plan>>(), versions::plan),
        endpoint!(get "/v1/why/{target}", Needs(Read), LeaderRead, "the story of a job or an allocation", WITHIN, json::<view::Story>(), reads::why),
        endpoint!(get "/v1/uptime", Needs(Read), LeaderRead, "for how long jobs were healthy", UPTIME, json::<view::UptimeList>(), reads::uptime),
        endpoint!(get "/v1/allocs/{id}", Needs(Read), LeaderRead, "one allocation", WITHIN, json::<view::AllocView>(), reads::alloc),
        endpoint!(post "/v1/allocs/{id}/restart", Needs(Submit), LeaderWrite, "restarts one allocation in its slot", WITHIN, PlainBody, json::<Written>(), reads::restart_alloc),
        endpoint!(post "/v1/allocs/{id}/signal", Needs(Submit), LeaderWrite, "sends a signal to a running task", WITHIN, tasks::SignalBody, json::<view::Signalled>(), tasks::signal),
        endpoint!(post "/v1/allocs/{id}/service", Needs(Submit), LeaderWrite, "says what a running task adds to its service", WITHIN, tasks::ServiceBody, json::<view::ServiceView>(), tasks::set_service),
        endpoint!(get "/v1/volumes", Needs(Read), LeaderRead, "the data that is on one node alone, by job and slot", WITHIN, json::<view::VolumeList>(), volumes::list),
        endpoint!(post "/v1/volumes/{target}/forget", Needs(Submit), LeaderWrite, "gives up data that is on one node", WITHIN, PlainBody, json::<Written>(), volumes::forget),
        endpoint!(post "/v1/volumes/{target}/move", Needs(Submit), LeaderWrite, "says that data is on another node", WITHIN, volumes::MoveBody, json::<Written>(), volumes::relocate),
    ]
}

fn cluster_endpoints() -> Vec<Endpoint> {
    use versions::PlainBody;
    use view::{NodeList, NodeStatus, ServerList, Written};
    vec![
        endpoint!(get "/v1/nodes", Needs(Read), LeaderRead, "a list of nodes, by name", READ, json::<NodeList>(), nodes::nodes),
        endpoint!(get "/v1/neighbours", Needs(Read), LeaderRead, "what nodes run beside minijob's work, what is down first", &[], json::<view::NeighbourList>(), nodes::neighbours),
        endpoint!(get "/v1/loss", Needs(Read), LeaderRead, "what would become of everything if nodes were lost", LOSS, json::<view::LossView>(), nodes::loss),
        endpoint!(get "/v1/nodes/{name}", Needs(Read), LeaderRead, "all about one node", &[], json::<NodeStatus>(), nodes::node),
        endpoint!(delete "/v1/nodes/{name}", Needs(Operator), LeaderWrite, "forgets a node that is down", &[REQUEST_ID], json::<Written>(), nodes::purge),
        endpoint!(post "/v1/nodes/{name}/cordon", Needs(Operator), LeaderWrite, "the node takes nothing new", &[], PlainBody, json::<Written>(), nodes::cordon),
        endpoint!(post "/v1/nodes/{name}/uncordon", Needs(Operator), LeaderWrite, "the node takes work again", &[], PlainBody, json::<Written>(), nodes::uncordon),
        endpoint!(post "/v1/nodes/{name}/drain", Needs(Operator), LeaderWrite, "moves the node's work to others, or changes the deadline of that", &[], nodes::DrainBody, json::<Written>(), nodes::drain),
        endpoint!(delete "/v1/nodes/{name}/drain", Needs(Operator), LeaderWrite, "cancels a drain: what has not moved stays", &[REQUEST_ID], json::<Written>(), nodes::cancel_drain),
        endpoint!(get "/v1/servers", Needs(Read), LocalRead, "the servers of the cluster", &[], json::<ServerList>(), nodes::servers),
        endpoint!(delete "/v1/servers/{name}", Needs(Operator), LeaderWrite, "removes a server from the cluster", &[], json::<Written>(), nodes::remove_server),
        endpoint!(get "/v1/members", Needs(Read), LeaderRead, "the members of the cluster, and who was thrown out", &[], json::<view::MemberList>(), members::list),
        endpoint!(post "/v1/members/{name}/deny", Needs(Operator), LeaderWrite, "throws a server or an agent out of the cluster", &[], PlainBody, json::<Written>(), members::deny),
        endpoint!(post "/v1/members/{name}/allow", Needs(Operator), LeaderWrite, "takes that back", &[], PlainBody, json::<Written>(), members::allow),
        endpoint!(get "/v1/settings", Needs(Read), LeaderRead, "the settings of the cluster", &[], json::<view::SettingList>(), settings::list),
        endpoint!(get "/v1/settings/{name}", Needs(Read), LeaderRead, "one setting", &[], json::<view::SettingView>(), settings::show),
        endpoint!(post "/v1/settings", Needs(Operator), LeaderWrite, "changes settings; the others stay", &[], settings::SettingsBody, json::<Written>(), settings::set),
        endpoint!(post "/v1/brake/release", Needs(Operator), LeaderWrite, "replaces now what was lost with many nodes at once", &[], PlainBody, json::<Written>(), reschedule_pause::release),
        endpoint!(get "/v1/alerts", Needs(Read), LeaderRead, "what lasts and what is over, and who is told", &[], json::<view::AlertList>(), alerts::list),
        endpoint!(post "/v1/alerts", Needs(Operator), LeaderWrite, "says who is told of what goes wrong", &[], alerts::AlertsBody, json::<Written>(), alerts::put),
        endpoint!(post "/v1/alerts/{id}/acknowledge", Needs(Submit), LeaderWrite, "says that somebody knows", &[], PlainBody, json::<Written>(), alerts::acknowledge),
        endpoint!(post "/v1/channels/{name}/test", Needs(Operator), LeaderWrite, "sends a message by one channel", &[], PlainBody, json::<Written>(), alerts::test),
        endpoint!(post "/v1/mutes", Needs(Submit), LeaderWrite, "has nobody told of something for a time", &[], alerts::MuteBody, json::<Written>(), alerts::mute),
        endpoint!(get "/v1/events", Needs(Read), LeaderRead, "a list of events, oldest first", EVENTS, ResponseBody::Events(of::<view::EventList>()), streams::events),
        endpoint!(get "/v1/sd/prometheus", Needs(Read), LeaderRead, "what Prometheus is to ask for metrics", WITHIN, json::<Vec<view::ScrapeGroup>>(), reads::scrape_targets),
        endpoint!(get "/v1/version", Needs(Read), LocalRead, "what this server speaks", &[], json::<view::Version>(), reads::version),
        endpoint!(get "/v1/openapi.json", Needs(Read), LocalRead, "this document", &[], ResponseBody::Object, openapi::show),
        endpoint!(get "/health", Public, LocalRead, "whether somebody leads; needs no token", &[], json::<probes::Health>(), probes::health),
        endpoint!(get "/metrics", Needs(Read), LocalRead, "OpenMetrics text", &[], ResponseBody::Text("application/openmetrics-text"), probes::metrics),
    ]
}

const NAMESPACE: Param = Param("namespace", "string", "the namespace; none: the token's own, or `default`");
const WAIT: Param = Param("wait", "string", "waits so long for news: `30s`");
const REVISION: Param = Param("revision", "integer", "what counts as news: what is after this revision");
const REQUEST_ID: Param = Param("request_id", "string", "names the write: 32 hexadecimal digits");
const WITHIN: &[Param] = &[NAMESPACE];
const READ: &[Param] = &[NAMESPACE, WAIT, REVISION];
const EXPORT: &[Param] = &[NAMESPACE, Param("version", "integer", "which version; none: the present one")];
const STOP: &[Param] =
    &[NAMESPACE, Param("purge", "boolean", "also forgets it when everything has ended"), REQUEST_ID];
const LOGS: &[Param] = &[
    NAMESPACE,
    Param("task", "string", "one task; none: all"),
    Param("tail", "integer", "the last so many lines of each task"),
    Param("since", "string", "what was printed in this time: `10m`"),
    Param("follow", "boolean", "goes on with what is printed"),
    Param("stdout", "boolean", "leaves out the other stream"),
    Param("stderr", "boolean", "leaves out the other stream"),
    Param("all", "boolean", "also the older allocations of a job"),
    Param("timestamps", "boolean", "when each line was written"),
];
const EVENTS: &[Param] = &[
    NAMESPACE,
    Param("subject", "string", "a job or a node"),
    Param("after", "integer", "only what is newer than this revision"),
    Param("limit", "integer", "counts back from the newest"),
    Param("severity", "string", "what matters at least so much: `warning`"),
    Param("kinds", "string", "only these kinds, with commas"),
    Param("since", "string", "what happened in this time: `2d`"),
    Param("follow", "boolean", "goes on with what happens"),
];

const UPTIME: &[Param] = &[NAMESPACE, Param("job", "string", "this job alone, with its history")];

const LOSS: &[Param] = &[
    Param("nodes", "string", "the nodes by name or id, with commas"),
    Param("failure_domains", "string", "all nodes of these failure domains, with commas"),
];

const fn of<T: JsonSchema>() -> MakeSchema {
    SchemaGenerator::subschema_for::<T>
}

const fn json<T: JsonSchema>() -> ResponseBody {
    ResponseBody::Json(of::<T>())
}
