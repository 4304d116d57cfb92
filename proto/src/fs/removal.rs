//! Removes directory trees that a task controls.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, SeekFrom, unlinkat};
use rustix::io::Errno;

/// How often [`remove_tree`] starts again because another process has changed the tree.
const REMOVAL_ATTEMPTS: usize = 10;

/// Removes `path` and everything below it. A missing path is not an error.
///
/// The tree may be hostile, and may change during the call. The call does not recurse, and needs three descriptors
/// and 24 bytes per level. It follows no symlink at or below `path`, and enters no mount point below it.
///
/// # Errors
/// The first I/O error: `EBUSY` for a mount point, or `ENOTEMPTY` if the tree keeps changing. Calling it again resumes
/// the removal.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    for _ in 0..REMOVAL_ATTEMPTS {
        let removed = match open_dir(CWD, path, 0) {
            Ok(root) => remove_entries(root).and_then(|()| unlinkat(CWD, path, AtFlags::REMOVEDIR)),
            Err(Errno::NOTDIR) => unlinkat(CWD, path, AtFlags::empty()),
            Err(errno) => Err(errno),
        };
        match removed {
            Ok(()) | Err(Errno::NOENT) => return Ok(()),
            Err(Errno::NOTEMPTY | Errno::EXIST) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Err(Errno::NOTEMPTY.into())
}

/// The device and inode number of a directory.
type DirId = (u64, u64);

/// Empties a directory, depth first. Returns early if another process interferes.
fn remove_entries((mut dir, mut id): (Dir, DirId)) -> Result<(), Errno> {
    // Each ancestor, with the position of the entry that leads to `dir`.
    let mut ancestors: Vec<(DirId, u64)> = Vec::new();
    let (mut position, mut is_empty, mut last_emptied) = (0, true, None);
    loop {
        let Some(entry) = dir.read().transpose()? else {
            if !is_empty {
                // Some file systems skip entries after a removal, so only a pass that finds nothing is final.
                dir.rewind();
                (position, is_empty) = (0, true);
                continue;
            }
            let Some((parent, resume_at)) = ancestors.pop() else { return Ok(()) };
            last_emptied = Some(id);
            match open_dir(dir.fd()?, c"..", resume_at) {
                Ok(opened) if opened.1 == parent => (dir, id) = opened,
                // The directory was moved, perhaps out of the tree.
                _ => return Ok(()),
            }
            (position, is_empty) = (resume_at, false);
            continue;
        };
        let (name, entry_position) = (entry.file_name(), position);
        position = entry.offset() as u64;
        if name == c"." || name == c".." {
            continue;
        }
        is_empty = false;
        let removed = match unlinkat(dir.fd()?, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => unlinkat(dir.fd()?, name, AtFlags::REMOVEDIR),
            removed => removed,
        };
        // A mount point fails with `EBUSY` instead of `ENOTEMPTY`, and cannot be renamed, so it is never opened.
        let child = match removed {
            Err(Errno::NOTEMPTY | Errno::EXIST) => open_dir(dir.fd()?, name, 0).map(Some),
            removed => removed.map(|()| None),
        };
        match child {
            Ok(None) | Err(Errno::NOENT) => {}
            Ok(Some(child)) if Some(child.1) != last_emptied => {
                ancestors.push((id, entry_position));
                (dir, id) = child;
                (position, is_empty) = (0, true);
            }
            Ok(Some(_)) | Err(Errno::NOTDIR) => return Ok(()),
            Err(errno) => return Err(errno),
        }
    }
}

/// Opens a directory for reading from `position`, and gives its owner full access. A symlink fails with `ENOTDIR`.
fn open_dir(
    parent: BorrowedFd<'_>,
    name: impl rustix::path::Arg,
    position: u64,
) -> Result<(Dir, DirId), Errno> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = rustix::fs::openat(parent, name, flags | OFlags::PATH, Mode::empty())?;
    let stat = rustix::fs::fstat(&handle)?;
    let mode = Mode::from_raw_mode(stat.st_mode);
    if !mode.contains(Mode::RWXU) && stat.st_uid == rustix::process::geteuid().as_raw() {
        // `fchmod` rejects an `O_PATH` descriptor. If this fails and matters, a later call reports it.
        let _ = rustix::fs::chmod(format!("/proc/self/fd/{}", handle.as_raw_fd()), mode | Mode::RWXU);
    }
    let opened = rustix::fs::openat(&handle, c".", flags, Mode::empty())?;
    rustix::fs::seek(&opened, SeekFrom::Start(position))?;
    Ok((Dir::new(opened)?, (stat.st_dev, stat.st_ino)))
}

#[cfg(test)]
mod tests {
    use std::fs::{File, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn hostile_tree_is_removed_on_a_small_stack_without_following_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let (tree, outside) = (dir.path().join("tree"), dir.path().join("outside"));
        std::fs::create_dir_all(outside.join("kept")).unwrap();
        for number in 0..300 {
            let branch = tree.join(format!("{number}/locked"));
            std::fs::create_dir_all(&branch).unwrap();
            std::os::unix::fs::symlink(&outside, branch.join("link")).unwrap();
            std::fs::set_permissions(branch, Permissions::from_mode([0, 0o500][number % 2])).unwrap();
        }
        let mut deepest = rustix::fs::open(&tree, OFlags::DIRECTORY, Mode::empty()).unwrap();
        for _ in 0..5000 {
            rustix::fs::mkdirat(&deepest, "a", Mode::RWXU).unwrap();
            deepest = rustix::fs::openat(&deepest, "a", OFlags::DIRECTORY, Mode::empty()).unwrap();
        }
        drop(deepest);
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&outside, &link).unwrap();
        let remove = move || {
            // File permissions do not apply to root. This affects only the current thread.
            let mut sets = rustix::thread::capabilities(None).unwrap();
            sets.effective = rustix::thread::CapabilitySet::empty();
            rustix::thread::set_capabilities(None, sets).unwrap();
            [&tree, &tree, &link].into_iter().for_each(|path| remove_tree(path).unwrap());
        };
        std::thread::Builder::new().stack_size(64 << 10).spawn(remove).unwrap().join().unwrap();
        assert!(outside.join("kept").exists() && std::fs::read_dir(dir.path()).unwrap().count() == 1);
    }

    #[test]
    fn removal_does_not_follow_a_directory_that_is_moved_out_of_the_tree() {
        let dir = tempfile::tempdir().unwrap();
        let (tree, outside) = (dir.path().join("tree"), dir.path().join("outside"));
        let files = || (0..2000).map(|number| tree.join(format!("moved/{number}")));
        std::fs::create_dir_all(outside.join("kept")).unwrap();
        std::fs::create_dir_all(tree.join("moved")).unwrap();
        files().for_each(|file| drop(File::create(file).unwrap()));
        std::thread::scope(|scope| {
            let removal = scope.spawn(|| remove_tree(&tree));
            while !removal.is_finished() && files().step_by(50).all(|file| file.exists()) {}
            // It fails if the removal was faster.
            let _ = std::fs::rename(tree.join("moved"), outside.join("moved"));
            removal.join().unwrap().unwrap();
        });
        assert!(outside.join("kept").exists() && !tree.exists());
    }
}
