//! Copies or unpacks a download into a directory. Runs in the helper process.
//!
//! Nothing is written through a symbolic link, and the agent follows none. An absolute link, such as the interpreter
//! of a Python virtual environment, therefore gives the task no access that it lacks. A relative target may have `..`
//! only at its start, and no more often than the link has parent directories.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, ErrorKind, Read, Seek as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use proto::model::ArtifactFormat;
use ring::digest::{Context, SHA256};
use tar::EntryType;

use super::output::{Output, exceeded, hex};
use super::{Failure, FailureKind, Limits, zstd};

/// The number of files that are synced one by one. For more, one sync of the file system is faster.
const SYNCED_FILES: u64 = 64;
const CHUNK_BYTES: usize = 64 << 10;
const PATH_MAX: u64 = 4096;
/// Half of the helper's memory. An archive from `xz -9` needs 65 MiB.
const XZ_MEMORY_KIB: u32 = 256 << 10;

/// Checks the checksum of a cache file, and rewinds it.
pub(super) fn verify(mut file: &File, sha256: &str) -> Result<(), Failure> {
    let (mut digest, mut chunk) = (Context::new(&SHA256), vec![0; CHUNK_BYTES]);
    while let length @ 1.. =
        file.read(&mut chunk).map_err(|error| FailureKind::Cache.with(error.to_string()))?
    {
        digest.update(&chunk[..length]);
    }
    if hex(digest.finish()) != sha256 {
        return Err(FailureKind::Cache.with("the file in the node's cache is damaged"));
    }
    Ok(file.rewind()?)
}

/// Installs `file` at `to` below `root`, replacing existing files. The result is durable.
pub(super) fn install(
    file: &File,
    format: ArtifactFormat,
    root: &Path,
    to: &Path,
    limits: Limits,
    progress: &dyn Fn(u64, u64) -> io::Result<()>,
) -> Result<(), Failure> {
    let output = Output::new(limits.max_unpacked, "max_unpacked", progress);
    let (max_entries, chunk) = (limits.max_entries, vec![0; CHUNK_BYTES]);
    let mut tree = Tree { root, disk: File::open(root)?, to, output, entries: 0, max_entries, chunk };
    let mut reader = BufReader::new(file);
    if !matches!(format, ArtifactFormat::File { .. }) {
        tree.add(Path::new(""), 0, Entry::Directory)?;
    }
    match format {
        ArtifactFormat::File { mode } => {
            tree.add(Path::new(""), file.metadata()?.len(), Entry::File(&mut reader, mode))?
        }
        ArtifactFormat::Tar => tree.add_tar(reader)?,
        ArtifactFormat::TarGz => tree.add_tar(flate2::bufread::MultiGzDecoder::new(reader))?,
        ArtifactFormat::TarXz => {
            tree.add_tar(lzma_rust2::XzReader::new_mem_limit(reader, true, XZ_MEMORY_KIB))?
        }
        ArtifactFormat::TarZst => tree.add_tar(zstd::Reader::new(reader))?,
        ArtifactFormat::Zip => tree.add_zip(reader)?,
    }
    if tree.entries > SYNCED_FILES {
        rustix::fs::syncfs(&tree.disk).map_err(io::Error::from)?;
    }
    Ok(())
}

enum Entry<'a> {
    Directory,
    /// The content and the mode.
    File(&'a mut dyn Read, u32),
    Symlink(PathBuf),
    HardLink(PathBuf),
    Special,
}

struct Tree<'a> {
    root: &'a Path,
    /// The open `root`.
    disk: File,
    to: &'a Path,
    output: Output<'a>,
    entries: u64,
    max_entries: u64,
    chunk: Vec<u8>,
}

impl Tree<'_> {
    fn add_tar(&mut self, reader: impl Read) -> Result<(), Failure> {
        for entry in tar::Archive::new(reader).entries().map_err(invalid)? {
            let mut entry = entry.map_err(invalid)?;
            let (name, size) = (entry.path().map_err(invalid)?.into_owned(), entry.size());
            let target = entry.link_name().map_err(invalid)?.unwrap_or_default().into_owned();
            let (kind, mode) = (entry.header().entry_type(), entry.header().mode().unwrap_or(0o644));
            let entry = match kind {
                EntryType::XGlobalHeader => continue,
                EntryType::Directory => Entry::Directory,
                EntryType::Regular if name.as_os_str().as_bytes().ends_with(b"/") => Entry::Directory,
                EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                    Entry::File(&mut entry, mode)
                }
                EntryType::Symlink => Entry::Symlink(target),
                EntryType::Link => Entry::HardLink(target),
                _ => Entry::Special,
            };
            self.add(&name, size, entry)?;
        }
        Ok(())
    }

    fn add_zip(&mut self, reader: BufReader<&File>) -> Result<(), Failure> {
        let mut archive = zip::ZipArchive::new(reader).map_err(invalid)?;
        for index in 0..archive.len() {
            let mut file = archive.by_index(index).map_err(invalid)?;
            // Some Windows programs separate directories with a backslash.
            let name =
                Vec::from_iter(file.name_raw().iter().map(|&byte| if byte == b'\\' { b'/' } else { byte }));
            let size = file.size();
            let mode = file.unix_mode().filter(|mode| mode & 0o777 != 0).unwrap_or(0o644);
            let entry = if name.ends_with(b"/") {
                Entry::Directory
            } else if file.is_symlink() {
                let mut target = Vec::new();
                (&mut file).take(PATH_MAX).read_to_end(&mut target).map_err(invalid)?;
                Entry::Symlink(OsStr::from_bytes(&target).into())
            } else {
                Entry::File(&mut file, mode)
            };
            self.add(Path::new(OsStr::from_bytes(&name)), size, entry)?;
        }
        Ok(())
    }

    fn add(&mut self, name: &Path, size: u64, entry: Entry<'_>) -> Result<(), Failure> {
        self.count(size)?;
        self.create(name, entry).map_err(|Failure { cause, message }| {
            let name = if name.as_os_str().is_empty() { self.to } else { name };
            cause.with(format!("`{:.100}`: {message}", name.to_string_lossy()))
        })
    }

    /// Checks the limits for one more entry. Directories and links use disk space too.
    fn count(&mut self, size: u64) -> Result<(), Failure> {
        self.output.announce(&self.disk, size)?;
        self.entries += 1;
        match self.entries > self.max_entries {
            true => Err(exceeded(&format!("{} entries", self.max_entries), "max_entries")),
            false => Ok(()),
        }
    }

    fn create(&mut self, name: &Path, entry: Entry<'_>) -> Result<(), Failure> {
        let (path, depth) = self.resolve(name)?;
        let remove = || match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::IsADirectory => {
                Err(FailureKind::Job.with("is a directory"))
            }
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        };
        match entry {
            Entry::Directory => drop(directory(&path)?),
            Entry::File(content, mode) => {
                remove()?;
                let file = File::create_new(&path)?;
                while let length @ 1.. = content.read(&mut self.chunk).map_err(invalid)? {
                    self.output.write(&file, &self.chunk[..length])?;
                }
                file.set_permissions(Permissions::from_mode(mode & 0o777))?;
                if self.entries <= SYNCED_FILES {
                    file.sync_all()?;
                }
            }
            Entry::Symlink(target) => {
                let parts = || target.components().filter(|part| *part != Component::CurDir);
                let up = parts().take_while(|part| *part == Component::ParentDir).count();
                let descends = parts().skip(up).all(|part| matches!(part, Component::Normal(_)));
                if target.is_relative() && (up >= depth || !descends) {
                    let target = target.to_string_lossy();
                    return Err(FailureKind::Job
                        .with(format!("the link to `{target:.100}` may leave the task directory")));
                }
                remove()?;
                symlink(target, &path)?;
            }
            Entry::HardLink(target) => {
                let (target, _) = self.resolve(&target)?;
                // A symbolic link has a different meaning in another directory.
                if !target.symlink_metadata().is_ok_and(|meta| meta.is_file()) {
                    return Err(FailureKind::Job.with("the target of the hard link is not a file"));
                }
                if target != path {
                    remove()?;
                    fs::hard_link(target, &path)?;
                }
            }
            Entry::Special => return Err(FailureKind::Job.with("devices and pipes are not allowed")),
        }
        Ok(())
    }

    /// Creates the parent directories of an entry. Returns its path, and its number of components below the root.
    fn resolve(&mut self, name: &Path) -> Result<(PathBuf, usize), Failure> {
        let (mut path, mut depth, to) = (self.root.to_owned(), 0, self.to);
        for part in to.components().chain(name.components()).filter(|part| *part != Component::CurDir) {
            let Component::Normal(part) = part else {
                return Err(FailureKind::Job.with("the path may leave the task directory"));
            };
            if directory(&path)? {
                self.count(0)?;
            }
            path.push(part);
            depth += 1;
        }
        Ok((path, depth))
    }
}

/// Ensures that `path` is a directory and not a link to one. Returns whether it is new.
fn directory(path: &Path) -> Result<bool, Failure> {
    match path.symlink_metadata() {
        Ok(meta) if meta.is_dir() => Ok(false),
        Ok(_) => Err(FailureKind::Job.with("a file or a link is in place of a directory")),
        Err(_) => Ok(fs::create_dir(path).map(|()| true)?),
    }
}

fn invalid(error: impl std::fmt::Display) -> Failure {
    FailureKind::Job.with(format!("cannot read the archive: {:.200}; check `unpack`", error.to_string()))
}
