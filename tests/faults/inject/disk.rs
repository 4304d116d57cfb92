//! Simulates full and slow disks.
//!
//! A full disk is a small tmpfs mounted on the server's data directory. A slow disk is a preloaded library
//! that delays each sync. Syncs are what callers wait for on a slow disk, and delaying or throttled block
//! devices are not available everywhere.

use std::path::PathBuf;
use std::time::Duration;

use support::disk::Disk;
use support::preload;

use crate::host::Host;

/// An extra delay for each sync of a server. It can be changed at any time.
pub struct SlowSyncs(PathBuf);

impl SlowSyncs {
    /// Prepares a host. Call this before starting any daemons on it.
    pub fn prepare(host: &mut Host) -> Self {
        let library = preload::build("slow_sync.c", host.dir()).expect("a C compiler");
        let file = host.dir().join("slow");
        preload::set_parameter(&file, &0u32.to_ne_bytes());
        let variables = [("LD_PRELOAD", &library), ("SLOW_SYNC_FILE", &file)];
        let variables = variables.map(|(name, path)| (name.to_owned(), path.display().to_string()));
        host.environment.extend(variables);
        Self(file)
    }

    /// Sets the delay for all future syncs.
    pub fn set_delay(&self, delay: Duration) {
        preload::set_parameter(&self.0, &(delay.as_micros() as u32).to_ne_bytes());
    }
}

/// Mounts a disk of the given size on a server's data directory. Call this before starting the server.
pub fn small_disk(host: &Host, bytes: u64) -> Disk {
    Disk::mount(&host.server_dir(), bytes)
}
