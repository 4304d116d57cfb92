//! `minijob export`: prints a version of a job as a job file.

use jobspec::jobfile;
use proto::api::jobs::ExportJob;
use proto::ids::JobVersion;

use crate::api_client;
use crate::commands::target::job_of;
use crate::exit::{Exit, Failure};
use crate::global::Global;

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
    let (namespace, name) = global.qualify(job_of(&args.job));
    let version = args.version.map(JobVersion);
    let request = ExportJob { name: name.to_owned(), namespace: namespace.to_owned(), version };
    let export = api_client::fetch(global, &request)?;
    export.print(global, |out, view| out.document(&strip_defaults(view.job_file.clone())))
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
