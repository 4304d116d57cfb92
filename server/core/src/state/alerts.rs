//! The replicated alerting state: configuration, open alerts, mutes and outboxes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::{OrdMap, Vector};
use proto::ids::Revision;
use proto::model::{Alert, Message, Mute};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Maximum length of a channel's outbox: a day of reminders. Further messages are only counted.
pub const MESSAGES_PER_CHANNEL: usize = 100;
/// After this many messages a channel is rate limited and further alerts are batched. Non-critical alerts are
/// limited after half as many.
pub const RATE_LIMIT_MESSAGES: usize = 10;

/// The alert configuration, the alerts, and the delivery state of their notifications.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Alerts {
    /// The text of the alert configuration file.
    pub text: Arc<str>,
    /// The revision at which the configuration was last replaced.
    pub config_revision: Revision,
    /// The secrets of the configuration: base64-encoded ciphertexts, or [`super::secrets::reference`]s.
    pub secrets: Arc<BTreeMap<String, String>>,
    /// The id of the latest alert.
    pub last_alert_id: u64,
    /// The sequence number of the latest message.
    pub last_message: u64,
    /// Firing alerts, by id.
    pub open: OrdMap<u64, Arc<Alert>>,
    /// Resolved alerts, oldest first.
    pub resolved: Vector<Arc<Alert>>,
    /// Subjects whose notifications are temporarily muted.
    pub mutes: Arc<Vec<Mute>>,
    /// The outbox of each channel, by channel name.
    pub channels: OrdMap<String, Outbox>,
}

/// The notification queue and delivery state of one channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Outbox {
    /// Undelivered messages, oldest first.
    #[serde(default)]
    pub queue: Vec<Arc<Message>>,
    /// The number of messages dropped since the last successful delivery.
    #[serde(default)]
    pub dropped: u64,
    /// The creation times of the most recent messages, oldest first. Used for rate limiting.
    #[serde(default)]
    pub recent_times: Vec<Timestamp>,
    /// The time of the last successful delivery.
    #[serde(default)]
    pub delivered_at: Option<Timestamp>,
    /// If delivery is failing, the time of the first failure and the error.
    #[serde(default)]
    pub failing: Option<(Timestamp, String)>,
}

/// An update to the alerting state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AlertChange {
    /// Replaces the channels and rules.
    Put {
        /// The text of the alert configuration file.
        text: String,
        /// The secrets of the configuration: base64-encoded ciphertexts, or [`super::secrets::reference`]s.
        secrets: BTreeMap<String, String>,
        /// The names of the configured channels.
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
        /// `job default/web`, `node n2`, or `*`.
        subject: String,
        /// The end of the mute. `None` unmutes the subject.
        until: Option<Timestamp>,
        /// The user who requested the change, if different from the command's actor.
        by: Option<String>,
    },
}

/// One snapshot record of the alerting state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AlertPart {
    /// The configuration, counters and mutes. See [`Alerts`] for the fields.
    Head {
        text: String,
        config_revision: u64,
        secrets: BTreeMap<String, String>,
        last_alert_id: u64,
        last_message: u64,
        mutes: Vec<Mute>,
    },
    /// A firing or resolved alert.
    Alert(Arc<Alert>),
    /// A channel's name and outbox.
    Channel(String, Outbox),
}

impl Alerts {
    /// Makes an [`AlertChange::Notify`] that was decided before now have no effect, so that it cannot undo a
    /// change to an open alert. The leader then decides again.
    pub(super) fn outdate_decisions(&mut self) {
        self.last_message += 1;
    }

    /// Splits the alerting state into snapshot records. Returns no records if alerting was never used.
    pub fn parts(&self) -> impl Iterator<Item = AlertPart> + '_ {
        let head = (self.config_revision > Revision(0) || !self.mutes.is_empty()).then(|| AlertPart::Head {
            text: self.text.to_string(),
            config_revision: self.config_revision.0,
            secrets: self.secrets.as_ref().clone(),
            last_alert_id: self.last_alert_id,
            last_message: self.last_message,
            mutes: self.mutes.as_ref().clone(),
        });
        let alerts = self.resolved.iter().chain(self.open.values()).cloned().map(AlertPart::Alert);
        let channels =
            self.channels.iter().map(|(name, outbox)| AlertPart::Channel(name.clone(), outbox.clone()));
        head.into_iter().chain(alerts).chain(channels)
    }

    /// Loads one snapshot record.
    pub fn add(&mut self, part: AlertPart) {
        match part {
            AlertPart::Head { text, config_revision, secrets, last_alert_id, last_message, mutes } => {
                self.text = Arc::from(text);
                self.config_revision = Revision(config_revision);
                (self.secrets, self.mutes) = (Arc::new(secrets), Arc::new(mutes));
                (self.last_alert_id, self.last_message) = (last_alert_id, last_message);
            }
            AlertPart::Alert(alert) if alert.ended.is_some() => self.resolved.push_back(alert),
            AlertPart::Alert(alert) => {
                self.open.insert(alert.id, alert);
            }
            AlertPart::Channel(name, outbox) => {
                self.channels.insert(name, outbox);
            }
        }
    }

    /// Returns the time until which `subject` is muted, or `None` if it is not muted.
    #[must_use]
    pub fn muted_until(&self, subject: &str, now: Timestamp) -> Option<Timestamp> {
        let mutes = self.mutes.iter().filter(|mute| mute.covers(subject));
        mutes.map(|mute| mute.until).filter(|until| *until > now).max()
    }
}
