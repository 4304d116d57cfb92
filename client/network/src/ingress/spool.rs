//! A queue of bytes that overflows to the disk, and the limits on its disk space.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use pool::{Owner, Permit, Pool};
use proto::ids::random_u64;
use rustix::fs::{AtFlags, Mode, OFlags};
use tokio::task::spawn_blocking;

/// The size of a body that stays in memory, and of each read of a larger one.
pub(super) const PART_BYTES: usize = 32 << 10;
/// The unit in which files count against the pools.
const MIB: u64 = 1 << 20;
/// The most disk space of each direction in MiB. A job gets half of it, and a client an eighth.
const CAPACITY: usize = 9 << 10;
const CLIENT_SHARES: usize = 8;
/// The large bodies of a client get at most 1 GiB, like one body in nginx. That leaves space for the pages of an office
/// that shares one address.
const BODY_SHARES: usize = 9;
const LARGE_BODY_MIB: usize = 2;
/// The capacity is at most this percentage of the free disk space, because the node's volumes may be on that disk too.
const DISK_PERCENT: usize = 75;

/// Returns the free MiB on the disk of a directory.
type Measure = fn(&OwnedFd) -> io::Result<usize>;

/// The directory for the bodies that do not fit in memory. Its files have no names, so a crash leaves none behind.
#[derive(Debug)]
pub struct Spool {
    pub(super) uploads: Arc<Space>,
    pub(super) responses: Arc<Space>,
    /// Only counts the responses of each client whose workers wait for space.
    pub(super) waiting: Pool,
}

/// The disk space for one direction.
#[derive(Debug)]
pub(super) struct Space {
    directory: OwnedFd,
    measure: Measure,
    pub(super) by_job: Pool,
    pub(super) by_client: Pool,
}

/// The bytes of one body that have been received, but not passed on.
pub(super) struct Queue {
    space: Arc<Space>,
    job: Owner,
    client: Owner,
    /// Holds the oldest bytes, between the offsets `read` and `written`.
    file: Option<Arc<File>>,
    read: u64,
    written: u64,
    /// The bytes after those in the file.
    tail: Vec<u8>,
    permits: Vec<[Permit; 2]>,
}

impl Spool {
    /// Creates the directory, and opens it for a process that is about to drop root. Its parent must be private.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::with_measure(path, free_mib)
    }

    pub(super) fn with_measure(path: &Path, measure: Measure) -> io::Result<Self> {
        std::fs::create_dir_all(path)?;
        let directory = rustix::fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        rustix::fs::fchmod(&directory, Mode::from_raw_mode(0o733))?;

        let uploads = Space {
            directory: directory.try_clone()?,
            measure,
            by_job: Pool::new("MiB of buffered uploads", CAPACITY),
            by_client: Pool::new("MiB of buffered uploads by client", CAPACITY).with_shares(CLIENT_SHARES),
        };
        let responses = Space {
            directory,
            measure,
            by_job: Pool::new("MiB of buffered responses", CAPACITY),
            by_client: Pool::new("MiB of buffered responses by client", CAPACITY).with_shares(CLIENT_SHARES),
        };
        let waiting = Pool::new("waiting responses", u32::MAX as usize);
        Ok(Self { uploads: Arc::new(uploads), responses: Arc::new(responses), waiting })
    }
}

impl Space {
    pub(super) fn queue(self: &Arc<Self>, job: &Owner, client: &Owner) -> Queue {
        Queue {
            space: self.clone(),
            job: job.clone(),
            client: client.clone(),
            file: None,
            read: 0,
            written: 0,
            tail: Vec::new(),
            permits: Vec::new(),
        }
    }

    /// Scales all shares to the free disk space, so that one client cannot take all of a small disk.
    async fn fit_to_disk(self: &Arc<Self>) -> io::Result<()> {
        let available = self.in_directory(self.measure).await? + self.by_job.used();
        let capacity = (available * DISK_PERCENT / 100).min(CAPACITY);

        self.by_job.set_capacity(capacity);
        self.by_client.set_capacity(capacity);
        Ok(())
    }

    async fn in_directory<T: Send + 'static>(
        self: &Arc<Self>,
        work: fn(&OwnedFd) -> io::Result<T>,
    ) -> io::Result<T> {
        let space = self.clone();
        spawn_blocking(move || work(&space.directory)).await?
    }
}

impl Queue {
    pub(super) fn len(&self) -> u64 {
        self.written - self.read + self.tail.len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Takes another MiB from the shares of the client and the job.
    fn charge(&self) -> io::Result<[Permit; 2]> {
        let Space { by_client, by_job, .. } = &*self.space;
        let permits = [
            by_client.try_acquire(&self.client, 1).map_err(io::Error::other)?,
            by_job.try_acquire(&self.job, 1).map_err(io::Error::other)?,
        ];

        let is_large = self.permits.len() >= LARGE_BODY_MIB;
        if is_large && by_client.held_by(&self.client) > by_client.capacity() / BODY_SHARES {
            return Err(io::Error::other(
                "the body exceeds its client's share of the disk of the agent's data directory",
            ));
        }
        Ok(permits)
    }

    /// Appends bytes. If the disk does not take them, this fails, but they stay queued in memory.
    pub(super) async fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tail.extend_from_slice(bytes);
        if self.tail.len() < PART_BYTES {
            return Ok(());
        }

        let end = self.written + self.tail.len() as u64;
        while (self.permits.len() as u64) * MIB < end {
            self.space.fit_to_disk().await?;
            self.permits.push(self.charge()?);
        }

        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(Arc::new(self.space.in_directory(create_unnamed).await?)),
        };
        let (file, tail, offset) = (file.clone(), self.tail.clone(), self.written);
        spawn_blocking(move || file.write_all_at(&tail, offset)).await??;

        self.written = end;
        self.tail = Vec::new();
        Ok(())
    }

    /// Removes the oldest bytes. The result is empty only if the queue is.
    pub(super) async fn pop(&mut self) -> io::Result<Bytes> {
        let Some(file) = self.file.clone().filter(|_| self.read < self.written) else {
            return Ok(std::mem::take(&mut self.tail).into());
        };

        let mut part = vec![0; (self.written - self.read).min(PART_BYTES as u64) as usize];
        let offset = self.read;
        let part = spawn_blocking(move || file.read_exact_at(&mut part, offset).map(|()| part)).await??;

        self.read += part.len() as u64;
        if self.read == self.written {
            // An endless stream must not grow the file.
            (self.read, self.written) = (0, 0);
        }
        Ok(part.into())
    }
}

fn free_mib(directory: &OwnedFd) -> io::Result<usize> {
    let disk = rustix::fs::fstatvfs(directory)?;
    Ok((disk.f_bavail * disk.f_frsize / MIB) as usize)
}

fn create_unnamed(directory: &OwnedFd) -> io::Result<File> {
    let name = random_u64().to_string();
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
    let file = rustix::fs::openat(directory, &name, flags, Mode::RUSR | Mode::WUSR)?;
    rustix::fs::unlinkat(directory, &name, AtFlags::empty())?;
    Ok(file.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn client_gets_only_a_share_of_a_small_disk() {
        let dir = tempfile::tempdir().unwrap();
        let space = Spool::with_measure(dir.path(), |_| Ok(300)).unwrap().responses;
        let job = Owner::Job(proto::ids::JobKey::new("default", "shop"));
        let mut queues = [1, 1, 2].map(|host| space.queue(&job, &Owner::Address([192, 0, 2, host].into())));

        let part = vec![0; MIB as usize];
        for queue in &mut queues {
            while queue.push(&part).await.is_ok() {
                assert!(queue.len() < 40 * MIB);
            }
        }

        assert!(queues[..2].iter().map(Queue::len).sum::<u64>() < 40 * MIB);
        assert!(queues[2].len() > 20 * MIB, "the second client has its own share");

        queues[2] = space.queue(&job, &Owner::Address([192, 0, 2, 1].into()));
        queues[2].push(&part).await.expect("a page fits beside the downloads");
    }
}
