//! Copies, archives, measures and deletes the data of volumes for the leader. Each request runs on a thread of its own.

mod archive;
mod aside;
mod copy;
mod mirror;
mod place;
mod probe;
#[cfg(test)]
mod tests;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter, Read, Write};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use pki::tls::{Credentials, PeerTls};
use proto::model::{DataFlag, DataState, Permission, Volume};
use proto::units::show_duration;
use proto::volumes::{Input, Operation, Reply, Request};
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::place::Writers;
use crate::runner::allocs::manager;
use crate::runner::tasks::data::Location;
use crate::runner::tasks::node_settings::NodeSettings;
use crate::runner::tasks::perform::Context;

/// The maximum size of one part of an exported archive.
const CHUNK_BYTES: usize = 64 << 10;
/// How long a writer waits for an earlier one, whose leader may have died without closing the connection.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long Docker may take to describe or create a volume, or to list its containers.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a request for sizes waits for a measurement.
const MEASURE_WAIT: Duration = Duration::from_millis(1500);
/// A size is reused for this many times as long as it took to measure.
const SIZE_REUSE_FACTOR: u32 = 50;
/// The cache of sizes is emptied when it has this many entries.
const MAX_SIZES: usize = 10_000;

/// The channel closes at the end of the input, so it never has an [`Input::End`].
type Inputs = mpsc::Receiver<Input>;

/// Serves the leader's volume requests on this node, and holds the state that they share.
pub struct Volumes {
    tasks: Arc<Context>,
    manager: manager::Handle,
    tls: Option<PeerTls>,
    /// Canceled when the agent stops.
    stop: CancellationToken,
    /// Admits one writer for each volume name.
    locks: Mutex<BTreeMap<String, Weak<Mutex<()>>>>,
    /// The cached size of each volume, by its name.
    sizes: Mutex<BTreeMap<String, Measurement>>,
    /// Admits one measuring thread at a time.
    measuring: Arc<Mutex<()>>,
}

struct Measurement {
    /// `None` if the volume could not be inspected.
    bytes: Option<u64>,
    expires_at: Instant,
}

#[derive(Debug)]
pub enum Failure {
    /// The request failed on this node. An import that fails this way has not changed the volume's data.
    Failed(io::Error),
    /// The connection to the other node broke, or an import has left the volume incomplete.
    Interrupted(io::Error),
}

/// One request. Its methods block, unless they are async.
struct Work {
    node: Arc<Volumes>,
    request: Request,
    settings: NodeSettings,
    runtime: tokio::runtime::Handle,
    cancel: CancellationToken,
    output: mpsc::Sender<Reply>,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionAborted => Self::Interrupted(error),
            _ => Self::Failed(error),
        }
    }
}

impl Volumes {
    #[must_use]
    pub fn new(
        tasks: Arc<Context>,
        manager: manager::Handle,
        credentials: Option<Credentials>,
        stop: CancellationToken,
    ) -> Self {
        Self {
            tasks,
            manager,
            tls: credentials.map(PeerTls::new),
            stop,
            locks: Mutex::default(),
            sizes: Mutex::default(),
            measuring: Arc::default(),
        }
    }

    /// Runs a request. Dropping the future cancels it.
    ///
    /// # Errors
    /// If the namespace may not use a volume, or if the disk, Docker or the other node fails.
    pub async fn serve(
        self: Arc<Self>,
        request: Request,
        input: Inputs,
        output: mpsc::Sender<Reply>,
    ) -> Result<(), Failure> {
        let settings = self.tasks.settings.borrow().for_namespace(&request.namespace);
        let runtime = tokio::runtime::Handle::current();
        let cancel = self.stop.child_token();
        let work = Work { node: self.clone(), request, settings, runtime, cancel: cancel.clone(), output };

        if matches!(work.request.operation, Operation::Measure) {
            return self.report_sizes(work, input).await;
        }

        let _cancel_on_drop = cancel.drop_guard();
        work.spawn(input, ()).await
    }

    /// Measures the volumes for up to `MEASURE_WAIT`, and replies with the cached sizes. A slower measurement
    /// continues in the background, and fills the cache for a later request.
    async fn report_sizes(&self, mut work: Work, input: Inputs) -> Result<(), Failure> {
        let volumes = work.request.volumes.clone();
        // The request ends when its last sender is dropped, so the thread must not keep one.
        let output = std::mem::replace(&mut work.output, mpsc::channel(1).0);

        let measure = async { work.spawn(input, self.measuring.clone().lock_owned().await).await };
        // After a timeout or a failure, the reply has the earlier sizes.
        timeout(MEASURE_WAIT, measure).await.ok();

        let known = self.sizes.lock().await;
        let sizes: Vec<_> = volumes.iter().map(|volume| known.get(volume.source.name())?.bytes).collect();
        drop(known);

        output.send(Reply::Sizes(sizes)).await.map_err(io::Error::other)?;
        Ok(())
    }
}

impl Work {
    /// Runs the request on a new thread. The thread holds `guard` until it ends, even if this future is
    /// dropped.
    async fn spawn(self, input: Inputs, guard: impl Send + 'static) -> Result<(), Failure> {
        let (done, result) = oneshot::channel();
        let tracked = self.node.tasks.tracker.token();
        let span = tracing::Span::current();

        std::thread::Builder::new().name("volumes".into()).spawn(move || {
            let _guards = (guard, tracked);
            // Nobody waits for the result of a canceled request.
            done.send(span.in_scope(|| self.run(input))).ok();
        })?;
        result.await.map_err(|error| Failure::Interrupted(io::Error::other(error)))?
    }

    fn run(&self, input: Inputs) -> Result<(), Failure> {
        let Request { volumes, operation, .. } = &self.request;
        let _locks = if changes_data(operation) { self.wait(self.lock())? } else { Vec::new() };
        if needs_unused_volumes(operation) {
            self.check_unused(Writers::All)?;
        }

        match *operation {
            Operation::Measure => self.measure(),
            Operation::Inspect => self.reply_for_each(Reply::Inspections, |volume| self.inspect(volume))?,
            Operation::Find => self.reply_for_each(Reply::Answers, |volume| Ok(self.has_path(volume)))?,
            Operation::Examine => {
                self.reply_for_each(Reply::States, |volume| self.data_location(volume)?.examine())?
            }
            Operation::Mark(flag) => self.reply_for_each(Reply::States, |volume| self.mark(volume, flag))?,
            Operation::Probe(number) => self.probe(number, input)?,
            Operation::FindProbe(number) => self.reply(Reply::ProbeFound(self.finds_probe(number)?))?,
            Operation::SetAside(ref tag) => {
                self.reply_for_each(Reply::Answers, |volume| self.set_aside(volume, tag))?
            }
            Operation::PutBack(ref tag) => {
                volumes.iter().try_for_each(|volume| self.put_back(volume, tag))?
            }
            Operation::CopyBack(ref tag) => self.copy_back(tag)?,
            Operation::RemoveAside(ref tag) => {
                volumes.iter().try_for_each(|volume| self.aside(volume, tag)?.remove())?
            }
            Operation::Create => volumes.iter().try_for_each(|volume| self.create(volume).map(drop))?,
            Operation::Remove => volumes.iter().try_for_each(|volume| self.remove(volume))?,
            Operation::Receive(ticket) => self.receive(ticket)?,
            Operation::Send { to, port, ticket } => self.send(to, port, ticket, input)?,
            Operation::Export { .. } => self.export()?,
            Operation::Import => self.import(input)?,
        }
        Ok(())
    }

    /// Empties a volume for a restore, and keeps its data as the old copy `tag`. Returns whether it had data.
    fn set_aside(&self, volume: &Volume, tag: &str) -> io::Result<bool> {
        let root = self.create(volume)?;
        self.aside(volume, tag)?.take(&root, &self.cancel)
    }

    fn mark(&self, volume: &Volume, flag: Option<DataFlag>) -> io::Result<Option<DataState>> {
        let location = self.data_location(volume)?;
        // A missing or inaccessible volume has nothing to remove.
        if let Some(root) = location.path().and_then(|path| tree::Inode::open(&path).ok())
            && let Err(error) = root.remove_staging()
            && error.kind() != io::ErrorKind::PermissionDenied
        {
            return Err(error);
        }
        location.mark(flag)
    }

    /// Replaces the volume's data with a copy of the data that was set aside under `tag`.
    fn copy_back(&self, tag: &str) -> io::Result<()> {
        let volume = self.only_volume()?;
        let aside = self.aside(volume, tag)?;
        let root = self.create(volume)?;
        aside.copy_to(&root, &self.cancel)
    }

    fn export(&self) -> io::Result<()> {
        let Some(root) = self.permitted_place(self.only_volume()?)?.existing()? else {
            return Err(io::Error::other("the volume does not exist"));
        };
        let mut output = BufWriter::with_capacity(CHUNK_BYTES, self);
        archive::export(&root, &mut output, &self.cancel)
    }

    fn import(&self, input: Inputs) -> Result<(), Failure> {
        let missing_grant = self.missing_grant();
        let root = self.create(self.only_volume()?)?;
        let reader = ArchiveReader { input, unread: Bytes::new() };
        let staged = archive::Staged::unpack(&root, reader, missing_grant.as_deref(), &self.cancel)?;

        // A writer may have started during the upload.
        self.check_unused(Writers::All)?;
        staged.commit().map_err(Failure::Interrupted)
    }

    /// Returns the first volume of the request, for the operations that take a single one.
    fn only_volume(&self) -> io::Result<&Volume> {
        self.request.volumes.first().ok_or(io::Error::from(io::ErrorKind::InvalidInput))
    }

    /// Calls `work` for each volume, and sends all results in one reply.
    fn reply_for_each<T>(
        &self,
        to_reply: fn(Vec<T>) -> Reply,
        work: impl Fn(&Volume) -> io::Result<T>,
    ) -> io::Result<()> {
        let results = self.request.volumes.iter().map(work).collect::<io::Result<Vec<T>>>()?;
        self.reply(to_reply(results))
    }

    /// Finds a volume in the same way as the start of a task does, to access its mark or to look for a probe.
    /// Unlike `permitted_place`, this does not fail for a forbidden host path; the result then has no path.
    fn data_location(&self, volume: &Volume) -> io::Result<Location> {
        self.wait_for_docker(Location::find(&self.node.tasks, &self.request.namespace, volume))
    }

    /// Returns the agent setting that the namespace lacks for privileged files, such as devices. Returns
    /// `None` if such files are allowed.
    fn missing_grant(&self) -> Option<String> {
        if self.settings.users.allow_root {
            return None;
        }
        Some(Permission::Root.setting(&self.request.namespace))
    }

    /// Updates the expired entries in the cache of sizes.
    fn measure(&self) {
        for volume in &self.request.volumes {
            let name = volume.source.name();
            let started = Instant::now();
            if self.node.sizes.blocking_lock().get(name).is_some_and(|known| known.expires_at > started) {
                continue;
            }

            let bytes = self.inspect(volume).ok().map(|inspection| inspection.bytes);

            let mut sizes = self.node.sizes.blocking_lock();
            if sizes.len() >= MAX_SIZES {
                sizes.clear();
            }
            let expires_at = started + started.elapsed() * SIZE_REUSE_FACTOR;
            sizes.insert(name.to_owned(), Measurement { bytes, expires_at });
        }
    }

    /// Locks the volumes in the order of their names, so that two requests cannot deadlock.
    async fn lock(&self) -> io::Result<Vec<OwnedMutexGuard<()>>> {
        let mut guards = Vec::new();
        for name in BTreeSet::from_iter(self.request.volumes.iter().map(|volume| volume.source.name())) {
            let mut locks = self.node.locks.lock().await;
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(name).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(name.to_owned(), Arc::downgrade(&lock));
            drop(locks);

            let guard = timeout(LOCK_TIMEOUT, lock.lock_owned()).await;
            let busy = |_| io::Error::other(format!("another command is still writing to {name}"));
            guards.push(guard.map_err(busy)?);
        }
        Ok(guards)
    }

    /// Blocks until `future` completes or the request is canceled.
    fn wait<T>(&self, future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let result = self.runtime.block_on(self.cancel.run_until_cancelled(future));
        result.unwrap_or_else(|| Err(io::Error::other("the operation was canceled")))
    }

    /// Like [`Self::wait`], within [`DOCKER_TIMEOUT`].
    fn wait_for_docker<T>(&self, future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let hangs = |_| {
            let limit = show_duration(DOCKER_TIMEOUT);
            io::Error::other(format!("Docker did not respond in {limit}; check it with `docker info` there"))
        };
        self.wait(async { timeout(DOCKER_TIMEOUT, future).await.map_err(hangs)? })
    }

    fn reply(&self, reply: Reply) -> io::Result<()> {
        self.output.blocking_send(reply).map_err(io::Error::other)
    }
}

/// Returns whether the operation deletes or replaces the data in the volumes themselves. Old copies do not count.
fn changes_data(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Remove
            | Operation::Receive(_)
            | Operation::Import
            | Operation::SetAside(_)
            | Operation::PutBack(_)
            | Operation::CopyBack(_)
    )
}

/// Returns whether the operation must fail at its start if a task or a container can write to the volumes.
fn needs_unused_volumes(operation: &Operation) -> bool {
    match operation {
        // `put_back` checks this itself, and only if data was set aside. Otherwise a container that made
        // `SetAside` fail would also block the rollback.
        Operation::PutBack(_) => false,
        Operation::Export { is_stopped } => *is_stopped,
        _ => changes_data(operation),
    }
}

/// Sends the archive of an export.
impl Write for &Work {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.reply(Reply::Archive(Bytes::copy_from_slice(chunk)))?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the archive of an import.
struct ArchiveReader {
    input: Inputs,
    /// The rest of the latest message.
    unread: Bytes,
}

impl Read for ArchiveReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty()
            && let Some(next) = self.input.blocking_recv()
        {
            let Input::Archive(bytes) = next else { return Err(unexpected_input()) };
            self.unread = bytes;
        }
        (&mut self.unread).reader().read(buffer)
    }
}

fn unexpected_input() -> io::Error {
    io::Error::other("the leader has sent input that does not belong to the operation")
}
