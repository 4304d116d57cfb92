//! The page that replaces another one that cannot be shown.

use askama::Template;
use proto::error::{Error, Kind};
use proto::links;

use crate::components::Prose;
use crate::layout::Page;

#[derive(Template)]
#[template(path = "pages/error.html")]
struct Content<'a> {
    title: &'a str,
    error: &'a Error,
}

#[must_use]
pub fn page(error: &Error) -> Page {
    let title = match error.kind {
        Kind::NotFound => "Not found",
        Kind::Unauthenticated | Kind::Forbidden => "Not allowed",
        Kind::NotLeader | Kind::Unavailable => "Temporarily unavailable",
        _ => "This page cannot be shown",
    };
    Page::new(None, title, &Content { title, error })
}
