//! A small disk that only one test sees.

use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

/// Runs a test on a thread with a private mount namespace, so that its mounts disappear however it ends.
///
/// # Panics
/// When the test panics, or the user is not root.
pub fn with_own_mounts(test: impl FnOnce() + Send + 'static) {
    let thread = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNS).expect("mounting needs root");
        let nothing = None::<&str>;
        mount(nothing, "/", nothing, MsFlags::MS_REC | MsFlags::MS_PRIVATE, nothing).expect("it is ours");
        test();
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// A disk in memory. Dropping it takes it away from under whoever uses it.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
    bytes: u64,
}

impl Disk {
    /// Mounts one of so many bytes at a directory, made if it is missing. See [`with_own_mounts`].
    ///
    /// # Panics
    /// When it cannot be mounted.
    #[must_use]
    pub fn mount(path: &Path, bytes: u64) -> Self {
        std::fs::create_dir_all(path).expect("writable");
        let options = format!("size={bytes},mode=755");
        mount(Some("small"), path, Some("tmpfs"), MsFlags::empty(), Some(options.as_str())).expect("mounted");
        Self { path: path.to_owned(), bytes }
    }

    /// Leaves no room, except in what others have begun to fill. See [`Self::empty`].
    ///
    /// # Panics
    /// When there is no end to it.
    pub fn fill(&self) {
        let mut file =
            std::fs::File::options().create(true).append(true).open(self.filler()).expect("writable");
        let block = [b'x'; 4096];
        for _ in 0..=self.bytes / block.len() as u64 {
            if let Err(error) = file.write_all(&block) {
                assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
                return;
            }
        }
        panic!("it is larger than it was made");
    }

    /// Leaves so many bytes of room. See [`Self::empty`].
    ///
    /// # Panics
    /// When there are fewer.
    pub fn leave(&self, bytes: u64) {
        let disk = nix::sys::statvfs::statvfs(&self.path).expect("it is mounted");
        let free = disk.blocks_available() * disk.fragment_size();
        let mut filler = std::fs::File::create(self.filler()).expect("writable");
        let size = free.checked_sub(bytes).expect("there is so much room");
        std::io::copy(&mut std::io::repeat(b'x').take(size), &mut filler).expect("it fits");
    }

    /// Makes room again.
    ///
    /// # Panics
    /// When it was not full.
    pub fn empty(&self) {
        std::fs::remove_file(self.filler()).expect("it was full");
    }

    fn filler(&self) -> PathBuf {
        self.path.join("filler")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Whoever holds a file of it keeps it until then; here the directory must be one that can be removed.
        let _ = umount2(&self.path, MntFlags::MNT_DETACH);
    }
}
