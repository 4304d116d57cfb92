//! Test helpers that convert in-memory projects.

use std::collections::BTreeMap;
use std::path::Path;

use jobspec::yaml::{FileSource, Inputs, PathKind};
use proto::model::{Group, Job, Task};

use super::{Options, convert};
use crate::Imported;

/// In-memory files, as pairs of path below `/srv/shop` and contents.
pub(super) struct FakeDir<'t>(pub &'t [(&'t str, &'t str)]);

impl FileSource for FakeDir<'_> {
    fn read(&self, path: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        let name = path.strip_prefix("/srv/shop").map_err(|_| "outside the test directory".to_owned())?;
        Ok(self
            .0
            .iter()
            .find(|(known, _)| Path::new(known) == name)
            .map(|(_, text)| text.as_bytes().to_vec()))
    }

    fn stat(&self, path: &Path) -> PathKind {
        let Ok(name) = path.strip_prefix("/srv/shop") else { return PathKind::Missing };
        if self.0.iter().any(|(known, _)| Path::new(known) == name) {
            let is_script = name.extension().is_some_and(|end| end == "sh");
            return PathKind::File { mode: if is_script { 0o755 } else { 0o644 } };
        }
        let below = self.0.iter().filter_map(|(known, _)| Path::new(known).strip_prefix(name).ok());
        let mut names: Vec<String> =
            below.filter_map(|rest| Some(rest.iter().next()?.to_string_lossy().into_owned())).collect();
        names.dedup();
        if names.is_empty() { PathKind::Missing } else { PathKind::Directory(names) }
    }
}

/// Converts a file in a directory that contains `files`.
pub(super) fn convert_with(text: &str, files: &[(&str, &str)], options: &Options) -> Imported {
    let (none, dir) = (BTreeMap::new(), FakeDir(files));
    let given =
        Inputs { base: Some(Path::new("/srv/shop")), variables: &none, files: Some(&dir), namespace: None };
    convert("compose.yml", text, &given, options)
}

/// Converts a file in an otherwise empty directory.
pub(super) fn converted(text: &str) -> Imported {
    convert_with(text, &[], &Options { hostname: Some("vm1".into()), ..Options::default() })
}

/// Converts a valid file and returns its job.
pub(super) fn job(text: &str) -> Job {
    let mut jobs = converted(text).jobs.unwrap_or_else(|errors| panic!("{text}\n{errors}"));
    assert_eq!(jobs.len(), 1, "{text}");
    jobs.remove(0)
}

/// Converts a file with one service and returns its group and task.
pub(super) fn task(text: &str) -> (Group, Task) {
    let group = job(text).groups.into_values().next().expect("a group");
    let task = group.tasks.values().next().expect("a task").clone();
    (*group, *task)
}

/// Converts an invalid file and returns its errors as text.
pub(super) fn error_text(text: &str) -> String {
    converted(text).jobs.expect_err(text).to_string()
}
