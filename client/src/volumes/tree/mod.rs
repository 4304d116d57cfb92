//! Reads and writes the files of a volume. The agent is root, and a task can change the volume at any moment, so every
//! access goes through the descriptor of a parent directory and follows no symbolic link.

mod blocks;
mod writer;

use std::collections::{BTreeMap, HashMap};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

pub(super) use blocks::{BLOCK, available, read_block, write_block};
use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
pub(super) use writer::{Writer, set_attributes};

use crate::node::data_mark::{self, LOST_AND_FOUND, STAGING};

/// The maximum nesting of directories. It is limited because each level keeps a descriptor open.
const MAX_DEPTH: usize = 256;
/// The bits of a mode that `chmod` sets.
pub(super) const PERMISSION_BITS: u32 = 0o7777;
/// The set-user-ID and set-group-ID bits of a mode.
const SET_ID_BITS: u32 = 0o6000;
/// The unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;

/// An `O_PATH` descriptor of a file of any type, including a symbolic link.
#[derive(Debug)]
pub(super) struct Inode(File);

/// The directory or the single file that holds a volume's data. It need not exist.
#[derive(Debug)]
pub(super) struct Root {
    pub(super) parent: Inode,
    pub(super) name: OsString,
}

/// One file on the path from the root to the current file of [`Root::walk`].
struct WalkLevel {
    unvisited: std::vec::IntoIter<OsString>,
    path: PathBuf,
    inode: Inode,
}

/// A file without its content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    /// Relative to the root, whose own path is empty.
    pub(super) path: OsString,
    pub(super) kind: Kind,
    pub(super) mode: u32,
    /// The user ID and the group ID.
    pub(super) owner: (u32, u32),
    /// Seconds and nanoseconds.
    pub(super) modified: (i64, i64),
    pub(super) xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Directory,
    /// A regular file with this length.
    File(u64),
    Symlink(OsString),
    /// Another name of the earlier entry with this path.
    HardLink(OsString),
    Fifo,
    Device {
        is_block: bool,
        number: u64,
    },
}

impl Entry {
    /// Fails if the file could give a task privileges. `missing_grant` is the setting that would allow that, or `None`
    /// if the namespace has it.
    pub(super) fn check_allowed(&self, missing_grant: Option<&str>) -> io::Result<()> {
        let Some(setting) = missing_grant else { return Ok(()) };
        let is_harmless = |name: &Vec<u8>| {
            name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_") || is_local_attribute(name)
        };

        let file = match self.kind {
            Kind::Device { .. } => "a device",
            _ if self.kind != Kind::Directory && self.mode & SET_ID_BITS != 0 => {
                "a set-user-ID or set-group-ID file"
            }
            _ if !self.xattrs.keys().all(is_harmless) => {
                "a file with capabilities or other privileged attributes"
            }
            _ => return Ok(()),
        };
        Err(io::Error::other(format!("{file} needs `{setting}` in the node's agent.yml")))
    }
}

impl Inode {
    /// Opens an absolute path that has no symbolic links.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        path.iter().skip(1).try_fold(Self(File::open("/")?), |dir, name| dir.child(name))
    }

    pub(super) fn child(&self, name: &OsStr) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::openat(&self.0, name, flags, Mode::empty())?.into()))
    }

    /// Like [`Self::child`], but a missing file is no error.
    pub(super) fn find(&self, name: &OsStr) -> io::Result<Option<Self>> {
        match self.child(name) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// Returns a path in `/proc` that refers to this file even after a rename. For a symbolic link, it refers
    /// to the link itself.
    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    pub(super) fn metadata(&self) -> io::Result<Metadata> {
        self.0.metadata()
    }

    /// Returns the sorted names in a directory.
    fn names(&self) -> io::Result<Vec<OsString>> {
        let names = fs::read_dir(self.path())?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort_unstable();
        Ok(names)
    }

    /// Returns the sorted names in the root directory of a volume, except for those that are not its data.
    pub(super) fn data_names(&self) -> io::Result<Vec<OsString>> {
        let mut names = self.names()?;
        names.retain(|name| name != STAGING && (name != LOST_AND_FOUND || self.has_content(name)));
        Ok(names)
    }

    /// Returns false for an empty or unreadable directory.
    fn has_content(&self, name: &OsStr) -> bool {
        let Ok(child) = self.child(name) else { return false };
        child.metadata().is_ok_and(|meta| !meta.is_dir())
            || child.names().is_ok_and(|names| !names.is_empty())
    }

    /// Deletes the staging directory of imports. No check covers what a restore job may have written there.
    pub(super) fn remove_staging(&self) -> io::Result<()> {
        if !self.metadata()?.is_dir() || self.find(STAGING.as_ref())?.is_none() {
            return Ok(());
        }
        proto::fs::remove_tree(&self.path().join(STAGING))
    }

    /// Deletes the data in a volume's directory.
    pub(super) fn clear(&self) -> io::Result<()> {
        for name in self.data_names()? {
            proto::fs::remove_tree(&self.path().join(name))?;
        }
        Ok(())
    }

    /// Removes the identity of a volume whose data is being replaced.
    pub(super) fn unmark(&self) -> io::Result<()> {
        data_mark::replace(&File::open(self.path())?, None)
    }

    pub(super) fn copy_attributes_to(&self, other: &Self) -> io::Result<()> {
        let Some(entry) = self.entry(Path::new(""), &self.metadata()?)? else { return Ok(()) };
        set_attributes(other, &entry)
    }

    /// Writes the changes of this file's whole file system to its disk.
    pub(super) fn sync_file_system(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(self.path())?)?)
    }

    /// Returns the extended attributes that are copied with the file.
    fn xattrs(&self) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        /// The kernel's limit for a value and for the list of names.
        const MAX_BYTES: usize = 64 << 10;

        let path = self.path();
        let mut names = Vec::with_capacity(MAX_BYTES);
        match rustix::fs::listxattr(&path, rustix::buffer::spare_capacity(&mut names)) {
            Ok(_) | Err(Errno::NOTSUP) => {}
            Err(errno) => return Err(errno.into()),
        }

        let mut all = BTreeMap::new();
        for name in
            names.split(|byte| *byte == 0).filter(|name| !name.is_empty() && !is_local_attribute(name))
        {
            let mut value = Vec::with_capacity(MAX_BYTES);
            match rustix::fs::getxattr(&path, name, rustix::buffer::spare_capacity(&mut value)) {
                Ok(_) => {
                    all.insert(name.to_vec(), value);
                }
                // The attribute was removed after the listing.
                Err(Errno::NODATA) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(all)
    }

    /// Describes the file. Returns `None` for a socket, which is useless without its process.
    pub(super) fn entry(&self, path: &Path, meta: &Metadata) -> io::Result<Option<Entry>> {
        use std::os::unix::ffi::OsStringExt as _;
        let kind = match FileType::from_raw_mode(meta.mode()) {
            FileType::Directory => Kind::Directory,
            FileType::RegularFile => Kind::File(meta.len()),
            FileType::Symlink => Kind::Symlink(OsString::from_vec(
                rustix::fs::readlinkat(&self.0, "", Vec::new())?.into_bytes(),
            )),
            FileType::Fifo => Kind::Fifo,
            FileType::BlockDevice => Kind::Device { is_block: true, number: meta.rdev() },
            FileType::CharacterDevice => Kind::Device { is_block: false, number: meta.rdev() },
            FileType::Socket | FileType::Unknown => return Ok(None),
        };

        let owner = (meta.uid(), meta.gid());
        let modified = (meta.mtime(), meta.mtime_nsec());
        let mode = meta.mode() & PERMISSION_BITS;
        Ok(Some(Entry { path: path.into(), kind, mode, owner, modified, xattrs: self.xattrs()? }))
    }
}

impl Root {
    /// Opens the parent of an absolute path that has no symbolic links.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::InvalidInput)?;
        Ok(Self { parent: Inode::open(parent)?, name: name.to_owned() })
    }

    /// Opens the root. Fails unless it is a directory or a regular file.
    pub(super) fn inode(&self) -> io::Result<Inode> {
        let inode = self.parent.child(&self.name)?;
        match inode.metadata()? {
            meta if meta.is_dir() || meta.is_file() => Ok(inode),
            _ => Err(io::Error::other(
                "it is neither a directory nor a file; if it holds no data, mark it `shared`",
            )),
        }
    }

    /// Visits the volume's files, sorted by name, with each directory before its content. Skips sockets, and
    /// files that are deleted before the walk reaches them.
    pub(super) fn walk(
        &self,
        cancel: &CancellationToken,
        mut visit: impl FnMut(Entry, &Inode, &Metadata) -> io::Result<()>,
    ) -> io::Result<()> {
        // The first path of each file that has several, by device and inode.
        let mut first_names = HashMap::new();
        // Visits one file, and returns the names in it if it is a directory.
        let mut enter = |path: &Path, inode: &Inode| -> io::Result<Vec<OsString>> {
            let meta = inode.metadata()?;
            let Some(mut entry) = inode.entry(path, &meta)? else { return Ok(Vec::new()) };
            if !meta.is_dir() && meta.nlink() > 1 {
                let first: &mut OsString =
                    first_names.entry((meta.dev(), meta.ino())).or_insert_with(|| path.into());
                if *first != entry.path {
                    entry.kind = Kind::HardLink(first.clone());
                }
            }

            visit(entry, inode, &meta)?;
            if !meta.is_dir() {
                return Ok(Vec::new());
            }
            if path.as_os_str().is_empty() { inode.data_names() } else { inode.names() }
        };

        let root = self.inode()?;
        let unvisited = enter(Path::new(""), &root)?.into_iter();
        let mut open = vec![WalkLevel { unvisited, path: PathBuf::new(), inode: root }];

        while let Some(parent) = open.last_mut() {
            check_canceled(cancel)?;
            let Some(name) = parent.unvisited.next() else {
                open.pop();
                continue;
            };

            let path = parent.path.join(&name);
            let Some(inode) = parent.inode.find(&name).map_err(at(&path))? else { continue };
            check_depth(open.len())?;
            let unvisited = enter(&path, &inode).map_err(at(&path))?.into_iter();
            open.push(WalkLevel { unvisited, path, inode });
        }
        Ok(())
    }
}

/// Returns whether moves and archives omit an extended attribute. Each node sets its own SELinux labels, and
/// each copy has its own mark.
fn is_local_attribute(name: &[u8]) -> bool {
    name == b"security.selinux" || data_mark::is_own_attribute(name)
}

/// Returns the disk space that a file occupies.
pub(super) fn used_bytes(meta: &Metadata) -> u64 {
    meta.blocks() * SECTOR_BYTES
}

pub(super) fn is_sparse(meta: &Metadata) -> bool {
    used_bytes(meta) < meta.len()
}

/// Returns a function that adds a path to an error.
pub(super) fn at(path: impl AsRef<Path>) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.as_ref().display()))
}

pub(super) fn check_canceled(cancel: &CancellationToken) -> io::Result<()> {
    if cancel.is_cancelled() { Err(io::Error::other("the operation was canceled")) } else { Ok(()) }
}

fn check_depth(depth: usize) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!("directories are nested more than {MAX_DEPTH} levels deep")));
    }
    Ok(())
}
