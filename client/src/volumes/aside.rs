//! Keeps the data that a restore replaces in `.minijob-old/NAME@TAG`, beside the volume.
//!
//! The volume's own directory stays in place, because it may be a mount point. Within one mount, its entries are
//! renamed. Otherwise they are copied. The name of the subdirectory that holds them records the progress, so each
//! operation can be repeated after a crash.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use proto::fs::remove_tree;
use proto::ids::random_u64;
use proto::text::size;
use tokio_util::sync::CancellationToken;

use super::tree::{
    BLOCK, Inode, Root, Writer, at, available, check_canceled, is_sparse, read_block, used_bytes, write_block,
};
use crate::node::data_mark;

const OLD_COPIES: &str = ".minijob-old";
/// The subdirectory's name while its content is not needed, and can be discarded.
const PARTIAL: &str = "partial";
/// The subdirectory's name while entries are being renamed. Each entry is either there or in the volume.
const SPLIT: &str = "split";
/// The subdirectory's name while it has all the previous data.
const COMPLETE: &str = "data";
/// A file that shows that the volume was emptied, so that its entries now belong to the restore.
const EMPTIED: &str = "emptied";

/// The place for one old copy of a volume. The copy need not exist.
pub(super) struct Aside {
    /// The directory `.minijob-old`.
    old_copies: Inode,
    /// The name of the copy's directory: `NAME@TAG`.
    name: OsString,
}

impl Aside {
    /// Creates `.minijob-old` if it is missing. `path` is absolute, and has no symbolic links.
    pub(super) fn beside(path: &Path, tag: &str) -> io::Result<Self> {
        if tag.contains('/') {
            return Err(ErrorKind::InvalidInput.into());
        }
        let Root { parent, mut name } = Root::open(path)?;
        name.push(format!("@{tag}"));

        let old_copies = ensure_dir(&parent, OLD_COPIES).map_err(at(path.with_file_name(OLD_COPIES)))?;
        Ok(Self { old_copies, name })
    }

    /// Takes the data and the mark out of a volume. Returns whether it had data.
    ///
    /// Within one mount, the steps are `PARTIAL`, `SPLIT` and `COMPLETE`, and otherwise only the first and the last.
    /// `EMPTIED` then keeps a repeated call from deleting what the restore has written since.
    pub(super) fn take(&self, root: &Root, cancel: &CancellationToken) -> io::Result<bool> {
        let volume = root.inode()?;
        let dir = ensure_dir(&self.old_copies, &self.name)?;

        if find(&dir, COMPLETE)?.is_none() && find(&dir, SPLIT)?.is_none() {
            let partial = ensure_dir(&dir, PARTIAL)?;
            copy_identity(&volume, &partial)?;
            if is_same_mount(&volume, &dir) {
                record_step(&dir, PARTIAL, SPLIT)?;
            } else {
                check_space(root, &dir, cancel)?;
                copy_tree(root, &self.root(PARTIAL)?, cancel)?;
                record_step(&dir, PARTIAL, COMPLETE)?;
            }
        }

        if let Some(split) = find(&dir, SPLIT)? {
            move_entries(&volume, &split)?;
            record_step(&dir, SPLIT, COMPLETE)?;
        }

        if find(&dir, EMPTIED)?.is_none() {
            volume.unmark()?;
            volume.clear()?;
            volume.sync_file_system()?;
            File::create_new(dir.path().join(EMPTIED))?.sync_all()?;
        }

        let old_data = dir.child(COMPLETE.as_ref())?.data_names()?;
        Ok(!old_data.is_empty())
    }

    /// Returns a volume to its state before `take`, and removes the old copy. Without an old copy, it does
    /// nothing and does not call `open_volume`.
    pub(super) fn put_back(
        &self,
        open_volume: impl FnOnce() -> io::Result<Root>,
        cancel: &CancellationToken,
    ) -> io::Result<()> {
        let Some(dir) = self.old_copies.find(&self.name)? else { return Ok(()) };
        let root = open_volume()?;
        let volume = root.inode()?;
        volume.remove_staging()?;

        if let Some(complete) = find(&dir, COMPLETE)? {
            volume.clear()?;
            if is_same_mount(&volume, &dir) {
                record_step(&dir, COMPLETE, SPLIT)?;
            } else {
                self.copy_to(&root, cancel)?;
                copy_identity(&complete, &volume)?;
                volume.sync_file_system()?;
                record_step(&dir, COMPLETE, PARTIAL)?;
            }
        }

        if let Some(split) = find(&dir, SPLIT)? {
            move_entries(&split, &volume)?;
            copy_identity(&split, &volume)?;
            record_step(&dir, SPLIT, PARTIAL)?;
        }
        self.remove()
    }

    /// Replaces the data of a volume, and keeps the old copy.
    pub(super) fn copy_to(&self, root: &Root, cancel: &CancellationToken) -> io::Result<()> {
        copy_tree(&self.root(COMPLETE).map_err(at(&self.name))?, root, cancel)
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        // A half-deleted copy must not pass for a complete one.
        if let Some(dir) = self.old_copies.find(&self.name)?
            && find(&dir, COMPLETE)?.is_some()
        {
            record_step(&dir, COMPLETE, PARTIAL)?;
        }
        remove_tree(&self.old_copies.path().join(&self.name))
    }

    fn root(&self, name: &str) -> io::Result<Root> {
        Ok(Root { parent: self.old_copies.child(&self.name)?, name: name.into() })
    }
}

/// Returns whether an error of [`Aside::beside`] means that the place for old copies cannot be created.
pub(super) fn is_inaccessible(error: &io::Error) -> bool {
    use ErrorKind::{NotFound, PermissionDenied, ReadOnlyFilesystem, StorageFull};
    matches!(error.kind(), NotFound | PermissionDenied | ReadOnlyFilesystem | StorageFull)
}

fn find(dir: &Inode, name: &str) -> io::Result<Option<Inode>> {
    dir.find(name.as_ref())
}

fn ensure_dir(parent: &Inode, name: impl AsRef<Path>) -> io::Result<Inode> {
    match fs::DirBuilder::new().mode(0o700).create(parent.path().join(&name)) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => parent.child(name.as_ref().as_os_str()),
    }
}

/// Renames a subdirectory once all earlier changes are on the disk.
fn record_step(dir: &Inode, from: &str, to: &str) -> io::Result<()> {
    dir.sync_file_system()?;
    fs::rename(dir.path().join(from), dir.path().join(to))?;
    File::open(dir.path())?.sync_all()
}

/// Returns whether files can be renamed from one directory to the other.
///
/// Device numbers cannot show that, because two bind mounts may share one. This function renames a file that
/// does not exist instead: the kernel returns `EXDEV` across mounts, and `ENOENT` within one.
fn is_same_mount(one: &Inode, other: &Inode) -> bool {
    let missing = format!(".minijob-{:016x}", random_u64());
    let renamed = fs::rename(one.path().join(&missing), other.path().join(&missing));
    renamed.is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

fn move_entries(from: &Inode, to: &Inode) -> io::Result<()> {
    for name in from.data_names()? {
        fs::rename(from.path().join(&name), to.path().join(&name)).map_err(at(&name))?;
    }
    Ok(())
}

/// Copies the owner, mode, modification time, extended attributes and mark of a directory.
fn copy_identity(from: &Inode, to: &Inode) -> io::Result<()> {
    from.copy_attributes_to(to)?;
    data_mark::replace(&File::open(to.path())?, Some(&File::open(from.path())?))
}

fn check_space(volume: &Root, target: &Inode, cancel: &CancellationToken) -> io::Result<()> {
    let mut needed = 0;
    volume.walk(cancel, |_, _, meta| {
        needed += used_bytes(meta);
        Ok(())
    })?;

    let free = available(&rustix::fs::statvfs(target.path())?);
    if needed > free {
        return Err(io::Error::other(format!(
            "the volume is a mount point, and its parent has {} available for an old copy of {}; \
             restore on another node, or stop the job and empty the volume",
            size(free),
            size(needed)
        )));
    }
    Ok(())
}

/// Replaces the data in `to` with a copy of `from`, and syncs it to the disk.
fn copy_tree(from: &Root, to: &Root, cancel: &CancellationToken) -> io::Result<()> {
    to.inode()?.clear()?;
    let mut writer = Writer::new(to);
    let mut buffer = vec![0; BLOCK];

    from.walk(cancel, |entry, inode, meta| {
        writer.put(entry, |target| {
            let source = File::open(inode.path())?;
            for offset in (0..meta.len()).step_by(BLOCK) {
                check_canceled(cancel)?;
                let block = &mut buffer[..(meta.len() - offset).min(BLOCK as u64) as usize];
                if read_block(&source, offset, block)? {
                    write_block(target, offset, block, is_sparse(meta))?;
                }
            }
            Ok(())
        })
    })?;
    writer.finish()?;
    to.inode()?.sync_file_system()
}
