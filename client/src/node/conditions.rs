//! Monitors the node's disks and the agent's certificate.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_core::node_conditions::{Disk, Found, certificate_overdue, disks_in_trouble};
use pki::ca::CERTIFICATE_LEAST;
use pki::tls::Credentials;
use proto::model::NeighbourKind;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::Observations;
use crate::node::disk_usage::DiskUsage;

/// How often disks are checked. Each check starts a short-lived thread per disk.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout for reading the free space of a file system. A local one answers immediately.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// Looks at the file systems of these paths, and at what this agent shows, for ever.
pub async fn follow(
    paths: BTreeSet<PathBuf>,
    gauge: DiskUsage,
    credentials: Option<Credentials>,
    neighbours: Observations,
) -> Infallible {
    let mut looks: Vec<Look> = paths.into_iter().map(|path| Look { path, asked: None }).collect();
    loop {
        let mut disks = Vec::new();
        for look in &mut looks {
            disks.push(Disk { path: look.path.display().to_string(), found: look.find(&gauge).await });
        }
        let before = neighbours.watch().borrow().get(&NeighbourKind::Disk).cloned().unwrap_or_default();
        let now = proto::time::now();
        neighbours.put(NeighbourKind::Disk, disks_in_trouble(&disks, &before, now));
        let shown = credentials.as_ref().and_then(Credentials::identity);
        let overdue =
            shown.and_then(|identity| certificate_overdue(identity.expires_at, CERTIFICATE_LEAST, now));
        neighbours.put(NeighbourKind::Certificate, overdue.into_iter().collect());
        sleep(POLL_INTERVAL).await;
    }
}

/// A file system, and the question that it has not answered yet.
struct Look {
    path: PathBuf,
    asked: Option<oneshot::Receiver<Found>>,
}

impl Look {
    /// Asks in a thread of its own: one that never answers holds nothing up, and is not asked again.
    async fn find(&mut self, gauge: &DiskUsage) -> Found {
        let answer = self.asked.get_or_insert_with(|| {
            let (said, answer) = oneshot::channel();
            let (path, gauge) = (self.path.clone(), gauge.clone());
            let ask = std::thread::Builder::new().name("disk".into());
            if let Err(error) = ask.spawn(move || said.send(look(&path, &gauge))) {
                tracing::debug!(%error, "nobody looks at a disk; the next look tries again");
            }
            answer
        });
        match timeout(DISK_TIMEOUT, answer).await {
            Ok(found) => {
                self.asked = None;
                found.unwrap_or(Found::Nothing)
            }
            Err(_) => Found::Silence,
        }
    }
}

fn look(path: &Path, gauge: &DiskUsage) -> Found {
    let device = path.metadata().map(|found| found.dev());
    match (device, gauge.read(path)) {
        (Ok(device), Some(space)) => Found::Room(device, space),
        _ => Found::Nothing,
    }
}
