//! `minijob convert`: other tools' files as job files.

mod check; // which of them run, and what the others need

use std::path::PathBuf;

use clap::ValueEnum;
use import::{Format, Note};
use proto::error::{Error, Kind};
use serde::Serialize;

use super::validate;
use crate::exit::{Exit, Failure};
use crate::files::{self, Checked, Reading, Wrong};
use crate::global::Global;
use crate::output::{Out, Stderr};

const EXAMPLES: &str = "\
Examples:
  minijob convert compose docker-compose.yml > shop.yml    what has no counterpart is named on standard error
  minijob convert shop.yaml                       whose file it is shows in what is in it
  minijob convert compose --check stacks/*        which projects run as they are, and what the others need
  minijob convert monexec a.yaml b.yaml           jobs of several files, parted by `---`
  minijob convert --alerts a.yaml > alerts.yml    who is told by a file of monexec, for `minijob alert apply`

`minijob run` and `supervise` take such files as they are.";

/// The next step for files that nobody recognises.
const FORMATS: &str = "nothing was converted; `minijob convert compose FILE` reads it as a file of docker-compose, `convert monexec` as one of monexec";

/// What `convert` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, override_usage = "minijob convert [OPTIONS] [FORMAT] <FILE>...")]
pub struct Args {
    /// The files; a directory means its *.yml and *.yaml, for `compose` the project in it, `-` is standard input. Before them may stand whose they
    /// are: `compose` or `monexec`
    #[arg(required_unless_present = "over", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Prints a table instead: which files run as they are, what the others need, and why some do not run; 1 when there are such
    #[arg(long)]
    pub check: bool,
    /// Prints who is told by a file of monexec instead, as a file for `minijob alert apply`
    #[arg(long, conflicts_with = "check")]
    pub alerts: bool,
    /// How they are read.
    #[command(flatten)]
    pub reading: Reading,
}

/// A tool whose files are known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Tool {
    /// The supervisor monexec.
    Monexec,
    /// docker-compose.
    Compose,
    /// Not yet: refused by name.
    #[value(hide = true)]
    Nomad,
}

/// The document of `--json`.
#[derive(Serialize)]
struct Document<'a> {
    files: Vec<FileDocument<'a>>,
}

#[derive(Serialize)]
struct FileDocument<'a> {
    file: &'a str,
    /// Its jobs as a job file; empty where it holds none.
    job_file: String,
    /// What has no counterpart.
    notes: &'a [Note],
}

/// Runs the command: prints the job files of all files once all are right, and on standard error what they leave out.
///
/// # Errors
/// [`Kind::Invalid`]: a format that is not converted yet; every fault of every file.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (tool, paths) = told(&args.files)?;
    let format = match tool {
        None => args.reading.format,
        Some(Tool::Monexec) => Some(files::Format::Monexec),
        Some(Tool::Compose) => Some(files::Format::Compose),
        Some(Tool::Nomad) => return Err(later("Nomad", "that comes with a later version").into()),
    };
    if paths.is_empty() && args.reading.compose.over.is_empty() {
        let error = Error::new(Kind::Invalid, "the files are missing");
        return Err(error.hint("`minijob convert compose docker-compose.yml` converts one").into());
    }
    let reading = Reading { format, ..args.reading.clone() };
    if args.check {
        return check::main(paths, &reading, global);
    }
    let checked = files::check(paths, &reading, global.namespace());
    let is_ours = |file: &&Checked| file.format == Format::Job && format.is_none();
    if let Some(error) = files::refusal(&checked) {
        let is_foreign = |file: &Checked| is_ours(&file) && matches!(file.result, Err(Wrong::Diagnostics(_)));
        let hint = if checked.iter().any(is_foreign) { FORMATS } else { "nothing was converted" };
        return Err(error.hint(hint).into());
    }
    if let Some(file) = checked.iter().find(is_ours) {
        let message = format!("{} is a job file already: there is nothing to convert", file.name);
        let hint =
            format!("`minijob validate --explain {}` shows it with every default filled in", file.name);
        return Err(Error::new(Kind::Invalid, message).hint(hint).into());
    }
    if args.alerts {
        return alerts(paths, &checked, global);
    }
    let mut out = Out::new(global);
    if out.json {
        out.document(&Document { files: checked.iter().map(document).collect() })?;
    } else {
        out.bytes(validate::as_file(&checked, jobspec::jobfile::brief).as_bytes())?;
    }
    files::tell_notes(&checked, Stderr::new(global));
    Ok(Exit::DONE)
}

/// Prints who is told by files of monexec.
fn alerts(paths: &[PathBuf], checked: &[Checked], global: &Global) -> Result<Exit, Failure> {
    let ([path], [file]) = (paths, checked) else {
        let error = Error::new(Kind::Invalid, "--alerts is about one file");
        return Err(error.hint("`minijob alert apply` takes one, for the whole cluster").into());
    };
    let job = file.result.as_ref().ok().and_then(|jobs| jobs.first()).map_or("", |job| job.key.name.as_str());
    let messages = files::messages_of(path, job)?;
    if messages.file.is_empty() {
        let error = Error::new(Kind::NotFound, format!("{} tells nobody", file.name));
        return Err(error
            .hint("it has no `telegram`, `email` or `http`; `minijob alert add` names a channel")
            .into());
    }
    let mut out = Out::new(global);
    if out.json {
        out.document(&serde_json::json!({"file": messages.file, "notes": messages.notes}))?;
    } else {
        out.bytes(messages.file.as_bytes())?;
    }
    let stderr = Stderr::new(global);
    messages
        .notes
        .iter()
        .for_each(|note| stderr.notice(&format!("{}:{}: {}", file.name, note.line, note.text)));
    Ok(Exit::DONE)
}

/// Returns the tool that is named before the files, if one is, and the files. A file of such a name is `./monexec`.
///
/// # Errors
/// [`Kind::Invalid`] for a word that can only be meant as a tool and is none.
fn told(given: &[PathBuf]) -> Result<(Option<Tool>, &[PathBuf]), Error> {
    let Some((first, files)) = given.split_first() else { return Ok((None, given)) };
    let word = first.to_str().unwrap_or_default();
    if let Ok(tool) = Tool::from_str(word, false) {
        return Ok((Some(tool), files));
    }
    if files.is_empty() || word.contains(['.', '/']) || word == "-" || first.exists() {
        return Ok((None, given));
    }
    let error = Error::new(Kind::Invalid, format!("`{word}` is no format that is converted, and no file"));
    Err(error.hint("`compose` and `monexec` are: `minijob convert compose FILE`, or the files alone"))
}

fn later(tool: &str, when: &str) -> Error {
    let message = format!("files of {tool} are not converted yet: {when}");
    Error::new(Kind::Invalid, message)
        .hint("docs/job-file.md says how a job file looks; `compose` and `monexec` are converted")
}

fn document(checked: &Checked) -> FileDocument<'_> {
    let job_file = validate::as_file(std::slice::from_ref(checked), jobspec::jobfile::brief);
    FileDocument { file: &checked.name, job_file, notes: &checked.notes }
}
