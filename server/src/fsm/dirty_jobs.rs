//! The jobs that need scheduling. Applied commands mark them, and the leader's scheduler loop drains them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use proto::ids::{JobKey, NodeId, Revision};
use tokio::sync::{Notify, oneshot};

/// The jobs that a leader has not looked at since they changed. On other servers it stays empty: a new leader looks at all.
#[derive(Debug, Default)]
pub struct DirtyJobs {
    inner: Mutex<Inner>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    /// Changes are kept for a scheduler.
    open: bool,
    /// The scheduler knows of every job, so that what is not marked was looked at.
    ready: bool,
    through: Revision,
    dirty: BTreeSet<JobKey>,
    working: BTreeSet<JobKey>,
    gained: BTreeSet<NodeId>,
    /// Who waits until a job was looked at. Only they are woken when it was: with many at once, waking all for each costs more than deciding.
    waiting: BTreeMap<JobKey, Vec<Waiter>>,
    /// Who waits for a revision that has not come, or for a scheduler.
    early: Vec<Waiter>,
}

/// Dropped when there is a reason to look again.
type Waiter = oneshot::Sender<()>;

/// What the scheduler took from the board.
#[derive(Debug, Default)]
pub struct Drained {
    /// Jobs to look at.
    pub jobs: BTreeSet<JobKey>,
    /// Nodes that gained room.
    pub gained: BTreeSet<NodeId>,
}

impl DirtyJobs {
    /// Marks what commands up to that revision have changed.
    pub(super) fn absorb(&self, through: Revision, jobs: BTreeSet<JobKey>, gained: BTreeSet<NodeId>) {
        let mut inner = self.lock();
        inner.through = through;
        if inner.open {
            inner.dirty.extend(jobs);
            inner.gained.extend(gained);
            self.wake.notify_one();
        }
        inner.early.clear();
    }

    /// Opens the board for a scheduler; what changes from here on is kept for it. Then it calls [`DirtyJobs::begin`] with all jobs of
    /// a snapshot that it takes afterwards, so that nothing falls between the two.
    pub fn open(&self) {
        self.reset(true);
    }

    /// Marks the jobs that a scheduler begins with. From here on [`DirtyJobs::has_considered`] may be true.
    pub fn begin(&self, jobs: impl IntoIterator<Item = JobKey>) {
        let mut inner = self.lock();
        inner.dirty.extend(jobs);
        inner.ready = true;
        inner.early.clear();
        drop(inner);
        self.wake.notify_one();
    }

    /// Closes the board: nobody schedules here any more.
    pub fn close(&self) {
        self.reset(false);
    }

    fn reset(&self, open: bool) {
        let mut inner = self.lock();
        let through = inner.through;
        *inner = Inner { open, through, ..Inner::default() };
    }

    /// Marks jobs for other reasons than a change: a timer, a refusal.
    pub fn mark(&self, jobs: impl IntoIterator<Item = JobKey>) {
        self.lock().dirty.extend(jobs);
        self.wake.notify_one();
    }

    /// Takes everything that is marked. It counts as being worked on until [`DirtyJobs::done`] names it.
    pub fn drain(&self) -> Drained {
        let mut inner = self.lock();
        let jobs = std::mem::take(&mut inner.dirty);
        inner.working.extend(jobs.iter().cloned());
        Drained { jobs, gained: std::mem::take(&mut inner.gained) }
    }

    /// Waits until something may have been marked.
    pub async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Says that these jobs were decided on and what was decided is applied.
    pub fn done<'a>(&self, jobs: impl IntoIterator<Item = &'a JobKey>) {
        let mut inner = self.lock();
        for job in jobs {
            inner.working.remove(job);
            inner.waiting.remove(job);
        }
    }

    /// Returns whether a scheduler here has looked at the job since that revision and nothing of it is under way.
    #[must_use]
    pub fn has_considered(&self, job: &JobKey, revision: Revision) -> bool {
        self.lock().has_considered(job, revision)
    }

    /// Waits until there is a reason to ask [`DirtyJobs::has_considered`] again; returns at once when it is true.
    pub async fn may_have_considered(&self, job: &JobKey, revision: Revision) {
        let woken = {
            let mut inner = self.lock();
            if inner.has_considered(job, revision) {
                return;
            }
            let (waiter, woken) = oneshot::channel();
            let is_early = !inner.ready || inner.through < revision;
            let waiting =
                if is_early { &mut inner.early } else { inner.waiting.entry(job.clone()).or_default() };
            // Who has given up is forgotten when the next one comes.
            waiting.retain(|waiter| !waiter.is_closed());
            waiting.push(waiter);
            woken
        };
        // It carries nothing: that its sender is gone is the reason.
        woken.await.ok();
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn has_considered(&self, job: &JobKey, revision: Revision) -> bool {
        self.ready && self.through >= revision && !self.dirty.contains(job) && !self.working.contains(job)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn job(name: &str) -> BTreeSet<JobKey> {
        BTreeSet::from([JobKey::new("default", name)])
    }

    #[test]
    fn a_job_is_considered_only_when_it_is_neither_marked_nor_under_way() {
        let (board, key) = (DirtyJobs::default(), JobKey::new("default", "a"));
        board.open();
        assert!(!board.has_considered(&key, Revision(0)), "the scheduler does not know all jobs yet");
        board.begin(BTreeSet::new());
        assert!(!board.has_considered(&key, Revision(1)), "the revision has not come yet");
        board.absorb(Revision(1), job("a"), BTreeSet::new());
        assert!(!board.has_considered(&key, Revision(1)), "marked");
        assert_eq!(board.drain().jobs, job("a"));
        assert!(!board.has_considered(&key, Revision(1)), "under way");
        board.absorb(Revision(2), job("a"), BTreeSet::new());
        board.done(&job("a"));
        assert!(!board.has_considered(&key, Revision(1)), "marked again meanwhile");
        board.drain();
        board.done(&job("a"));
        assert!(board.has_considered(&key, Revision(2)));
        board.close();
        assert!(!board.has_considered(&key, Revision(2)), "nobody schedules here");
    }

    #[test]
    fn who_waits_is_woken_when_there_is_a_reason_to_look_again_and_not_before() {
        let (board, a) = (DirtyJobs::default(), JobKey::new("default", "a"));
        board.open();
        let mut begun = Box::pin(board.may_have_considered(&a, Revision(0)));
        assert!(begun.as_mut().now_or_never().is_none(), "nobody schedules yet");
        board.begin(BTreeSet::new());
        assert!(begun.now_or_never().is_some() && board.has_considered(&a, Revision(0)));

        let mut came = Box::pin(board.may_have_considered(&a, Revision(1)));
        assert!(came.as_mut().now_or_never().is_none(), "the revision has not come yet");
        board.absorb(Revision(1), &job("a") | &job("b"), BTreeSet::new());
        assert!(came.now_or_never().is_some());

        let mut done = Box::pin(board.may_have_considered(&a, Revision(1)));
        assert!(done.as_mut().now_or_never().is_none(), "marked");
        board.drain();
        board.done(&job("b"));
        assert!(done.as_mut().now_or_never().is_none(), "another job is no reason");
        board.done(&job("a"));
        assert!(done.now_or_never().is_some() && board.has_considered(&a, Revision(1)));

        board.absorb(Revision(2), job("a"), BTreeSet::new());
        let mut closed = Box::pin(board.may_have_considered(&a, Revision(2)));
        assert!(closed.as_mut().now_or_never().is_none());
        board.close();
        assert!(closed.now_or_never().is_some(), "nobody will");
    }

    #[test]
    fn a_closed_board_keeps_nothing() {
        let board = DirtyJobs::default();
        board.absorb(Revision(1), job("a"), BTreeSet::from([NodeId(1)]));
        board.open();
        let drained = board.drain();
        assert!(drained.jobs.is_empty() && drained.gained.is_empty());
    }
}
