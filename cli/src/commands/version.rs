//! `minijob version`: prints the version of this binary without contacting a server.

use proto::view::Version;

use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

#[derive(Debug, clap::Args)]
pub struct Args {}

pub fn main(_: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let version = server::status::version();
    if out.json {
        out.write_json(&version)?;
    } else {
        let Version { version, wire, state, disk } = version;
        out.line(&format!("minijob {version} (wire {wire}, state {state}, disk {disk})"))?;
    }
    Ok(Exit::SUCCESS)
}
