//! `minijob schema`: the JSON Schema of job files.

use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

const EXAMPLES: &str = "\
Examples:
  minijob schema > job-file.schema.json

For validation in your editor, start the job file with:
  # yaml-language-server: $schema=job-file.schema.json";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {}

/// Runs the command. The output is JSON with or without `--json`.
pub fn main(_: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut text = serde_json::to_vec_pretty(&jobspec::jobfile::schema())
        .map_err(|cause| proto::error::Error::new(proto::error::Kind::Internal, cause.to_string()))?;
    text.push(b'\n');
    Out::new(global).bytes(&text)?;
    Ok(Exit::SUCCESS)
}
