//! `minijob export`: prints a version of a job as a job file.

use jobspec::jobfile;
use proto::view::Export;
use proto::wire::v1;

use crate::api_client::read::parse_document;
use crate::api_client::{Client, Servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob export web > web.yml
  minijob export web --version 3

Default values are omitted. To see them, use --json or run
`minijob validate --explain FILE`.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job name
    pub job: String,
    /// Version to export [default: the current version]
    #[arg(long, value_name = "N")]
    pub version: Option<u64>,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (namespace, name) = global.qualify(&args.job);
    let request = v1::ExportJobRequest {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        version: args.version,
    };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.export_job(request).await }
    };
    let mut out = Out::new(global);
    let document = runtime::single_threaded(async { Ok(Servers::new(global)?.call(call).await?) })?;
    let export = parse_document::<Export>(document)?;
    if out.json {
        out.write_raw_json(&export.raw)
    } else {
        out.document(&strip_defaults(export.view.job_file))
    }?;
    Ok(Exit::SUCCESS)
}

/// Removes default values from the server's job file. A file that cannot be parsed may come from a newer
/// server, and is returned unchanged.
fn strip_defaults(full: String) -> String {
    match jobfile::parse("", &full).as_deref() {
        Ok([job]) => jobfile::brief(job),
        _ => full,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_stripped_and_unknown_files_pass_through() {
        let job = jobfile::parse("", "name: web\ncommand: /bin/web\n").expect("valid").remove(0);
        assert_eq!(strip_defaults(jobfile::explain(&job)), "name: web\ncommand: /bin/web\n");
        let newer = "name: web\ncommand: /bin/web\nwhat_comes_later: 1\n";
        assert_eq!(strip_defaults(newer.to_owned()), newer);
    }
}
