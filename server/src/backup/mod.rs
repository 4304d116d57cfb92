//! Backup files. They are written atomically, are readable only by their owner, and replace an existing file
//! only on request.

pub mod bucket;
pub mod scheduled;
pub mod uploads;

use proto::fs::NewFile;

/// Returns whether a file name is that of an unfinished scheduled backup.
#[must_use]
pub fn is_unfinished(name: &str) -> bool {
    name.starts_with(".minijob-") && name.ends_with(NewFile::TEMP_SUFFIX)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;

    use server_core::state::State;
    use server_core::state::backup::{self, Meta};

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = std::fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    fn fill(file: &mut NewFile) {
        let state = State::default();
        backup::write(&state, &Meta::new(&state, Default::default()), file).unwrap();
    }

    #[test]
    fn committed_backup_is_readable_only_by_owner() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.snapshot");
        let mut file = NewFile::create(&path, false).unwrap();
        fill(&mut file);
        assert!(!path.exists());
        backup::read(file.reader().unwrap()).unwrap();
        let size = file.commit().unwrap();
        let found = std::fs::metadata(&path).unwrap();
        assert_eq!((found.len(), found.permissions().mode() & 0o777), (size, 0o600));
        assert_eq!(names(dir.path()), ["a.snapshot"]);
        backup::read(&std::fs::read(&path).unwrap()[..]).unwrap();
    }

    #[test]
    fn existing_file_is_replaced_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.snapshot");
        let mut late = NewFile::create(&path, false).unwrap();
        fill(&mut late);
        std::fs::write(&path, "mine").unwrap();
        let exists = io::ErrorKind::AlreadyExists;
        assert_eq!(NewFile::create(&path, false).unwrap_err().kind(), exists);
        assert_eq!(late.commit().unwrap_err().kind(), exists);
        assert_eq!(std::fs::read(&path).unwrap(), b"mine");
        let mut file = NewFile::create(&path, true).unwrap();
        fill(&mut file);
        file.commit().unwrap();
        backup::read(&std::fs::read(&path).unwrap()[..]).unwrap();
        assert_eq!(names(dir.path()), ["a.snapshot"]);
    }

    #[test]
    fn uncommitted_backup_is_recognizable_and_removed_on_drop() {
        let dir = tempfile::tempdir().unwrap();
        let file = NewFile::create(&dir.path().join("minijob-a.snapshot"), false).unwrap();
        let left = names(dir.path());
        assert!(is_unfinished(&left[0]) && !is_unfinished("minijob-a.snapshot"), "{left:?}");
        assert!(matches!(backup::read(file.reader().unwrap()), Err(backup::Error::NotABackup)));
        drop(file);
        assert!(names(dir.path()).is_empty());
        assert!(NewFile::create(dir.path(), true).is_err());
    }
}
