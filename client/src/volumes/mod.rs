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
use proto::model::{Permission, Volume};
use proto::volumes::{Input, Operation, Reply, Request};
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::runner::allocs::manager;
use crate::runner::tasks::data::Location;
use crate::runner::tasks::node_settings::NodeSettings;
use crate::runner::tasks::perform::Context;

const CHUNK_BYTES: usize = 64 << 10;
/// How long a writer waits for an earlier one, whose leader may have died without closing the connection.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request for sizes waits for a measurement.
const MEASURE_WAIT: Duration = Duration::from_millis(1500);
/// A size is reused for this many times as long as it took to measure.
const SIZE_REUSE_FACTOR: u32 = 50;
const MAX_SIZES: usize = 10_000;

/// The channel closes at the end of the input, so it never has an [`Input::End`].
type Inputs = mpsc::Receiver<Input>;

pub struct Volumes {
    tasks: Arc<Context>,
    manager: manager::Handle,
    tls: Option<PeerTls>,
    /// Canceled when the agent stops.
    stop: CancellationToken,
    /// Admits one writer for each volume name.
    locks: Mutex<BTreeMap<String, Weak<Mutex<()>>>>,
    /// The bytes of each volume name, and when they must be measured again.
    sizes: Mutex<BTreeMap<String, (Option<u64>, Instant)>>,
    measuring: Arc<Mutex<()>>,
}

#[derive(Debug)]
pub enum Failure {
    /// After an import, the volume is as it was.
    Failed(io::Error),
    /// The connection to the other node broke, or an import has left the volume incomplete.
    Interrupted(io::Error),
}

/// One request. All its methods block.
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
        let (locks, sizes, measuring) = Default::default();
        Self { tasks, manager, tls: credentials.map(PeerTls::new), stop, locks, sizes, measuring }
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
        let (runtime, cancel) = (tokio::runtime::Handle::current(), self.stop.child_token());
        let work = Work { node: self.clone(), request, settings, runtime, cancel: cancel.clone(), output };
        if matches!(work.request.operation, Operation::Measure) {
            return self.report_sizes(work, input).await;
        }
        let _cancel_on_drop = cancel.drop_guard();
        work.spawn(input, ()).await
    }

    /// Replies with the known sizes. A slow measurement goes on, for the sake of a later request.
    async fn report_sizes(&self, mut work: Work, input: Inputs) -> Result<(), Failure> {
        let (volumes, output) =
            (work.request.volumes.clone(), std::mem::replace(&mut work.output, mpsc::channel(1).0));
        let measure = async { work.spawn(input, self.measuring.clone().lock_owned().await).await };
        timeout(MEASURE_WAIT, measure).await.ok();
        let known = self.sizes.lock().await;
        let sizes: Vec<_> = volumes.iter().map(|it| known.get(it.source.name())?.0).collect();
        drop(known);
        Ok(output.send(Reply::Sizes(sizes)).await.map_err(io::Error::other)?)
    }
}

impl Work {
    /// Runs the request on a new thread, which owns `guard`.
    async fn spawn(self, input: Inputs, guard: impl Send + 'static) -> Result<(), Failure> {
        let ((done, result), tracked) = (oneshot::channel(), self.node.tasks.tracker.token());
        let span = tracing::Span::current();
        std::thread::Builder::new().name("volumes".into()).spawn(move || {
            let _guards = (guard, tracked);
            done.send(span.in_scope(|| self.run(input))).ok();
        })?;
        result.await.map_err(|error| Failure::Interrupted(io::Error::other(error)))?
    }

    fn run(&self, input: Inputs) -> Result<(), Failure> {
        let Request { volumes, operation, .. } = &self.request;
        let writes = matches!(
            operation,
            Operation::Remove
                | Operation::Receive(_)
                | Operation::Import
                | Operation::SetAside(_)
                | Operation::PutBack(_)
                | Operation::CopyBack(_)
        );
        let _locks = writes.then(|| self.wait(self.lock())).transpose()?;
        // A writer that has prevented `SetAside` must not prevent the `PutBack` that then has nothing to do.
        let must_be_unused = writes && !matches!(operation, Operation::PutBack(_));
        if must_be_unused || matches!(operation, Operation::Export { is_stopped: true }) {
            self.check_unused(true)?;
        }
        let only = || volumes.first().ok_or(io::Error::from(io::ErrorKind::InvalidInput));
        match *operation {
            Operation::Measure => self.measure(),
            Operation::Inspect => self.reply_for_each(Reply::Inspections, |volume| self.inspect(volume))?,
            Operation::Find => self.reply_for_each(Reply::Answers, |volume| Ok(self.has_path(volume)))?,
            Operation::Examine => {
                self.reply_for_each(Reply::States, |volume| self.location(volume)?.examine())?
            }
            Operation::Mark(flag) => {
                self.reply_for_each(Reply::States, |volume| self.location(volume)?.mark(flag))?
            }
            Operation::Probe(number) => self.probe(number, input)?,
            Operation::FindProbe(number) => self.reply(Reply::ProbeFound(self.finds_probe(number)?))?,
            Operation::SetAside(ref tag) => self.reply_for_each(Reply::Answers, |volume| {
                let root = self.create(volume)?;
                self.aside(volume, tag)?.take(&root, &self.cancel)
            })?,
            Operation::PutBack(ref tag) => {
                volumes.iter().try_for_each(|volume| self.put_back(volume, tag))?
            }
            Operation::CopyBack(ref tag) => {
                self.aside(only()?, tag)?.copy_to(&self.create(only()?)?, &self.cancel)?
            }
            Operation::RemoveAside(ref tag) => {
                volumes.iter().try_for_each(|volume| self.aside(volume, tag)?.remove())?
            }
            Operation::Create => volumes.iter().try_for_each(|it| self.create(it).map(drop))?,
            Operation::Remove => volumes.iter().try_for_each(|it| self.remove(it))?,
            Operation::Receive(ticket) => self.receive(ticket)?,
            Operation::Send { to, port, ticket } => self.send((to, port), ticket, input)?,
            Operation::Export { .. } => {
                let root = self.locate(only()?)?.existing()?;
                let root = root.ok_or_else(|| io::Error::other("the volume does not exist"))?;
                archive::export(&root, &mut BufWriter::with_capacity(CHUNK_BYTES, self), &self.cancel)?;
            }
            Operation::Import => {
                let grant = self.missing_grant();
                let (root, input) = (self.create(only()?)?, ArchiveReader { input, unread: Bytes::new() });
                let staged = archive::Staged::unpack(&root, input, grant.as_deref(), &self.cancel)?;
                self.check_unused(true)?;
                staged.commit().map_err(Failure::Interrupted)?;
            }
        }
        Ok(())
    }

    fn reply_for_each<T>(
        &self,
        to_reply: fn(Vec<T>) -> Reply,
        work: impl Fn(&Volume) -> io::Result<T>,
    ) -> io::Result<()> {
        let results = self.request.volumes.iter().map(work).collect::<io::Result<Vec<T>>>()?;
        self.reply(to_reply(results))
    }

    fn location(&self, volume: &Volume) -> io::Result<Location> {
        self.wait(Location::find(&self.node.tasks, &self.request.namespace, volume))
    }

    /// Returns the setting that privileged files would need, or `None` if the namespace has it.
    fn missing_grant(&self) -> Option<String> {
        (!self.settings.users.allow_root).then(|| Permission::Root.setting(&self.request.namespace))
    }

    fn measure(&self) {
        for volume in &self.request.volumes {
            let (name, started) = (volume.source.name(), Instant::now());
            if self.node.sizes.blocking_lock().get(name).is_some_and(|(_, until)| *until > started) {
                continue;
            }
            let bytes = self.inspect(volume).ok().map(|it| it.bytes);
            let mut sizes = self.node.sizes.blocking_lock();
            if sizes.len() >= MAX_SIZES {
                sizes.clear();
            }
            sizes.insert(name.to_owned(), (bytes, started + started.elapsed() * SIZE_REUSE_FACTOR));
        }
    }

    async fn lock(&self) -> io::Result<Vec<OwnedMutexGuard<()>>> {
        let mut guards = Vec::new();
        for name in BTreeSet::from_iter(self.request.volumes.iter().map(|it| it.source.name())) {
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

    fn reply(&self, reply: Reply) -> io::Result<()> {
        self.output.blocking_send(reply).map_err(io::Error::other)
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
