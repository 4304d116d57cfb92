//! Monitors the node's disks and the agent's certificate.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_core::forecast::DiskTrend;
use client_core::node_conditions::{Disk, DiskProbe, certificate_expiring, disk_conditions};
use futures::future::join_all;
use network::tick;
use pki::ca::EXPIRY_WARNING_THRESHOLD;
use pki::tls::Credentials;
use proto::model::{BlockedStarts, MonitoredKind, MonitoredResource};
use rustix::fs::{Access, AtFlags, CWD, Mode, OFlags};
use rustix::io::Errno;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Observations;
use super::problems::Conditions;
use crate::node::disk_usage::DiskUsage;

/// Minimum time between two checks, however many starts fail.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Timeout for reading the free space of a file system. A local one answers immediately.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a disk that has responded before may hang. A snapshot freezes a file system for a few seconds.
const HANG_DELAY: Duration = Duration::from_secs(10);
/// How long a disk must be full before that is reported. The garbage collector may be about to delete the files of a
/// finished run, and the report would make the servers stop the next one.
const FULL_DISK_DELAY: Duration = Duration::from_secs(1);

/// The paths to monitor, each with the tasks that cannot start without it.
pub type Paths = BTreeMap<PathBuf, Option<BlockedStarts>>;

/// Checks the file systems of `paths` and the agent's certificate, periodically and after a failed start. Never
/// returns.
pub async fn monitor(
    paths: impl Fn() -> Paths,
    disk_usage: DiskUsage,
    credentials: Option<Credentials>,
    conditions: Conditions,
    observations: Observations,
    probed: watch::Sender<Vec<Disk>>,
) -> ! {
    let mut probers: BTreeMap<PathBuf, DiskProber> = BTreeMap::new();
    let mut is_suspect = true;
    // A disk that is full at the start of the agent is reported at once.
    let mut was_full = true;
    loop {
        let paths = paths();
        probers.retain(|path, _| paths.contains_key(path));
        for (path, needed_by) in paths {
            let prober = probers.entry(path).or_default();
            prober.needed_by = needed_by;
            prober.must_write |= is_suspect;
        }
        let disks = join_all(probers.iter_mut().map(|(path, prober)| prober.probe(path, &disk_usage))).await;

        let is_full = disks.iter().any(|disk| disk.needed_by.is_some() && disk.probe.is_full(false));
        let has_become_full = is_full && !was_full;
        was_full = is_full;
        if has_become_full {
            sleep(FULL_DISK_DELAY).await;
            continue;
        }

        let before = observations.watch().borrow().get(&MonitoredKind::Disk).cloned().unwrap_or_default();
        let now = proto::time::now();
        observations.put(MonitoredKind::Disk, disk_conditions(&disks, &before, now));
        probed.send_replace(disks);
        let identity = credentials.as_ref().and_then(Credentials::identity);
        let expiring = identity
            .and_then(|identity| certificate_expiring(identity.expires_at, EXPIRY_WARNING_THRESHOLD, now));
        observations.put(MonitoredKind::Certificate, expiring.into_iter().collect());

        let earliest = Instant::now() + MIN_POLL_INTERVAL;
        let due = tick::next(disk_usage.poll_interval());
        is_suspect = timeout_at(due, conditions.disk_check_requested()).await.is_ok();
        sleep_until(earliest).await;
    }
}

/// Checks the file systems of `paths` once.
pub async fn check_disks(paths: Paths) -> Vec<MonitoredResource> {
    let probes = paths.iter().map(async |(path, needed_by)| {
        let mut prober = DiskProber { needed_by: *needed_by, must_write: true, ..DiskProber::default() };
        prober.probe(path, &DiskUsage::Host).await
    });
    disk_conditions(&join_all(probes).await, &[], proto::time::now())
}

/// Probes one file system, with at most one probe in flight.
#[derive(Default)]
struct DiskProber {
    needed_by: Option<BlockedStarts>,
    /// Whether to try a real write. Only that reveals a quota or an I/O error, but it keeps the disk busy.
    must_write: bool,
    trend: DiskTrend,
    pending: Option<oneshot::Receiver<DiskProbe>>,
    last: Option<(Instant, DiskProbe)>,
}

impl DiskProber {
    /// Probes the file system in a separate thread. A probe that hangs blocks nothing, and no new one starts
    /// until it returns.
    async fn probe(&mut self, path: &Path, disk_usage: &DiskUsage) -> Disk {
        // Docker writes to its own directory, which the agent may not be able to access.
        let write = (self.needed_by == Some(BlockedStarts::All)).then_some(self.must_write);
        let result = self.pending.get_or_insert_with(|| {
            let (sender, receiver) = oneshot::channel();
            let (path, disk_usage) = (path.to_owned(), disk_usage.clone());
            let builder = std::thread::Builder::new().name("disk".into());
            if let Err(error) = builder.spawn(move || sender.send(probe_path(&path, &disk_usage, write))) {
                tracing::debug!(%error, "cannot start a thread to check a disk; retrying at the next poll");
            }
            receiver
        });
        let probe = match timeout(DISK_TIMEOUT, result).await {
            Ok(found) => {
                self.pending = None;
                self.last.insert((Instant::now(), found.unwrap_or(DiskProbe::Unavailable))).1.clone()
            }
            Err(_) => match &self.last {
                Some((at, last)) if at.elapsed() < HANG_DELAY => last.clone(),
                _ => DiskProbe::Unresponsive,
            },
        };
        self.must_write = !matches!(probe, DiskProbe::Usage { .. });
        let is_filling = matches!(probe, DiskProbe::Usage { space, .. } if self.trend.record(space.free, proto::time::boottime()));
        Disk { path: path.display().to_string(), needed_by: self.needed_by, probe, is_filling }
    }
}

/// Reads the usage of a file system. If `write` is set, also checks that the directory is writable, and its value
/// says whether to write to it.
fn probe_path(path: &Path, disk_usage: &DiskUsage, write: Option<bool>) -> DiskProbe {
    // This changes nothing, because the name does not exist, but it blocks while the file system is frozen.
    std::fs::remove_dir(path.join(".minijob-probe")).ok();

    let device = path.metadata().map(|found| found.dev()).ok();
    let usage = device.zip(disk_usage.read(path)).map(|(device, space)| DiskProbe::Usage {
        device,
        space,
        free_inodes: DiskUsage::free_inodes(path),
    });
    match (write.map(|really| try_write(path, really)), usage) {
        (Some(Err(Errno::NOSPC)), Some(usage)) if usage.is_full(false) => usage,
        // The next start creates a missing directory.
        (Some(Err(Errno::NOENT)), _) => DiskProbe::Unavailable,
        (Some(Err(errno)), _) => DiskProbe::Unwritable { device, error: io::Error::from(errno).to_string() },
        (_, usage) => usage.unwrap_or(DiskProbe::Unavailable),
    }
}

fn try_write(dir: &Path, really: bool) -> Result<(), Errno> {
    rustix::fs::accessat(CWD, dir, Access::WRITE_OK | Access::EXEC_OK, AtFlags::empty())?;
    if !really {
        return Ok(());
    }
    // The file has no name, so a crash leaves nothing behind.
    match rustix::fs::open(dir, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR) {
        Ok(file) => rustix::io::write(file, &[1; 4096]).map(drop),
        // The file system does not support unnamed files.
        Err(Errno::OPNOTSUPP | Errno::ISDIR) => Ok(()),
        Err(errno) => Err(errno),
    }
}
