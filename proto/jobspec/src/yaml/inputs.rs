//! Inputs that come from outside the file: its directory, variable values and referenced files.

use std::collections::BTreeMap;
use std::path::Path;

use super::diagnostic::Diagnostic;

/// The external inputs for parsing a file. The default has none, so relative paths, referenced files and
/// variables without a default are errors.
#[derive(Clone, Copy)]
pub struct Inputs<'g> {
    /// The absolute directory against which relative paths are resolved.
    pub base: Option<&'g Path>,
    /// Variable values by name. Variables that the file does not declare are ignored.
    pub variables: &'g BTreeMap<String, String>,
    /// Reads the files that the job file refers to (`from`, `env_files`).
    pub files: Option<&'g dyn FileSource>,
    /// The namespace to which the caller will move the jobs of the default namespace.
    pub namespace: Option<&'g str>,
}

impl Default for Inputs<'_> {
    fn default() -> Self {
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        Self { base: None, variables: &NONE, files: None, namespace: None }
    }
}

/// Reads the files that a job file references. Servers do not implement it, so that a job can only embed
/// files that its author can read.
pub trait FileSource {
    /// Returns the content of a file, or `None` if it does not exist. For a file larger than `max` bytes, the
    /// first `max + 1` bytes are enough.
    ///
    /// # Errors
    /// Returns a message such as "cannot read it: permission denied".
    fn read(&self, path: &Path, max: usize) -> Result<Option<Vec<u8>>, String>;

    /// Returns the type of the entry at a path. Only needed for formats such as docker-compose, which use the
    /// same syntax for files and directories.
    fn stat(&self, _: &Path) -> PathKind {
        PathKind::Missing
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathKind {
    /// The path does not exist or is not accessible.
    Missing,
    File {
        /// Permission bits, at most 0o7777.
        mode: u32,
    },
    /// A directory, with the sorted names of its entries.
    Directory(Vec<String>),
    /// Any other type, such as a socket or a device.
    Other,
}

/// One `NAME: VALUE` entry of a variable file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub name: String,
    pub value: String,
    /// The error to report if no job declares the variable.
    pub undeclared_error: Diagnostic,
}
