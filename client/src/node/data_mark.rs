//! Stores the identity of a volume's data in extended attributes of its directory. A file would be visible to the
//! application, and `initdb` refuses a directory that is not empty.
//!
//! All functions block on the disk, and take absolute paths without symbolic links.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use proto::ids::random_u64;
use proto::model::{DataContent, DataFlag, DataId, DataState};
use rustix::fs::{Mode, OFlags, XattrFlags};
use rustix::io::Errno;

/// The directory in a volume's root into which an import unpacks.
pub const STAGING: &str = ".minijob-import";
/// `mkfs` creates this directory in the root of a file system.
pub const LOST_AND_FOUND: &str = "lost+found";
/// A volume that has only these names in its root counts as empty.
pub const IGNORED: [&str; 2] = [LOST_AND_FOUND, STAGING];

/// Tasks can neither see nor change the first namespace. An agent without root, and NFS, have only the second.
const PREFIXES: [&str; 2] = ["trusted.minijob.", "user.minijob."];
const MARK: &str = "id";
const FLAG: &str = "flag";
const INODE: &str = "inode";
const FLAGS: [(DataFlag, &str); 3] =
    [(DataFlag::Filled, "filled"), (DataFlag::Settled, "settled"), (DataFlag::Superseded, "superseded")];

/// Returns whether an extended attribute belongs to one copy, so that no move or archive may carry it.
#[must_use]
pub fn is_own_attribute(name: &[u8]) -> bool {
    PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// Describes the data at `path`.
///
/// # Errors
/// Any I/O error, except for a missing path.
pub fn examine(path: &Path) -> io::Result<DataState> {
    let unmarked = |content| {
        let nearest = path.ancestors().find_map(|dir| rustix::fs::statfs(dir).ok());
        let id = DataId { mark: None, file_system: nearest.map(|found| found.f_type as u64) };
        DataState { id, content, flag: None }
    };
    let dir = match open(path) {
        Ok(dir) => dir,
        Err(error) => {
            return match error.kind() {
                ErrorKind::NotADirectory if path.exists() => Ok(unmarked(DataContent::NotDirectory)),
                ErrorKind::NotADirectory | ErrorKind::NotFound => Ok(unmarked(DataContent::Missing)),
                // A container has closed its directory to an agent without root.
                ErrorKind::PermissionDenied => {
                    Ok(DataState { content: DataContent::Files, ..DataState::default() })
                }
                _ => Err(error),
            };
        }
    };

    let mut entries = fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))?;
    let is_ignored = |entry: fs::DirEntry| IGNORED.iter().any(|name| entry.file_name() == *name);
    let is_empty = entries.all(|entry| entry.is_ok_and(is_ignored));

    let mut state = unmarked(if is_empty { DataContent::Empty } else { DataContent::Files });
    state.id.mark = get(&dir, MARK)?.and_then(|text| u64::from_str_radix(&text, 16).ok());
    let flag = get(&dir, FLAG)?.unwrap_or_default();
    state.flag = FLAGS.iter().find(|(_, word)| *word == flag).map(|(flag, _)| *flag);
    Ok(state)
}

/// Returns the flag for a directory that a task is using. The task may empty a spool directory, but not one with several
/// files and subdirectories, as a database has. Old files are rare in a spool directory.
///
/// # Errors
/// Any I/O error.
pub fn flag_in_use(path: &Path) -> io::Result<Option<DataFlag>> {
    const MIN_DIRECTORIES: usize = 2;
    const MIN_FILES: usize = 5;
    const MIN_AGE: Duration = Duration::from_hours(1);
    const MAX_ENTRIES: usize = 1000;

    let dir = open(path)?;
    let entries = fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))?.take(MAX_ENTRIES).flatten();
    let entries = entries.filter(|entry| IGNORED.iter().all(|name| entry.file_name() != *name));
    let entries: Vec<fs::Metadata> = entries.filter_map(|entry| entry.metadata().ok()).collect();

    let directories = entries.iter().filter(|entry| entry.is_dir()).count();
    let files = entries.iter().filter(|entry| entry.is_file()).count();
    if directories >= MIN_DIRECTORIES && files >= MIN_FILES {
        return Ok(Some(DataFlag::Filled));
    }

    let mut times = entries.iter().flat_map(|entry| [entry.created(), entry.modified()]).flatten();
    Ok(times.any(|time| time.elapsed().is_ok_and(|age| age >= MIN_AGE)).then_some(DataFlag::Settled))
}

/// Gives a directory a mark unless it has one, and sets its flag. Changes nothing where that is not supported.
/// Both are on the disk when this returns, because a mark that a power loss has undone would raise a false alarm.
///
/// # Errors
/// Any other I/O error, such as a full disk.
pub fn mark(path: &Path, mut flag: Option<DataFlag>) -> io::Result<DataState> {
    let found = examine(path)?;
    if found.content == DataContent::Empty && flag == Some(DataFlag::Filled) {
        flag = found.flag.filter(|flag| *flag != DataFlag::Settled);
    }
    let is_directory = matches!(found.content, DataContent::Empty | DataContent::Files);
    let is_current = found.id.mark.is_some() && found.flag == flag;
    if !is_directory || found.id.file_system.is_none() || is_current {
        return Ok(found);
    }

    let dir = open(path)?;
    if found.id.mark.is_none() {
        set(&dir, MARK, &format!("{:016x}", random_u64()), XattrFlags::CREATE)?;
    }
    match FLAGS.iter().find(|(known, _)| Some(*known) == flag) {
        Some((_, word)) => set(&dir, FLAG, word, XattrFlags::empty())?,
        None => remove(&dir, FLAG)?,
    }

    let marked = examine(path)?;
    if marked != found {
        dir.sync_all()?;
    }
    Ok(marked)
}

/// Stores the inode number of a directory that a task has mounted, for [`is_copy`].
///
/// # Errors
/// Any I/O error.
pub fn record_inode(path: &Path) -> io::Result<()> {
    let dir = open(path)?;
    let inode = dir.metadata()?.ino().to_string();
    if get(&dir, INODE)?.as_ref() == Some(&inode) {
        return Ok(());
    }

    // On a full disk, no number is better than an old one.
    remove(&dir, INODE)?;
    set(&dir, INODE, &inode, XattrFlags::empty())
}

/// Returns whether the directory has been copied, with its attributes, since [`record_inode`]. This is a fault only if the
/// same task still runs, because a restored disk may have other inode numbers.
///
/// # Errors
/// Any I/O error.
pub fn is_copy(path: &Path) -> io::Result<bool> {
    let dir = open(path)?;
    let inode = dir.metadata()?.ino().to_string();
    Ok(get(&dir, INODE)?.is_some_and(|recorded| recorded != inode))
}

/// Removes the mark and the flag of a directory, so that no task starts on it until a user accepts it.
///
/// # Errors
/// Any I/O error.
pub fn unmark(path: &Path) -> io::Result<()> {
    let dir = open(path)?;
    replace(&dir, None)?;
    dir.sync_all()
}

/// Gives the directory `to` the mark and the flag of `from`, or removes them. The caller syncs the directory.
///
/// # Errors
/// Any I/O error.
pub fn replace(to: &File, from: Option<&File>) -> io::Result<()> {
    remove(to, INODE)?;
    for name in [MARK, FLAG] {
        remove(to, name)?;
        if let Some(from) = from
            && let Some(value) = get(from, name)?
        {
            set(to, name, &value, XattrFlags::empty())?;
        }
    }
    Ok(())
}

/// Opens a directory, and fails at a symbolic link that a task has put into its path.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut dir = rustix::fs::open("/", flags | OFlags::PATH, Mode::empty())?;
    for name in path.iter().skip(1) {
        dir = rustix::fs::openat(&dir, name, flags | OFlags::PATH, Mode::empty())?;
    }
    Ok(rustix::fs::openat(&dir, ".", flags, Mode::empty())?.into())
}

const fn is_unavailable(errno: Errno) -> bool {
    matches!(errno, Errno::NODATA | Errno::NOTSUP | Errno::PERM | Errno::ACCESS | Errno::ROFS | Errno::RANGE)
}

fn get(dir: &File, name: &str) -> io::Result<Option<String>> {
    let mut value = [0; 32];
    for prefix in PREFIXES {
        match rustix::fs::fgetxattr(dir, format!("{prefix}{name}"), &mut value) {
            Ok(length) => return Ok(Some(String::from_utf8_lossy(&value[..length]).into_owned())),
            Err(errno) if is_unavailable(errno) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(None)
}

fn set(dir: &File, name: &str, value: &str, flags: XattrFlags) -> io::Result<()> {
    for prefix in PREFIXES {
        match rustix::fs::fsetxattr(dir, format!("{prefix}{name}"), value.as_bytes(), flags) {
            // Another allocation may have marked the volume first.
            Ok(()) | Err(Errno::EXIST) => break,
            Err(errno) if is_unavailable(errno) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

fn remove(dir: &File, name: &str) -> io::Result<()> {
    for prefix in PREFIXES {
        match rustix::fs::fremovexattr(dir, format!("{prefix}{name}")) {
            Err(errno) if !is_unavailable(errno) => return Err(errno.into()),
            _ => {}
        }
    }
    Ok(())
}
