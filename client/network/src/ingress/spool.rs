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
/// The disk space of each direction in MiB. A job gets half of it, and a client an eighth.
const CAPACITY: usize = 9 << 10;
const CLIENT_SHARES: usize = 8;
/// The disk space of one body in MiB, as in nginx. It leaves its client space for pages.
const BODY_MAX: usize = 1 << 10;
/// The files leave this percentage of the disk free, up to [`MAX_RESERVE`], because the node's volumes may be on it too.
const RESERVE_PERCENT: u64 = 10;
const MAX_RESERVE: u64 = 10 << 30;

/// The directory for the bodies that do not fit in memory. Its files have no names, so a crash leaves none behind.
#[derive(Debug)]
pub struct Spool {
    pub(super) uploads: Arc<Space>,
    pub(super) responses: Arc<Space>,
}

/// The disk space for one direction.
#[derive(Debug)]
pub(super) struct Space {
    directory: OwnedFd,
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
        std::fs::create_dir_all(path)?;
        let directory = rustix::fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        rustix::fs::fchmod(&directory, Mode::from_raw_mode(0o733))?;

        let uploads = Space {
            directory: directory.try_clone()?,
            by_job: Pool::new("MiB of buffered uploads", CAPACITY),
            by_client: Pool::new("MiB of buffered uploads by client", CAPACITY).with_shares(CLIENT_SHARES),
        };
        let responses = Space {
            directory,
            by_job: Pool::new("MiB of buffered responses", CAPACITY),
            by_client: Pool::new("MiB of buffered responses by client", CAPACITY).with_shares(CLIENT_SHARES),
        };
        Ok(Self { uploads: Arc::new(uploads), responses: Arc::new(responses) })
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

    /// Takes another MiB from the client's share.
    fn charge_client(&self) -> io::Result<Permit> {
        if self.permits.len() >= BODY_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        self.space.by_client.try_acquire(&self.client, 1).map_err(|exhausted| {
            let kind = if is_crowded_out(self.permits.len(), exhausted.held) {
                io::ErrorKind::QuotaExceeded
            } else {
                io::ErrorKind::Other
            };
            io::Error::new(kind, exhausted)
        })
    }

    /// Appends bytes. If the disk does not take them, this fails, but they stay queued in memory.
    /// The error is `QuotaExceeded` if the client's other bodies have taken the space.
    pub(super) async fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tail.extend_from_slice(bytes);
        if self.tail.len() < PART_BYTES {
            return Ok(());
        }

        let end = self.written + self.tail.len() as u64;
        while (self.permits.len() as u64) * MIB < end {
            let of_client = self.charge_client()?;
            let of_job = self.space.by_job.try_acquire(&self.job, 1).map_err(io::Error::other)?;
            self.space.in_directory(check_free_space).await?;
            self.permits.push([of_client, of_job]);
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

/// Returns whether a client's other bodies have most of its share, in MiB. Of a full share, at most one body is exempt.
const fn is_crowded_out(of_body: usize, of_client: usize) -> bool {
    of_client.saturating_sub(of_body) >= CAPACITY / CLIENT_SHARES / 2
}

fn check_free_space(directory: &OwnedFd) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(directory)?;
    let reserve = (disk.f_blocks * disk.f_frsize / 100 * RESERVE_PERCENT).min(MAX_RESERVE);
    if disk.f_bavail * disk.f_frsize < reserve {
        return Err(io::Error::other("the disk of the agent's data directory is almost full"));
    }
    Ok(())
}

fn create_unnamed(directory: &OwnedFd) -> io::Result<File> {
    let name = random_u64().to_string();
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
    let file = rustix::fs::openat(directory, &name, flags, Mode::RUSR | Mode::WUSR)?;
    rustix::fs::unlinkat(directory, &name, AtFlags::empty())?;
    Ok(file.into())
}
