//! `minijob convert`: converts other tools' files to job files.

mod check;

use std::collections::BTreeMap;
use std::path::PathBuf;

use import::{Format, Note};
use proto::error::Error;
use serde::Serialize;

use super::validate;
use crate::config::invalid_file;
use crate::exit::{Exit, Failure};
use crate::files::{self, CheckedFile, FileError, ReadOptions};
use crate::global::Global;
use crate::output::{Out, Stderr};

const EXAMPLES: &str = "\
Examples:
  minijob convert compose docker-compose.yml > shop.yml
  minijob convert shop.yaml                     Detect the format
  minijob convert compose --check stacks/*      Check which projects can run
  minijob convert monexec a.yaml b.yaml         Print jobs separated by `---`
  minijob convert --alerts a.yaml > alerts.yml  Convert monexec notifications

Unsupported features are listed on standard error. `minijob run` and
`minijob supervise` also accept these formats without conversion.";

const UNKNOWN_FORMAT_HINT: &str = "nothing was converted; specify the format with `minijob convert compose FILE` or `minijob convert monexec FILE`";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, override_usage = "minijob convert [OPTIONS] [FORMAT] <FILE>...")]
pub struct Args {
    /// Files or directories to convert, or `-` for standard input, optionally preceded by the format:
    /// `compose` or `monexec`. A directory means its *.yml and *.yaml files, or its project for `compose`
    #[arg(required_unless_present = "files", value_name = "FILE")]
    pub paths: Vec<PathBuf>,
    /// Only report whether each file can run; exit with code 1 if any is rejected
    #[arg(long)]
    pub check: bool,
    /// Convert a monexec file's notifications to a file for `minijob alert apply`
    #[arg(long, conflicts_with = "check")]
    pub alerts: bool,
    #[command(flatten)]
    pub reading: ReadOptions,
}

#[derive(Serialize)]
struct FileReport<'a> {
    file: &'a str,
    /// The converted jobs. Empty if the file has none.
    job_file: String,
    /// Features that could not be converted.
    notes: &'a [Note],
}

/// Runs the command. Prints the job files only if all inputs are valid, and lists unsupported features on
/// standard error.
///
/// # Errors
/// `Kind::Invalid` for an unsupported format, or with all errors of all files.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (named, paths) = split_format(&args.paths)?;
    let format = named.or(args.reading.format);
    if args.reading.format.is_some_and(|flag| Some(flag) != format) {
        let error = Error::invalid("`--format` differs from the format before the files");
        return Err(error.hint("remove one of the two").into());
    }
    if paths.is_empty() && args.reading.compose.files.is_empty() {
        let error = Error::invalid("no files to convert");
        return Err(error.hint("for example, run `minijob convert compose docker-compose.yml`").into());
    }
    let reading = ReadOptions { format, ..args.reading.clone() };
    if args.check {
        return check::main(paths, &reading, global);
    }
    let checked = files::check(paths, &reading, global.namespace());
    let is_job_file = |file: &&CheckedFile| file.format == Format::Job && format.is_none();
    if let Some(error) = files::combined_error(&checked) {
        let is_unrecognized =
            |file: &CheckedFile| is_job_file(&file) && matches!(file.result, Err(FileError::Diagnostics(_)));
        let hint =
            if checked.iter().any(is_unrecognized) { UNKNOWN_FORMAT_HINT } else { "nothing was converted" };
        return Err(error.hint(hint).into());
    }
    if let Some(file) = checked.iter().find(is_job_file) {
        let message = format!("{} is already a job file: there is nothing to convert", file.name);
        let hint =
            format!("run `minijob validate --explain {}` to see it with all defaults filled in", file.name);
        return Err(Error::invalid(message).hint(hint).into());
    }
    if args.alerts {
        return alerts(paths, &checked, global);
    }
    let mut out = Out::new(global);
    if out.json {
        let reports: Vec<_> = checked.iter().map(file_report).collect();
        out.write_json(&BTreeMap::from([("files", reports)]))?;
    } else {
        out.document(&validate::to_job_file(&checked, jobspec::jobfile::brief))?;
    }
    files::print_notes(&checked, Stderr::new(global));
    Ok(Exit::SUCCESS)
}

/// Converts a monexec file's notification settings to an alert configuration file and prints it.
fn alerts(paths: &[PathBuf], checked: &[CheckedFile], global: &Global) -> Result<Exit, Failure> {
    let ([_], [file]) = (paths, checked) else {
        let error = Error::invalid("--alerts takes exactly one file");
        return Err(error.hint("`minijob alert apply` uses a single file for the whole cluster").into());
    };
    let job = file.result.as_ref().ok().and_then(|jobs| jobs.first()).map_or("", |job| job.key.name.as_str());
    let sections =
        file.notifications.clone().transpose().map_err(|errors| invalid_file(&file.name, &errors))?;
    let Some(sections) = sections.filter(|sections| sections.channels().next().is_some()) else {
        let error = Error::not_found(format!("{} has no notification settings", file.name));
        let hint = "it has no `telegram`, `email` or `http` key; add a channel with `minijob alert add`";
        return Err(error.hint(hint).into());
    };
    let (text, notes) = sections.for_cluster(job);
    Out::new(global).print(&serde_json::json!({"file": text, "notes": notes}), |out| out.document(&text))?;
    notes.iter().for_each(|note| Stderr::new(global).notice(&files::format_note(&file.name, note)));
    Ok(Exit::SUCCESS)
}

/// Splits the optional leading format name from the file arguments. A file named like a format must be
/// written as `./monexec`.
///
/// # Errors
/// `Kind::Invalid` if the first argument looks like a format name but is neither a known format nor a file.
fn split_format(args: &[PathBuf]) -> Result<(Option<files::Format>, &[PathBuf]), Error> {
    let Some((first, rest)) = args.split_first() else { return Ok((None, args)) };
    let word = first.to_str().unwrap_or_default();
    match word {
        "monexec" => Ok((Some(files::Format::Monexec), rest)),
        "compose" => Ok((Some(files::Format::Compose), rest)),
        "nomad" => {
            let message = "Nomad files cannot be converted yet: support is planned for a later version";
            let hint = "the supported formats are `compose` and `monexec`; see docs/reference/job-file.md to write a job file by hand";
            Err(Error::invalid(message).hint(hint))
        }
        _ if rest.is_empty() || word.contains(['.', '/']) || word == "-" || first.exists() => {
            Ok((None, args))
        }
        _ => {
            let message = format!("`{word}` is neither a supported format nor a file");
            let hint = "use `compose` or `monexec`, as in `minijob convert compose FILE`, or omit the format";
            Err(Error::invalid(message).hint(hint))
        }
    }
}

fn file_report(checked: &CheckedFile) -> FileReport<'_> {
    let job_file = validate::to_job_file(std::slice::from_ref(checked), jobspec::jobfile::brief);
    FileReport { file: &checked.name, job_file, notes: &checked.notes }
}
