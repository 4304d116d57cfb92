//! Notices that the directory of a volume has become empty, however briefly.
//!
//! Polling would miss that, because an application soon creates its files again. It also could not distinguish such a
//! file from one that was replaced by a rename, as Redis does with each snapshot.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use proto::ids::random_u64;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio_util::task::AbortOnDropHandle;

use super::data_mark::{self, IGNORED};
use crate::async_fd::register;

/// A directory with more entries is not watched.
const MAX_ENTRIES: usize = 100_000;
/// The default length of the kernel's queue, so one batch empties it.
const MAX_BATCH: usize = 16_384;
/// Lets the events of a busy directory accumulate.
const BATCH_PAUSE: Duration = Duration::from_millis(20);

/// Shares one inotify instance among all watches, because root has only 128 of them by default.
#[derive(Clone, Default)]
pub struct DataWatcher(Arc<Mutex<Weak<Listener>>>);

/// The watch ends when this is dropped.
pub struct DataWatch {
    listener: Arc<Listener>,
    key: Key,
}

/// The kernel's descriptor of a directory, and the ID of one of its watches.
type Key = (i32, u64);

struct Listener {
    queue: Arc<Queue>,
    _task: AbortOnDropHandle<()>,
}

struct Queue {
    inotify: AsyncFd<OwnedFd>,
    hasher: RandomState,
    directories: Mutex<BTreeMap<Key, Directory>>,
}

#[derive(Default)]
struct Directory {
    /// The hashes of the entries' names.
    names: HashSet<u64>,
    /// Whether `names` may lack an entry.
    has_overflowed: bool,
    /// `None` until the directory has been listed.
    on_empty: Option<Box<dyn FnOnce() + Send>>,
}

impl DataWatcher {
    /// Calls `on_empty` once, when the last entry of the directory disappears. Blocks on the disk, and needs the context of
    /// a Tokio runtime. A watch that has lost events never calls it, so renew the watch regularly.
    ///
    /// # Errors
    /// If the directory cannot be read, or at a limit of inotify.
    pub fn watch(&self, path: &Path, on_empty: impl FnOnce() + Send + 'static) -> io::Result<DataWatch> {
        let listener = self.listener()?;
        let queue = listener.queue.clone();
        let dir = data_mark::open(path)?;
        let path = format!("/proc/self/fd/{}", dir.as_raw_fd());

        let events = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        let key = (inotify::add_watch(&queue.inotify, &path, events)?, random_u64());
        queue.directories.lock().insert(key, Directory::default());
        let watch = DataWatch { listener, key };

        let mut listed = Vec::new();
        for entry in std::fs::read_dir(&path)?.take(MAX_ENTRIES + IGNORED.len() + 1) {
            listed.extend(queue.hash(entry?.file_name().as_bytes()));
        }

        // An event from before the listing must not remove a name that exists again.
        queue.process_batch();
        if let Some(directory) = queue.directories.lock().get_mut(&key) {
            listed.into_iter().for_each(|name| directory.add(name));
            directory.on_empty = Some(Box::new(on_empty));
        }
        Ok(watch)
    }

    fn listener(&self) -> io::Result<Arc<Listener>> {
        let mut current = self.0.lock();
        if let Some(listener) = current.upgrade() {
            return Ok(listener);
        }

        let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let inotify = register(inotify, Interest::READABLE)?;
        let queue = Arc::new(Queue { inotify, hasher: RandomState::new(), directories: Mutex::default() });
        let task = AbortOnDropHandle::new(tokio::spawn(queue.clone().listen()));

        let listener = Arc::new(Listener { queue, _task: task });
        *current = Arc::downgrade(&listener);
        Ok(listener)
    }
}

impl Drop for DataWatch {
    fn drop(&mut self) {
        let queue = &self.listener.queue;
        let (descriptor, _) = self.key;
        queue.process_batch();

        let mut directories = queue.directories.lock();
        directories.remove(&self.key);
        if directories.range(watches_of(descriptor)).next().is_none() {
            // The kernel has already removed the watch of a deleted directory.
            inotify::remove_watch(&queue.inotify, descriptor).ok();
        }
    }
}

impl Queue {
    async fn listen(self: Arc<Self>) {
        while let Ok(mut ready) = self.inotify.readable().await {
            if self.process_batch() {
                ready.clear_ready();
            }
            tokio::time::sleep(BATCH_PAUSE).await;
        }
    }

    /// Applies the queued events. Returns whether none is left.
    fn process_batch(&self) -> bool {
        let mut directories = self.directories.lock();
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(&self.inotify, &mut buffer);

        let mut count = 0;
        while count < MAX_BATCH || !events.is_buffer_empty() {
            let Ok(event) = events.next() else { return true };
            count += 1;

            if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                directories.values_mut().for_each(|directory| directory.has_overflowed = true);
            }
            if let Some(name) = event.file_name().and_then(|name| self.hash(name.to_bytes())) {
                for (_, directory) in directories.range_mut(watches_of(event.wd())) {
                    directory.apply(event.events(), name);
                }
            }
        }
        false
    }

    /// Returns `None` for a name that is not part of the data.
    fn hash(&self, name: &[u8]) -> Option<u64> {
        let is_data = IGNORED.iter().all(|ignored| ignored.as_bytes() != name);
        is_data.then(|| self.hasher.hash_one(name))
    }
}

impl Directory {
    fn apply(&mut self, event: ReadFlags, name: u64) {
        if event.contains(ReadFlags::CREATE) {
            // The last entry may have been moved away. That counts only now, because a rename begins in the same way.
            self.report_if_empty();
        }

        if event.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO) {
            self.add(name);
        } else {
            self.names.remove(&name);
        }

        if event.contains(ReadFlags::DELETE) {
            self.report_if_empty();
        }
    }

    fn add(&mut self, name: u64) {
        if self.names.len() < MAX_ENTRIES {
            self.names.insert(name);
        } else {
            self.has_overflowed = true;
        }
    }

    fn report_if_empty(&mut self) {
        if self.names.is_empty()
            && !self.has_overflowed
            && let Some(on_empty) = self.on_empty.take()
        {
            on_empty();
        }
    }
}

fn watches_of(descriptor: i32) -> std::ops::RangeInclusive<Key> {
    (descriptor, 0)..=(descriptor, u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn only_a_moment_without_entries_is_reported() {
        let watcher = DataWatcher::default();

        for (script, is_emptied) in [
            ("rm db", true),
            ("rm db; touch db", true),
            ("mv db ..; touch db", true),
            ("touch new; mv new db; rm db; mkdir db", true),
            ("touch new; mv new db", false),
            ("mv db db.1; touch db", false),
            ("touch next; rm db", false),
        ] {
            let parent = tempfile::tempdir().unwrap();
            let dir = parent.path().canonicalize().unwrap().join("volume");
            std::fs::create_dir_all(dir.join("lost+found")).unwrap();
            std::fs::write(dir.join("db"), "").unwrap();

            let (report, reports) = mpsc::channel();
            let previous = watcher.watch(&dir, || {}).unwrap();
            let watch = watcher.watch(&dir, move || report.send(()).unwrap()).unwrap();
            drop(previous);

            assert!(Command::new("sh").args(["-ec", script]).current_dir(&dir).status().unwrap().success());
            drop(watch);
            assert_eq!(reports.try_recv().is_ok(), is_emptied, "{script}");
        }
    }
}
