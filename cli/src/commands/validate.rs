//! `minijob validate`: validates job files without a server.

use std::path::PathBuf;
use std::time::Duration;

use import::{Format, Note};
use jobspec::schedule::preview;
use jobspec::yaml::Diagnostic;
use proto::model::Job;
use proto::units::show_duration;
use proto::view::RunsPreview;
use serde::Serialize;

use crate::exit::{Exit, Failure};
use crate::files::{self, CheckedFile, FileError};
use crate::global::Global;
use crate::output::{Out, Stderr, count};

const EXAMPLES: &str = "\
Examples:
  minijob validate web.yml
  minijob validate --explain web.yml    Print the job with all defaults
  minijob validate --var tag=1.5 shop/  Validate a directory with a variable";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job files, directories of *.yml and *.yaml files, or `-` for standard input
    #[arg(required_unless_present = "files", value_name = "FILE")]
    pub paths: Vec<PathBuf>,
    /// Print the equivalent job file with all defaults filled in
    #[arg(long)]
    pub explain: bool,
    #[command(flatten)]
    pub reading: files::ReadOptions,
}

/// The `--json` output: the jobs of each valid file and the errors of each invalid one.
#[derive(Serialize)]
struct JsonOutput<'a> {
    valid: bool,
    files: Vec<FileReport<'a>>,
}

#[derive(Serialize)]
struct FileReport<'a> {
    file: &'a str,
    valid: bool,
    format: &'static str,
    jobs: Vec<JobReport>,
    errors: &'a [Diagnostic],
    /// Features of another tool's file that minijob does not support.
    notes: &'a [Note],
    /// The reason that the file could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreadable: Option<&'a str>,
}

#[derive(Serialize)]
struct JobReport {
    namespace: String,
    name: String,
    groups: usize,
    allocations: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    runs: Option<RunsPreview>,
    #[serde(skip_serializing_if = "Option::is_none")]
    explained: Option<String>,
}

/// # Errors
/// [`proto::error::Kind::Invalid`] with all errors of all files.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut checked = files::check(&args.paths, &args.reading, global.namespace());
    files::reject_invalid_notifications(&mut checked);
    let mut out = Out::new(global);
    if out.json {
        out.write_json(&json_output(&checked, args.explain))?;
    } else if args.explain {
        out.document(&to_job_file(&checked, jobspec::jobfile::explain))?;
    } else {
        for file in &checked {
            let Ok(jobs) = &file.result else { continue };
            out.line(&summary_line(&file.name, file.format, jobs))?;
            for job in jobs {
                let Some(runs) = preview(job, proto::time::now()) else { continue };
                super::plan::show_schedule(&mut out, &job.key.name, &runs)?;
            }
        }
    }
    files::print_notes(&checked, Stderr::new(global));
    let jobs = checked.iter().filter_map(|file| file.result.as_ref().ok()).flatten();
    jobs.flat_map(|job| fence_warnings(job).chain(jobspec::validate::warnings(job)))
        .for_each(|warning| Stderr::new(global).notice(&warning));
    files::combined_error(&checked).map_or(Ok(Exit::SUCCESS), |error| Err(error.into()))
}

/// Returns a warning for each group whose fence can expire during a leader election.
fn fence_warnings(job: &Job) -> impl Iterator<Item = String> {
    // `docs/design/fencing.md` derives this value.
    const SAFE_STOP_AFTER: Duration = Duration::from_secs(8);
    job.groups.iter().filter_map(|(name, group)| {
        let after = show_duration(group.stop_after.filter(|after| *after < SAFE_STOP_AFTER)?);
        Some(format!(
            "warning: group `{name}` has `stop_after: {after}`, so the failure of one server can restart it; use at least {}",
            show_duration(SAFE_STOP_AFTER)
        ))
    })
}

fn summary_line(name: &str, format: Format, jobs: &[Job]) -> String {
    let groups = jobs.iter().map(|job| job.groups.len()).sum();
    let allocations = jobs.iter().map(allocations).sum::<u64>();
    let mut sizes = vec![count(jobs.len(), "job"), count(groups, "group")];
    let has_system_group = jobs.iter().any(|job| job.groups.values().any(|group| group.kind.is_per_node()));
    if allocations > 0 || !(has_system_group || jobs.iter().any(Job::has_runs)) {
        sizes.push(count(usize::try_from(allocations).unwrap_or(usize::MAX), "allocation"));
    }
    if has_system_group {
        sizes.push("one on every node".to_owned());
    }
    let format = match format {
        Format::Job => "",
        Format::Monexec => ", monexec format",
        Format::Compose => ", docker-compose format",
    };
    format!("{name}: ok{format} ({})", sizes.join(", "))
}

/// Counts a job's allocations, excluding runs and groups that run on every node.
fn allocations(job: &Job) -> u64 {
    let counted = job.groups.values().filter(|group| !group.kind.is_per_node() && !job.has_runs());
    counted.map(|group| u64::from(group.count)).sum()
}

/// Renders the jobs of all valid files with `write` and joins them into one multi-document YAML file.
pub(super) fn to_job_file(checked: &[CheckedFile], write: impl Fn(&Job) -> String) -> String {
    let jobs = checked.iter().filter_map(|file| file.result.as_ref().ok()).flatten();
    let texts: Vec<String> = jobs.map(write).collect();
    texts.join("---\n")
}

fn json_output(checked: &[CheckedFile], explain: bool) -> JsonOutput<'_> {
    let job = |job: &Job| JobReport {
        namespace: job.key.namespace.clone(),
        name: job.key.name.clone(),
        groups: job.groups.len(),
        allocations: allocations(job),
        runs: preview(job, proto::time::now()),
        explained: explain.then(|| jobspec::jobfile::explain(job)),
    };
    let files = checked.iter().map(|checked| {
        let jobs = checked.result.iter().flatten().map(job).collect();
        let (errors, unreadable) = match &checked.result {
            Ok(_) => (&[][..], None),
            Err(FileError::Diagnostics(diagnostics)) => (diagnostics.as_slice(), None),
            Err(FileError::Unreadable(reason)) => (&[][..], Some(reason.as_str())),
        };
        let format = match checked.format {
            Format::Job => "job",
            Format::Monexec => "monexec",
            Format::Compose => "compose",
        };
        let valid = checked.result.is_ok();
        FileReport { file: &checked.name, valid, format, jobs, errors, notes: &checked.notes, unreadable }
    });
    let files: Vec<FileReport<'_>> = files.collect();
    JsonOutput { valid: files.iter().all(|file| file.valid), files }
}
