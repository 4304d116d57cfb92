//! Packs a build context into a tar stream.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use client::store::file;
use tar::{Builder, EntryType, Header};
use tokio::sync::mpsc::Sender;

use super::ignored::Ignored;
use crate::image_build::{Build, Dockerfile};

/// Size of one chunk of the build context.
const BUILD_PART_BYTES: usize = 64 << 10;

/// Maximum size of a Dockerfile or `.dockerignore`.
const DOCKERFILE_BYTES_MAX: u64 = 1 << 20;

/// A folder with its Dockerfile.
pub(super) struct Context {
    folder: PathBuf,
    ignored: Ignored,
    /// What the Dockerfile is called in the archive.
    pub(super) name: String,
    /// What is in it.
    pub(super) dockerfile: String,
    /// Files that are not as they are in the folder, with their texts.
    others: BTreeMap<&'static str, String>,
}

/// A Dockerfile that is not in the folder; no file of a person has that name.
const ADDED: &str = ".dockerfile.minijob";

/// The builder removes what this file names before the first step: also itself, and the Dockerfile.
const IGNORE: &str = ".dockerignore";

impl Context {
    /// Reads what says how an image is built. Blocks on the disk for a moment.
    ///
    /// # Errors
    /// What cannot be read.
    pub(super) fn open(build: &Build) -> Result<Self, String> {
        let unreadable = |path: &Path, why: String| format!("{}: {why}", path.display());
        let folder =
            build.context.canonicalize().map_err(|error| unreadable(&build.context, plain(&error)))?;
        let text = |path: &Path| match file::read(path, DOCKERFILE_BYTES_MAX) {
            Ok(Some(bytes)) => {
                String::from_utf8(bytes).map(Some).map_err(|_| unreadable(path, "it is no text".into()))
            }
            Ok(None) => Ok(None),
            Err(error) => Err(error.line()),
        };
        let ignore = folder.join(IGNORE);
        let patterns = text(&ignore)?.unwrap_or_default();
        let ignored = Ignored::read(&patterns).map_err(|why| unreadable(&ignore, why))?;
        let (name, dockerfile) = match &build.dockerfile {
            Dockerfile::Text(text) => (None, text.clone()),
            Dockerfile::File(path) => {
                let there = text(path)?.ok_or_else(|| unreadable(path, "there is no such file".into()))?;
                let whole = path.canonicalize().map_err(|error| unreadable(path, plain(&error)))?;
                (whole.strip_prefix(&folder).ok().map(|name| name.display().to_string()), there)
            }
        };
        let others = match &name {
            Some(_) => BTreeMap::new(),
            None => [(ADDED, dockerfile.clone()), (IGNORE, format!("{patterns}\n{ADDED}\n"))].into(),
        };
        Ok(Self { folder, ignored, name: name.unwrap_or_else(|| ADDED.to_owned()), dockerfile, others })
    }

    /// Writes the archive in parts, to whoever takes them. Who goes has had enough of it.
    ///
    /// # Errors
    /// What cannot be read.
    pub(super) fn write(self, parts: Sender<io::Result<Bytes>>) -> Result<(), String> {
        let mut archive = Builder::new(BufWriter::with_capacity(BUILD_PART_BYTES, Parts(parts.clone())));
        let outcome = self.fill(&mut archive).and_then(|()| archive.into_inner()?.flush());
        match outcome {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                let why = plain(&error);
                // So that the engine does not take half of it for the whole.
                let _ = parts.blocking_send(Err(error));
                Err(why)
            }
            _ => Ok(()),
        }
    }

    fn fill(&self, archive: &mut Builder<impl Write>) -> io::Result<()> {
        for (name, text) in &self.others {
            let mut header = Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o644);
            archive.append_data(&mut header, name, text.as_bytes())?;
        }
        let mut open = vec![self.folder.clone()];
        while let Some(folder) = open.pop() {
            let named = |error: io::Error| of(&folder, &error);
            let entries: io::Result<Vec<_>> = fs::read_dir(&folder).map_err(named)?.collect();
            let mut paths: Vec<PathBuf> = entries.map_err(named)?.iter().map(fs::DirEntry::path).collect();
            // The same files are the same archive.
            paths.sort();
            for path in paths {
                let name = path.strip_prefix(&self.folder).unwrap_or(&path);
                let facts = path.symlink_metadata().map_err(|error| of(&path, &error))?;
                if self.others.keys().any(|other| name == Path::new(other)) {
                    continue;
                }
                // The builder reads both, whatever the patterns say.
                let is_read = name == Path::new(&self.name) || name == Path::new(IGNORE);
                let is_in = is_read || !self.ignored.has(name);
                if facts.is_dir()
                    && (is_in || self.ignored.takes_back() || Path::new(&self.name).starts_with(name))
                {
                    open.push(path.clone());
                }
                if is_in {
                    append(archive, &path, name, &facts)?;
                }
            }
        }
        Ok(())
    }
}

/// Appends a file, a folder or a link. Sockets, pipes and devices are nothing to build with.
fn append(
    archive: &mut Builder<impl Write>,
    path: &Path,
    name: &Path,
    facts: &fs::Metadata,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_mode(facts.mode() & 0o7777);
    header.set_mtime(u64::try_from(facts.mtime()).unwrap_or(0));
    if facts.is_dir() {
        header.set_entry_type(EntryType::Directory);
        header.set_size(0);
        archive.append_data(&mut header, name, io::empty())
    } else if facts.is_symlink() {
        header.set_entry_type(EntryType::Symlink);
        header.set_size(0);
        let target = fs::read_link(path).map_err(|error| of(path, &error))?;
        archive.append_link(&mut header, name, target)
    } else if facts.is_file() {
        let file = File::open(path).map_err(|error| of(path, &error))?;
        header.set_size(facts.len());
        // As long as it was when it was looked at, whatever somebody writes meanwhile.
        archive.append_data(&mut header, name, file.chain(io::repeat(0)).take(facts.len()))
    } else {
        Ok(())
    }
}

fn of(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {}", path.display(), plain(error)))
}

/// The system's words without its number.
fn plain(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}

/// Where the archive goes.
struct Parts(Sender<io::Result<Bytes>>);

impl Write for Parts {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn build(context: &Path, dockerfile: Dockerfile) -> Build {
        Build {
            service: "web".into(),
            image: "web".into(),
            context: context.to_owned(),
            dockerfile,
            target: None,
            args: BTreeMap::new(),
            labels: BTreeMap::new(),
            cache_from: Vec::new(),
            extra_hosts: Vec::new(),
            network: None,
            shm_bytes: None,
            platform: None,
            pull: false,
            no_cache: false,
        }
    }

    /// Returns the names in the archive, and the mode of each.
    fn archived(build: &Build) -> Vec<(String, u32)> {
        let context = Context::open(build).expect("readable");
        let (parts, mut queue) = tokio::sync::mpsc::channel(1000);
        context.write(parts).expect("readable");
        let mut bytes = Vec::new();
        while let Ok(part) = queue.try_recv() {
            bytes.extend_from_slice(&part.expect("a part"));
        }
        let mut archive = tar::Archive::new(bytes.as_slice());
        let entries = archive.entries().expect("an archive").map(|entry| {
            let entry = entry.expect("whole");
            (entry.path().expect("a path").display().to_string(), entry.header().mode().expect("a mode"))
        });
        entries.collect()
    }

    #[test]
    fn an_archive_has_what_is_not_left_out_and_the_dockerfile() {
        let dir = tempfile::tempdir().expect("a directory");
        let folder = dir.path().join("web");
        fs::create_dir_all(folder.join("src/deep")).expect("writable");
        for (name, text) in [
            ("src/deep/a", "a"),
            ("src/b.log", "b"),
            ("make.df", "FROM x"),
            (".dockerignore", "*.df\nsrc\n!src/deep\n"),
        ] {
            fs::write(folder.join(name), text).expect("writable");
        }
        fs::set_permissions(folder.join("src/deep/a"), fs::Permissions::from_mode(0o750)).expect("ours");
        symlink("src/deep/a", folder.join("link")).expect("writable");
        let own = archived(&build(&folder, Dockerfile::File(folder.join("make.df"))));
        let names: Vec<&str> = own.iter().map(|(name, _)| name.trim_end_matches('/')).collect();
        assert_eq!(names, [".dockerignore", "link", "make.df", "src/deep", "src/deep/a"]);
        assert_eq!(own[4].1, 0o750);
        fs::write(dir.path().join("other.df"), "FROM y").expect("writable");
        let other = archived(&build(&folder, Dockerfile::File(folder.join("../other.df"))));
        assert_eq!((other[0].0.as_str(), other.len()), (ADDED, 5), "{other:?}");
        let missing = Context::open(&build(&folder, Dockerfile::File(folder.join("none"))));
        assert!(missing.err().expect("it is missing").contains("web/none: there is no such file"));
    }
}
