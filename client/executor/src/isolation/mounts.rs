//! Sets up a task's mount namespace: a private `/tmp`, a `/proc` for its pid namespace, and volumes.
//!
//! All sources are opened before the new `/tmp` hides them, and are mounted through descriptors. Symbolic
//! links below the task's directories are not followed: this code runs as root, and an earlier attempt could
//! have created them.

use std::ffi::{CStr, CString};
use std::path::{Component, Path};

use super::{ChildError, Step, check};
use crate::protocol::{Bind, Isolation, StartFailed, failed};

/// The mounts of one task.
#[derive(Debug)]
pub(crate) struct Mounts {
    /// Whether the task gets a private `/tmp`.
    tmp: bool,
    proc: bool,
    /// Task directories below `/tmp` that must stay visible in the private `/tmp`.
    preserved: Vec<MountPoint>,
    binds: Vec<BindMount>,
}

/// A mount target, split into a trusted prefix and components that the task could have modified.
#[derive(Debug)]
struct MountPoint {
    path: CString,
    /// The trusted prefix, which must exist.
    root: CString,
    /// The remaining components. They are opened without following symbolic links, and created if missing.
    parts: Vec<CString>,
    fd: i32,
}

#[derive(Debug)]
struct BindMount {
    source: CString,
    source_fd: i32,
    target: MountPoint,
    read_only: bool,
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
        if !tmp && !isolation.pid {
            return Ok(None);
        }
        let dirs: Vec<&str> = isolation.task_dirs.iter().map(String::as_str).collect();
        for task_dir in &dirs {
            validate_path(task_dir)?;
        }
        let hidden = |task_dir: &&str| tmp && Path::new(task_dir).starts_with(TMP) && **task_dir != *TMP;
        let kept = dirs.iter().copied().filter(hidden).map(|task_dir| mount_point(task_dir, &[TMP]));
        let mut task_dirs = dirs.clone();
        if tmp {
            task_dirs.push(TMP);
        }
        // Match the innermost directory first, because its ancestors are not under the task's control.
        task_dirs.sort_by_key(|path| std::cmp::Reverse(path.len()));
        let planned = |bind: &Bind| {
            validate_path(&bind.source)?;
            validate_path(&bind.target)?;
            Ok(BindMount {
                source: c_string(&bind.source)?,
                source_fd: -1,
                target: mount_point(&bind.target, &task_dirs)?,
                read_only: bind.read_only,
            })
        };
        Ok(Some(Mounts {
            tmp,
            proc: isolation.pid,
            preserved: kept.collect::<Result<_, _>>()?,
            binds: isolation.binds.iter().map(planned).collect::<Result<_, _>>()?,
        }))
    }

    /// Performs the mounts in the child's new mount namespace.
    pub(crate) fn enter(&mut self) -> Result<(), ChildError> {
        // Later mounts and unmounts on the host propagate into this namespace, but not the other way.
        mount(None, c"/", None, libc::MS_REC | libc::MS_SLAVE, None, Step::Isolate(libc::CLONE_NEWNS))?;
        for task_dir in &mut self.preserved {
            task_dir.fd = open(libc::AT_FDCWD, &task_dir.path, OPEN | libc::O_DIRECTORY, Step::Tmp)?;
        }
        for (number, bind) in (0..).zip(&mut self.binds) {
            bind.source_fd = open(libc::AT_FDCWD, &bind.source, OPEN, Step::Bind(number, true))?;
        }
        if self.tmp {
            let flags = libc::MS_NOSUID | libc::MS_NODEV;
            mount(Some(c"tmpfs"), c"/tmp", Some(c"tmpfs"), flags, Some(c"mode=1777"), Step::Tmp)?;
        }
        for task_dir in &self.preserved {
            let target = task_dir.walk(true, Step::Tmp)?;
            bind(task_dir.fd, target, libc::MS_REC, Step::Tmp)?;
        }
        if self.proc {
            let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
            mount(Some(c"proc"), c"/proc", Some(c"proc"), flags, None, Step::Proc)?;
        }
        for (number, bind) in (0..).zip(&self.binds) {
            bind.mount(Step::Bind(number, false))?;
        }
        Ok(())
    }
}

impl BindMount {
    fn mount(&self, step: Step) -> Result<(), ChildError> {
        let is_dir = file_type(self.source_fd, step)? == libc::S_IFDIR;
        let target = self.target.walk(is_dir, step)?;
        bind(self.source_fd, target, libc::MS_REC, step)?;
        if !self.read_only {
            return Ok(());
        }
        // Open the target again, because the first descriptor refers to the directory hidden by the mount.
        let mounted = self.target.walk(is_dir, step)?;
        let errno = match set_read_only(mounted, step) {
            Ok(()) => return Ok(()),
            Err(error) => error.errno,
        };
        if errno != libc::ENOSYS {
            return Err(ChildError { step, errno });
        }
        // Before Linux 5.12, a read-only remount is not recursive. Bind again without submounts so that none
        // stays writable.
        let path = FdPath::new(mounted);
        // SAFETY: The path is a valid C string.
        check(unsafe { libc::umount2(path.as_c_str().as_ptr(), libc::MNT_DETACH) }.into(), step)?;
        bind(self.source_fd, target, 0, step)?;
        let mounted = self.target.walk(is_dir, step)?;
        let kept = flags(mounted, step)?;
        let remount = libc::MS_REMOUNT | libc::MS_BIND | libc::MS_RDONLY | kept;
        mount(None, FdPath::new(mounted).as_c_str(), None, remount, None, step)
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
                    Err(ChildError { errno: libc::ENOENT, .. }) => {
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
                if file_type(at, step)? == libc::S_IFLNK {
                    return Err(ChildError { step, errno: libc::ELOOP });
                }
            }
            Ok(at)
        }
    }
}

/// Splits `path` at the first directory in `task_dirs` that contains it.
fn mount_point(path: &str, task_dirs: &[&str]) -> Result<MountPoint, StartFailed> {
    let below = |root: &&str| Path::new(path).strip_prefix(root).ok().filter(|rest| *rest != Path::new(""));
    let found = task_dirs.iter().find_map(|root| Some((*root, below(root)?)));
    let (root, rest) = found.unwrap_or((path, Path::new("")));
    let parts = rest.components().map(|part| c_string(&part.as_os_str().to_string_lossy()));
    Ok(MountPoint {
        path: c_string(path)?,
        root: c_string(root)?,
        parts: parts.collect::<Result<_, _>>()?,
        fd: -1,
    })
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

fn file_type(fd: i32, step: Step) -> Result<libc::mode_t, ChildError> {
    // SAFETY: All-zero bytes are a valid `stat`, and the pointer refers to that local.
    unsafe {
        let mut found: libc::stat = std::mem::zeroed();
        check(libc::fstat(fd, &raw mut found).into(), step)?;
        Ok(found.st_mode & libc::S_IFMT)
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

fn bind(source: i32, target: i32, recursive: libc::c_ulong, step: Step) -> Result<(), ChildError> {
    let (source, target) = (FdPath::new(source), FdPath::new(target));
    mount(Some(source.as_c_str()), target.as_c_str(), None, libc::MS_BIND | recursive, None, step)
}

/// Makes a mount and all below it read-only (`mount_setattr`, Linux 5.12).
fn set_read_only(mounted: i32, step: Step) -> Result<(), ChildError> {
    // The fields of `struct mount_attr`: flags to set, flags to clear, propagation and user namespace.
    let attributes: [u64; 4] = [1, 0, 0, 0];
    const MOUNT_SETATTR: libc::c_long = 442;
    const AT_RECURSIVE: i32 = 0x8000;
    // SAFETY: The path is a static C string, and `attributes` has the layout of `struct mount_attr` and the
    // size that is passed.
    let result = unsafe {
        libc::syscall(
            MOUNT_SETATTR,
            mounted,
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | AT_RECURSIVE,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    };
    check(result, step)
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

/// The path `/proc/self/fd/N`, built without allocating.
struct FdPath([u8; 32]);

impl FdPath {
    fn new(fd: i32) -> FdPath {
        let mut bytes = [0u8; 32];
        let head = b"/proc/self/fd/";
        let (mut at, mut scale) = (0, 1_000_000_000);
        for byte in head {
            bytes[at] = *byte;
            at += 1;
        }
        while scale > 1 && fd / scale == 0 {
            scale /= 10;
        }
        while scale > 0 {
            bytes[at] = b'0' + (fd / scale % 10) as u8;
            at += 1;
            scale /= 10;
        }
        FdPath(bytes)
    }

    fn as_c_str(&self) -> &CStr {
        // At most 24 of the 32 bytes are written, so there is always a NUL.
        CStr::from_bytes_until_nul(&self.0).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(path: &str, own: &[&str]) -> (String, Vec<String>) {
        let point = mount_point(path, own).unwrap();
        let word = |text: &CString| text.to_str().unwrap().to_owned();
        (word(&point.root), point.parts.iter().map(word).collect())
    }

    #[test]
    fn path_is_split_at_the_task_directory() {
        let own = ["/data/tasks/web", "/tmp"];
        assert_eq!(
            parts("/data/tasks/web/a/b", &own),
            ("/data/tasks/web".into(), vec!["a".into(), "b".into()])
        );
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
            assert_eq!(FdPath::new(fd).as_c_str().to_str().unwrap(), format!("/proc/self/fd/{fd}"));
        }
    }
}
