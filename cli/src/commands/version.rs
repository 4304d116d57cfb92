//! `minijob version`: prints the version of this binary without contacting a server.

use proto::view::Version;

use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

#[derive(Debug, clap::Args)]
pub struct Args {}

pub fn main(_: &Args, global: &Global) -> Result<Exit, Failure> {
    let document = server_core::state::own_version();
    let Version { version, wire, state, disk } = &document;
    let summary = format!("minijob {version} (wire {wire}, state {state}, disk {disk})");
    Out::new(global).report(&document, &summary)
}
