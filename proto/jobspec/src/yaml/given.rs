//! Inputs that come from outside the file: its directory, variable values and referenced files.

use std::collections::BTreeMap;
use std::path::Path;

use super::diagnostic::Diagnostic;

/// What the caller knows beside the text. By default nothing: then relative paths, files and variables without a default are
/// faults.
#[derive(Clone, Copy)]
pub struct Given<'g> {
    /// The absolute directory of the file, which relative paths in it are relative to.
    pub base: Option<&'g Path>,
    /// Values of `variables` by name. Those that the file does not declare are of no concern to it.
    pub variables: &'g BTreeMap<String, String>,
    /// Reads the files that the job file refers to (`from`, `env_files`).
    pub files: Option<&'g dyn Files>,
}

impl Default for Given<'_> {
    fn default() -> Self {
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        Self { base: None, variables: &NONE, files: None }
    }
}

/// Reads files for the job files that refer to them. Servers have none: what a job file may read is what its author may.
pub trait Files {
    /// Returns the content of a file, or nothing if there is none. Of one that is larger than `most` bytes it is enough to
    /// return the first `most + 1`.
    ///
    /// # Errors
    /// Why it cannot be read, as in "cannot read it: ...".
    fn read(&self, path: &Path, most: usize) -> Result<Option<Vec<u8>>, String>;

    /// Returns what is at a path. Only other tools' files ask: they say of a directory and of a file the same.
    fn look(&self, _: &Path) -> Found {
        Found::Nothing
    }
}

/// What is at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// Nothing, or nothing that may be looked at.
    Nothing,
    /// A regular file with these permission bits.
    File {
        /// At most 0o7777.
        mode: u32,
    },
    /// A directory with these names, in their order.
    Directory(Vec<String>),
    /// A socket, a device, or whatever else there is.
    Other,
}

/// A line of a file of variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assigned {
    /// The variable's name.
    pub name: String,
    /// What it stands for.
    pub value: String,
    /// What is to be said, with its place, if no job declares it.
    pub unknown: Diagnostic,
}
