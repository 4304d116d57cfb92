//! Alerts for `minijob supervise`: the leader's loops, on a state that exists only in memory.

use std::sync::Arc;
use std::time::Duration;

use jobspec::alertfile::Alerting as File;
use parking_lot::Mutex;
use proto::ids::{ClusterEpoch, Revision};
use proto::time::{BootTime, Timestamp, boottime};
use server_core::controllers::{AllocHealthController, Controller as _, GcController};
use server_core::state::{AlertChange, Changes, Kind, Outbox, Outcome, State};
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::secrets::Secrets;
use super::store::Store;
use super::{Notifier, evaluator};
use crate::fsm::EventBatch;

/// Event batches that wait for the evaluator. If it lags further, it evaluates all jobs.
const EVENT_BATCHES: usize = 256;
/// Interval at which the controllers run and the clock is compared with the wall clock.
const TICK: Duration = Duration::from_secs(1);

/// The state of a supervisor. No method waits for I/O.
pub struct Memory {
    inner: Mutex<Inner>,
    revision: watch::Sender<Revision>,
    /// The start of the steady time.
    anchor: (Timestamp, BootTime),
}

struct Inner {
    state: State,
    config: (Arc<File>, Arc<Secrets>),
    /// `None` once the supervisor has finished.
    events: Option<broadcast::Sender<EventBatch>>,
}

impl Memory {
    /// Changes the state and publishes the resulting events.
    pub fn update(&self, change: impl FnOnce(&mut State, &mut Changes)) {
        let (now, mut changes) = (self.now(), Changes::default());
        let mut inner = self.inner.lock();
        inner.state.apply_at(now, Kind::Tick);
        change(&mut inner.state, &mut changes);
        self.revision.send_replace(inner.state.revision);
        if let Some(events) = inner.events.as_ref().filter(|_| !changes.events.is_empty()) {
            // Sending fails only while no channel is configured.
            events.send(changes.events.into()).ok();
        }
    }

    /// Replaces the channels and rules. Open alerts and undelivered notifications are kept.
    pub fn configure(&self, file: File, secrets: Secrets) {
        let channels = file.channels.keys().cloned().collect();
        self.inner.lock().config = (Arc::new(file), Arc::new(secrets));
        // The text is never parsed. It only has to differ from the previous one.
        let text = self.revision.borrow().to_string();
        let put = AlertChange::Put { text, secrets: Secrets::new(), channels, expected: None };
        self.apply(Kind::ChangeAlerts(Box::new(put)));
    }

    pub(super) fn apply(&self, mut kind: Kind) -> Outcome {
        if let Kind::ChangeAlerts(change) = &mut kind
            && let AlertChange::Notify { messages, .. } = &mut **change
        {
            // The suggested commands need a server.
            messages.iter_mut().flat_map(|(_, message)| &mut message.alerts).for_each(|it| it.next.clear());
        }
        let mut outcome = Outcome::Done;
        self.update(|state, changes| {
            let applied = state.apply_at(state.now, kind);
            (outcome, *changes) = (applied.outcome, applied.changes);
        });
        outcome
    }

    pub(super) fn snapshot(&self) -> Arc<State> {
        Arc::new(self.inner.lock().state.clone())
    }

    pub(super) fn now(&self) -> Timestamp {
        self.anchor.0.plus(boottime().since(self.anchor.1)).shifted(self.inner.lock().state.clock.offset_ms)
    }

    pub(super) fn events(&self) -> broadcast::Receiver<EventBatch> {
        let inner = self.inner.lock();
        inner.events.as_ref().map_or_else(|| broadcast::channel(1).1, broadcast::Sender::subscribe)
    }

    pub(super) fn revisions(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    pub(super) fn config(&self) -> (Arc<File>, Arc<Secrets>) {
        self.inner.lock().config.clone()
    }
}

/// The alerting loops of a supervisor. They end when this is dropped.
pub struct Standalone {
    pub memory: Arc<Memory>,
    evaluator: JoinSet<()>,
    _loops: JoinSet<()>,
}

impl Standalone {
    /// Starts the loops. `host` is the node name in notifications.
    pub async fn start(host: &str, file: File, secrets: Secrets) -> Self {
        let anchor = (proto::time::now(), boottime());
        let mut state = State::standalone(host, anchor.0);
        // Message IDs must differ from those of other supervisors.
        state.epochs.current = Some(ClusterEpoch(proto::ids::random_u64()));
        let inner =
            Inner { state, config: Default::default(), events: Some(broadcast::Sender::new(EVENT_BATCHES)) };
        let memory =
            Arc::new(Memory { inner: Mutex::new(inner), revision: watch::Sender::new(Revision(0)), anchor });
        memory.configure(file, secrets);
        let notifier = Notifier::new(Store::Memory(memory.clone()));
        let (mut evaluator, mut loops) = (JoinSet::new(), JoinSet::new());
        evaluator.spawn(evaluator::run(notifier.clone(), watch::channel(Vec::new()).1));
        notifier.spawn_senders(&mut loops);
        loops.spawn(run_controllers(memory.clone()));
        // The evaluator must subscribe before the first task starts.
        tokio::task::yield_now().await;
        Self { memory, evaluator, _loops: loops }
    }

    /// Evaluates the final state and delivers the notifications, for at most `limit`. Returns the channels that
    /// still have notifications, each with their number.
    pub async fn finish(mut self, limit: Duration) -> Vec<(String, usize)> {
        let (file, secrets) = self.memory.config();
        if file.channels.is_empty() {
            return Vec::new();
        }
        // A notification that a rule or a rate limit delays now would never be sent. The new configuration also makes
        // the senders retry at once.
        let mut file = File::clone(&file);
        file.rules.iter_mut().for_each(|rule| rule.wait = None);
        self.memory.update(|state, _| {
            for name in file.channels.keys() {
                let outbox = state.alerts.channels.entry(name.clone()).or_default();
                outbox.recent_times.clear();
                outbox.recent_first_times.clear();
            }
        });
        self.memory.configure(file, Secrets::clone(&secrets));
        self.memory.inner.lock().events = None;
        let delivered = async {
            self.evaluator.join_next().await;
            let mut revisions = self.memory.revisions();
            let is_done = |outbox: &Outbox| outbox.queue.is_empty() || outbox.failing.is_some();
            while !self.memory.snapshot().alerts.channels.values().all(is_done) {
                revisions.changed().await.ok();
            }
        };
        timeout(limit, delivered).await.ok();
        let state = self.memory.snapshot();
        let left = state.alerts.channels.iter().filter(|(_, outbox)| !outbox.queue.is_empty());
        left.map(|(name, outbox)| (name.clone(), outbox.queue.len())).collect()
    }
}

async fn run_controllers(memory: Arc<Memory>) {
    loop {
        sleep(TICK).await;
        let wall = proto::time::now();
        if wall.since(memory.now()).max(memory.now().since(wall)) > TICK {
            memory.apply(Kind::StepClock { to: wall });
        }
        let (state, now) = (memory.snapshot(), memory.now());
        let steps = [AllocHealthController.decide(&state, now), GcController.decide(&state, now)];
        for kind in steps.into_iter().flat_map(|step| step.proposals) {
            memory.apply(kind);
        }
    }
}
