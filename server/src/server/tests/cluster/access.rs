//! Every route with every role and scope, on the leader and through a follower.

use std::collections::BTreeMap;

use futures::future::join_all;
use prost::Message as _;
use proto::api::nodes::ListNodes;
use proto::api::streams::Events;
use proto::api::tokens::WhoAmI;
use proto::api::{self, DurationParam, EncodedJob, Operation, Registry};
use proto::ids::{JobKey, Revision};
use proto::model::access::Role::{self as TokenRole, Admin, Deployer, Operator, Viewer};
use schemars::schema_for;
use serde_json::{Map, Value, json};
use server_core::state::{Kind, TokenSpec};
use tower::ServiceExt as _;

use super::*;
use crate::api::handlers::Caller;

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
        "ListNodes GetNode ListMonitored PlanLoss GetLoss ListAlerts ListSettings GetSetting ListServers GetVersion \
        WhoAmI CreateLoginCode GET/nodes GET/nodes/_ GET/monitored GET/loss GET/alerts GET/settings GET/settings/_ GET/servers \
        GET/version GET/openapi.json GET/whoami POST/ui/logout/record",
    ),
    // Unlike `GET/services`, this sample names the job.
    (Viewer, JOB, "ListServiceNames GetUsage"),
    (
        Viewer,
        IN_NAMESPACE,
        "ListRegistries GET/registries GetIngress GET/ingress GET/services ListJobs ListVolumes ListScrapeTargets GET/jobs GET/volumes GET/uptime GET/deployments GET/events \
        GET/sd/prometheus ListSecrets SecretHistory GET/secrets GET/secrets/_/history GetRebalance GET/rebalance GET/usage",
    ),
    (Deployer, IN_NAMESPACE, "Rebalance POST/rebalance"),
    (
        Viewer,
        JOB,
        "GetJob JobHistory GetAlloc Why ListUptime Events Logs ListDeployments GetDeployment GET/jobs/_ \
        GET/jobs/_/history GET/jobs/_/logs GET/jobs/_/deployment GET/why/_ GET/allocs/_ \
        GetTransfer GET/volumes/_/transfer ListRuns GetRun GET/jobs/_/runs GET/jobs/_/runs/_",
    ),
    (Admin, UNSCOPED, "ConfigureIngress POST/ingress"),
    (Viewer, UNSCOPED, "GET/metrics Diagnose GET/doctor"),
    (Deployer, ANY, "GET/ui/new"),
    (
        Deployer,
        JOB,
        "UploadImage PutJob StopJob ScaleJob StartJob RevertJob RestartJob RestartAlloc Signal SetService ReleaseVolume \
        AcceptVolume POST/volumes/_/accept MoveVolume PlanJob ExportJob PutJobFile PlanJobFile PromoteDeployment PauseDeployment ResumeDeployment \
        FailDeployment POST/jobs DELETE/jobs/_ GET/jobs/_/export POST/jobs/_/scale \
        POST/jobs/_/start POST/jobs/_/restart POST/jobs/_/revert POST/plan POST/allocs/_/restart POST/allocs/_/signal \
        POST/allocs/_/service POST/volumes/_/release POST/volumes/_/move POST/jobs/_/deployment/promote \
        POST/jobs/_/deployment/pause POST/jobs/_/deployment/resume POST/jobs/_/deployment/fail \
        RetryCertificates POST/jobs/_/certificates/retry StartRun POST/jobs/_/runs GET/ui/jobs/_/_/edit POST/ui/plan",
    ),
    (Operator, NAMESPACE, "RemoveNamespace POST/namespaces/remove"),
    (Deployer, NAMESPACE, "LoginRegistry LogoutRegistry POST/registries/_ DELETE/registries/_"),
    (Deployer, NAMESPACE, "SetSecret SetSecrets RemoveSecret POST/secrets POST/secrets/_ DELETE/secrets/_"),
    (
        Operator,
        JOB,
        "CopyVolume RestoreVolume FinishRestore CancelTransfer Exec MuteAlerts POST/mutes \
        POST/volumes/_/copy POST/volumes/_/restore POST/volumes/_/finish POST/volumes/_/cancel",
    ),
    (
        Operator,
        UNSCOPED,
        "CordonNode UncordonNode RemoveVolume PurgeNode StopUnknown DrainNode CancelDrain ResumeRescheduling \
        PutAlerts ExportAlerts POST/volumes/remove \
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
        RotateToken POST/tokens/_/rotate ListAudit ListJoinTokens CreateJoinToken RevokeJoinToken \
        GET/audit GET/join-tokens POST/join-tokens POST/join-tokens/_/revoke GetSecret \
        POST/secrets/_/reveal GET/ui/cluster/audit GET/ui/cluster/tokens SetBucket RemoveBucket RestoreFromBucket \
        POST/snapshots/bucket DELETE/snapshots/bucket POST/snapshots/restore ReplaceNode POST/nodes/_/replace",
    ),
];

pub(super) fn between<'t>(text: &'t str, start: &str, end: &str) -> &'t str {
    text.split_once(start).map_or("", |(_, rest)| rest.split(end).next().unwrap())
}

/// A valid request for each operation, by gRPC method. Its fields name the job `shop/web`.
#[derive(Default)]
struct Samples(BTreeMap<&'static str, v1::Document>);

impl<O: Operation> Registry<O> for Samples {
    fn add(&mut self) {
        let method = O::RPC.strip_prefix("Control/").unwrap();
        let path = O::HTTP.map_or("", |route| route.path).split('/');
        let mut fields: Vec<String> =
            path.filter_map(|part| Some(part.strip_prefix('{')?.strip_suffix('}')?.to_owned())).collect();
        for schema in [json!(schema_for!(O::Query)), json!(schema_for!(O::Body))] {
            fields.extend(schema["properties"].as_object().into_iter().flat_map(Map::keys).cloned());
        }
        let values = fields.into_iter().filter_map(|field| Some((field.clone(), sample(method, &field)?)));
        let request = encode(&values.collect::<Map<_, _>>()).unwrap();
        // A malformed request would fail before its handler checks the scope.
        assert_eq!(api::grpc::decode::<O>(&request).err(), None, "{method}");
        self.0.insert(method, request);
    }
}

/// Returns the value of a field, or `None` to omit it.
fn sample(method: &str, field: &str) -> Option<Value> {
    Some(match (method, field) {
        ("PutJob" | "PlanJob", "job") => json!(EncodedJob(shop_web())),
        ("GetRun", "id") => json!("1"),
        ("AcknowledgeAlert", "id") | (_, "count") => json!(1),
        (_, "namespace") => json!("shop"),
        (_, "name" | "id" | "job" | "target" | "subject" | "node") => json!("web"),
        ("RemoveNamespace", "dry_run") => json!(true),
        (_, "signal") => json!("HUP"),
        (_, "job_file") => json!("name: web\nnamespace: shop\ncommand: /bin/true"),
        (_, "file" | "token" | "username" | "password" | "url" | "key_id" | "secret_key") => json!(""),
        (_, "role") => json!("viewer"),
        (_, "settings") => json!({}),
        (_, "entries") => json!([]),
        (_, "hash") => json!(proto::token::hash(b"another token")),
        _ => return None,
    })
}

impl Samples {
    fn all() -> Self {
        let mut all = Self::default();
        api::alerts::register(&mut all);
        api::cluster::register(&mut all);
        api::ingress::register(&mut all);
        api::jobs::register(&mut all);
        api::nodes::register(&mut all);
        api::secrets::register(&mut all);
        api::streams::register(&mut all);
        api::tokens::register(&mut all);
        all
    }

    /// Encodes the request for a gRPC method. It is an empty message if the method names no job.
    fn grpc_body(&self, method: &str) -> Vec<u8> {
        let mut message = self.0.get(method).map(|request| request.encode_to_vec()).unwrap_or_default();
        if matches!(method, "Exec" | "UploadImage") {
            let command = Some(v1::ExecCommand { argv: vec!["ls".into()], ..Default::default() });
            let start = v1::ExecStart {
                namespace: "shop".into(),
                alloc: "web".into(),
                command,
                ..Default::default()
            };
            message = v1::ExecRequest { kind: Some(v1::exec_request::Kind::Start(start)) }.encode_to_vec();
        }
        [&[0], &u32::try_from(message.len()).unwrap().to_be_bytes()[..], &message].concat()
    }
}

fn http_body(path: &str) -> &'static str {
    match path.rsplit('/').next().unwrap() {
        "jobs" | "plan" => r#"{"job_file": "name: web\nnamespace: shop\ncommand: /bin/true"}"#,
        "scale" => r#"{"count": 1}"#,
        "signal" => r#"{"signal": "HUP"}"#,
        "{name}" if path.contains("secrets") => r#"{"value": "password"}"#,
        "{name}" if path.contains("registries") => r#"{"username": "ci", "password": "password"}"#,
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
    let samples = Samples::all();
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
            Some(
                ("Agent" | "Enrollment" | "Peer" | "Raft", _) | ("Control", "AppendAudit" | "ReportOneOffs"),
            ) => None,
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
        let http = if method == "POST" { http_body(&path) } else { "" };
        let body = rpc.map_or_else(|| http.into(), |(_, method)| samples.grpc_body(method));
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

/// Returns whether the request is refused as `unauthenticated` or `forbidden`. Retries during an election.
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
            (status, code) => {
                return matches!(status, 401 | 403)
                    || matches!(code, Some(Code::Unauthenticated | Code::PermissionDenied));
            }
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
        let secret = proto::token::generate(proto::model::access::only_namespace(&spec.scopes));
        let create = Kind::CreateToken { hash: proto::token::hash(secret.as_bytes()), spec };
        leader.write(&Caller::admin(), random_request_id(), create).await.unwrap();
        secret
    }

    pub(super) async fn revoke_token(&self, name: &str) {
        let leader = self.servers[self.leader().await].as_ref().unwrap().cluster();
        leader
            .write(&Caller::admin(), random_request_id(), Kind::RevokeToken { name: name.into() })
            .await
            .unwrap();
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

/// A follower learns of a commit after the leader has acknowledged it, so these requests meet an outdated state.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn creation_revocation_and_expiry_take_effect_through_a_follower() {
    let cluster = TestCluster::formed().await;
    let follower = (cluster.leader().await + 1) % 3;
    let (control, other) = (cluster.control(follower).await, cluster.control(follower).await);
    for _ in 0..10 {
        let token = cluster.create_token("ci", Deployer, "", None).await;
        other.with_token(&token).send(WhoAmI {}).await.unwrap();
        cluster.revoke_token("ci").await;
        let stop = control.with_token(&token).send(stop_request("web")).await;
        assert_eq!(stop.unwrap_err().code(), Code::Unauthenticated);
    }
    for (name, ttl) in [("revoked", None), ("expired", Some(Duration::from_secs(3)))] {
        let token = cluster.create_token(name, Viewer, "", ttl).await;
        let control = control.with_token(&token);
        let follow = encode(&Events { follow: true, ..Default::default() }).unwrap();
        let mut events = control.streams().events(follow).await.unwrap().into_inner();
        let wait = Some(DurationParam(Duration::from_secs(30)));
        let list = ListNodes { wait, revision: Revision(u64::MAX), ..Default::default() };
        let (blocked, ()) = tokio::join!(control.send(list), async {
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
