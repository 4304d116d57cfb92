//! `minijob scale`: changes the desired count of a group.

use proto::api::jobs::ScaleJob;
use proto::error::Kind;
use proto::ids::JobKey;
use proto::model::DEFAULT_NAMESPACE;
use proto::names::is_name;

use super::target::split_group;
use super::write_result;
use crate::api_client::{self, read, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

const EXAMPLES: &str = "\
Examples:
  minijob scale web 5       Scale a job that has one group
  minijob scale shop/api 5  Scale group api of job shop

Running allocations are not restarted. Submitting the job file again resets the
count to the value in the file.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job name, and the service (group) if the job has more than one
    #[arg(value_name = "JOB[/SERVICE]")]
    pub target: String,
    /// Desired number of allocations
    #[arg(value_name = "N")]
    pub count: u32,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (namespace, job, group) = match args.target.split_once('/') {
        // As in the other commands, `A/B` is a service only if namespace `A` has no job `B`.
        Some((namespace, job)) if is_name(job) && exists(namespace, job, global)? => (namespace, job, ""),
        _ => split_target(&args.target, global),
    };
    let request = ScaleJob {
        name: job.to_owned(),
        namespace: namespace.to_owned(),
        group: group.to_owned(),
        count: args.count,
    };
    let result = api_client::send(global, &request)?;
    let key = JobKey::new(if namespace.is_empty() { DEFAULT_NAMESPACE } else { namespace }, job);
    let subject = if group.is_empty() { key.to_string() } else { format!("{key}/{group}") };
    let summary = match result.changed {
        true => format!("{subject}: scaled to {}, version {}", args.count, result.version),
        false => format!("{subject}: nothing changed, the count is already {}", args.count),
    };
    write_result::show(&mut Out::new(global), &result, &key, &summary)
}

fn exists(namespace: &str, job: &str, global: &Global) -> Result<bool, Failure> {
    with_servers(global, async |servers| match read::job_status(&servers, namespace, job, None).await {
        Err(error) if matches!(error.kind, Kind::NotFound | Kind::Forbidden) => Ok(false),
        result => Ok(result.map(|_| true)?),
    })
}

/// Splits `job`, or `job/group` or `job.group` with an optional namespace.
fn split_target<'a>(text: &'a str, global: &'a Global) -> (&'a str, &'a str, &'a str) {
    let selected = global.namespace().unwrap_or_default();
    let separators: &[char] = if split_group(text).is_some() { &['/', '.'] } else { &['/'] };
    match text.splitn(3, separators).collect::<Vec<_>>().as_slice() {
        [namespace, job, group] => (namespace, job, group),
        [job, group] => (selected, job, group),
        _ => (selected, text, ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_splits_into_namespace_job_and_group() {
        let global = Global { namespace: Some("dmz".into()), ..Global::default() };
        assert_eq!(split_target("prod/web.api", &global), ("prod", "web", "api"));
        assert_eq!(split_target("web", &global), ("dmz", "web", ""));
        assert_eq!(split_target("web/api", &global), ("dmz", "web", "api"));
        assert_eq!(split_target("prod/web/api", &global), ("prod", "web", "api"));
    }
}
