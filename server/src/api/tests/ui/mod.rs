//! Tests of the web UI over HTTP, without a browser.

mod editor;
mod jobs;
mod logs;
mod nodes;
mod session;
