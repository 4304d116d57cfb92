//! The web UI. Each module of [`pages`] turns documents of `proto::view` into a [`Page`], and [`layout`] wraps a
//! page in a complete HTML document.
//!
//! This crate cannot read the cluster state or change it. The server collects the documents with the API's handlers,
//! and buttons send their requests to the HTTP API. See docs/design/ui.md.
#![forbid(unsafe_code)]

pub mod assets;
mod components;
pub mod layout;
pub mod pages;
mod viewer;

pub use layout::{Page, Section};
pub use viewer::Viewer;
