//! The replicated alerting state: configuration, open alerts, mutes and outboxes.

mod apply;
pub(super) mod disruption;
pub(super) mod exit_series;
pub(super) mod interruption;
pub(super) mod oom;
pub mod uptime;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::{OrdMap, Vector};
use proto::ids::Revision;
use proto::model::{Action, Alert, AlertSubject, Message, Mute};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::codec::rows;

/// Maximum length of a channel's outbox: a day of reminders. Further messages are only counted.
pub const MESSAGES_PER_CHANNEL: usize = 100;
/// After this many messages a channel is rate limited and further alerts are batched. Non-critical alerts are
/// limited after half as many.
pub const RATE_LIMIT_MESSAGES: usize = 10;

/// The alert configuration, the alerts, and the delivery state of their notifications.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alerts {
    /// The text of the alert configuration file.
    pub text: Arc<str>,
    /// The revision at which the configuration was last replaced.
    pub config_revision: Revision,
    /// The secrets of the configuration: base64-encoded ciphertexts, or [`super::access::secrets::reference`]s.
    pub secrets: Arc<BTreeMap<String, String>>,
    pub last_alert_id: u64,
    /// The sequence number of the latest message.
    pub last_message: u64,
    /// Firing alerts, by id.
    #[serde(with = "rows")]
    pub open: OrdMap<u64, Arc<Alert>>,
    /// Resolved alerts, oldest first.
    #[serde(with = "rows")]
    pub resolved: Vector<Arc<Alert>>,
    /// Subjects whose notifications are temporarily muted.
    pub mutes: Arc<Vec<Mute>>,
    /// The outbox of each channel, by channel name.
    #[serde(with = "rows")]
    pub channels: OrdMap<String, Outbox>,
}

/// The notification queue and delivery state of one channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outbox {
    /// Undelivered messages, oldest first.
    pub queue: Vec<Arc<Message>>,
    /// The number of messages dropped since the last successful delivery.
    pub dropped: u64,
    /// The creation times of the most recent messages, oldest first. Used for rate limiting.
    pub recent_times: Vec<Timestamp>,
    /// The same for the messages that report an alert for the first time.
    pub recent_first_times: Vec<Timestamp>,
    pub delivered_at: Option<Timestamp>,
    /// If delivery is failing, the time of the first failure and the error.
    pub failing: Option<(Timestamp, String)>,
}

impl Outbox {
    /// Appends a message. On overflow, drops the oldest message of the subject that has the most, so that a
    /// flapping job loses only its own. The first message stays, because it may be in flight.
    pub(super) fn push(&mut self, message: Arc<Message>, now: Timestamp) {
        let record = |times: &mut Vec<Timestamp>| {
            times.push(now);
            times.drain(..times.len().saturating_sub(RATE_LIMIT_MESSAGES));
        };
        if message.action != Action::Resolved && !is_one_shot(&message) {
            record(&mut self.recent_times);
            if message.more > 0 || message.alerts.iter().any(|alert| alert.notification_count <= 1) {
                record(&mut self.recent_first_times);
            }
        }
        self.queue.push(message);
        if self.queue.len() > MESSAGES_PER_CHANNEL {
            let with_same_subjects = |at: &usize| {
                self.queue.iter().filter(|it| subjects(it).eq(subjects(&self.queue[*at]))).count()
            };
            let oldest = (1..self.queue.len()).rev().max_by_key(with_same_subjects);
            self.queue.remove(oldest.unwrap_or(1));
            self.dropped += 1;
        }
    }

    /// Returns the messages in the order of delivery. Reports of started and stopped tasks have no rate limit, so
    /// they go last while the channel is behind.
    pub fn delivery_order(&self) -> impl Iterator<Item = &Arc<Message>> {
        let is_behind = self.queue.len() > RATE_LIMIT_MESSAGES;
        let (last, first): (Vec<_>, Vec<_>) = self.queue.iter().partition(|it| is_behind && is_one_shot(it));
        first.into_iter().chain(last)
    }
}

fn is_one_shot(message: &Message) -> bool {
    message.alerts.iter().all(|alert| alert.kind.is_one_shot())
}

fn subjects(message: &Message) -> impl Iterator<Item = &AlertSubject> {
    message.alerts.iter().map(|alert| &alert.subject)
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AlertChange {
    /// Replaces the channels and rules.
    Put {
        /// The text of the alert configuration file.
        text: String,
        /// The secrets of the configuration: base64-encoded ciphertexts, or [`super::access::secrets::reference`]s.
        secrets: BTreeMap<String, String>,
        channels: BTreeSet<String>,
        /// If set, the change is rejected unless the current configuration has this revision.
        expected: Option<u64>,
    },
    /// Stores updated alerts and queues their notifications.
    Notify {
        /// The updated alerts. Resolved ones move to the history.
        alerts: Vec<Alert>,
        /// The messages, each with the channels to deliver it to.
        messages: Vec<(BTreeSet<String>, Message)>,
        /// The sequence number of the latest message after this change.
        last_message: u64,
        /// The latest message sequence number that the leader saw. Prevents a duplicate or outdated change
        /// from being applied.
        expected_last_message: u64,
    },
    /// Drops a message that an otherwise working channel rejected permanently.
    Rejected {
        channel: String,
        /// The message's id.
        message: String,
    },
    /// Records that a message was delivered.
    Delivered {
        channel: String,
        /// The message's id.
        message: String,
        /// The id that the receiver assigned to the message, or empty.
        reference: String,
    },
    /// Records that delivery to a channel is failing.
    Failing { channel: String, message: String },
    /// Acknowledges an alert.
    Acknowledge {
        alert: u64,
        /// The user who acknowledged the alert, if different from the command's actor.
        by: Option<String>,
    },
    /// Mutes or unmutes the notifications for a subject.
    Mute {
        subject: AlertSubject,
        /// The end of the mute. `None` unmutes the subject.
        until: Option<Timestamp>,
        /// The user who requested the change, if different from the command's actor.
        by: Option<String>,
    },
}

impl Alerts {
    /// Makes an [`AlertChange::Notify`] that was decided before now have no effect, so that it cannot undo a
    /// change to an open alert. The leader then decides again.
    pub(super) fn outdate_decisions(&mut self) {
        self.last_message += 1;
    }

    /// Returns an open or resolved alert.
    #[must_use]
    pub fn find(&self, id: u64) -> Option<&Arc<Alert>> {
        self.open.get(&id).or_else(|| self.resolved.iter().find(|alert| alert.id == id))
    }

    /// Returns the time until which `subject` is muted, or `None` if it is not muted.
    #[must_use]
    pub fn muted_until(&self, subject: &AlertSubject, now: Timestamp) -> Option<Timestamp> {
        let mutes = self.mutes.iter().filter(|mute| mute.covers(subject));
        mutes.map(|mute| mute.until).filter(|until| *until > now).max()
    }
}
