//! The state of a conversion: the project's files, and the errors and notes collected so far.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jobspec::validate::JOB_STORED_BYTES;
use jobspec::yaml::{Diagnostic, Diagnostics, ERRORS_PER_FILE, Inputs, Mark, Source, quote};
use proto::units::show_size;

use super::info::ProjectInfo;
use super::options::Options;
use super::value::{Node, Span};
use crate::Note;
use crate::normalize::clean_path;

pub(super) const LARGE_FILE_HINT: &str = "copy large files to the nodes and list them under `volumes`, as in `/srv/app/data.json:/data.json:ro`, or put them into the image";

#[derive(Clone)]
struct File {
    name: String,
    text: String,
    base: Option<PathBuf>,
}

/// The state of a conversion. File 0 is the main file.
#[derive(Clone)]
pub(super) struct Project<'g> {
    pub given: &'g Inputs<'g>,
    pub options: &'g Options,
    /// What is known about the project so far.
    pub info: ProjectInfo,
    /// A service that is converted regardless of its profiles.
    pub forced_service: Option<&'g str>,
    /// The path on the node of each writable mount, except for system paths.
    pub writable_paths: Vec<PathBuf>,
    /// Whether all files were loaded. If not, an undefined name may be defined in an unreadable file.
    pub is_complete: bool,
    files: Vec<File>,
    errors: BTreeSet<(Span, String, String)>,
    pub syntax_errors: Vec<Diagnostic>,
    notes: BTreeSet<(Span, usize, Note)>,
    /// The object that each secret of the cluster stands for, by the secret's name.
    secrets: BTreeMap<String, String>,
    /// Total size of the files embedded in the job.
    embedded_bytes: usize,
    /// Total size of the loaded files, interpolated strings and extended services.
    loaded_bytes: usize,
}

impl<'g> Project<'g> {
    pub fn new(given: &'g Inputs<'g>, options: &'g Options) -> Self {
        Self {
            given,
            options,
            info: ProjectInfo::default(),
            forced_service: None,
            writable_paths: Vec::new(),
            is_complete: true,
            files: Vec::new(),
            errors: BTreeSet::new(),
            syntax_errors: Vec::new(),
            notes: BTreeSet::new(),
            secrets: BTreeMap::new(),
            embedded_bytes: 0,
            loaded_bytes: 0,
        }
    }

    /// Returns a copy that has other options and also converts `service`.
    pub fn trial<'t>(&'t self, options: &'t Options, service: &'t str) -> Project<'t> {
        let copy: Project<'t> = self.clone();
        Project { options, forced_service: Some(service), ..copy }
    }

    /// Returns whether the file has the meaning that `docker stack deploy` gives it.
    pub const fn is_stack(&self) -> bool {
        self.options.stack.is_some()
    }

    /// Returns the name of the cluster's secret for an object. Records an error if another object gets the same one.
    pub fn secret_name(&mut self, at: Span, kind: &str, name: &str) -> String {
        let (secret, object) = (proto::names::suggest_name(name), format!("the {kind} {}", quote(name)));

        if let Some(other) =
            self.secrets.insert(secret.clone(), object.clone()).filter(|other| *other != object)
        {
            self.error(
                at,
                format!("{object} and {other} would both be the secret `{secret}`"),
                "rename one of them",
            );
        }
        secret
    }

    pub fn first_error(&self) -> Option<String> {
        self.errors.first().map(|(_, message, _)| message.clone())
    }

    /// Counts loaded data. Records an error and returns `None` once the project is too large, because `include`,
    /// `extends` and variables can multiply the size of small files.
    pub fn count_loaded(&mut self, bytes: usize) -> Option<()> {
        const MAX_MIB: usize = 64;
        self.loaded_bytes += bytes;
        if self.loaded_bytes > MAX_MIB << 20 {
            let message =
                format!("with `include`, `extends` and variables, the project exceeds {MAX_MIB} MiB");
            return self.reject(Self::start(), message, "split the project");
        }
        Some(())
    }

    /// Adds a file whose relative paths are resolved against `base`. Returns its index.
    pub fn add_file(&mut self, name: &str, text: &str, base: Option<PathBuf>) -> usize {
        self.files.push(File { name: name.to_owned(), text: text.to_owned(), base });
        self.files.len() - 1
    }

    /// Formats a path for messages, relative to the directory of the main file as the user named it.
    pub fn display_path(&self, path: &Path) -> String {
        let relative = self.given.base.and_then(|base| path.strip_prefix(base).ok());
        let first = self.files.first().and_then(|file| Path::new(&file.name).parent());
        let shown = relative.map_or(path.to_owned(), |it| first.unwrap_or(Path::new("")).join(it));
        shown.display().to_string()
    }

    /// Returns the directory against which a file's relative paths are resolved.
    pub fn base(&self, file: usize) -> Option<&Path> {
        self.files.get(file)?.base.as_deref()
    }

    pub const fn start() -> Span {
        Span { file: 0, mark: Mark::START }
    }

    /// Records an error, which makes the conversion fail.
    pub fn error(&mut self, at: Span, message: impl Into<String>, hint: impl Into<String>) {
        // Bound the memory use: only the first errors are shown anyway.
        if self.errors.len() < 10 * ERRORS_PER_FILE {
            self.errors.insert((at, message.into(), hint.into()));
        }
    }

    /// Records an error and returns `None`.
    pub fn reject<T>(&mut self, at: Span, message: impl Into<String>, hint: impl Into<String>) -> Option<T> {
        self.error(at, message, hint);
        None
    }

    /// Records an error about something missing, unless an unreadable file might define it.
    pub fn missing(&mut self, at: Span, message: impl Into<String>, hint: impl Into<String>) {
        if self.is_complete {
            self.error(at, message, hint);
        }
    }

    /// Records that a key has an invalid value, and returns `None`.
    pub fn expected<T>(&mut self, node: &Node, key: &str, expected: &str, hint: &str) -> Option<T> {
        self.reject(node.at, format!("{} is {}, expected {expected}", quote(key), node.describe()), hint)
    }

    pub fn has_errors(&self) -> bool {
        !self.errors.is_empty() || !self.syntax_errors.is_empty()
    }

    /// Records that the project behaves differently than under Compose.
    pub fn note(&mut self, at: Span, text: impl Into<String>) {
        self.add_note(at, Note::new(at.mark.line, text));
    }

    /// Records a difference that can cost data or availability, or expose a service.
    pub fn risk(&mut self, at: Span, text: impl Into<String>) {
        self.add_note(at, Note { is_risk: true, ..Note::new(at.mark.line, text) });
    }

    /// Records information that is not a difference, such as a warning that Compose prints too.
    pub fn inform(&mut self, at: Span, text: impl Into<String>) {
        self.add_note(at, Note { differs: false, ..Note::new(at.mark.line, text) });
    }

    /// Like [`Self::inform`], but applies only to clusters.
    pub fn cluster_note(&mut self, at: Span, text: impl Into<String>) {
        self.add_note(at, Note { differs: false, in_cluster_only: true, ..Note::new(at.mark.line, text) });
    }

    /// Records an action that is required before the job runs as the project did. `summary` is a short form
    /// of `text`.
    pub fn needs(&mut self, at: Span, summary: impl Into<String>, text: impl Into<String>) {
        let needs = Some(summary.into());
        self.add_note(at, Note { differs: false, needs, ..Note::new(at.mark.line, text) });
    }

    /// Records a Docker extension that the node must have.
    pub fn needs_installed(&mut self, at: Span, name: &str) {
        self.needs(at, name, format!("{name} must be installed on the node"));
    }

    /// Records a line that the agent's configuration must have. `minijob dev` and `minijob supervise` grant
    /// all permissions.
    pub fn needs_permission(&mut self, line: &str) {
        let text = format!("the node's agent.yml needs this line: {line}");
        let key = line.split(':').next().unwrap_or(line);
        let (note, needs) = (Note::new(Mark::START.line, text), Some(format!("`{key}`")));
        self.add_note(Self::start(), Note { differs: false, needs, in_cluster_only: true, ..note });
    }

    fn add_note(&mut self, at: Span, note: Note) {
        let file = (at.file > 0).then(|| self.files.get(at.file).map(|file| file.name.clone())).flatten();
        // Notes at the same position keep their order, because one may depend on another.
        let is_new = self.notes.iter().all(|(other, _, existing)| *other != at || existing.text != note.text);
        let limit = if note.is_risk { 20 * ERRORS_PER_FILE } else { 10 * ERRORS_PER_FILE };
        if is_new && self.notes.len() < limit {
            self.notes.insert((at, self.notes.len(), Note { file, ..note }));
        }
    }

    /// Resolves a path from a file to a normalized absolute path. `~` is the home directory of the current
    /// user.
    pub fn path(&mut self, at: Span, key: &str, text: &str) -> Option<PathBuf> {
        let home = self.options.environment.get("HOME").filter(|_| text == "~" || text.starts_with("~/"));
        let text = home.map_or_else(|| text.to_owned(), |home| format!("{home}{}", &text[1..]));
        if self.base(at.file).is_none() && !text.starts_with('/') {
            let hint = "relative paths cannot be resolved when the file is read from standard input: use an absolute path";
            return self.reject(at, format!("`{key}` has {}, a relative path", quote(&text)), hint);
        }
        Some(clean_path(&self.base(at.file).unwrap_or(Path::new("/")).join(&text)))
    }

    /// Translates a path from the project's directory on this host to its directory on the node.
    pub fn path_on_node(&self, path: &Path) -> PathBuf {
        let (Some(base), Some(dir)) = (self.given.base, &self.options.project_directory) else {
            return path.to_owned();
        };
        let dirs = dir.ancestors().chain(std::iter::repeat(Path::new("/")));
        let moved =
            base.ancestors().zip(dirs).find_map(|(base, dir)| Some(dir.join(path.strip_prefix(base).ok()?)));
        moved.map_or_else(|| path.to_owned(), |moved| moved.components().collect())
    }

    /// Reads a referenced file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Returns a message if the file is unreadable or larger than `max` bytes.
    pub fn read(&self, path: &Path, max: usize) -> Result<Option<Vec<u8>>, String> {
        let Some(files) = self.given.files else {
            return Err("referenced files cannot be read in this context".to_owned());
        };
        match files.read(path, max)? {
            Some(bytes) if bytes.len() > max => {
                Err(format!("the file is larger than {}", show_size(max as u64)))
            }
            read => Ok(read),
        }
    }

    /// Like [`Self::read`], for a file that must be UTF-8.
    pub fn read_text(&self, path: &Path, max: usize) -> Result<Option<String>, String> {
        self.read(path, max)?.map(String::from_utf8).transpose().map_err(|_| "not valid UTF-8".to_owned())
    }

    /// Counts a file's size toward the job's limit for embedded files. Returns whether the total is within
    /// the limit, and records an error when it is first exceeded.
    pub fn count_embedded(&mut self, at: Span, bytes: usize) -> bool {
        let before = self.embedded_bytes;
        self.embedded_bytes = before.saturating_add(bytes);
        if self.embedded_bytes > JOB_STORED_BYTES && before <= JOB_STORED_BYTES {
            let max = show_size(JOB_STORED_BYTES as u64);
            self.error(at, format!("the files embedded in the job exceed {max} in total"), LARGE_FILE_HINT);
        }
        self.embedded_bytes <= JOB_STORED_BYTES
    }

    /// Returns the errors in file order, or `None` if there are none, and all notes.
    pub fn finish(self) -> (Option<Diagnostics>, Vec<Note>) {
        let sources: Vec<Source<'_>> =
            self.files.iter().map(|file| Source::new(&file.name, &file.text)).collect();
        let found = self.errors.iter().filter_map(|(at, message, hint)| {
            Some(sources.get(at.file)?.diagnostic(at.mark, message.clone(), hint.clone()))
        });
        let mut errors: Vec<Diagnostic> = self.syntax_errors.iter().cloned().chain(found).collect();
        errors.truncate(ERRORS_PER_FILE);
        let notes = self.notes.into_iter().map(|(.., note)| note).collect();
        ((!errors.is_empty()).then_some(Diagnostics(errors)), notes)
    }
}
