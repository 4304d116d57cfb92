//! Creates files from entries that are not trusted.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Component, Path};

use proto::fs::remove_tree;
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};

use super::{Entry, Inode, Kind, Root, check_depth, is_local_attribute};

/// The mode of a new file until its own is set. The owner can read and write.
const OWNER_READ_WRITE: u32 = 0o600;

pub(in crate::volumes) struct Writer<'r> {
    root: &'r Root,
    /// Whether the entries come in the order of [`Root::walk`], and all other files are deleted.
    is_mirror: bool,
    /// The directories from the root to the latest entry.
    open: Vec<Directory>,
}

struct Directory {
    name: OsString,
    inode: Inode,
    /// The attributes to set when the directory is closed. Adding a file would change its time again.
    entry: Option<Entry>,
    /// In a mirror, the existing files that no entry has named yet. Closing the directory deletes them.
    surplus: BTreeSet<OsString>,
}

impl<'r> Writer<'r> {
    /// Returns a writer that keeps the files which no entry names.
    pub(in crate::volumes) const fn new(root: &'r Root) -> Self {
        Self { root, is_mirror: false, open: Vec::new() }
    }

    /// Returns a writer that deletes the files which no entry names.
    pub(in crate::volumes) const fn mirroring(root: &'r Root) -> Self {
        Self { root, is_mirror: true, open: Vec::new() }
    }

    /// Creates or updates a file. For a regular file, `fill` writes the content. The file already has its
    /// final length then, and still has its previous content if it could be reused.
    pub(in crate::volumes) fn put(
        &mut self,
        entry: Entry,
        fill: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<()> {
        let name = self.keep(&entry.path)?;
        let parent = self.current_directory();
        let path = parent.path().join(&name);
        let old = parent.find(&name)?;
        let is_reused = match &old {
            Some(old) => self.can_reuse(&old.metadata()?, &entry.kind),
            None => false,
        };

        // The root may be a mount point, so it is never replaced.
        let is_root = self.open.is_empty();
        let can_be_root = matches!(entry.kind, Kind::Directory | Kind::File(_));
        if is_root && !is_reused && (old.is_some() || !can_be_root) {
            return Err(io::Error::other("the root of the volume has another file type"));
        }
        if old.is_some() && !is_reused {
            remove_tree(&path)?;
        }

        let mknod = |kind, number| rustix::fs::mknodat(CWD, &path, kind, Mode::empty(), number);
        match &entry.kind {
            Kind::Directory => return self.enter(name, Some(entry)),
            Kind::File(size) => {
                // The descriptor leads to the file that was checked, even if its name is a link by now.
                let path = match &old {
                    Some(old) if is_reused => old.path(),
                    _ => path,
                };
                let file = File::options()
                    .read(true)
                    .write(true)
                    .create_new(!is_reused)
                    .mode(OWNER_READ_WRITE)
                    .open(path)?;
                file.set_len(*size)?;
                fill(&file)?;
                return set_attributes(&Inode(file), &entry);
            }
            Kind::HardLink(first) => {
                let first =
                    names_in(first)?.into_iter().try_fold(self.root.inode()?, |dir, name| dir.child(name))?;
                // The flag resolves the link in `/proc`, and no further one.
                return Ok(rustix::fs::linkat(CWD, first.path(), CWD, path, AtFlags::SYMLINK_FOLLOW)?);
            }
            Kind::Symlink(target) => std::os::unix::fs::symlink(target, &path)?,
            Kind::Fifo => mknod(FileType::Fifo, 0)?,
            Kind::Device { is_block: true, number } => mknod(FileType::BlockDevice, *number)?,
            Kind::Device { is_block: false, number } => mknod(FileType::CharacterDevice, *number)?,
        }
        set_attributes(&parent.child(&name)?, &entry)
    }

    /// Returns whether an existing file in the current directory can be updated instead of replaced.
    fn can_reuse(&self, old: &Metadata, kind: &Kind) -> bool {
        let is_root = self.open.is_empty();
        // A write would also change the file under its other names.
        let can_overwrite = old.nlink() == 1 && old.mode() & OWNER_READ_WRITE == OWNER_READ_WRITE;
        match kind {
            Kind::Directory => old.is_dir(),
            Kind::File(_) => old.is_file() && (is_root || (self.is_mirror && can_overwrite)),
            _ => false,
        }
    }

    fn current_directory(&self) -> &Inode {
        self.open.last().map_or(&self.root.parent, |directory| &directory.inode)
    }

    /// Makes the parent of `path` the current directory, closing and creating directories as needed. Exempts
    /// the file from deletion, and returns its name.
    pub(in crate::volumes) fn keep(&mut self, path: &OsStr) -> io::Result<OsString> {
        let mut parents = names_in(path)?;
        parents.insert(0, &self.root.name);
        let name = parents.pop().unwrap_or_default();

        let shared_depth =
            self.open.iter().zip(&parents).take_while(|(open, name)| open.name == **name).count();
        self.leave_to(shared_depth)?;
        for parent in &parents[self.open.len()..] {
            self.enter((*parent).to_owned(), None)?;
        }

        if let Some(parent) = self.open.last_mut() {
            parent.surplus.remove(name);
        }
        Ok(name.to_owned())
    }

    pub(in crate::volumes) fn finish(mut self) -> io::Result<()> {
        self.leave_to(0)
    }

    /// Opens a subdirectory, and creates it if necessary. `entry` is `None` if it is only the parent of an entry.
    fn enter(&mut self, name: OsString, entry: Option<Entry>) -> io::Result<()> {
        let parent = self.current_directory();
        let is_new = parent.find(&name)?.is_none();
        if is_new {
            fs::DirBuilder::new().mode(0o700).create(parent.path().join(&name))?;
        }

        let inode = parent.child(&name)?;
        if !inode.metadata()?.is_dir() {
            return Err(io::Error::other("a parent in this path is a link or a file"));
        }
        if is_new && entry.is_none() {
            fs::set_permissions(inode.path(), Permissions::from_mode(0o755))?;
        }

        let existing = if !self.is_mirror {
            Vec::new()
        } else if self.open.is_empty() {
            inode.data_names()?
        } else {
            inode.names()?
        };
        self.open.push(Directory { name, inode, entry, surplus: existing.into_iter().collect() });
        Ok(())
    }

    /// Closes the directories below `depth`, the innermost first: deletes their surplus files, and sets their
    /// attributes.
    fn leave_to(&mut self, depth: usize) -> io::Result<()> {
        for Directory { inode, entry, surplus, .. } in self.open.drain(depth..).rev() {
            for name in &surplus {
                remove_tree(&inode.path().join(name))?;
            }
            if let Some(entry) = entry {
                set_attributes(&inode, &entry)?;
            }
        }
        Ok(())
    }
}

/// Splits a relative path. Fails if it is absolute, has `..`, or is nested too deeply.
fn names_in(path: &OsStr) -> io::Result<Vec<&OsStr>> {
    let mut names = Vec::new();
    for component in Path::new(path).components() {
        match component {
            Component::CurDir => {}
            Component::Normal(name) => names.push(name),
            _ => return Err(io::Error::other("the path leads out of the volume")),
        }
    }

    check_depth(names.len())?;
    Ok(names)
}

/// Applies the owner, extended attributes, mode and time of `entry`. The owner comes first, because changing
/// it clears the set-user-ID bit and the capabilities.
pub(in crate::volumes) fn set_attributes(inode: &Inode, entry: &Entry) -> io::Result<()> {
    let path = inode.path();
    let meta = inode.metadata()?;
    let (user, group) = entry.owner;
    if meta.uid() != user || meta.gid() != group {
        std::os::unix::fs::chown(&path, Some(user), Some(group))?;
    }

    for name in inode.xattrs()?.keys().filter(|name| !entry.xattrs.contains_key(*name)) {
        rustix::fs::removexattr(&path, name.as_slice())?;
    }
    for (name, value) in entry.xattrs.iter().filter(|(name, _)| !is_local_attribute(name)) {
        rustix::fs::setxattr(&path, name.as_slice(), value, XattrFlags::empty())?;
    }

    if !meta.is_symlink() {
        fs::set_permissions(&path, Permissions::from_mode(entry.mode))?;
    }

    let (seconds, nanoseconds) = entry.modified;
    let time = Timespec { tv_sec: seconds, tv_nsec: nanoseconds };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::empty())?)
}
