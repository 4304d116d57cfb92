//! Records the usage of the node and of its tasks and routes. See `docs/design/history.md`.

mod files;
mod metrics;
mod sampler;
mod store;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client_core::node_conditions::Disk;
use parking_lot::Mutex;
use proto::error::Error;
use proto::wire::v1::{self, ReadHistory};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use self::sampler::{Sampler, TaskReading};
pub use self::store::Store;
use crate::node::problems::Problem;
use crate::runner::allocs::manager;
use crate::runner::tasks::perform::Context;

/// A full disk has its own alert, so a failing write is only reported if it lasts.
const WRITE_PROBLEM_DELAY: Duration = Duration::from_mins(15);

/// A handle to the history. Clones share it.
#[derive(Clone, Debug)]
pub struct History {
    /// The lock is held during disk I/O, so take it only on a blocking thread.
    store: Arc<Mutex<Store>>,
    /// The latest readings, which the Prometheus metrics expose.
    tasks: watch::Sender<Vec<TaskReading>>,
    /// The monitor of the disks publishes its probes here.
    pub disks: watch::Sender<Vec<Disk>>,
}

impl History {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        let store = Arc::new(Mutex::new(Store::new(data_dir.join("history"))));
        Self { store, tasks: watch::Sender::default(), disks: watch::Sender::default() }
    }

    /// Takes samples until `stop` is canceled, and then writes the unfinished periods.
    pub async fn record(
        self,
        context: Arc<Context>,
        manager: manager::Handle,
        interval: Duration,
        stop: CancellationToken,
    ) {
        stop.run_until_cancelled(self.take_samples(&context, &manager, interval)).await;
        // The agent is stopping, so a failure can no longer be reported.
        context.run_blocking(move || self.store.lock().flush()).await.ok();
    }

    async fn take_samples(&self, context: &Context, manager: &manager::Handle, interval: Duration) -> ! {
        let mut sampler = Sampler::new();
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            ticks.tick().await;
            let disks = self.disks.borrow().clone();
            let Some(sample) = sampler.sample(context, manager, &disks).await else { continue };
            self.tasks.send_replace(sampler.readings());

            let history = self.clone();
            let added = context.run_blocking(move || history.store.lock().add(sample)).await;
            // `Ok` holds the write error, if there is one. `Err` means that `add` has panicked.
            let write_error: Option<String> = added.unwrap_or_default();
            let problem = write_error
                .map(|error| Problem::new(format!("cannot be written: {error}")).after(WRITE_PROBLEM_DELAY));
            context.conditions.set("usage history", problem);
        }
    }

    /// Answers a query. Blocks on the disk.
    ///
    /// # Errors
    /// `too_large` if the result has too many points.
    pub fn read(&self, query: &ReadHistory) -> Result<v1::History, Error> {
        let snapshot = self.store.lock().snapshot(query, proto::time::now().0 / 1000);
        snapshot.read(query)
    }
}
