//! The files of a project while they are read: what is found in them, and what lies beside them.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use jobspec::validate::JOB_STORED_BYTES;
use jobspec::yaml::{Diagnostic, Diagnostics, ERRORS_PER_FILE, Given, Mark, Source, quote};
use proto::units::show_size;

use super::value::{Node, Span};
use super::{Asked, Build, Note};

/// A file that was read.
struct File {
    name: String,
    text: String,
    base: Option<PathBuf>,
}

/// What is found while files are read; the first file is the one that was named.
pub(super) struct Project<'g> {
    pub given: &'g Given<'g>,
    pub asked: &'g Asked,
    /// Variables that were looked up.
    pub variables: BTreeSet<String>,
    /// The project's name, once it is known.
    pub name: String,
    /// What it builds.
    pub builds: Vec<Build>,
    /// Whether all files could be read: else what seems to be missing may stand in one that could not.
    pub is_whole: bool,
    files: Vec<File>,
    faults: BTreeSet<(Span, String, String)>,
    /// Diagnostics of syntax.
    broken: Vec<Diagnostic>,
    notes: BTreeSet<(Span, usize, Note)>,
    /// Bytes of the files that travel with the job.
    travelling: usize,
}

impl<'g> Project<'g> {
    pub const fn new(given: &'g Given<'g>, asked: &'g Asked) -> Self {
        Self {
            given,
            asked,
            variables: BTreeSet::new(),
            name: String::new(),
            builds: Vec::new(),
            is_whole: true,
            files: Vec::new(),
            faults: BTreeSet::new(),
            broken: Vec::new(),
            notes: BTreeSet::new(),
            travelling: 0,
        }
    }

    /// Adds a file; relative paths in it are relative to `base`. Returns its number.
    pub fn add(&mut self, name: &str, text: &str, base: Option<PathBuf>) -> usize {
        self.files.push(File { name: name.to_owned(), text: text.to_owned(), base });
        self.files.len() - 1
    }

    /// Returns what a path is called beside the file that was named.
    pub fn called(&self, path: &Path) -> String {
        let below = self.given.base.and_then(|base| path.strip_prefix(base).ok());
        let first = self.files.first().and_then(|file| Path::new(&file.name).parent());
        below
            .map_or(path.to_owned(), |below| first.unwrap_or(Path::new("")).join(below))
            .display()
            .to_string()
    }

    /// Returns the folder that relative paths in a file are relative to.
    pub fn base(&self, file: usize) -> Option<&Path> {
        self.files.get(file)?.base.as_deref()
    }

    /// Returns the beginning of the file that was named.
    pub const fn start() -> Span {
        Span { file: 0, mark: Mark::START }
    }

    /// Notes a fault: with it there is no job.
    pub fn fault(&mut self, at: Span, message: impl Into<String>, hint: impl Into<String>) {
        // What would never be shown need not be kept; a file may have any number of them.
        if self.faults.len() < 10 * ERRORS_PER_FILE {
            self.faults.insert((at, message.into(), hint.into()));
        }
    }

    /// Notes that something is not there, unless it may stand in a file that could not be read.
    pub fn missing(&mut self, at: Span, message: impl Into<String>, hint: impl Into<String>) {
        if self.is_whole {
            self.fault(at, message, hint);
        }
    }

    /// Notes what the reader of YAML found.
    pub fn broken(&mut self, faults: Diagnostics) {
        self.broken.extend(faults.0);
    }

    /// Notes that a value is not what its key wants.
    pub fn expected<T>(&mut self, node: &Node, key: &str, what: &str, hint: &str) -> Option<T> {
        self.fault(node.at, format!("{} is {}, expected {what}", quote(key), node.shown()), hint);
        None
    }

    pub fn has_faults(&self) -> bool {
        !self.faults.is_empty() || !self.broken.is_empty()
    }

    /// Says something about a place: what becomes of it.
    pub fn note(&mut self, at: Span, text: impl Into<String>) {
        self.noted(at, Note::new(at.mark.line, text));
    }

    /// Says something that matters only where there are several nodes.
    pub fn note_of_cluster(&mut self, at: Span, text: impl Into<String>) {
        self.noted(at, Note { in_cluster_only: true, ..Note::new(at.mark.line, text) });
    }

    /// Says what must be given or done before the job runs as the project did, in a few words and as a sentence.
    pub fn needs(&mut self, at: Span, what: impl Into<String>, text: impl Into<String>) {
        self.noted(at, Note { needs: Some(what.into()), ..Note::new(at.mark.line, text) });
    }

    /// Says what agents give only where their files say so; who runs jobs as themselves (`dev`, `supervise`) gives it.
    pub fn needs_leave(&mut self, at: Span, what: impl Into<String>, text: impl Into<String>) {
        let needs = Some(what.into());
        self.noted(at, Note { needs, in_cluster_only: true, ..Note::new(at.mark.line, text) });
    }

    fn noted(&mut self, at: Span, note: Note) {
        let file = (at.file > 0).then(|| self.files.get(at.file).map(|file| file.name.clone())).flatten();
        // Those of one place stay in the order in which they were said: one may follow from another.
        let is_new = self.notes.iter().all(|(other, _, said)| *other != at || said.text != note.text);
        if is_new && self.notes.len() < 10 * ERRORS_PER_FILE {
            self.notes.insert((at, self.notes.len(), Note { file, ..note }));
        }
    }

    /// Returns the absolute path that a text of a file means, without detours; `~` is the home of whoever runs the command.
    pub fn path(&mut self, at: Span, key: &str, text: &str) -> Option<PathBuf> {
        let home = self.asked.environment.get("HOME").filter(|_| text == "~" || text.starts_with("~/"));
        let text = home.map_or_else(|| text.to_owned(), |home| format!("{home}{}", &text[1..]));
        if self.base(at.file).is_none() && !text.starts_with('/') {
            let hint = "it is relative to the file, and this one has no place: write an absolute path";
            self.fault(at, format!("`{key}` has {}, a relative path", quote(&text)), hint);
            return None;
        }
        let mut path = PathBuf::from("/");
        for part in self.base(at.file).unwrap_or(Path::new("/")).join(&text).components() {
            match part {
                Component::Normal(part) => path.push(part),
                Component::ParentDir => _ = path.pop(),
                Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
            }
        }
        Some(path)
    }

    /// Reads a file that another one refers to; nothing where there is none.
    ///
    /// # Errors
    /// Why it cannot be read.
    pub fn read(&self, path: &Path, most: usize) -> Result<Option<Vec<u8>>, String> {
        let Some(files) = self.given.files else { return Err("it cannot be read here".to_owned()) };
        match files.read(path, most)? {
            Some(bytes) if bytes.len() > most => Err(format!("it is larger than {}", show_size(most as u64))),
            read => Ok(read),
        }
    }

    /// Counts the bytes of a file that travels with the job. What is too much together is refused where it becomes too much.
    pub fn carry(&mut self, at: Span, bytes: usize) -> bool {
        let before = self.travelling;
        self.travelling = before.saturating_add(bytes);
        if self.travelling > JOB_STORED_BYTES && before <= JOB_STORED_BYTES {
            let most = show_size(JOB_STORED_BYTES as u64);
            let hint = "put data into a volume, or large files into the image";
            self.fault(
                at,
                format!("with this the files that travel with the job have more than {most}"),
                hint,
            );
        }
        self.travelling <= JOB_STORED_BYTES
    }

    /// Returns all faults in the order of the files, or nothing if there is none, and all notes.
    pub fn finish(self) -> (Option<Diagnostics>, Vec<Note>) {
        let sources: Vec<Source<'_>> =
            self.files.iter().map(|file| Source::new(&file.name, &file.text)).collect();
        let found = self.faults.iter().filter_map(|(at, message, hint)| {
            Some(sources.get(at.file)?.fault(at.mark, message.clone(), hint.clone()))
        });
        let mut faults: Vec<Diagnostic> = self.broken.iter().cloned().chain(found).collect();
        faults.truncate(ERRORS_PER_FILE);
        let notes = self.notes.into_iter().map(|(.., note)| note).collect();
        ((!faults.is_empty()).then_some(Diagnostics(faults)), notes)
    }
}
