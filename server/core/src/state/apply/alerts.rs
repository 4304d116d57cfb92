//! Updates the alert configuration and the delivery state of notifications.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::error::Kind as ErrorKind;
use proto::ids::{JobKey, JobVersion};
use proto::model::{Acknowledged, Action, Alert, EventKind, Message, Mute, Severity, Subject};
use proto::time::Timestamp;

use crate::state::events::Fact;
use crate::state::{
    AlertChange, Changes, MESSAGES_COUNTED, MESSAGES_PER_CHANNEL, Outbox, Outcome, Refusal, State,
};

/// Number of resolved alerts that are retained.
const ALERTS_ENDED: usize = 200;
/// Maximum number of muted subjects.
const MUTES: usize = 1_000;

/// What a channel calls a message that has no name for it.
const TAKEN: &str = "taken";

impl State {
    pub(super) fn change_alerts(
        &mut self,
        change: AlertChange,
        actor: &str,
        changes: &mut Changes,
    ) -> Outcome {
        match change {
            AlertChange::Put { text, secrets, channels, expected } => {
                if expected.is_some_and(|expected| expected != self.alerts.put.0) {
                    let message = "somebody else has changed the channels and rules meanwhile";
                    let refusal = Refusal::new(ErrorKind::Conflict, message);
                    return Outcome::Refused(
                        refusal.hint("look at them with `minijob alert list`, and try again"),
                    );
                }
                let changed = *self.alerts.text != *text || *self.alerts.secrets != secrets;
                if changed {
                    self.put_channels(&channels);
                    self.alerts.text = Arc::from(text);
                    self.alerts.secrets = Arc::new(secrets);
                    self.alerts.put = self.at();
                    let said = format!("{actor} changed who is told of what goes wrong");
                    self.record(changes, Fact::info(EventKind::AlertsChanged, Subject::default(), said));
                }
                self.answered(changed)
            }
            AlertChange::Tell { messages, after, .. }
                if !messages.is_empty() && after != self.alerts.last_message =>
            {
                Outcome::Done
            }
            AlertChange::Tell { alerts, messages, last_message, .. } => {
                alerts.into_iter().for_each(|alert| self.keep_alert(alert));
                for (channels, message) in messages {
                    let message = Arc::new(message);
                    channels.iter().for_each(|channel| self.post(channel, &message));
                }
                self.alerts.last_message = self.alerts.last_message.max(last_message);
                Outcome::Done
            }
            AlertChange::Refused { channel, message } => {
                if let Some(outbox) = self.alerts.channels.get_mut(&channel) {
                    let all = outbox.queue.len();
                    outbox.queue.retain(|waiting| waiting.id != message);
                    outbox.dropped += (all - outbox.queue.len()) as u64;
                }
                Outcome::Done
            }
            AlertChange::Taken { channel, message, reference } => {
                self.taken(&channel, &message, &reference, changes);
                Outcome::Done
            }
            AlertChange::Failing { channel, why } => {
                let now = self.now;
                if let Some(outbox) = self.alerts.channels.get_mut(&channel)
                    && outbox.failing.is_none()
                {
                    let said = format!("channel {channel} takes no messages: {why}");
                    outbox.failing = Some((now, why));
                    let fact = Fact::info(EventKind::ChannelDown, Subject::default(), said);
                    self.record(changes, fact.severity(Severity::Critical));
                }
                Outcome::Done
            }
            AlertChange::Acknowledge { alert, by } => self.acknowledge(alert, by.as_deref().unwrap_or(actor)),
            AlertChange::Mute { subject, until, by } => {
                self.mute(subject, until, by.unwrap_or_else(|| actor.to_owned()))
            }
        }
    }

    fn answered(&self, changed: bool) -> Outcome {
        Outcome::Written { changed, version: JobVersion(0), revision: self.at() }
    }

    /// What a channel that stays has not taken yet stays.
    fn put_channels(&mut self, channels: &BTreeSet<String>) {
        let kept =
            |name: &String| (name.clone(), self.alerts.channels.get(name).cloned().unwrap_or_default());
        let mut kept: imbl::OrdMap<String, Outbox> = channels.iter().map(kept).collect();
        for name in channels {
            // It may work now.
            if let Some(outbox) = kept.get_mut(name) {
                outbox.failing = None;
            }
        }
        self.alerts.channels = kept;
        self.forget_channels(channels);
    }

    /// What was told by channels that are gone was told to nobody: it is told anew by those that there are. Without any nothing is an alert.
    fn forget_channels(&mut self, channels: &BTreeSet<String>) {
        if channels.is_empty() {
            self.alerts.open.clear();
        }
        let numbers: Vec<u64> = self.alerts.open.keys().copied().collect();
        for number in numbers {
            let Some(alert) = self.alerts.open.get_mut(&number) else { continue };
            if alert.channels.keys().all(|name| channels.contains(name)) {
                continue;
            }
            let alert = Arc::make_mut(alert);
            alert.channels.retain(|name, _| channels.contains(name));
            if alert.channels.is_empty() {
                (alert.told, alert.first_told, alert.last_told) = (0, None, None);
            }
        }
    }

    /// Keeps an alert as the leader has it, but for what others have said of it meanwhile.
    fn keep_alert(&mut self, mut alert: Alert) {
        let alerts = &mut self.alerts;
        match alerts.open.get(&alert.id) {
            Some(known) => {
                alert.acknowledged = known.acknowledged.clone().or(alert.acknowledged);
                for (channel, reference) in &known.channels {
                    alert.channels.entry(channel.clone()).or_default().clone_from(reference);
                }
            }
            // It was decided before that it is over, or this was decided twice.
            None if alert.id <= alerts.last => return,
            None => alerts.last = alert.id,
        }
        if alert.kind.is_moment() {
            // It is in the events.
            return;
        }
        if alert.ended.is_none() {
            alerts.open.insert(alert.id, Arc::new(alert));
            return;
        }
        alerts.open.remove(&alert.id);
        alerts.ended.push_back(Arc::new(alert));
        while alerts.ended.len() > ALERTS_ENDED {
            alerts.ended.pop_front();
        }
    }

    /// Puts a message behind those that a channel has not taken yet. What is too much drops the oldest but for the one that may be on its way.
    fn post(&mut self, channel: &str, message: &Arc<Message>) {
        let now = self.now;
        let Some(outbox) = self.alerts.channels.get_mut(channel) else { return };
        let is_moment = message.alerts.iter().all(|alert| alert.kind.is_moment());
        if message.action != Action::Over && !is_moment {
            outbox.made.push(now);
            outbox.made.drain(..outbox.made.len().saturating_sub(MESSAGES_COUNTED));
        }
        outbox.queue.push(message.clone());
        while outbox.queue.len() > MESSAGES_PER_CHANNEL {
            outbox.queue.remove(1);
            outbox.dropped += 1;
        }
    }

    fn taken(&mut self, channel: &str, id: &str, reference: &str, changes: &mut Changes) {
        let now = self.now;
        let Some(outbox) = self.alerts.channels.get_mut(channel) else { return };
        let at = outbox.queue.iter().position(|message| message.id == id);
        if at.is_none() && !id.is_empty() {
            return;
        }
        // Without an id somebody has tried it out.
        let message = at.map(|at| outbox.queue.remove(at));
        outbox.taken = Some(now);
        if message.is_some() {
            outbox.dropped = 0;
        }
        let was_failing = outbox.failing.take();
        for told in message.iter().flat_map(|message| &message.alerts) {
            let Some(alert) = self.alerts.open.get_mut(&told.id) else { continue };
            let known = Arc::make_mut(alert).channels.entry(channel.to_owned()).or_default();
            if known.is_empty() {
                (if reference.is_empty() { TAKEN } else { reference }).clone_into(known);
            }
        }
        if was_failing.is_some() {
            let said = format!("channel {channel} takes messages again");
            self.record(changes, Fact::info(EventKind::ChannelUp, Subject::default(), said));
        }
    }

    fn acknowledge(&mut self, alert: u64, by: &str) -> Outcome {
        let now = self.now;
        let Some(known) = self.alerts.open.get_mut(&alert) else {
            let message = match self.alerts.ended.iter().any(|ended| ended.id == alert) {
                true => format!("alert {alert} is over"),
                false => format!("there is no alert {alert}"),
            };
            return Outcome::Refused(
                Refusal::new(ErrorKind::NotFound, message).hint("`minijob alert list` shows what lasts"),
            );
        };
        let changed = known.acknowledged.is_none();
        if changed {
            Arc::make_mut(known).acknowledged = Some(Acknowledged { by: by.to_owned(), at: now });
        }
        self.answered(changed)
    }

    /// Forgets what was said of a job that is gone: one of its name is another one.
    pub(super) fn unmute_job(&mut self, key: &JobKey) {
        let subject = format!("job {}/{}", key.namespace, key.name);
        if self.alerts.mutes.iter().any(|mute| mute.subject == subject) {
            let others = self.alerts.mutes.iter().filter(|mute| mute.subject != subject);
            self.alerts.mutes = Arc::new(others.cloned().collect());
        }
    }

    fn mute(&mut self, subject: String, until: Option<Timestamp>, by: String) -> Outcome {
        let now = self.now;
        let before = self.alerts.mutes.clone();
        let others = before.iter().filter(|mute| mute.subject != subject && mute.until > now);
        let mut mutes: Vec<Mute> = others.cloned().collect();
        if mutes.len() >= MUTES {
            let message = format!("there are {MUTES} mutes already");
            return Outcome::Refused(Refusal::new(ErrorKind::TooLarge, message));
        }
        mutes.extend(until.map(|until| Mute { subject, until, by }));
        let changed = *before != mutes;
        self.alerts.mutes = Arc::new(mutes);
        self.answered(changed)
    }
}
