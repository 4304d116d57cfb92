//! The route table is complete, and the router enforces it.

use std::fs;

use proto::error::{Error, Kind};
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use super::rig::{Rig, UNLISTED};
use crate::api::handlers::Capability;
use crate::api::routes::{Access, GRPC_PREFIX, Mode, RPCS, endpoints, ui_routes};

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
    let mut listed: Vec<&str> = RPCS.iter().map(|(method, ..)| *method).collect();
    declared.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, declared);
}

#[test]
fn the_read_capability_allows_no_write() {
    let http = endpoints().chain(ui_routes()).map(|endpoint| (endpoint.path, endpoint.access, endpoint.mode));
    for (route, access, mode) in RPCS.iter().copied().chain(http) {
        if matches!(access, Access::Public | Access::Needs(Capability::Read)) {
            // Login codes are only in one server's memory.
            let is_login =
                mode == Mode::LocalWrite && ["Tokens/CreateLoginCode", "/ui/login"].contains(&route);
            assert!(
                is_login || matches!(mode, Mode::LeaderRead | Mode::PreferLeader | Mode::LocalRead),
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
    let protected: Vec<_> = RPCS.iter().filter(|(_, access, _)| *access != Access::Enrollment).collect();
    assert_eq!(protected.len(), RPCS.len() - 4);
    for (method, ..) in protected {
        let status = call(&rig, &format!("{GRPC_PREFIX}{method}"), None).await;
        assert_eq!(status.code(), Code::PermissionDenied, "{method}: {status:?}");
        assert_eq!(Error::from(&status).kind, Kind::Forbidden);
    }
}
