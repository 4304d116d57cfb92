//! A small tmpfs that is visible to only one test.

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

        // The first step cuts the mounts off from the parent's. The second one matches a host with systemd.
        for propagation in [MsFlags::MS_PRIVATE, MsFlags::MS_SHARED] {
            mount(nothing, "/", nothing, MsFlags::MS_REC | propagation, nothing)
                .expect("set the propagation");
        }

        test();
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// A mounted tmpfs. Dropping this value unmounts it, even if it is still in use.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
    bytes: u64,
}

impl Disk {
    /// Mounts a tmpfs of the given size at `path`, creating the directory if needed. See [`with_own_mounts`].
    ///
    /// # Panics
    /// If the mount fails.
    #[must_use]
    pub fn mount(path: &Path, bytes: u64) -> Self {
        std::fs::create_dir_all(path).expect("writable");
        let options = format!("size={bytes},mode=755");
        mount(Some("small"), path, Some("tmpfs"), MsFlags::empty(), Some(options.as_str())).expect("mounted");
        Self { path: path.to_owned(), bytes }
    }

    /// Fills the disk. Other files can still grow within blocks that they have already allocated. See
    /// [`Self::empty`].
    ///
    /// # Panics
    /// If the disk accepts more data than its configured size.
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
        panic!("the disk is larger than its configured size");
    }

    /// Fills the disk until only `bytes` are free. See [`Self::empty`].
    ///
    /// # Panics
    /// If less than `bytes` is free already.
    pub fn leave_free(&self, bytes: u64) {
        let disk = nix::sys::statvfs::statvfs(&self.path).expect("it is mounted");
        let free = disk.blocks_available() * disk.fragment_size();
        let mut filler = std::fs::File::create(self.filler()).expect("writable");
        let size = free.checked_sub(bytes).expect("enough free space");
        std::io::copy(&mut std::io::repeat(b'x').take(size), &mut filler).expect("write the filler file");
    }

    /// Frees space by deleting the filler file.
    ///
    /// # Panics
    /// If the disk has not been filled.
    pub fn empty(&self) {
        std::fs::remove_file(self.filler()).expect("the filler file exists");
    }

    fn filler(&self) -> PathBuf {
        self.path.join("filler")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmount lazily, so that the directory can be removed even while a process still has files open.
        let _ = umount2(&self.path, MntFlags::MNT_DETACH);
    }
}
