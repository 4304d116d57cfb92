//! Loads the job files named on the command line. All files are read and validated before any of them is
//! used.

mod applicable;
mod compose;
mod disk;
mod loaded;
mod notes;
mod options;
mod origin;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use import::Note;
use import::monexec::Notifications;
use jobspec::yaml::{Diagnostic, Diagnostics, Inputs};
use proto::error::{Error, io_message};
use proto::model::{DEFAULT_NAMESPACE, Job, Origin};

use crate::output::{count, shell_quote};
pub use compose::ComposeArgs;
use disk::Disk;
pub use loaded::{Loaded, print_notes};
pub use notes::format_note;
pub use options::{Format, ReadOptions};
pub use origin::{SET_FILE, job_set};
pub use variables::Variables;

/// The name of standard input in messages.
const STDIN: &str = "<stdin>";

/// The result of reading and validating one file.
#[derive(Clone, Debug)]
pub struct CheckedFile {
    /// The path as given on the command line.
    pub name: String,
    pub result: Result<Vec<Job>, FileError>,
    pub format: import::Format,
    /// Notes on settings from another tool's format that have no equivalent in a job.
    pub notes: Vec<Note>,
    /// Project information, if this is a Compose file.
    pub project: Option<import::compose::ProjectInfo>,
    /// The `consul` section, if this is a monexec file that has one.
    consul: Option<import::monexec::ConsulSection>,
    /// The result with `--embed-files`, for a Compose project whose node the command has yet to choose.
    pub embedded: Option<Box<CheckedFile>>,
    /// The result for a cluster without an ingress node, for a stack with TCP routes that the command submits.
    pub without_ingress: Option<Box<CheckedFile>>,
    /// The notification sections of a monexec file. Their errors matter only to the commands that use them.
    pub notifications: Option<Result<Notifications, Diagnostics>>,
    /// The variables that the file's jobs declare.
    variables: BTreeSet<String>,
}

impl CheckedFile {
    #[must_use]
    pub fn is_stack(&self) -> bool {
        self.project.as_ref().is_some_and(|project| project.is_stack)
    }

    fn unreadable(name: impl Into<String>, reason: String) -> Self {
        Self::failed(name.into(), FileError::Unreadable(reason))
    }

    fn failed(name: String, error: FileError) -> Self {
        Self {
            name,
            result: Err(error),
            format: import::Format::Job,
            notes: Vec::new(),
            project: None,
            consul: None,
            embedded: None,
            without_ingress: None,
            notifications: None,
            variables: BTreeSet::new(),
        }
    }
}

#[derive(Clone, Debug)]
pub enum FileError {
    /// An error without a position, such as an unreadable file.
    Unreadable(String),
    /// Errors at specific positions in the file.
    Diagnostics(Vec<Diagnostic>),
}

impl FileError {
    /// Returns one message per error, each prefixed with the file name.
    #[must_use]
    pub fn messages(&self, name: &str) -> Vec<String> {
        match self {
            Self::Unreadable(reason) => vec![format!("{name}: {reason}")],
            Self::Diagnostics(errors) => errors.iter().map(ToString::to_string).collect(),
        }
    }
}

/// Reads and validates files without contacting a server. `-` means standard input. A directory means its
/// non-hidden `*.yml` and `*.yaml` files, sorted by name.
///
/// The format of each file is detected unless `--format` is given. Jobs in the default namespace are moved to
/// `namespace`, and each job records its file as its `origin`. A variable that no file declares is
/// reported as an additional failed entry, or as a note if it comes from a variable file.
#[must_use]
pub fn check(paths: &[PathBuf], options: &ReadOptions, namespace: Option<&str>) -> Vec<CheckedFile> {
    let mut checked = check_separately(paths, options, options.format, namespace);
    reject_duplicates(&mut checked);
    share_consul_entries(&mut checked);
    checked
}

/// Like [`check`], but allows several files to define the same job. `format` overrides format detection.
#[must_use]
pub fn check_separately(
    paths: &[PathBuf],
    options: &ReadOptions,
    format: Option<Format>,
    namespace: Option<&str>,
) -> Vec<CheckedFile> {
    let mut checked = Vec::new();
    let values = variables::Values::read(&options.variables, &mut checked);
    let (paths, overrides) = match options.compose.split_overrides(paths) {
        Ok(split) => split,
        Err(reason) => return vec![CheckedFile::unreadable("-f", reason)],
    };
    let compose = match options.compose.to_options(overrides, options.node.is_some()) {
        Ok(compose) => compose,
        Err((name, reason)) => return vec![CheckedFile::unreadable(name, reason)],
    };
    let import_options = import::Options { format: format.map(Into::into), compose };
    let context =
        ReadContext { values: &values.by_name, import_options: &import_options, options, namespace };
    for path in paths {
        match expand(path, options.format) {
            Ok(files) => checked.extend(files.iter().map(|file| check_one(file, context))),
            Err(reason) => checked.push(CheckedFile::unreadable(display_name(path), reason)),
        }
    }
    checked.extend(applicable::refusal(&checked, options, overrides.len(), namespace));
    // An unreadable file might declare any variable, so do not report undeclared ones in that case.
    if !checked.iter().any(|file| matches!(file.result, Err(FileError::Unreadable(_)))) {
        values.report_undeclared(&mut checked);
    }
    checked
}

/// Returns the jobs of all files.
///
/// # Errors
/// `Kind::Invalid` with every error of every file, or if the files define no jobs.
pub fn load(paths: &[PathBuf], options: &ReadOptions, namespace: Option<&str>) -> Result<Loaded, Error> {
    collect(check(paths, options, namespace))
}

/// Like [`load`], for files that were already read.
pub fn collect(checked: Vec<CheckedFile>) -> Result<Loaded, Error> {
    if let Some(error) = combined_error(&checked) {
        return Err(error);
    }
    let loaded = Loaded::from_checked(checked);
    if loaded.jobs.is_empty() && !loaded.is_empty() {
        let error = Error::invalid("nothing to run: none of these files has `services`");
        return Err(error.hint("also pass the file that defines the services"));
    }
    Ok(loaded)
}

/// Adds a hint, typically that the valid files were not applied either, unless the error already has one.
#[must_use]
pub fn with_default_hint(error: Error, hint: &str) -> Error {
    if error.hint.is_empty() { error.hint(hint) } else { error }
}

/// Adds a hint if the first path lacks its YAML extension, or if it looks like a command that should follow
/// `--`.
#[must_use]
pub fn with_command_hint(error: Error, paths: &[PathBuf], verb: &str) -> Error {
    let words: Option<Vec<&str>> = paths.iter().map(|path| path.to_str()).collect();
    let Some((first, words)) = paths.first().zip(words).filter(|_| error.hint.is_empty()) else {
        return error;
    };
    let candidates = ["yml", "yaml"].map(|end| PathBuf::from(format!("{}.{end}", first.display())));
    if let Some(candidate) = candidates.iter().find(|file| !first.exists() && file.is_file()) {
        return error.hint(format!("did you mean `{}`?", candidate.display()));
    }
    let is_missing = !first.exists() && first.extension().is_none() && first != Path::new("-");
    let is_program = first.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
    if is_missing || (is_program && !is_yaml(first)) {
        return error.hint(format!("a command goes after `--`: `minijob {verb} -- {}`", shell_quote(&words)));
    }
    error
}

/// Combines the errors of all files into one. Returns `None` if all files are valid.
#[must_use]
pub fn combined_error(checked: &[CheckedFile]) -> Option<Error> {
    let error_messages =
        |file: &CheckedFile| file.result.as_ref().err().map(|wrong| wrong.messages(&file.name));
    let files: Vec<Vec<String>> = checked.iter().filter_map(error_messages).collect();
    let details: Vec<String> = files.iter().flatten().cloned().collect();
    let message = match files.len() {
        0 => return None,
        1 => count(details.len(), "error"),
        several => format!("{} in {}", count(details.len(), "error"), count(several, "file")),
    };
    Some(Error::invalid(message).details(details))
}

fn expand(path: &Path, format: Option<Format>) -> Result<Vec<PathBuf>, String> {
    if path == Path::new("-") || !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    if let Some(project) = compose::find_project_file(path).filter(|_| format == Some(Format::Compose)) {
        // Other YAML files in a Compose project are configuration for its containers.
        return Ok(vec![project]);
    }
    let unreadable = |cause: io::Error| format!("cannot read this directory: {}", io_message(&cause));
    let mut files = Vec::new();
    for entry in fs::read_dir(path).map_err(unreadable)? {
        let file = entry.map_err(unreadable)?.path();
        // A broken link must be an error, or `--prune` would take its jobs for removed.
        let is_file = file.is_file() || !file.exists();
        if is_yaml(&file) && !is_hidden(&file) && is_file && !compose::is_override_file(&file) {
            files.push(file);
        }
    }
    if compose::find_project_file(path).is_some() {
        // In a Compose project, skip unrecognized YAML files, which may be configuration for its containers.
        let is_known =
            |file: &PathBuf| disk::read_text(file).map_or(true, |text| import::looks_like(&text).is_some());
        files.retain(is_known);
    }
    files.sort();
    if files.is_empty() {
        return Err("no *.yml or *.yaml in this directory".to_owned());
    }
    Ok(files)
}

/// The parameters shared by all files of one command.
#[derive(Clone, Copy)]
struct ReadContext<'a> {
    values: &'a BTreeMap<String, String>,
    import_options: &'a import::Options,
    options: &'a ReadOptions,
    namespace: Option<&'a str>,
}

fn check_one(path: &Path, context: ReadContext<'_>) -> CheckedFile {
    let name = display_name(path);
    let (text, origin) = match disk::read_text(path).and_then(|text| Ok((text, origin::of_file(path)?))) {
        Ok(read) => read,
        Err(reason) => return CheckedFile::unreadable(name, reason),
    };
    let base = base_dir(path);
    let given = Inputs {
        base: base.as_deref(),
        variables: context.values,
        files: Some(&Disk),
        namespace: context.namespace,
    };
    let read = |options: &import::Options| {
        let import::Imported { format, jobs, notes, project, consul, variables } =
            import::read(&name, &text, &given, options);
        let result = jobs.map_err(|errors| FileError::Diagnostics(errors.0));
        let is_converted = format != import::Format::Job;
        let has_derived_name = project.as_ref().map_or(is_converted, |project| project.has_derived_name);
        let origin = Some(Box::new(Origin { is_converted, has_derived_name, ..origin.clone() }));
        let finish_job = |mut job: Job| {
            context.options.pin(&mut job);
            with_namespace(Job { origin: origin.clone(), ..job }, context.namespace)
        };
        let result = result.map(|jobs| jobs.into_iter().map(finish_job).collect());
        let notifications =
            (format == import::Format::Monexec).then(|| Notifications::read(&name, &text, &given));
        CheckedFile {
            name: name.clone(),
            notifications,
            result,
            format,
            notes,
            project,
            consul,
            embedded: None,
            without_ingress: None,
            variables,
        }
    };
    let mut file = read(context.import_options);
    if file.project.is_some() && context.options.compose.has_node && context.options.compose.stack.is_none() {
        let mut options = context.import_options.clone();
        options.compose.embed_files = true;
        file.embedded = Some(Box::new(read(&options)));
    }

    let has_tcp_routes = file.result.iter().flatten().flat_map(Job::routes).any(|route| route.tcp.is_some());
    if file.is_stack() && has_tcp_routes && context.options.compose.has_node {
        let mut options = context.import_options.clone();
        options.compose.lacks_ingress = true;
        file.without_ingress = Some(Box::new(read(&options)));
    }
    file
}

/// Returns the directory against which relative paths in a file are resolved. Standard input has none.
fn base_dir(path: &Path) -> Option<PathBuf> {
    if path == Path::new("-") {
        return None;
    }
    Some(path.canonicalize().ok()?.parent()?.to_owned())
}

/// Moves a job from the default namespace to `namespace`. A namespace in the file takes precedence, so that
/// an environment variable cannot move the job by accident.
fn with_namespace(mut job: Job, namespace: Option<&str>) -> Job {
    if let Some(namespace) = namespace.filter(|_| job.key.namespace == DEFAULT_NAMESPACE) {
        namespace.clone_into(&mut job.key.namespace);
    }
    job
}

/// Rejects a job that is defined in two files, because the definitions would overwrite each other.
fn reject_duplicates(checked: &mut [CheckedFile]) {
    let mut owners: BTreeMap<proto::ids::JobKey, String> = BTreeMap::new();
    for file in checked {
        let Ok(jobs) = &file.result else { continue };
        let duplicate = jobs.iter().find_map(|job| Some((job, owners.get(&job.key)?)));
        if let Some((job, owner)) = duplicate {
            let reason = format!("the job `{}` is also in {owner}", job.key);
            file.result = Err(FileError::Unreadable(reason));
        } else {
            owners.extend(jobs.iter().map(|job| (job.key.clone(), file.name.clone())));
        }
    }
}

/// Rejects the monexec files whose notification sections `supervise` would reject.
pub fn reject_invalid_notifications(checked: &mut [CheckedFile]) {
    let sections = checked.iter().filter_map(|file| file.notifications.as_ref());
    let errors = match sections.map(Result::as_ref).collect::<Result<Vec<_>, _>>() {
        Ok(sections) => Notifications::for_supervisor(&sections, template_env).err(),
        Err(errors) => Some(errors.clone()),
    };
    for file in checked.iter_mut().filter(|file| file.result.is_ok()) {
        let own: Vec<_> =
            errors.iter().flat_map(|all| &all.0).filter(|it| it.file == file.name).cloned().collect();
        if !own.is_empty() {
            file.result = Err(FileError::Diagnostics(own));
        }
    }
}

/// Returns the value for `env "NAME"` in a notification template.
#[must_use]
pub fn template_env(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

/// Applies the `consul` entries of each monexec file to the services of the others, because monexec merges its
/// files.
fn share_consul_entries(checked: &mut [CheckedFile]) {
    for owner in 0..checked.len() {
        for entry in checked[owner].consul.clone().into_iter().flat_map(|consul| consul.unmatched) {
            let others = checked.iter_mut().enumerate();
            let others = others.filter(|(at, file)| *at != owner && file.format == import::Format::Monexec);
            let jobs = others.flat_map(|(_, file)| file.result.iter_mut().flatten());
            if jobs.map(|job| usize::from(entry.add_to_job(job))).sum::<usize>() > 0 {
                checked[owner].notes.retain(|note| *note != entry.unmatched_note());
            }
        }
    }
}

pub fn is_yaml(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "yml" || end == "yaml")
}

pub fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

fn display_name(path: &Path) -> String {
    if path == Path::new("-") { STDIN.to_owned() } else { path.display().to_string() }
}

#[cfg(test)]
mod tests;
