//! Monitors the node's disks and the agent's certificate.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_core::node_conditions::{Disk, DiskProbe, certificate_expiring, disk_conditions};
use pki::ca::EXPIRY_WARNING_THRESHOLD;
use pki::tls::Credentials;
use proto::model::MonitoredKind;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::Observations;
use crate::node::disk_usage::DiskUsage;

/// How often disks are checked. Each check starts a short-lived thread per disk.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout for reading the free space of a file system. A local one answers immediately.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// Periodically checks the file systems of `paths` and the agent's certificate. Never returns.
pub async fn monitor(
    paths: BTreeSet<PathBuf>,
    disk_usage: DiskUsage,
    credentials: Option<Credentials>,
    observations: Observations,
) -> Infallible {
    let mut probers: Vec<DiskProber> =
        paths.into_iter().map(|path| DiskProber { path, pending: None }).collect();
    loop {
        let mut disks = Vec::new();
        for prober in &mut probers {
            disks.push(Disk {
                path: prober.path.display().to_string(),
                probe: prober.probe(&disk_usage).await,
            });
        }
        let before = observations.watch().borrow().get(&MonitoredKind::Disk).cloned().unwrap_or_default();
        let now = proto::time::now();
        observations.put(MonitoredKind::Disk, disk_conditions(&disks, &before, now));
        let identity = credentials.as_ref().and_then(Credentials::identity);
        let expiring = identity
            .and_then(|identity| certificate_expiring(identity.expires_at, EXPIRY_WARNING_THRESHOLD, now));
        observations.put(MonitoredKind::Certificate, expiring.into_iter().collect());
        sleep(POLL_INTERVAL).await;
    }
}

/// Probes one file system, with at most one probe in flight.
struct DiskProber {
    path: PathBuf,
    pending: Option<oneshot::Receiver<DiskProbe>>,
}

impl DiskProber {
    /// Probes the file system in a separate thread. A probe that hangs blocks nothing, and no new one starts
    /// until it returns.
    async fn probe(&mut self, disk_usage: &DiskUsage) -> DiskProbe {
        let result = self.pending.get_or_insert_with(|| {
            let (sender, receiver) = oneshot::channel();
            let (path, disk_usage) = (self.path.clone(), disk_usage.clone());
            let builder = std::thread::Builder::new().name("disk".into());
            if let Err(error) = builder.spawn(move || sender.send(probe_path(&path, &disk_usage))) {
                tracing::debug!(%error, "cannot start a thread to check a disk; retrying at the next poll");
            }
            receiver
        });
        match timeout(DISK_TIMEOUT, result).await {
            Ok(found) => {
                self.pending = None;
                found.unwrap_or(DiskProbe::Unavailable)
            }
            Err(_) => DiskProbe::Unresponsive,
        }
    }
}

fn probe_path(path: &Path, disk_usage: &DiskUsage) -> DiskProbe {
    let device = path.metadata().map(|found| found.dev());
    match (device, disk_usage.read(path)) {
        (Ok(device), Some(space)) => DiskProbe::Usage(device, space),
        _ => DiskProbe::Unavailable,
    }
}
