//! The handle through which every part of the agent reports a problem to the user.
//!
//! A problem becomes a node condition. The servers record an event, raise an alert, and show the condition in
//! the status of the node and of the affected jobs. Use it instead of a log line for anything that affects a job.

use std::sync::Arc;
use std::time::Duration;

pub use client_core::problems::Problem;
use client_core::problems::{Key, Problems};
use parking_lot::Mutex;
use proto::ids::AllocId;
use proto::model::{MonitoredKind, MonitoredResource};
use proto::time::BootTime;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::Observations;

/// Raises and clears named node conditions. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    shared: Arc<Shared>,
    alloc: Option<AllocId>,
    task: String,
}

/// A named problem that is cleared when this value is dropped.
#[derive(Debug)]
pub struct Scoped {
    conditions: Conditions,
    name: String,
}

impl Scoped {
    /// Raises `problem`, or clears it if it is `None`.
    pub fn set(&self, problem: Option<Problem>) {
        self.conditions.set(&self.name, problem);
    }
}

impl Drop for Scoped {
    fn drop(&mut self) {
        self.set(None);
    }
}

#[derive(Debug)]
struct Shared {
    problems: Mutex<Problems>,
    changed: Notify,
    check_disks: Notify,
    reported: watch::Sender<Vec<MonitoredResource>>,
    /// The origin of the times in `problems`.
    start: Instant,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            problems: Mutex::default(),
            changed: Notify::new(),
            check_disks: Notify::new(),
            reported: watch::Sender::default(),
            start: Instant::now(),
        }
    }
}

impl Conditions {
    /// Returns a handle whose problems belong to one allocation and are shown with its job.
    #[must_use]
    pub fn of(&self, alloc: AllocId) -> Self {
        self.of_task(alloc, "")
    }

    /// Like [`Self::of`], but the problems are independent of those of the allocation's other tasks.
    #[must_use]
    pub fn of_task(&self, alloc: AllocId, task: &str) -> Self {
        Self { shared: self.shared.clone(), alloc: Some(alloc), task: task.to_owned() }
    }

    /// Returns a handle for one problem, which ends with the handle.
    #[must_use]
    pub fn scoped(&self, name: impl Into<String>) -> Scoped {
        Scoped { conditions: self.clone(), name: name.into() }
    }

    /// Requests an immediate check of the disks, after a failure that they may have caused.
    pub fn request_disk_check(&self) {
        self.shared.check_disks.notify_one();
    }

    pub(super) async fn disk_check_requested(&self) {
        self.shared.check_disks.notified().await;
    }

    #[must_use]
    pub fn reported(&self) -> watch::Receiver<Vec<MonitoredResource>> {
        self.shared.reported.subscribe()
    }

    /// Raises a problem, or updates its description. Only the first call logs a warning.
    pub fn raise(&self, name: &str, problem: Problem) {
        let (message, is_expected, now) = (problem.message().to_owned(), problem.is_expected(), self.now());
        if self.change(|problems| problems.raise(self.key(name), problem, now, proto::time::now()))
            && !is_expected
        {
            tracing::warn!(alloc = self.alloc.map(tracing::field::display), "{name}: {message}");
        }
    }

    /// Clears a problem. Does nothing if it is not raised.
    pub fn clear(&self, name: &str) {
        let Some(problem) = self.shared.problems.lock().clear(&self.key(name)) else { return };
        self.shared.changed.notify_one();
        if !problem.is_expected() {
            tracing::info!(alloc = self.alloc.map(tracing::field::display), "{name}: the problem has ended");
        }
    }

    /// Raises `problem`, or clears the name if it is `None`.
    pub fn set(&self, name: &str, problem: Option<Problem>) {
        match problem {
            Some(problem) => self.raise(name, problem),
            None => self.clear(name),
        }
    }

    /// Clears the problems of an allocation that has ended.
    pub fn forget(&self, alloc: AllocId) {
        self.change(|problems| problems.forget(alloc));
    }

    /// Publishes each problem once its delay has passed. Never returns.
    pub async fn publish(self, observations: Observations) -> ! {
        loop {
            let now = self.now();
            let (conditions, next) = self.shared.problems.lock().report(now);
            observations.put(MonitoredKind::Agent, conditions.clone());
            self.shared.reported.send_replace(conditions);
            let wait = next.map_or(Duration::MAX, |at| at.since(now));
            timeout(wait, self.shared.changed.notified()).await.ok();
        }
    }

    fn key(&self, name: &str) -> Key {
        (name.to_owned(), self.alloc, self.task.clone())
    }

    fn now(&self) -> BootTime {
        BootTime(0).plus(self.shared.start.elapsed())
    }

    fn change<T>(&self, edit: impl FnOnce(&mut Problems) -> T) -> T {
        let outcome = edit(&mut self.shared.problems.lock());
        self.shared.changed.notify_one();
        outcome
    }
}
