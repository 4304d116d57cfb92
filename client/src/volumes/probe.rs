//! Proves that two volumes are separate copies: a file that appears in one does not appear in the other.
//!
//! Marks cannot prove that. `cp -a` copies a mark, and an NFS server and its clients see different attributes.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;

use proto::volumes::Reply;

use super::tree::{Inode, Root, at};
use super::{Inputs, Work};

/// An empty file that exists until this is dropped.
struct Probe {
    dir: Inode,
    name: OsString,
}

impl Probe {
    /// Creates the file in a directory, or beside a single file.
    fn create(root: Root, number: u64) -> io::Result<Self> {
        let inode = root.inode()?;
        let probe = if inode.metadata()?.is_dir() {
            Self { dir: inode, name: with_suffix("", number) }
        } else {
            Self { dir: root.parent, name: with_suffix(root.name, number) }
        };
        File::create_new(probe.dir.path().join(&probe.name))?.sync_all()?;
        Ok(probe)
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        // A leftover probe is only an empty file, so a failure is ignored.
        fs::remove_file(self.dir.path().join(&self.name)).ok();
    }
}

impl Work {
    /// Creates a probe file for each existing volume, and keeps the files while the leader searches for them.
    pub(super) fn probe(&self, number: u64, mut input: Inputs) -> io::Result<()> {
        let mut probes = Vec::new();
        for volume in &self.request.volumes {
            if let Some(root) = self.permitted_place(volume)?.existing()? {
                probes.push(Probe::create(root, number).map_err(at(volume.source.name()))?);
            }
        }

        self.reply(Reply::ProbePlaced)?;
        // The probes stay until the leader ends the input.
        while input.blocking_recv().is_some() {}
        Ok(())
    }

    /// Returns whether one of the volumes is, or lies inside, a volume that has the probe with this number.
    pub(super) fn finds_probe(&self, number: u64) -> io::Result<bool> {
        for volume in &self.request.volumes {
            let Some(path) = self.data_location(volume)?.path() else { continue };
            let is_inside = path.ancestors().any(|dir| dir.join(with_suffix("", number)).exists());
            if is_inside || fs::metadata(with_suffix(&path, number)).is_ok() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn with_suffix(name: impl AsRef<OsStr>, number: u64) -> OsString {
    let mut name = name.as_ref().to_owned();
    name.push(format!(".minijob-probe-{number:016x}"));
    name
}
