//! Loads the job files named on the command line. All files are read and validated before any of them is
//! used.

mod compose;
mod disk;
mod loaded;
mod notifications;
mod options;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use import::Note;
use jobspec::yaml::{Diagnostic, Inputs};
use proto::error::{Error, Kind};
use proto::model::{DEFAULT_NAMESPACE, Job};

use crate::output::shell_quote;
pub use compose::ComposeArgs;
use disk::{Disk, io_message};
pub use loaded::{Loaded, print_notes};
pub use notifications::load_notifications;
pub use options::{Format, ReadOptions};
pub use variables::Variables;

/// The name of standard input in messages.
const STDIN: &str = "<stdin>";

/// The result of reading and validating one file.
#[derive(Clone, Debug)]
pub struct CheckedFile {
    /// The path as given on the command line.
    pub name: String,
    /// The file's jobs or its errors.
    pub result: Result<Vec<Job>, FileError>,
    pub format: import::Format,
    /// Notes on settings from another tool's format that have no equivalent in a job.
    pub notes: Vec<Note>,
    /// Project information, if this is a Compose file.
    pub project: Option<import::compose::ProjectInfo>,
    /// The variables that the file's jobs declare.
    variables: BTreeSet<String>,
}

impl CheckedFile {
    fn failed(name: String, error: FileError) -> Self {
        let (format, notes) = (import::Format::Job, Vec::new());
        Self { name, result: Err(error), format, notes, project: None, variables: BTreeSet::new() }
    }
}

/// The reason that a file was rejected.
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
/// `namespace`, and jobs from a directory record it as their `origin`. A variable that no file declares is
/// reported as an additional failed entry.
#[must_use]
pub fn check(paths: &[PathBuf], options: &ReadOptions, namespace: Option<&str>) -> Vec<CheckedFile> {
    let mut checked = check_separately(paths, options, options.format, namespace);
    reject_duplicates(&mut checked);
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
        Err(reason) => return vec![CheckedFile::failed("-f".to_owned(), FileError::Unreadable(reason))],
    };
    let compose = options.compose.to_options(overrides, options.node.is_some());
    let import_options = import::Options { format: format.map(Into::into), compose };
    let context =
        ReadContext { values: &values.by_name, import_options: &import_options, options, namespace };
    for path in paths {
        match expand(path, options.format) {
            Ok((files, origin)) => {
                let read = |file: PathBuf| check_one(&file, context, origin.as_deref());
                checked.extend(files.into_iter().map(read));
            }
            Err(reason) => {
                checked.push(CheckedFile::failed(display_name(path), FileError::Unreadable(reason)))
            }
        }
    }
    // An unreadable file might declare any variable, so do not report undeclared ones in that case.
    if !checked.iter().any(|file| matches!(file.result, Err(FileError::Unreadable(_)))) {
        let declared = checked.iter().flat_map(|file| &file.variables).cloned().collect();
        checked.extend(values.undeclared(&declared));
    }
    checked
}

/// Returns the jobs of all files.
///
/// # Errors
/// [`Kind::Invalid`] with every error of every file, or if the files define no jobs.
pub fn load(paths: &[PathBuf], options: &ReadOptions, namespace: Option<&str>) -> Result<Loaded, Error> {
    let checked = check(paths, options, namespace);
    if let Some(error) = combined_error(&checked) {
        return Err(error);
    }
    let loaded = Loaded::from_checked(checked);
    if loaded.jobs.is_empty() && !loaded.is_empty() {
        let error = Error::new(Kind::Invalid, "nothing to run: none of these files has `services`");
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
    if !first.exists()
        && let Some(candidate) = ["yml", "yaml"]
            .map(|end| PathBuf::from(format!("{}.{end}", first.display())))
            .iter()
            .find(|file| file.is_file())
    {
        return error.hint(format!("did you mean `{}`?", candidate.display()));
    }
    let is_missing = !first.exists() && first.extension().is_none() && first != Path::new("-");
    let is_program = || {
        first
            .metadata()
            .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
    };
    let is_yaml = || first.extension().is_some_and(|end| end == "yml" || end == "yaml");
    if is_missing || (is_program() && !is_yaml()) {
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
    let count = |number: usize, noun: &str| crate::output::count(number, noun);
    let message = match files.len() {
        0 => return None,
        1 => count(details.len(), "error"),
        several => format!("{} in {}", count(details.len(), "error"), count(several, "file")),
    };
    Some(Error::new(Kind::Invalid, message).details(details))
}

/// Expands a path to a list of files. For a directory, also returns the `origin` to record in its jobs.
fn expand(path: &Path, format: Option<Format>) -> Result<(Vec<PathBuf>, Option<String>), String> {
    if path == Path::new("-") || !path.is_dir() {
        return Ok((vec![path.to_owned()], None));
    }
    if let Some(project) = compose::find_project_file(path).filter(|_| format == Some(Format::Compose)) {
        // Other YAML files in a Compose project are configuration for its containers.
        return Ok((vec![project], None));
    }
    let unreadable = |cause: io::Error| format!("cannot read this directory: {}", io_message(&cause));
    let mut files = Vec::new();
    for entry in fs::read_dir(path).map_err(unreadable)? {
        let file = entry.map_err(unreadable)?.path();
        let yaml = file.extension().is_some_and(|ending| ending == "yml" || ending == "yaml");
        let hidden = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if yaml && !hidden && file.is_file() && !compose::is_override_file(&file) {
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
    let dir = path.canonicalize().map_err(unreadable)?;
    let host =
        nix::unistd::gethostname().map_err(|cause| format!("cannot determine the host name: {cause}"))?;
    Ok((files, Some(format!("{}:{}", host.display(), dir.display()))))
}

/// The parameters shared by all files of one command.
#[derive(Clone, Copy)]
struct ReadContext<'a> {
    values: &'a BTreeMap<String, String>,
    import_options: &'a import::Options,
    options: &'a ReadOptions,
    namespace: Option<&'a str>,
}

fn check_one(path: &Path, context: ReadContext<'_>, origin: Option<&str>) -> CheckedFile {
    let name = display_name(path);
    let text = match disk::read_text(path) {
        Ok(text) => text,
        Err(reason) => return CheckedFile::failed(name, FileError::Unreadable(reason)),
    };
    let base = base_dir(path);
    let given = Inputs { base: base.as_deref(), variables: context.values, files: Some(&Disk) };
    let import::Imported { format, jobs, notes, project, variables } =
        import::read(&name, &text, &given, context.import_options);
    let result = jobs.map_err(|errors| FileError::Diagnostics(errors.0));
    let finish_job = |mut job: Job| {
        job.origin = origin.map(str::to_owned);
        context.options.pin(&mut job);
        with_namespace(job, context.namespace)
    };
    let result = result.map(|jobs| jobs.into_iter().map(finish_job).collect());
    CheckedFile { name, result, format, notes, project, variables }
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

fn display_name(path: &Path) -> String {
    if path == Path::new("-") { STDIN.to_owned() } else { path.display().to_string() }
}

#[cfg(test)]
mod tests {
    use jobspec::yaml::JOB_FILE_BYTES;

    use super::*;

    const GOOD: &str = "name: web\ncommand: /bin/true\n";

    fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            fs::write(directory.path().join(name), text).expect("written");
        }
        directory
    }

    #[test]
    fn directory_expands_to_sorted_yaml_files() {
        let other = GOOD.replace("web", "api");
        let directory = directory(&[("b.yml", GOOD), ("a.yaml", &other), ("readme.txt", "no")]);
        let jobs = load(&[directory.path().to_owned()], &ReadOptions::default(), None).expect("valid").jobs;
        let names: Vec<&str> = jobs.iter().map(|job| job.key.name.as_str()).collect();
        assert_eq!(names, ["api", "web"]);
    }

    #[test]
    fn errors_of_all_files_are_reported() {
        let directory = directory(&[("a.yml", "name: web\ncomand: /bin/true\n"), ("b.yml", GOOD)]);
        let paths = ["a.yml", "missing.yml", "b.yml"].map(|name| directory.path().join(name));
        let error = load(&paths, &ReadOptions::default(), None).expect_err("two files are invalid");
        assert_eq!(error.kind, Kind::Invalid);
        assert!(error.details.iter().any(|text| text.contains("a.yml:2:1")), "{error:?}");
        assert!(
            error
                .details
                .iter()
                .any(|text| text.ends_with("missing.yml: cannot read it: No such file or directory")),
            "{error:?}"
        );
    }

    #[test]
    fn one_job_in_two_files_is_refused() {
        let directory = directory(&[("a.yml", GOOD), ("b.yml", GOOD)]);
        let error = load(&[directory.path().to_owned()], &ReadOptions::default(), None).expect_err("twice");
        assert!(error.details[0].contains("the job `web` is also in"), "{error:?}");
    }

    #[test]
    fn namespace_applies_only_to_jobs_without_one() {
        let own = format!("{}namespace: prod\n", GOOD.replace("web", "api"));
        let directory = directory(&[("a.yml", GOOD), ("b.yml", &own)]);
        let jobs =
            load(&[directory.path().to_owned()], &ReadOptions::default(), Some("dmz")).expect("valid").jobs;
        let keys: Vec<String> = jobs.iter().map(|job| job.key.to_string()).collect();
        assert_eq!(keys, ["dmz/web", "prod/api"]);
    }

    #[test]
    fn oversized_or_binary_file_is_rejected() {
        let large = "#".repeat(JOB_FILE_BYTES + 1);
        let directory = directory(&[("large.yml", &large)]);
        let path = directory.path().join("large.yml");
        let error = load(std::slice::from_ref(&path), &ReadOptions::default(), None).expect_err("too large");
        assert!(error.details[0].contains("exceeds the size limit for job files (1MiB)"), "{error:?}");
        fs::write(&path, b"name: \xff").expect("written");
        let error = load(&[path], &ReadOptions::default(), None).expect_err("no text");
        assert!(error.details[0].contains("byte 7 is not UTF-8"), "{error:?}");
    }

    const WITH_VARIABLE: &str = "name: web\nvariables: {tag: {required: true}}\ncommand: /bin/${var.tag}\n";

    fn with_variables(var: &[(&str, &str)], var_file: &[PathBuf]) -> ReadOptions {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let variables = Variables { var: var.iter().map(owned).collect(), var_file: var_file.to_vec() };
        ReadOptions { variables, ..ReadOptions::default() }
    }

    #[test]
    fn only_jobs_from_a_directory_have_an_origin() {
        let directory = directory(&[("a.yml", GOOD), (".hidden.yml", "name: [\n")]);
        let none = ReadOptions::default();
        let jobs = load(&[directory.path().join("sub/..")], &none, None);
        assert!(jobs.is_err(), "there is no such directory");
        let jobs = load(&[directory.path().to_owned()], &none, None).expect("valid").jobs;
        let origin = jobs[0].origin.as_deref().expect("has one");
        let dir = directory.path().canonicalize().expect("is there");
        assert!(origin.ends_with(&format!(":{}", dir.display())) && !origin.starts_with(':'), "{origin}");
        let jobs = load(&[directory.path().join("a.yml")], &none, None).expect("valid").jobs;
        assert_eq!(jobs[0].origin, None);
    }

    #[test]
    fn var_flags_and_later_var_files_take_precedence() {
        let directory =
            directory(&[("a.yml", WITH_VARIABLE), ("one.vars", "tag: one\n"), ("two.vars", "tag: two\n")]);
        let path = |name: &str| directory.path().join(name);
        let command = |variables: &ReadOptions| {
            let jobs = load(&[path("a.yml")], variables, None).expect("valid").jobs;
            jobs[0].groups["web"].tasks["web"].command().map(str::to_owned)
        };
        let files = [path("one.vars"), path("two.vars")];
        assert_eq!(command(&with_variables(&[], &files)).as_deref(), Some("/bin/two"));
        assert_eq!(
            command(&with_variables(&[("tag", "a"), ("tag", "b")], &files)).as_deref(),
            Some("/bin/b")
        );
    }

    #[test]
    fn undeclared_variable_is_rejected_with_its_position() {
        let other = GOOD.replace("web", "api");
        let directory =
            directory(&[("a.yml", WITH_VARIABLE), ("b.yml", &other), ("x.vars", "tag: x\nreplica: 3\n")]);
        let path = |name: &str| directory.path().join(name);
        let load_error = |variables: &ReadOptions| {
            load(&[path("a.yml"), path("b.yml")], variables, None).expect_err("refused")
        };
        let error = load_error(&with_variables(&[("tga", "x"), ("tag", "x")], &[]));
        assert_eq!(error.details, ["--var tga: no job declares the variable `tga`; did you mean `tag`?"]);
        let error = load_error(&with_variables(&[], &[path("x.vars")]));
        assert!(error.details[0].contains("x.vars:2:1: no job declares the variable `replica`"), "{error:?}");
        let error = load_error(&with_variables(&[], &[]));
        assert!(error.details[0].contains("a.yml:2:13: the required variable `tag` is not set"), "{error:?}");
        let error = load_error(&with_variables(&[("tag", "x")], &[path("none.vars")]));
        assert!(
            error.details[0].ends_with("none.vars: cannot read it: No such file or directory"),
            "{error:?}"
        );
    }

    #[test]
    fn referenced_files_are_relative_to_the_job_file() {
        let text = format!("{GOOD}files: [{{to: local/x, from: x.conf}}]\nenv_files: [x.env]\n");
        let directory = directory(&[("a.yml", &text), ("x.conf", "hello"), ("x.env", "A=1\nB\n")]);
        let path = directory.path().join("a.yml");
        let error = load(std::slice::from_ref(&path), &ReadOptions::default(), None).expect_err("a bad line");
        assert!(error.details[0].contains("a.yml:4:13: `x.env`, line 2: missing `=`"), "{error:?}");
        fs::write(directory.path().join("x.env"), "A=1\n").expect("written");
        let jobs = load(&[path], &ReadOptions::default(), None).expect("valid").jobs;
        let task = &jobs[0].groups["web"].tasks["web"];
        assert_eq!((&task.files[0].content[..], task.env["A"].as_str()), (&b"hello"[..], "1"));
    }

    const SHOP: &str = "services:\n  - command: ./api\n    envFiles: [a.env, b.env]\n  - {command: ./worker, restart: 1}\nconsul: {}\n\
                        critical: [worker]\n";

    #[test]
    fn monexec_file_is_converted_with_positioned_notes() {
        let directory = directory(&[("shop.yaml", SHOP), ("web.yml", GOOD), ("a.env", "A=1\n")]);
        let checked = check(&[directory.path().to_owned()], &ReadOptions::default(), Some("dmz"));
        let formats: Vec<import::Format> = checked.iter().map(|file| file.format).collect();
        assert_eq!(formats, [import::Format::Monexec, import::Format::Job]);
        let loaded = Loaded::from_checked(checked);
        let dir = directory.path().canonicalize().expect("is there");
        let job = &loaded.jobs[0];
        assert_eq!((job.key.to_string().as_str(), job.origin.is_some()), ("dmz/shop", true));
        let task = &job.groups["api"].tasks["api"];
        assert_eq!((task.env["A"].as_str(), task.command()), ("1", dir.join("api").to_str()));
        let notes = |in_cluster| {
            let name = format!("{}/", directory.path().display());
            loaded.note_lines(in_cluster).map(|text| text.replace(&name, "")).collect::<Vec<_>>()
        };
        assert_eq!(
            notes(false),
            [
                "shop.yaml: read as a monexec file",
                "shop.yaml:3: file `b.env` does not exist and is ignored",
                "shop.yaml:5: `consul` is ignored: register services with `services` in a job file and `registries` in agent.yml",
            ]
        );
        assert!(
            notes(true)[3].starts_with("shop.yaml:6: when `worker` exhausts its restart attempts"),
            "{:?}",
            notes(true)
        );
        assert!(loaded.is_any(import::Format::Monexec) && !loaded.is_all(import::Format::Monexec));
    }

    #[test]
    fn format_flag_overrides_detection() {
        let directory = directory(&[("a.yml", GOOD), ("b.yml", SHOP)]);
        let errors = |name: &str, format| {
            let options = ReadOptions { format: Some(format), ..ReadOptions::default() };
            load(&[directory.path().join(name)], &options, None).expect_err("of the other format").details
        };
        let of_job = errors("a.yml", Format::Monexec);
        assert!(of_job[0].contains("a.yml:1:1: the file has no `services`"), "{of_job:?}");
        let of_monexec = errors("b.yml", Format::Job);
        assert!(
            of_monexec.iter().any(|error| error.contains("b.yml:2:5: `command` belongs to a task")),
            "{of_monexec:?}"
        );
    }

    #[test]
    fn files_without_jobs_are_rejected() {
        let directory = directory(&[("a.yml", "telegram: {token: x}\n")]);
        let error = load(&[directory.path().to_owned()], &ReadOptions::default(), None).expect_err("nothing");
        assert_eq!(error.kind, Kind::Invalid);
        assert!(error.message.contains("nothing to run"), "{error:?}");
        assert!(load(&[], &ReadOptions::default(), None).expect("none were named").jobs.is_empty());
    }
}
