//! Every route with every role and scope, on the leader and through a follower.

use futures::future::join_all;
use prost::Message as _;
use prost::encoding::bytes::encode;
use proto::ids::JobKey;
use proto::model::access::Role::{self as TokenRole, Admin, Deployer, Operator, Viewer};
use proto::wire::v1::tokens_client::TokensClient;
use server_core::state::TokenSpec;
use tower::ServiceExt as _;

use super::*;
use crate::api::handlers::{Caller, tokens};

/// The scopes from the widest to the narrowest. All requests concern the job `shop/web`.
const SCOPES: [&str; 5] = ["", "shop", "shop/w*", "shop/api", "bank"];
/// The narrowest scope that a route accepts, as an index of `SCOPES`.
const UNSCOPED: usize = 0;
const NAMESPACE: usize = 1;
const JOB: usize = 2;
const IN_NAMESPACE: usize = 3;
const ANY: usize = 4;

/// The lowest role and the narrowest scope for each gRPC method and HTTP endpoint. This list is independent of the
/// route table. Paths omit `/v1`. A page that is not listed is for viewers, and a job's page needs that job's scope.
const EXPECTED: &[(TokenRole, usize, &str)] = &[
    (
        Viewer,
        ANY,
        "ListNodes NodeStatus ListMonitored PlanLoss ListAlerts ListSettings GetSetting ListServers Version \
        WhoAmI CreateLoginCode GET/nodes GET/nodes/_ GET/monitored GET/loss GET/alerts GET/settings GET/settings/_ GET/servers \
        GET/version GET/openapi.json GET/whoami",
    ),
    (
        Viewer,
        IN_NAMESPACE,
        "ListJobs ListVolumes GET/jobs GET/volumes GET/uptime GET/deployments GET/events \
        GET/sd/prometheus ListSecrets SecretHistory GET/secrets GET/secrets/_/history",
    ),
    (
        Viewer,
        JOB,
        "JobStatus JobHistory AllocStatus Why ListUptime Events Logs ListDeployments GetDeployment GET/jobs/_ \
        GET/jobs/_/history GET/jobs/_/logs GET/jobs/_/deployment GET/why/_ GET/allocs/_ \
        ListRuns GetRun GET/jobs/_/runs GET/jobs/_/runs/_",
    ),
    (Viewer, UNSCOPED, "GET/metrics"),
    (Deployer, ANY, "GET/ui/new"),
    (
        Deployer,
        JOB,
        "PutJob StopJob ScaleJob StartJob RevertJob RestartJob RestartAlloc Signal SetService ReleaseVolume \
        MoveVolume PlanJob ExportJob ChangeDeployment POST/jobs DELETE/jobs/_ GET/jobs/_/export POST/jobs/_/scale \
        POST/jobs/_/start POST/jobs/_/restart POST/jobs/_/revert POST/plan POST/allocs/_/restart POST/allocs/_/signal \
        POST/allocs/_/service POST/volumes/_/release POST/volumes/_/move POST/jobs/_/deployment/promote \
        POST/jobs/_/deployment/pause POST/jobs/_/deployment/resume POST/jobs/_/deployment/fail \
        StartRun POST/jobs/_/runs GET/ui/jobs/_/_/edit POST/ui/plan",
    ),
    (Deployer, NAMESPACE, "SetSecret RemoveSecret POST/secrets/_ DELETE/secrets/_"),
    (Operator, JOB, "Exec MuteAlerts POST/mutes"),
    (
        Operator,
        UNSCOPED,
        "SetEligibility RemoveVolume PurgeNode StopUnknown DrainNode ResumeRescheduling PutAlerts \
        TestChannel ListChats AcknowledgeAlert DELETE/nodes/_ POST/nodes/_/cordon POST/nodes/_/uncordon \
        POST/nodes/_/stop-unknown POST/nodes/_/drain DELETE/nodes/_/drain POST/reschedule/resume POST/alerts \
        POST/alerts/_/acknowledge POST/channels/_/test",
    ),
    (
        Admin,
        UNSCOPED,
        "SetSettings RemoveServer RevokeMember ReinstateMember ListMembers GetKeys RestoreSnapshot \
        GetSnapshot SetOperatorToken CreateToken ListTokens RevokeToken DELETE/servers/_ GET/members \
        POST/members/_/revoke POST/members/_/reinstate POST/settings GET/tokens POST/tokens POST/tokens/_/revoke \
        List Create Revoke GET/audit GET/join-tokens POST/join-tokens POST/join-tokens/_/revoke GetSecret \
        POST/secrets/_/reveal GET/ui/cluster/audit",
    ),
];

pub(super) fn between<'t>(text: &'t str, start: &str, end: &str) -> &'t str {
    text.split_once(start).map_or("", |(_, rest)| rest.split(end).next().unwrap())
}

/// Encodes a request for a gRPC method. Its fields, which are read from the .proto files, name the job `shop/web`.
fn grpc_body((service, method): (&str, &str)) -> Vec<u8> {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../proto/api/minijob/v1")).unwrap();
    let text: String = files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
    let declaration =
        between(between(&text, &format!("service {service} {{"), "\n}"), &format!("rpc {method}("), ")");
    let mut message = Vec::new();
    for field in between(&text, &format!("message {declaration} {{"), "}").split(';') {
        let words: Vec<&str> = field.split_whitespace().collect();
        let [.., kind, name, "=", number] = words[..] else { continue };
        let number = number.parse().unwrap();
        let value = match (kind, name) {
            ("string", "namespace") => b"shop".to_vec(),
            ("string", "name" | "alloc" | "target" | "subject") => b"web".to_vec(),
            ("string", "signal") => b"HUP".to_vec(),
            (_, "job") => proto::wire::job::to_wire(&shop_web()).encode_to_vec(),
            (_, "action") => {
                prost::encoding::int32::encode(number, &1, &mut message);
                continue;
            }
            _ => continue,
        };
        encode(number, &value, &mut message);
    }
    if method == "Exec" {
        let command = Some(v1::ExecCommand { argv: vec!["ls".into()], ..Default::default() });
        let start =
            v1::ExecStart { namespace: "shop".into(), alloc: "web".into(), task: String::new(), command };
        message = v1::ExecRequest { kind: Some(v1::exec_request::Kind::Start(start)) }.encode_to_vec();
    }
    [&[0], &u32::try_from(message.len()).unwrap().to_be_bytes()[..], &message].concat()
}

fn http_body(path: &str) -> &'static str {
    match path.rsplit('/').next().unwrap() {
        "jobs" | "plan" => r#"{"job_file": "name: web\nnamespace: shop\ncommand: /bin/true"}"#,
        "scale" => r#"{"count": 1}"#,
        "signal" => r#"{"signal": "HUP"}"#,
        "{name}" if path.contains("secrets") => r#"{"value": "password"}"#,
        "move" => r#"{"node": "n1"}"#,
        "mutes" => r#"{"namespace": "shop", "target": "web"}"#,
        _ => "",
    }
}

fn shop_web() -> proto::model::Job {
    proto::model::Job { key: JobKey::new("shop", "web"), ..job("web", 1) }
}

struct Route {
    method: String,
    uri: String,
    body: Vec<u8>,
    /// `None` for the routes of servers and agents.
    needs: Option<(TokenRole, usize)>,
}

/// Returns all routes that need credentials.
fn routes() -> Vec<Route> {
    let route = |(method, path, has_namespace): (String, String, bool)| {
        let rpc = path.strip_prefix("/minijob.v1.").and_then(|rpc| rpc.split_once('/'));
        let fill = |text: &str| {
            let path = path.replace("{namespace}", if text == "_" { text } else { "shop" });
            ["{name}", "{id}", "{target}"].iter().fold(path, |path, it| path.replace(it, text))
        };
        let name = rpc
            .map_or_else(|| format!("{method}{}", fill("_").replace("/v1", "")), |(_, name)| name.to_owned());
        let expected =
            EXPECTED.iter().find(|(.., names)| names.split_whitespace().any(|known| known == name));
        let needs = match rpc {
            Some(("Agent" | "Enrollment" | "Peer" | "Raft", _) | ("Audit", "Append")) => None,
            _ if path == "/ui/login/redeem" => None,
            _ if expected.is_none() && name.starts_with("GET/ui") => Some((
                Viewer,
                if path.contains("{namespace}") || path.contains("/allocs/") { JOB } else { ANY },
            )),
            _ => Some(
                expected
                    .map(|(role, scope, _)| (*role, *scope))
                    .unwrap_or_else(|| panic!("{name} is not classified")),
            ),
        };
        let body = rpc.map_or_else(|| http_body(&path).into(), grpc_body);
        let uri = fill(if path.contains("/alerts/") { "1" } else { "web" }).replace("/runs/web", "/runs/1")
            + if has_namespace { "?namespace=shop" } else { "" };
        Route { method, uri, body, needs }
    };
    let is_public = |path: &str| {
        ["/health", "/", "/ui/", "/ui/login", "/ui/logout", "/ui/assets/{name}"].contains(&path)
            || (path.contains("Enrollment/") && !path.ends_with("/Renew") && !path.ends_with("Node"))
    };
    crate::api::all_routes().into_iter().filter(|(_, path, _)| !is_public(path)).map(route).collect()
}

/// Returns whether the request is refused as `forbidden`. Retries during an election.
async fn is_forbidden(channel: &Channel, token: &str, route: &Route) -> bool {
    let kind = if route.uri.contains("minijob.v1") { "application/grpc" } else { "application/json" };
    for _ in 0..100 {
        let request = http::Request::builder().method(route.method.as_str()).uri(&route.uri);
        let request = request.header("content-type", kind).header("authorization", format!("Bearer {token}"));
        let body = tonic::body::Body::new(axum::body::Body::from(route.body.clone()));
        let response = channel.clone().oneshot(request.body(body).unwrap()).await.unwrap();
        match (
            response.status().as_u16(),
            Status::from_header_map(response.headers()).map(|status| status.code()),
        ) {
            (421 | 503, _) | (_, Some(Code::Unavailable)) => sleep(Duration::from_millis(100)).await,
            (status, code) => return status == 403 || code == Some(Code::PermissionDenied),
        }
    }
    panic!("{} stays unavailable", route.uri);
}

impl TestCluster {
    pub(super) async fn create_token(
        &self,
        name: &str,
        role: TokenRole,
        scope: &str,
        ttl: Option<Duration>,
    ) -> String {
        let spec = TokenSpec { name: name.into(), role, scopes: scope.parse().into_iter().collect(), ttl };
        let leader = self.servers[self.leader().await].as_ref().unwrap().cluster();
        tokens::create(leader, &Caller::admin(), random_request_id(), spec, None).await.unwrap().token
    }

    pub(super) async fn revoke_token(&self, name: &str) {
        let leader = self.servers[self.leader().await].as_ref().unwrap().cluster();
        tokens::revoke(leader, &Caller::admin(), random_request_id(), name.into()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_route_admits_exactly_the_expected_roles_and_scopes() {
    let (cluster, routes) = (TestCluster::formed().await, routes());
    let mut holders = vec![(cluster.create_token("root", Admin, "", None).await, Some((Admin, UNSCOPED)))];
    for (role, scope) in
        [Viewer, Deployer, Operator].into_iter().flat_map(|role| (0..SCOPES.len()).map(move |n| (role, n)))
    {
        let token =
            cluster.create_token(&format!("{}-{scope}", role.as_str()), role, SCOPES[scope], None).await;
        holders.push((token, Some((role, scope))));
    }
    holders.push((cluster.create_token("revoked", Admin, "", None).await, None));
    cluster.revoke_token("revoked").await;
    let (leader, agent) = (cluster.leader().await, cluster.enroll_agent().await);
    let mut wrong = Vec::new();
    for number in [leader, (leader + 1) % 3] {
        cluster.wait_enrolled(number).await;
        let as_agent = cluster.channel(number, agent.clone());
        let as_user = cluster.channel(number, Credentials::for_client(cluster.trust()));
        for route in &routes {
            let results =
                join_all(holders.iter().map(|(token, _)| is_forbidden(&as_user, token, route))).await;
            for ((_, has), is_refused) in holders.iter().zip(results) {
                // These URLs have no namespace, so they name a job in the token's own.
                if route.uri.starts_with("/ui/allocs/") && has.is_some_and(|has| has.1 == ANY) {
                    continue;
                }
                let may =
                    has.zip(route.needs).is_some_and(|(has, needs)| has.0 >= needs.0 && has.1 <= needs.1);
                wrong.extend(
                    (is_refused == may).then(|| format!("{} {} for {has:?}", route.method, route.uri)),
                );
            }
            // A certificate takes precedence over any token.
            let is_for_agents = route.uri.contains(".Agent/") || route.uri.contains(".Enrollment/");
            if !is_for_agents && !is_forbidden(&as_agent, &holders[0].0, route).await {
                wrong.push(format!("{} {} for an agent", route.method, route.uri));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

fn with_token<T>(token: &str, body: T) -> Request<T> {
    let mut request = Request::new(body);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    request
}

/// A follower learns of a commit after the leader has acknowledged it, so these requests meet an outdated state.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn creation_revocation_and_expiry_take_effect_through_a_follower() {
    let cluster = TestCluster::formed().await;
    let follower = (cluster.leader().await + 1) % 3;
    let mut control = cluster.control(follower).await;
    let channel = cluster.channel(follower, Credentials::for_client(cluster.trust()));
    for _ in 0..10 {
        let token = cluster.create_token("ci", Deployer, "", None).await;
        TokensClient::new(channel.clone()).who_am_i(with_token(&token, v1::WhoAmIRequest {})).await.unwrap();
        cluster.revoke_token("ci").await;
        let stop = control.stop_job(with_token(&token, v1::StopJobRequest::default())).await;
        assert_eq!(stop.unwrap_err().code(), Code::PermissionDenied);
    }
    for (name, ttl) in [("revoked", None), ("expired", Some(Duration::from_secs(3)))] {
        let token = cluster.create_token(name, Viewer, "", ttl).await;
        let follow = v1::EventsRequest { follow: true, ..Default::default() };
        let mut events = control.events(with_token(&token, follow)).await.unwrap().into_inner();
        let wait = Some(v1::Wait { revision: u64::MAX, wait_ms: 30_000 });
        let (blocked, ()) =
            tokio::join!(control.list_nodes(with_token(&token, v1::ListNodesRequest { wait })), async {
                sleep(Duration::from_millis(200)).await;
                if ttl.is_none() {
                    cluster.revoke_token(name).await;
                }
            });
        let streamed = loop {
            if let Err(status) =
                tokio::time::timeout(TIMEOUT, events.message()).await.unwrap().map(Option::unwrap)
            {
                break status;
            }
        };
        for error in [Error::from(&blocked.unwrap_err()), Error::from(&streamed)] {
            assert!(error.kind == ErrorKind::Forbidden && format!("{error:?}").contains(name), "{error:?}");
        }
    }
}
