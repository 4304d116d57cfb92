//! Projects for tests: files in memory.

use std::collections::BTreeMap;
use std::path::Path;

use jobspec::yaml::{Files, Found, Given};
use proto::model::{Group, Job, Task};

use super::{Asked, convert};
use crate::Converted;

/// Files below `/srv/shop`, by their paths there.
pub(super) struct Folder<'t>(pub &'t [(&'t str, &'t str)]);

impl Files for Folder<'_> {
    fn read(&self, path: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        let name = path.strip_prefix("/srv/shop").map_err(|_| "it is elsewhere".to_owned())?;
        Ok(self
            .0
            .iter()
            .find(|(known, _)| Path::new(known) == name)
            .map(|(_, text)| text.as_bytes().to_vec()))
    }

    fn look(&self, path: &Path) -> Found {
        let Ok(name) = path.strip_prefix("/srv/shop") else { return Found::Nothing };
        if self.0.iter().any(|(known, _)| Path::new(known) == name) {
            let is_script = name.extension().is_some_and(|end| end == "sh");
            return Found::File { mode: if is_script { 0o755 } else { 0o644 } };
        }
        let below = self.0.iter().filter_map(|(known, _)| Path::new(known).strip_prefix(name).ok());
        let mut names: Vec<String> =
            below.filter_map(|rest| Some(rest.iter().next()?.to_string_lossy().into_owned())).collect();
        names.dedup();
        if names.is_empty() { Found::Nothing } else { Found::Directory(names) }
    }
}

/// Converts a file in a folder.
pub(super) fn in_folder(text: &str, files: &[(&str, &str)], asked: &Asked) -> Converted {
    let (none, folder) = (BTreeMap::new(), Folder(files));
    let given = Given { base: Some(Path::new("/srv/shop")), variables: &none, files: Some(&folder) };
    convert("compose.yml", text, &given, asked).0
}

/// Converts a file that lies alone.
pub(super) fn converted(text: &str) -> Converted {
    in_folder(text, &[], &Asked { machine: Some("vm1".into()), ..Asked::default() })
}

/// Converts a file that is right.
pub(super) fn job(text: &str) -> Job {
    let mut jobs = converted(text).jobs.unwrap_or_else(|faults| panic!("{text}\n{faults}"));
    assert_eq!(jobs.len(), 1, "{text}");
    jobs.remove(0)
}

/// Converts a file of one service.
pub(super) fn task(text: &str) -> (Group, Task) {
    let group = job(text).groups.into_values().next().expect("a group");
    let task = group.tasks.values().next().expect("a task").clone();
    (*group, *task)
}

/// Returns all that is wrong with a file.
pub(super) fn faults(text: &str) -> String {
    converted(text).jobs.expect_err(text).to_string()
}
