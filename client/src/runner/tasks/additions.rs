//! Reads `service.json`, in which a running task adds to its own service registrations.
//!
//! The task controls the directory, so the file is untrusted: symbolic links are not followed and its size is
//! limited.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use proto::error::{Error, Kind};
use proto::ids::AllocId;
use proto::model::{Addition, Additions, TaskFile, addition};

use super::files;
use super::folders::Folders;
use super::perform::Context;
use crate::drivers::UserIds;

/// Maximum size of a task's `service.json`.
const ADDITIONS_BYTES: usize = 64 << 10;

/// What differs when a file has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp(i64, i64, u64, u64);

/// Returns the stamp of a task's file, of which `folder` is the directory; none: it has none.
#[must_use]
pub fn stamp(folder: &Path) -> Option<Stamp> {
    let meta = std::fs::symlink_metadata(folder.join(Addition::FILE)).ok()?;
    meta.is_file().then(|| Stamp(meta.mtime(), meta.mtime_nsec(), meta.len(), meta.ino()))
}

/// Reads what a task says; nothing where it has no file.
///
/// # Errors
/// What is wrong with the file, for people.
pub fn read(folder: &Path) -> Result<Additions, String> {
    match files::read(folder, Addition::FILE, ADDITIONS_BYTES + 1) {
        Ok(text) if text.len() > ADDITIONS_BYTES => Err(format!("it has more than {ADDITIONS_BYTES} bytes")),
        Ok(text) => addition::read(&text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Additions::new()),
        Err(error) => Err(error.to_string()),
    }
}

/// Replaces what a task says of one service; nothing removes it. The file stays the task's own.
///
/// # Errors
/// Refused where the file holds what nobody understands, or cannot be written.
pub async fn replace(
    context: &Context,
    alloc: AllocId,
    task: &str,
    service: String,
    said: Addition,
) -> Result<(), Error> {
    let folder = Folders::of(&context.store.folder(alloc), task).task;
    let refused = |why: String| {
        let error = Error::new(Kind::Refused, format!("`{}` of the task: {why}", Addition::FILE));
        error.hint("mend or remove it: `minijob exec` reaches the task's directory")
    };
    let work = move || {
        let mut all = read(&folder)?;
        match said.is_empty() {
            true => all.remove(&service),
            false => all.insert(service, said),
        };
        let content = serde_json::to_vec_pretty(&all).map_err(|error| error.to_string())?;
        let owner = std::fs::metadata(&folder).map_err(|error| error.to_string())?;
        let owner = UserIds { uid: owner.uid(), gid: owner.gid(), groups: Vec::new() };
        let file = TaskFile { to: Addition::FILE.into(), content: content.into(), mode: 0o644 };
        files::write_all(&folder, &[file], Some(&owner)).map_err(|error| error.to_string())
    };
    let done = context.on_disk(work).await.map_err(|error| Error::new(Kind::Internal, error.to_string()))?;
    done.map_err(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_out_of_the_directory_is_not_followed() {
        let dir = tempfile::tempdir().expect("a scratch folder");
        let (task, elsewhere) = (dir.path().join("task"), dir.path().join("secret"));
        std::fs::create_dir(&task).expect("ours");
        std::fs::write(&elsewhere, r#"{"web": {"tags": ["secret"]}}"#).expect("ours");
        assert_eq!((stamp(&task), read(&task)), (None, Ok(Additions::new())), "it has none");
        std::os::unix::fs::symlink(&elsewhere, task.join(Addition::FILE)).expect("ours");
        assert_eq!(stamp(&task), None);
        assert!(read(&task).is_err());
    }

    #[test]
    fn what_is_too_long_is_not_read() {
        let dir = tempfile::tempdir().expect("a scratch folder");
        std::fs::write(dir.path().join(Addition::FILE), " ".repeat(ADDITIONS_BYTES + 2)).expect("ours");
        assert!(read(dir.path()).expect_err("too long").contains("more than"));
    }
}
