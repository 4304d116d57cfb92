//! Keeps the secrets of each allocation in a directory on a tmpfs, where they outlast the agent but not a reboot.
//!
//! The link `secrets` in the allocation's directory points to it. Its name ends with a random number, and its owner
//! is checked before each use, because every user can create entries in `/dev/shm`, the last resort.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use client_core::assignments::Secrets;
use executor::logs::redact::read_secrets;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use prost::Message as _;
use proto::ids::{AllocId, random_u64};
use proto::wire::v1;

use super::allocs::{AllocStore, create_alloc_dir};

/// The file with the latest values from the servers. No task has this name.
pub const RECEIVED: &str = ".received";

/// The size fits the secret files of a task, or its templates' output while that is being replaced.
const OWN_TMPFS_OPTIONS: &str = "size=16m,mode=755";

/// Returns the path of the link, which stays the same after a reboot.
#[must_use]
pub fn link(alloc_dir: &Path) -> PathBuf {
    alloc_dir.join("secrets")
}

/// Returns the directory of an allocation's secrets, or `None` if it has none.
#[must_use]
pub fn find(alloc_dir: &Path) -> Option<PathBuf> {
    fs::read_link(link(alloc_dir)).ok().filter(|dir| is_own(dir))
}

/// Adds `secrets` to those that are stored. A value that the servers can no longer provide is kept. Idempotent.
///
/// # Errors
/// If the node has no writable tmpfs, or the link cannot be created.
pub fn save(store: &AllocStore, id: AllocId, secrets: &Secrets) -> io::Result<()> {
    let path = find(&store.alloc_dir(id)).map_or_else(|| create(store, id), Ok)?.join(RECEIVED);
    let old = read_secrets(&path).unwrap_or_default();
    let mut new = v1::Assignment { secret_errors: secrets.errors.clone(), ..old.clone() };
    new.secrets.extend(secrets.values.0.clone());
    if new == old { Ok(()) } else { proto::fs::write_atomic(&path, &new.encode_to_vec(), 0o600) }
}

/// Removes the secrets of all allocations of this data directory other than `live`, even if their records are gone.
/// Returns whether any directory remains.
pub fn sweep(store: &AllocStore, live: &BTreeSet<AllocId>) -> bool {
    let (prefix, mut has_any) = (prefix(store), false);
    for entry in bases().filter_map(|base| fs::read_dir(base).ok()).flatten().flatten() {
        let (name, dir) = (entry.file_name(), entry.path());
        let id = name.to_str().and_then(|name| name.strip_prefix(&prefix)?.rsplit_once('-')?.0.parse().ok());
        let Some(id) = id.filter(|_| is_own(&dir)) else { continue };
        let is_used = live.contains(&id) && find(&store.alloc_dir(id)).as_ref() == Some(&dir);
        has_any |= is_used || remove(&dir).is_err();
    }
    has_any
}

/// Mounts a small tmpfs on `dir`, a directory `TASK/NAME` below [`find`]. A process task owns its files there, and
/// could otherwise enlarge them until the shared file system is full. Idempotent.
///
/// # Errors
/// If the agent may not mount file systems.
pub fn limit_size(dir: &Path) -> io::Result<()> {
    if fs::metadata(dir)?.dev() == fs::metadata(dir.join(".."))?.dev() {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("minijob-secrets"), dir, Some("tmpfs"), flags, Some(OWN_TMPFS_OPTIONS))?;
    }
    Ok(())
}

/// Removes an allocation's directory with the mounts of [`limit_size`].
fn remove(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)?.flatten().flat_map(|task| fs::read_dir(task.path())).flatten().flatten() {
        // Most entries are not mount points. One that stays mounted makes the removal fail.
        let _ = umount2(&entry.path(), MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    }
    proto::fs::remove_tree(dir)
}

fn create(store: &AllocStore, id: AllocId) -> io::Result<PathBuf> {
    let name = format!("{}{id}-{:016x}", prefix(store), random_u64());
    let mut error = io::Error::other("neither /run nor /dev/shm is a tmpfs");
    for dir in bases().map(|base| base.join(&name)) {
        if let Err(cause) = DirBuilder::new().mode(0o700).create(&dir) {
            error = io::Error::new(cause.kind(), format!("{}: {cause}", dir.display()));
            continue;
        }
        fs::set_permissions(&dir, Permissions::from_mode(0o711))?;
        let alloc_dir = store.alloc_dir(id);
        if !alloc_dir.is_dir() {
            create_alloc_dir(&alloc_dir)?;
        }
        // The link of an earlier boot. If it cannot be removed, the next line fails.
        let _ = fs::remove_file(link(&alloc_dir));
        return symlink(&dir, link(&alloc_dir)).map(|()| dir);
    }
    Err(error)
}

/// Returns the memory-backed directories to try, in order of preference. Any task can fill `/dev/shm`, and
/// logind removes a user's files from it.
fn bases() -> impl Iterator<Item = PathBuf> {
    let uid = rustix::process::geteuid();
    let runtime = if uid.is_root() { "/run".to_owned() } else { format!("/run/user/{}", uid.as_raw()) };
    let is_in_memory =
        |path: &PathBuf| statfs(path).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC);
    [runtime.into(), "/dev/shm".into()].into_iter().filter(is_in_memory)
}

/// Returns the start of the names of this agent's directories. Several agents may share a host.
fn prefix(store: &AllocStore) -> String {
    format!("minijob-secrets-{:08x}-", crc32fast::hash(store.root().as_os_str().as_bytes()))
}

fn is_own(dir: &Path) -> bool {
    fs::symlink_metadata(dir)
        .is_ok_and(|meta| meta.is_dir() && meta.uid() == rustix::process::geteuid().as_raw())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::model::SecretValues;

    use super::super::data_dir::DataDir;
    use super::*;

    #[test]
    fn values_are_merged_replaced_after_a_reboot_and_swept() {
        let data = tempfile::tempdir().expect("create temp dir");
        let store = AllocStore::new(Arc::new(DataDir::open(data.path()).expect("open data dir")));
        let (id, alloc_dir) = (AllocId(7), store.alloc_dir(AllocId(7)));
        let put = |name: &str, value: &'static str| {
            let values = SecretValues([(name.to_owned(), value.into())].into());
            save(&store, id, &Secrets { values, ..Secrets::default() }).expect("save");
            let dir = find(&alloc_dir).expect("the directory exists");
            (read_secrets(&dir.join(RECEIVED)).expect("read").secrets.into_values().collect::<Vec<_>>(), dir)
        };
        put("a", "old");
        put("b", "kept");
        let (values, first) = put("a", "new");
        assert_eq!(values, ["new", "kept"]);

        // After a reboot, another user takes the name of the directory.
        proto::fs::remove_tree(&first).expect("remove directory");
        symlink(data.path(), &first).expect("create link");
        let (values, second) = put("a", "again");
        fs::remove_file(&first).expect("remove link");
        assert!(values == ["again"] && second != first && !data.path().join(RECEIVED).exists());

        assert!(sweep(&store, &[id].into()) && second.exists());
        assert!(!sweep(&store, &BTreeSet::new()) && !second.exists());
    }

    #[test]
    #[ignore = "needs root"]
    fn full_dev_shm_and_full_task_directory_affect_no_other_secrets_as_root() {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("this test needs root");
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none).expect("make mounts private");
        for (path, size) in [("/run", "size=1m"), ("/dev/shm", "size=4k")] {
            mount(Some("test"), path, Some("tmpfs"), MsFlags::empty(), Some(size)).expect("mount");
        }
        let data = tempfile::tempdir().expect("create temp dir");
        let store = AllocStore::new(Arc::new(DataDir::open(data.path()).expect("open data dir")));
        let fill = |dir: &Path| fs::write(dir.join("large"), vec![1; 17 << 20]).expect_err("it is full");
        let values = SecretValues([("a".to_owned(), "value".into())].into());
        let secrets = Secrets { values, ..Secrets::default() };

        fill(Path::new("/dev/shm"));
        save(&store, AllocId(1), &secrets).expect("/dev/shm is not used");
        let files = find(&store.alloc_dir(AllocId(1))).expect("the directory exists").join("web/files");
        fs::create_dir_all(&files).expect("create directory");
        (0..2).for_each(|_| limit_size(&files).expect("mount"));
        fill(&files);
        save(&store, AllocId(2), &secrets).expect("/run is not full");
        assert!(!sweep(&store, &BTreeSet::new()) && !files.exists());
    }
}
