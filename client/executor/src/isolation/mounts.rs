//! Sets up a task's mount namespace: a private `/tmp`, a `/proc` for its pid namespace, hidden directories and volumes.
//!
//! All sources are opened before they are hidden, and are mounted through descriptors. Symbolic
//! links in the paths of sources and of the task's directories are not followed: this code runs as root, and a
//! task could have created them.

use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path};

use proto::model::JOB_UIDS;

use super::{ChildError, Step, check, id_map};
use crate::protocol::{Bind, Isolation, StartFailed, failed};

#[derive(Debug)]
pub(crate) struct Mounts {
    tmp: bool,
    proc: bool,
    /// The hidden directories, each with whether a volume that contains it shows its real contents.
    hidden: Vec<(CString, bool)>,
    masked: Vec<CString>,
    /// Task directories below `/tmp` or a hidden directory, which must stay visible.
    preserved: Vec<MountPoint>,
    binds: Vec<BindMount>,
}

/// A path, split into a trusted prefix and components that the task could have modified.
#[derive(Debug)]
struct MountPoint {
    path: CString,
    /// The trusted prefix, which must exist.
    root: CString,
    /// The remaining components. They are opened without following symbolic links.
    parts: Vec<CString>,
    /// The number of leading `parts` that must exist. The others are created if missing.
    existing: usize,
    fd: i32,
}

#[derive(Debug)]
struct BindMount {
    source: MountPoint,
    target: MountPoint,
    read_only: bool,
    /// The user namespace that maps the source's owner to the job's UID, or the errno of its creation.
    id_map: Option<Result<File, i32>>,
}

const TMP: &str = "/tmp";
const OPEN: i32 = libc::O_PATH | libc::O_CLOEXEC;

impl Mounts {
    /// Plans the mounts. Returns `None` if the task needs no mount namespace.
    ///
    /// # Errors
    /// Fails if a path is relative or contains `..` or a NUL byte.
    pub(crate) fn new(isolation: &Isolation) -> Result<Option<Mounts>, StartFailed> {
        let tmp = isolation.has_own_mounts();
        if !tmp && !isolation.pid && isolation.hidden.is_empty() && isolation.masked.is_empty() {
            return Ok(None);
        }
        let dirs: Vec<&str> = isolation.task_dirs.iter().map(String::as_str).collect();
        let hidden = isolation.hidden.iter().map(String::as_str);
        let hidden: Vec<&str> = hidden.filter(|dir| !(tmp && Path::new(dir).starts_with(TMP))).collect();
        let covers: Vec<&str> = hidden.iter().copied().chain(tmp.then_some(TMP)).collect();
        let mut task_dirs = [&dirs[..], &covers[..]].concat();
        for task_dir in &task_dirs {
            validate_path(task_dir)?;
        }
        let kept = dirs.iter().filter(|dir| is_below(dir, &covers) && !is_below(dir, &dirs));
        let kept = kept.map(|task_dir| mount_point(task_dir, &covers));
        // Match the innermost directory first, because its ancestors are not under the task's control.
        task_dirs.sort_by_key(|path| std::cmp::Reverse(path.len()));
        let planned = |bind: &Bind| {
            validate_path(&bind.source)?;
            validate_path(&bind.target)?;
            Ok(BindMount {
                source: MountPoint { existing: usize::MAX, ..mount_point(&bind.source, &["/"])? },
                id_map: None,
                target: mount_point(&bind.target, &task_dirs)?,
                read_only: bind.read_only,
            })
        };
        let holds_allocs = |dir: &str| dirs.iter().any(|own| Path::new(own).parent() == Some(Path::new(dir)));
        let hidden = hidden.iter().map(|dir| Ok((c_string(dir)?, !holds_allocs(dir))));
        Ok(Some(Mounts {
            tmp,
            proc: isolation.pid,
            hidden: hidden.collect::<Result<_, _>>()?,
            masked: isolation.masked.iter().map(|path| c_string(path)).collect::<Result<_, _>>()?,
            preserved: kept.collect::<Result<_, _>>()?,
            binds: isolation.binds.iter().map(planned).collect::<Result<_, _>>()?,
        }))
    }

    /// Makes a job's UID the owner of its volumes as the task sees them. Nothing changes on the disk, and files
    /// that the task creates belong to the volume's real owner. Does nothing for other users.
    pub(crate) fn grant_volumes(&mut self, uid: u32) {
        for bind in self.binds.iter_mut().filter(|_| JOB_UIDS.contains(&uid)) {
            let source = std::fs::metadata(OsStr::from_bytes(bind.source.path.as_bytes()));
            let owner = source.ok().map(|meta| (meta.uid(), meta.gid())).filter(|owner| owner.0 != uid);
            let errno = |error: std::io::Error| error.raw_os_error().unwrap_or(libc::EIO);
            bind.id_map = owner.map(|owner| id_map::swapping(owner, uid).map_err(errno));
        }
    }

    /// Performs the mounts in the child's new mount namespace, and leaves `/` as the working directory.
    pub(crate) fn enter(&mut self) -> Result<(), ChildError> {
        // Later mounts and unmounts on the host propagate into this namespace, but not the other way.
        mount(None, c"/", None, libc::MS_REC | libc::MS_SLAVE, None, Step::Isolate(libc::CLONE_NEWNS))?;
        // `FdPath` is relative to this directory, because a volume could be mounted over `/proc`.
        change_dir(c"/proc/self/fd")?;
        for task_dir in &mut self.preserved {
            task_dir.fd = open(libc::AT_FDCWD, &task_dir.path, OPEN | libc::O_DIRECTORY, Step::Hide)?;
        }
        for (number, bind) in (0..).zip(&mut self.binds) {
            bind.source.fd = bind.source.walk(false, Step::Bind(number, true))?;
        }
        if self.tmp {
            mount_tmpfs(c"/tmp", c"mode=1777", Step::Tmp)?;
            // As for a hidden directory, a volume that contains `/tmp` must show the real one.
            if self.binds.iter().any(|bind| [c"/", c"/tmp"].contains(&bind.source.path.as_c_str())) {
                mount(None, c"/tmp", None, libc::MS_UNBINDABLE, None, Step::Tmp)?;
            }
        }
        for path in &self.masked {
            let cover_file = |_| mount(Some(c"/dev/null"), path, None, libc::MS_BIND, None, Step::Hide);
            mount_tmpfs(path, c"mode=755", Step::Hide).or_else(cover_file).ok();
        }
        for (dir, is_mountable) in &self.hidden {
            // Listing must fail, or a backup that lacks its mount would succeed with an empty directory.
            match mount_tmpfs(dir, c"mode=711", Step::Hide) {
                Err(ChildError { errno: libc::ENOENT | libc::ENOTDIR, .. }) => {}
                // Otherwise the recursive bind of a volume would copy the tmpfs, and the task would write to memory.
                Ok(()) if *is_mountable => mount(None, dir, None, libc::MS_UNBINDABLE, None, Step::Hide)?,
                outcome => outcome?,
            }
        }
        for task_dir in &self.preserved {
            let target = task_dir.walk(true, Step::Hide)?;
            bind(task_dir.fd, target, libc::MS_REC, Step::Hide)?;
        }
        if self.proc {
            let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
            mount(Some(c"proc"), c"/proc", Some(c"proc"), flags, None, Step::Proc)?;
        }
        for (number, bind) in (0..).zip(&self.binds) {
            bind.mount(number)?;
        }
        change_dir(c"/")
    }
}

impl BindMount {
    fn mount(&self, number: u32) -> Result<(), ChildError> {
        let step = Step::Bind(number, false);
        let is_dir = file_mode(self.source.fd, step)? & libc::S_IFMT == libc::S_IFDIR;
        let target = self.target.walk(is_dir, step)?;
        if let Some(id_map) = &self.id_map {
            let attach = |namespace| self.attach(target, Some(namespace), step).map_err(|error| error.errno);
            let Err(errno) = id_map.as_ref().map_err(|errno| *errno).and_then(attach) else { return Ok(()) };
            // A volume that is open to all users needs no mapping.
            let needed = if self.read_only { 0o4 } else { 0o6 };
            if file_mode(self.source.fd, step)? & needed != needed {
                return Err(ChildError { step: Step::IdMap(number), errno });
            }
        }
        if !self.read_only {
            return bind(self.source.fd, target, libc::MS_REC, step);
        }
        match self.attach(target, None, step) {
            Err(ChildError { errno: libc::ENOSYS, .. }) => {}
            outcome => return outcome,
        }
        // Before Linux 5.12, a read-only remount is not recursive. Bind without submounts so that none stays
        // writable.
        bind(self.source.fd, target, 0, step)?;
        // Open the target again, because the first descriptor refers to the directory hidden by the mount.
        let mounted = self.target.walk(is_dir, step)?;
        let kept = flags(mounted, step)?;
        let remount = libc::MS_REMOUNT | libc::MS_BIND | libc::MS_RDONLY | kept;
        mount(None, FdPath::new(mounted).as_c_str(), None, remount, None, step)
    }

    /// Copies the source's mount tree, sets its attributes, and only then attaches it to `target`. Needs Linux
    /// 5.12.
    fn attach(&self, target: i32, id_map: Option<&File>, step: Step) -> Result<(), ChildError> {
        const OPEN_TREE_CLONE: i32 = 1;
        const MOUNT_ATTR_IDMAP: u64 = 0x10_0000;
        /// `MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH`
        const BY_DESCRIPTORS: u32 = 0x44;
        let (map_flag, namespace) = id_map.map_or((0, 0), |file| (MOUNT_ATTR_IDMAP, file.as_raw_fd() as u64));
        // The fields of `struct mount_attr`: flags to set, flags to clear, propagation and user namespace.
        let attributes: [u64; 4] = [u64::from(self.read_only) | map_flag, 0, 0, namespace];
        let (empty, recursive) = (c"".as_ptr(), libc::AT_EMPTY_PATH | libc::AT_RECURSIVE);
        // SAFETY: The paths are static C strings, and `attributes` has the layout of `struct mount_attr` and the
        // size that is passed.
        unsafe {
            let flags = OPEN_TREE_CLONE | libc::O_CLOEXEC | recursive;
            let tree = libc::syscall(libc::SYS_open_tree, self.source.fd, empty, flags);
            check(tree, step)?;
            let (fields, size) = (attributes.as_ptr(), size_of_val(&attributes));
            check(libc::syscall(libc::SYS_mount_setattr, tree, empty, recursive, fields, size), step)?;
            check(libc::syscall(libc::SYS_move_mount, tree, empty, target, empty, BY_DESCRIPTORS), step)
        }
    }
}

impl MountPoint {
    /// Opens the path in the child and creates missing components. `is_dir` selects whether the last one is a
    /// directory or a file.
    fn walk(&self, is_dir: bool, step: Step) -> Result<i32, ChildError> {
        // SAFETY: `part` is a valid C string, and only descriptors that this function opened are closed.
        unsafe {
            let mut at = open(libc::AT_FDCWD, &self.root, OPEN, step)?;
            for (number, part) in self.parts.iter().enumerate() {
                let made_as_dir = is_dir || number + 1 < self.parts.len();
                let found = match open(at, part, OPEN | libc::O_NOFOLLOW, step) {
                    Err(ChildError { errno: libc::ENOENT, .. }) if number >= self.existing => {
                        let created = if made_as_dir {
                            libc::mkdirat(at, part.as_ptr(), 0o755)
                        } else {
                            libc::mknodat(at, part.as_ptr(), libc::S_IFREG | 0o644, 0)
                        };
                        check(created.into(), step)?;
                        open(at, part, OPEN | libc::O_NOFOLLOW, step)?
                    }
                    outcome => outcome?,
                };
                libc::close(at);
                at = found;
                if file_mode(at, step)? & libc::S_IFMT == libc::S_IFLNK {
                    return Err(ChildError { step, errno: libc::ELOOP });
                }
            }
            Ok(at)
        }
    }
}

/// Splits `path` so that only the components below the first directory in `task_dirs` that contains it are
/// created.
fn mount_point(path: &str, task_dirs: &[&str]) -> Result<MountPoint, StartFailed> {
    let whole = Path::new(path);
    let (root, existing) = match task_dirs.iter().find(|dir| is_below(path, &[dir])) {
        None => (path, 0),
        Some(&TMP) => (TMP, 0),
        // An earlier mount may cover an ancestor of the directory with a volume that contains links.
        Some(dir) => ("/", Path::new(dir).components().count() - 1),
    };
    let rest = whole.components().skip(Path::new(root).components().count());
    let parts = rest.map(|part| c_string(&part.as_os_str().to_string_lossy())).collect::<Result<_, _>>()?;
    Ok(MountPoint { path: c_string(path)?, root: c_string(root)?, parts, existing, fd: -1 })
}

fn is_below(path: &str, dirs: &[&str]) -> bool {
    Path::new(path).parent().is_some_and(|parent| dirs.iter().any(|dir| parent.starts_with(dir)))
}

fn validate_path(path: &str) -> Result<(), StartFailed> {
    let is_parent = |part| matches!(part, Component::ParentDir);
    if !path.starts_with('/') || Path::new(path).components().any(is_parent) {
        let message = format!("mount {path}: the path must be absolute and must not contain `..`");
        return Err(failed("mount", libc::EINVAL, &message));
    }
    Ok(())
}

fn c_string(path: &str) -> Result<CString, StartFailed> {
    CString::new(path)
        .map_err(|_| failed("mount", libc::EINVAL, &format!("mount {path:?} contains a NUL byte")))
}

fn open(at: i32, path: &CStr, flags: i32, step: Step) -> Result<i32, ChildError> {
    // SAFETY: `path` is a valid C string, and the flags do not include `O_CREAT`, which would need a mode.
    let fd = unsafe { libc::openat(at, path.as_ptr(), flags) };
    check(fd.into(), step).map(|()| fd)
}

fn change_dir(path: &CStr) -> Result<(), ChildError> {
    // SAFETY: `path` is a valid C string.
    check(unsafe { libc::chdir(path.as_ptr()) }.into(), Step::Isolate(libc::CLONE_NEWNS))
}

fn file_mode(fd: i32, step: Step) -> Result<libc::mode_t, ChildError> {
    // SAFETY: All-zero bytes are a valid `stat`, and the pointer refers to that local.
    unsafe {
        let mut found: libc::stat = std::mem::zeroed();
        check(libc::fstat(fd, &raw mut found).into(), step)?;
        Ok(found.st_mode)
    }
}

fn mount(
    source: Option<&CStr>,
    target: &CStr,
    kind: Option<&CStr>,
    flags: libc::c_ulong,
    data: Option<&CStr>,
    step: Step,
) -> Result<(), ChildError> {
    let pointer = |text: Option<&CStr>| text.map_or(std::ptr::null(), CStr::as_ptr);
    // SAFETY: Each pointer is null or a valid C string, and `mount` accepts null for the optional ones.
    let result =
        unsafe { libc::mount(pointer(source), target.as_ptr(), pointer(kind), flags, pointer(data).cast()) };
    check(result.into(), step)
}

fn mount_tmpfs(target: &CStr, options: &CStr, step: Step) -> Result<(), ChildError> {
    mount(Some(c"tmpfs"), target, Some(c"tmpfs"), libc::MS_NOSUID | libc::MS_NODEV, Some(options), step)
}

fn bind(source: i32, target: i32, recursive: libc::c_ulong, step: Step) -> Result<(), ChildError> {
    let (source, target) = (FdPath::new(source), FdPath::new(target));
    mount(Some(source.as_c_str()), target.as_c_str(), None, libc::MS_BIND | recursive, None, step)
}

/// Returns the mount flags that a remount would clear unless they are passed again.
fn flags(mounted: i32, step: Step) -> Result<libc::c_ulong, ChildError> {
    // SAFETY: All-zero bytes are a valid `statvfs`, and the pointer refers to that local.
    let found = unsafe {
        let mut found: libc::statvfs = std::mem::zeroed();
        check(libc::fstatvfs(mounted, &raw mut found).into(), step)?;
        found.f_flag
    };
    let pairs = [
        (libc::ST_NOSUID, libc::MS_NOSUID),
        (libc::ST_NODEV, libc::MS_NODEV),
        (libc::ST_NOEXEC, libc::MS_NOEXEC),
        (libc::ST_NOATIME, libc::MS_NOATIME),
        (libc::ST_NODIRATIME, libc::MS_NODIRATIME),
    ];
    Ok(pairs.into_iter().filter(|(has, _)| found & has != 0).fold(0, |all, (_, flag)| all | flag))
}

/// The name of a descriptor in `/proc/self/fd`, built without allocating.
struct FdPath([u8; 32]);

impl FdPath {
    fn new(fd: i32) -> FdPath {
        let mut bytes = [0u8; 32];
        // Any descriptor fits, so this cannot fail.
        let _ = write!(&mut bytes[..], "{fd}");
        FdPath(bytes)
    }

    fn as_c_str(&self) -> &CStr {
        // At most 10 of the 32 bytes are written, so there is always a NUL.
        CStr::from_bytes_until_nul(&self.0).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(path: &str, own: &[&str]) -> (String, Vec<String>) {
        let point = mount_point(path, own).unwrap();
        let word = |text: &CString| text.to_str().unwrap().to_owned();
        (word(&point.root), point.parts[point.existing..].iter().map(word).collect())
    }

    #[test]
    fn path_is_split_at_the_task_directory() {
        let own = ["/data/tasks/web", "/tmp"];
        assert_eq!(parts("/data/tasks/web/a/b", &own), ("/".into(), vec!["a".into(), "b".into()]));
        assert_eq!(parts("/srv/pg", &own), ("/srv/pg".into(), vec![]));
        assert_eq!(parts("/tmp", &own), ("/tmp".into(), vec![]));
        assert_eq!(parts("/data/tasks/website", &own), ("/data/tasks/website".into(), vec![]));
    }

    #[test]
    fn relative_and_parent_paths_are_rejected() {
        for path in ["srv", "/srv/../etc"] {
            let binds = vec![Bind { source: path.into(), target: "/x".into(), read_only: false }];
            let error = Mounts::new(&Isolation { binds, ..<_>::default() }).unwrap_err();
            assert!(error.job_fault && error.message.contains(path), "{error:?}");
        }
    }

    #[test]
    fn mount_namespace_is_created_only_when_needed() {
        assert!(Mounts::new(&Isolation { network: true, ..<_>::default() }).unwrap().is_none());
        assert!(Mounts::new(&Isolation { pid: true, ..<_>::default() }).unwrap().is_some());
    }

    #[test]
    fn fd_path_formats_any_descriptor() {
        for fd in [0, 7, 10, 1024, i32::MAX] {
            assert_eq!(FdPath::new(fd).as_c_str().to_str().unwrap(), fd.to_string());
        }
    }
}
