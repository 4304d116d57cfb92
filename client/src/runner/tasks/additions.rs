//! Reads `service.json`, in which a running task adds to its own service registrations.
//!
//! The task controls the directory, so the file is untrusted: symbolic links are not followed and its size is
//! limited.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use executor::logs::redact::Redactor;
use proto::error::Error;
use proto::ids::AllocId;
use proto::model::{ServiceOverlay, ServiceOverlays, TaskFile, service_overlay};

use super::dirs::TaskDirs;
use super::files;
use super::perform::Context;
use crate::drivers::UserIds;

const ADDITIONS_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp(i64, i64, u64, u64);

/// Returns the stamp of `service.json` in the task directory `dir`, or `None` if there is no such regular
/// file.
#[must_use]
pub fn stamp(dir: &Path) -> Option<Stamp> {
    let meta = std::fs::symlink_metadata(dir.join(ServiceOverlay::FILE)).ok()?;
    meta.is_file().then(|| Stamp(meta.mtime(), meta.mtime_nsec(), meta.len(), meta.ino()))
}

/// Reads a task's `service.json`, and redacts its secrets. A missing file counts as empty.
///
/// # Errors
/// If the file is unreadable, too large or invalid.
pub fn read(dir: &Path, redactor: &Redactor) -> Result<ServiceOverlays, String> {
    match files::read(dir, ServiceOverlay::FILE, ADDITIONS_BYTES + 1) {
        Ok(text) if text.len() > ADDITIONS_BYTES => Err(format!("file exceeds {ADDITIONS_BYTES} bytes")),
        Ok(text) => service_overlay::parse(&redactor.push(&mut Vec::new(), &text, true)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(ServiceOverlays::new()),
        Err(error) => Err(error.to_string()),
    }
}

/// Replaces the entry for one service in a task's `service.json`. An empty entry removes it. The file stays
/// owned by the task's user.
///
/// # Errors
/// If the existing file is invalid or the new one cannot be written.
pub async fn replace(
    context: &Context,
    alloc: AllocId,
    task: &str,
    service: String,
    entry: ServiceOverlay,
) -> Result<(), Error> {
    let dir = TaskDirs::new(&context.store.alloc_dir(alloc), task).task;
    let refused = |message: String| {
        let message = format!("cannot update the task's `{}`: {message}", ServiceOverlay::FILE);
        Error::refused(message).hint("use `minijob exec` to fix or remove the file in the task directory")
    };
    let work = move || {
        let mut all = read(&dir, &Redactor::default())?;
        match entry.is_empty() {
            true => all.remove(&service),
            false => all.insert(service, entry),
        };
        let content = serde_json::to_vec_pretty(&all).map_err(|error| error.to_string())?;
        let owner = std::fs::metadata(&dir).map_err(|error| error.to_string())?;
        let owner = UserIds { uid: owner.uid(), gid: owner.gid(), groups: Vec::new() };
        let file =
            TaskFile { to: ServiceOverlay::FILE.into(), content: content.into(), mode: 0o644, owner: None };
        files::write_all(&dir, &[file], Some(&owner)).map_err(|error| error.to_string())
    };
    let done = context.run_blocking(work).await.map_err(|error| Error::internal(error.to_string()))?;
    done.map_err(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlink_is_not_followed() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let (task, elsewhere) = (dir.path().join("task"), dir.path().join("secret"));
        std::fs::create_dir(&task).expect("set up test files");
        std::fs::write(&elsewhere, r#"{"web": {"tags": ["secret"]}}"#).expect("set up test files");
        assert_eq!(
            (stamp(&task), read(&task, &Redactor::default())),
            (None, Ok(ServiceOverlays::new())),
            "the file does not exist yet"
        );
        std::os::unix::fs::symlink(&elsewhere, task.join(ServiceOverlay::FILE)).expect("set up test files");
        assert_eq!(stamp(&task), None);
        assert!(read(&task, &Redactor::default()).is_err());
    }

    #[test]
    fn oversized_file_is_rejected() {
        let dir = tempfile::tempdir().expect("create temp dir");
        std::fs::write(dir.path().join(ServiceOverlay::FILE), " ".repeat(ADDITIONS_BYTES + 2))
            .expect("set up test files");
        assert!(read(dir.path(), &Redactor::default()).expect_err("too long").contains("exceeds"));
    }
}
