//! The rows of the route table for the web UI. They are not part of the API, so the OpenAPI document omits them.

use axum::routing::{get, post};

use super::Access::{Needs, Public};
use super::Mode::{LocalRead, PreferLeader};
use super::{Access, Endpoint, Mode, ResponseBody};
use crate::api::Context;
use crate::api::handlers::Capability::{self, Read};
use crate::api::ui::{self, Source, overview};

pub(in crate::api) fn ui_routes() -> Vec<Endpoint> {
    vec![
        route("get", "/ui/assets/{name}", Public, LocalRead, || get(ui::assets::show)),
        route("get", "/", Public, LocalRead, || get(ui::responses::to_overview)),
        route("get", "/ui/", Public, LocalRead, || get(ui::responses::to_overview)),
        route("get", "/ui/login", Public, LocalRead, || get(ui::login::page)),
        route("post", "/ui/login", Public, Mode::LocalWrite, || post(ui::login::login)),
        route("post", ui::login::REDEEM, Needs(Capability::Peer), Mode::LocalWrite, || {
            post(ui::login::redeem)
        }),
        route("post", "/ui/logout", Public, LocalRead, || post(ui::login::logout)),
        page::<overview::Overview>("/ui", Read),
        page::<ui::job::Jobs>("/ui/jobs", Read),
        page::<ui::job::Overview>("/ui/jobs/{namespace}/{name}", Read),
        page::<ui::job::Events>("/ui/jobs/{namespace}/{name}/events", Read),
        page::<ui::job::Runs>("/ui/jobs/{namespace}/{name}/runs", Read),
        page::<ui::versions::Versions>("/ui/jobs/{namespace}/{name}/versions", Read),
        page::<ui::versions::Definition>("/ui/jobs/{namespace}/{name}/definition", Read),
        page::<ui::editor::Edit>("/ui/jobs/{namespace}/{name}/edit", Capability::Submit),
        page::<ui::editor::New>("/ui/new", Capability::Submit),
        route("post", "/ui/plan", Needs(Capability::Submit), Mode::LeaderRead, || post(ui::editor::plan)),
        page::<ui::logs::Logs>("/ui/jobs/{namespace}/{name}/logs", Read),
        route("get", "/ui/jobs/{namespace}/{name}/logs/stream", Needs(Read), PreferLeader, || {
            get(ui::logs::follow)
        }),
        route("get", "/ui/jobs/{namespace}/{name}/logs/download", Needs(Read), PreferLeader, || {
            get(ui::logs::download)
        }),
        page::<ui::alloc::Alloc>("/ui/allocs/{id}", Read),
        page::<ui::logs::Logs>("/ui/allocs/{id}/logs", Read),
        page::<ui::nodes::Nodes>("/ui/nodes", Read),
        page::<ui::nodes::Node>("/ui/nodes/{name}", Read),
        page::<ui::alerts::Alerts>("/ui/alerts", Read),
        page::<ui::alerts::Alerts>("/ui/alerts/{id}", Read),
        page::<ui::cluster::Servers>("/ui/cluster", Read),
        page::<ui::cluster::Audit>("/ui/cluster/audit", Capability::Admin),
    ]
}

/// Defines a page, whose URL also serves its live updates.
fn page<S: Source>(path: &'static str, capability: Capability) -> Endpoint {
    route("get", path, Needs(capability), PreferLeader, || get(ui::serve::<S>))
}

fn route(
    method: &'static str,
    path: &'static str,
    access: Access,
    mode: Mode,
    handler: fn() -> axum::routing::MethodRouter<Context>,
) -> Endpoint {
    let response = ResponseBody::Text("text/html");
    Endpoint { method, path, access, mode, summary: "", params: &[], body: None, response, handler }
}
