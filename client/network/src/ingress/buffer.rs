//! Stores the body of a request until it is complete, so that a slow client occupies no worker of the application.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use pool::{Owner, Permit, Pool};
use proto::ids::random_u64;
use rustix::fs::{AtFlags, Mode, OFlags};
use tokio::fs::File;
use tokio::io::{AsyncRead as _, AsyncSeekExt as _, AsyncWriteExt as _, ReadBuf};

use super::body::{Upload, UploadError};

/// The size of a body that stays in memory, and of each write and read of a larger one.
const PART_BYTES: usize = 32 << 10;
/// The unit in which uploads count against the pools.
const MIB: u64 = 1 << 20;
/// The disk space of all uploads in MiB. A job gets half of it, and a client an eighth, which fits the largest body.
const CAPACITY: usize = 9 << 10;
const CLIENT_SHARES: usize = 8;
/// Uploads leave this percentage of the disk free, up to [`MAX_RESERVE`], because the node's volumes may be on it too.
const RESERVE_PERCENT: u64 = 10;
const MAX_RESERVE: u64 = 10 << 30;

/// The directory for the bodies that do not fit in memory. Its files have no names, so a crash leaves none behind.
#[derive(Debug)]
pub struct Spool {
    directory: Arc<OwnedFd>,
    pub(super) by_job: Pool,
    pub(super) by_client: Pool,
}

/// A complete body.
#[derive(Debug)]
pub(super) struct Buffered {
    /// The beginning of the body, if it is larger than one part.
    file: Option<File>,
    file_bytes: u64,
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

        Ok(Self {
            directory: Arc::new(directory),
            by_job: Pool::new("MiB of buffered uploads", CAPACITY),
            by_client: Pool::new("MiB of buffered uploads by client", CAPACITY).with_shares(CLIENT_SHARES),
        })
    }

    /// Reads a body to its end. Trailers are dropped.
    pub(super) async fn read(
        &self,
        mut body: Upload,
        job: &Owner,
        client: &Owner,
    ) -> Result<Upload, UploadError> {
        let mut buffered = Buffered { file: None, file_bytes: 0, tail: Vec::new(), permits: Vec::new() };
        while let Some(frame) = body.frame().await {
            buffered.tail.extend_from_slice(&frame?.into_data().unwrap_or_default());
            if buffered.tail.len() >= PART_BYTES {
                self.write_tail(&mut buffered, job, client).await?;
            }
        }

        if let Some(file) = &mut buffered.file {
            file.flush().await?;
            file.rewind().await?;
        }
        Ok(Upload::buffered(buffered))
    }

    async fn write_tail(&self, buffered: &mut Buffered, job: &Owner, client: &Owner) -> io::Result<()> {
        buffered.file_bytes += buffered.tail.len() as u64;
        while (buffered.permits.len() as u64) * MIB < buffered.file_bytes {
            let of_client = self.by_client.try_acquire(client, 1).map_err(io::Error::other)?;
            let of_job = self.by_job.try_acquire(job, 1).map_err(io::Error::other)?;
            buffered.permits.push([of_client, of_job]);
            self.in_directory(check_free_space).await?;
        }

        let file = match &mut buffered.file {
            Some(file) => file,
            None => buffered.file.insert(File::from_std(self.in_directory(create_unnamed).await?)),
        };
        file.write_all(&std::mem::take(&mut buffered.tail)).await
    }

    async fn in_directory<T: Send + 'static>(&self, work: fn(&OwnedFd) -> io::Result<T>) -> io::Result<T> {
        let directory = self.directory.clone();
        tokio::task::spawn_blocking(move || work(&directory)).await?
    }
}

fn check_free_space(directory: &OwnedFd) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(directory)?;
    let reserve = (disk.f_blocks * disk.f_frsize / 100 * RESERVE_PERCENT).min(MAX_RESERVE);
    if disk.f_bavail * disk.f_frsize < reserve {
        return Err(io::Error::other("the disk of the agent's data directory is almost full"));
    }
    Ok(())
}

fn create_unnamed(directory: &OwnedFd) -> io::Result<std::fs::File> {
    let name = random_u64().to_string();
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
    let file = rustix::fs::openat(directory, &name, flags, Mode::RUSR | Mode::WUSR)?;
    rustix::fs::unlinkat(directory, &name, AtFlags::empty())?;
    Ok(file.into())
}

impl Buffered {
    pub(super) fn remaining(&self) -> u64 {
        self.file_bytes + self.tail.len() as u64
    }

    /// Returns the next bytes, or `None` at the end.
    pub(super) fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let Some(file) = self.file.as_mut().filter(|_| self.file_bytes > 0) else {
            let tail = Bytes::from(std::mem::take(&mut self.tail));
            return Poll::Ready(if tail.is_empty() { None } else { Some(Ok(tail)) });
        };

        let mut space = [0; PART_BYTES];
        let mut part = ReadBuf::new(&mut space);
        ready!(Pin::new(file).poll_read(context, &mut part))?;
        if part.filled().is_empty() {
            return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())));
        }

        self.file_bytes -= part.filled().len() as u64;
        Poll::Ready(Some(Ok(Bytes::copy_from_slice(part.filled()))))
    }
}
