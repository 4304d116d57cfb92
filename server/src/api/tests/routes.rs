//! The route table is complete, and the router enforces it.

use std::fs;

use proto::api::grpc::PATH_PREFIX;
use proto::api::{Access, Capability, Mode};
use proto::error::{Error, Kind};
use schemars::{Schema, SchemaGenerator};
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use super::rig::{Rig, UNLISTED};
use crate::api::routes::{Rpc, endpoints, rpcs, ui_routes};

const PROTO_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../proto/api/minijob/v1");

/// Returns every `Service/Method` in the .proto files.
fn declared_methods() -> Vec<String> {
    let mut methods = Vec::new();
    for file in fs::read_dir(PROTO_DIR).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap();
        let mut service = "";
        for line in text.lines() {
            let mut words = line.split([' ', '(', '{']).filter(|word| !word.is_empty());
            match (words.next(), words.next()) {
                (Some("service"), Some(name)) => service = name,
                (Some("rpc"), Some(name)) => methods.push(format!("{service}/{name}")),
                _ => {}
            }
        }
    }
    methods
}

/// Calls a gRPC path without a message and returns the error in the response headers.
async fn call(rig: &Rig, path: &str, token: Option<&str>) -> Status {
    let channel = Channel::from_shared(format!("http://{}", rig.addr)).unwrap().connect().await.unwrap();
    let mut request = http::Request::post(path).header("content-type", "application/grpc");
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let response = channel.oneshot(request.body(tonic::body::Body::empty()).unwrap()).await.unwrap();
    Status::from_header_map(response.headers()).unwrap_or_else(|| panic!("{path} was not refused"))
}

#[test]
fn the_table_lists_exactly_the_methods_of_the_proto_files() {
    let mut declared = declared_methods();
    let mut listed: Vec<&str> = rpcs().filter(|rpc| rpc.handler.is_none()).map(|rpc| rpc.method).collect();
    declared.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, declared);
}

#[test]
fn every_http_write_accepts_a_request_id_unless_documented() {
    let has_id = |schema: Option<fn(&mut SchemaGenerator) -> Schema>| {
        schema
            .is_some_and(|it| it(&mut SchemaGenerator::default()).pointer("/properties/request_id").is_some())
    };
    let writes = endpoints().filter(|endpoint| endpoint.mode == Mode::LeaderWrite);
    let without_id = writes.filter(|it| !has_id(if it.method == "post" { it.body } else { it.query }));
    let paths: Vec<_> = without_id.map(|endpoint| endpoint.path).collect();
    assert_eq!(
        paths,
        [
            "/v1/servers/{name}",
            "/v1/namespaces/remove",
            "/v1/volumes/{target}/accept",
            "/v1/volumes/{target}/copy",
            "/v1/volumes/{target}/finish",
            "/v1/volumes/{target}/cancel",
            "/v1/volumes/remove",
            "/v1/nodes/{name}/replace",
            "/v1/secrets/{name}/reveal",
            "/v1/registries/{name}",
            "/v1/snapshots/bucket",
            "/v1/tokens",
            "/v1/tokens/{name}/rotate"
        ]
    );
}

#[test]
fn the_read_capability_allows_no_write() {
    let http = endpoints().chain(ui_routes()).map(|endpoint| (endpoint.path, endpoint.access, endpoint.mode));
    for (route, access, mode) in rpcs().map(|rpc| (rpc.method, rpc.access, rpc.mode)).chain(http) {
        if matches!(access, Access::Public | Access::Needs(Capability::Read)) {
            // Login codes are only in one server's memory.
            let is_login =
                mode == Mode::LocalWrite && ["Control/CreateLoginCode", "/ui/login"].contains(&route);
            // It ends only the session of its caller.
            let is_logout = route == "/ui/logout/record";
            assert!(
                is_login
                    || is_logout
                    || matches!(mode, Mode::LeaderRead | Mode::PreferLeader | Mode::LocalRead),
                "{route}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unlisted_route_is_denied_even_to_the_operator() {
    let rig = Rig::leading().await;
    let [grpc, http] = UNLISTED;
    for path in [grpc, "/minijob.v1.Control/Unlisted"] {
        let status = call(&rig, path, Some(&rig.token)).await;
        assert_eq!(status.code(), Code::PermissionDenied, "{path}: {status:?}");
    }
    let response = rig.request(&format!("GET {http}")).await;
    assert_eq!((response.status, &response.json()["kind"]), (404, &"not_found".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_grpc_method_except_enroll_needs_credentials() {
    let rig = Rig::leading().await;
    let protected: Vec<_> = rpcs().filter(|rpc| rpc.access != Access::Enrollment).collect();
    assert_eq!(protected.len(), rpcs().count() - 4);
    for Rpc { method, access, .. } in protected {
        let takes_token = !matches!(access, Access::ClusterKey | Access::Needs(Capability::Peer));
        let expected = if takes_token {
            (Code::Unauthenticated, Kind::Unauthenticated)
        } else {
            (Code::PermissionDenied, Kind::Forbidden)
        };

        let status = call(&rig, &format!("{PATH_PREFIX}{method}"), None).await;
        assert_eq!((status.code(), Error::from(&status).kind), expected, "{method}: {status:?}");
    }
}
