//! Delivers each channel's notifications in order and retries until the receiver accepts them.
//!
//! Delivery is at least once: if the leader fails before it commits a delivery, the next leader sends the
//! notification again with the same id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proto::ids::Revision;
use proto::model::Message;
use server_core::state::{AlertChange, Kind, State};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{Alerting, ConfigCache};
use crate::alerts::receivers::{Delivery, DeliveryError, deliver};

/// How often it is looked whether there are other channels, or messages of which nobody has said so.
const LOOK: Duration = Duration::from_secs(1);
/// The pauses after a failure.
const AGAIN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The pause after a refusal that only people can change.
const AGAIN_WHEN_FINAL: Duration = Duration::from_secs(600);
/// So long a channel fails before people are told of that: receivers are restarted, too.
const FAILING_AFTER: Duration = Duration::from_secs(10);

/// Has a task for each channel, until it is dropped.
pub(super) async fn run(alerting: Alerting) {
    let mut senders = BTreeMap::new();
    let mut tasks = JoinSet::new();
    let mut posted = alerting.posted.subscribe();
    loop {
        let state = alerting.cluster.snapshot();
        senders.retain(|_, sender: &mut tokio::task::AbortHandle| !sender.is_finished());
        for name in state
            .alerts
            .channels
            .keys()
            .filter(|name| !senders.contains_key(*name))
            .cloned()
            .collect::<Vec<_>>()
        {
            let sender = tasks.spawn(Sender::new(alerting.clone(), name.clone()).run());
            senders.insert(name, sender);
        }
        while tasks.try_join_next().is_some() {}
        let _ = timeout(LOOK, posted.changed()).await;
    }
}

struct Sender {
    alerting: Alerting,
    name: String,
    said: ConfigCache,
    /// By whom the present message was taken already.
    done: BTreeSet<String>,
    present: String,
    /// Messages that were refused for good: those behind them are tried before them.
    refused: BTreeSet<String>,
    refused_at: Instant,
    /// By which file.
    put: Option<Revision>,
    failing_since: Option<Instant>,
    tries: u32,
}

impl Sender {
    fn new(alerting: Alerting, name: String) -> Self {
        let (done, present) = (BTreeSet::new(), String::new());
        Self {
            alerting,
            name,
            said: ConfigCache::default(),
            done,
            present,
            refused: BTreeSet::new(),
            refused_at: Instant::now(),
            put: None,
            failing_since: None,
            tries: 0,
        }
    }

    /// Sends until the channel is gone.
    async fn run(mut self) {
        let mut posted = self.alerting.posted.subscribe();
        loop {
            posted.mark_unchanged();
            let state = self.alerting.cluster.snapshot();
            let Some(outbox) = state.alerts.channels.get(&self.name) else { return };
            let is_open = |message: &&Arc<Message>| !self.refused.contains(&message.id);
            let Some(message) = outbox.queue.iter().find(is_open) else {
                if !outbox.queue.is_empty() && self.refused_long_ago() {
                    self.refused.clear();
                }
                let _ = timeout(LOOK, posted.changed()).await;
                continue;
            };
            if self.present != message.id {
                (self.present, self.done) = (message.id.clone(), BTreeSet::new());
            }
            match self.send(&state, message, outbox.dropped).await {
                Ok(reference) => self.taken(&message.id, reference).await,
                Err(refused) if refused.is_permanent => {
                    self.refused.insert(message.id.clone());
                    self.refused_at = Instant::now();
                    // One that is refused may be at fault itself; all of them are not.
                    if outbox.queue.iter().all(|message| self.refused.contains(&message.id)) {
                        self.fails(&refused).await;
                    }
                }
                Err(refused) => {
                    let pause = self.fails(&refused).await;
                    self.rest(state.alerts.put, pause).await;
                }
            }
            if self.put != Some(state.alerts.put) {
                // It may be taken as it is sent now.
                self.refused.clear();
                self.put = Some(state.alerts.put);
            }
        }
    }

    fn refused_long_ago(&self) -> bool {
        let is_as_it_was = self.put == Some(self.alerting.cluster.snapshot().alerts.put);
        !is_as_it_was || self.refused_at.elapsed() >= AGAIN_WHEN_FINAL
    }

    async fn send(
        &mut self,
        state: &State,
        message: &Arc<Message>,
        dropped: u64,
    ) -> Result<String, DeliveryError> {
        let file = self.said.of(&self.alerting, state);
        let Some(channel) = file.channels.get(&self.name) else {
            return Err(DeliveryError::permanent("the channel is not in the file any more"));
        };
        let first = message.alerts.first().map_or(0, |alert| alert.id);
        let of = |alert: &Arc<proto::model::Alert>| alert.channels.get(&self.name).cloned();
        let known = state
            .alerts
            .open
            .get(&first)
            .or_else(|| state.alerts.ended.iter().find(|ended| ended.id == first));
        let reference = known.and_then(of).unwrap_or_default();
        let message = Message { dropped, ..message.as_ref().clone() };
        let delivery = Delivery {
            file: &file,
            channel,
            secrets: &self.said.secrets,
            message: &message,
            reference: &reference,
            done: &mut self.done,
        };
        deliver(delivery).await
    }

    /// Has the state know that a message was taken; without that it would come again. What was refused before it will never be.
    async fn taken(&mut self, message: &str, reference: String) {
        (self.failing_since, self.tries) = (None, 0);
        let channel = || self.name.clone();
        let taken = AlertChange::Taken { channel: channel(), message: message.to_owned(), reference };
        let refused = std::mem::take(&mut self.refused).into_iter();
        let refused = refused.map(|message| AlertChange::Refused { channel: channel(), message });
        for change in std::iter::once(taken).chain(refused) {
            while let Err(error) =
                self.alerting.cluster.propose(Kind::ChangeAlerts(Box::new(change.clone()))).await
            {
                tracing::debug!(%error, "it is not known yet what became of a message");
                sleep(LOOK).await;
            }
        }
    }

    /// Notes that the channel fails, and returns how long to wait.
    async fn fails(&mut self, refused: &DeliveryError) -> Duration {
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        self.tries += 1;
        let why = &refused.why;
        tracing::warn!(channel = self.name, why, "a message to people was not taken; it is tried again");
        let state = self.alerting.cluster.snapshot();
        let outbox = state.alerts.channels.get(&self.name);
        let is_known = outbox.is_some_and(|outbox| outbox.failing.is_some());
        if !is_known && (refused.is_permanent || since.elapsed() >= FAILING_AFTER) {
            let failing = AlertChange::Failing { channel: self.name.clone(), why: why.clone() };
            if let Err(error) = self.alerting.cluster.propose(Kind::ChangeAlerts(Box::new(failing))).await {
                tracing::debug!(%error, "it is not known yet that a channel fails");
            }
        }
        let usual = (AGAIN.0 * 2u32.pow(self.tries.min(10) - 1)).min(AGAIN.1);
        refused.retry_after.unwrap_or(usual)
    }

    /// Waits, but not longer than until people have changed something.
    async fn rest(&self, put: Revision, pause: Duration) {
        let until = Instant::now() + pause;
        while Instant::now() < until && self.alerting.cluster.snapshot().alerts.put == put {
            sleep(LOOK.min(until.saturating_duration_since(Instant::now()))).await;
        }
    }
}
