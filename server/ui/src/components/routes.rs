//! The table of routes.

use askama::Template;
use proto::links;
use proto::view::RouteView;

use super::{Badge, Prose, Tone};

/// Lists routes in their given order. It renders nothing if there are none.
#[derive(Debug, Template)]
#[template(path = "components/routes.html")]
pub struct RouteTable<'a> {
    rows: Vec<&'a RouteView>,
}

impl<'a> RouteTable<'a> {
    pub fn new(routes: impl IntoIterator<Item = &'a RouteView>) -> Self {
        Self { rows: routes.into_iter().collect() }
    }
}

fn certificate(route: &RouteView) -> Badge {
    let tone = match route.certificate.as_str() {
        _ if route.problem.is_some() => Tone::Bad,
        RouteView::PENDING => Tone::Warn,
        "none" => Tone::Idle,
        _ => Tone::Good,
    };
    Badge::new(tone, &route.certificate)
}
