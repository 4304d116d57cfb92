//! Reads the free space of a file system.

use std::path::Path;
#[cfg(any(test, feature = "testing"))]
use std::sync::{Arc, atomic::AtomicU64, atomic::Ordering};
use std::time::Duration;

use client_core::retention::DiskSpace;

#[derive(Clone, Debug)]
pub enum DiskUsage {
    Host,
    /// A fake 1 TiB disk whose free bytes are set by tests.
    #[cfg(any(test, feature = "testing"))]
    Fake(Arc<AtomicU64>),
}

impl DiskUsage {
    /// Returns how often disks are checked. Each check starts a short-lived thread per disk.
    #[must_use]
    pub const fn poll_interval(&self) -> Duration {
        match self {
            Self::Host => Duration::from_secs(3),
            // Tests simulate days, and the threads would take minutes.
            #[cfg(any(test, feature = "testing"))]
            Self::Fake(_) => Duration::from_hours(1),
        }
    }

    /// Returns the free inodes of the file system that contains `path`, or `None` if they are not limited. Blocks on
    /// disk I/O.
    #[must_use]
    pub fn free_inodes(path: &Path) -> Option<u64> {
        // File systems that allocate inodes on demand, such as Btrfs, report a total of zero.
        rustix::fs::statvfs(path).ok().filter(|found| found.f_files > 0).map(|found| found.f_favail)
    }

    /// Returns the usage of the file system that contains `path`, or `None` if it is unavailable. Blocks on
    /// disk I/O.
    #[must_use]
    pub fn read(&self, path: &Path) -> Option<DiskSpace> {
        match self {
            Self::Host => {
                let found = rustix::fs::statvfs(path).ok()?;
                let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
                Some(DiskSpace { free: bytes(found.f_bavail), total: bytes(found.f_blocks) })
            }
            #[cfg(any(test, feature = "testing"))]
            Self::Fake(free) => Some(DiskSpace { free: free.load(Ordering::Relaxed), total: 1 << 40 }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_plausible_usage_and_none_for_missing_path() {
        let space = DiskUsage::Host.read(Path::new("/")).expect("the root file system exists");
        assert!(space.total > 0 && space.free <= space.total, "{space:?}");
        assert_eq!(DiskUsage::Host.read(Path::new("/no/such/folder")), None);
    }
}
