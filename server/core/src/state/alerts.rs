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
pub const MESSAGES_COUNTED: usize = 10;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Alerts {
    /// What people have said: the text of their file.
    pub text: Arc<str>,
    /// When they said so.
    pub put: Revision,
    /// What is secret in it, sealed, in base64.
    pub secrets: Arc<BTreeMap<String, String>>,
    /// The number of the latest alert.
    pub last: u64,
    /// The number of the latest message.
    pub last_message: u64,
    /// What lasts, by number.
    pub open: OrdMap<u64, Arc<Alert>>,
    /// What is over, the oldest first.
    pub ended: Vector<Arc<Alert>>,
    /// Of what nobody is told for a time.
    pub mutes: Arc<Vec<Mute>>,
    /// What each channel is to deliver.
    pub channels: OrdMap<String, Outbox>,
}

/// The messages of a channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Outbox {
    /// Those that it has not taken yet, the oldest first.
    #[serde(default)]
    pub queue: Vec<Arc<Message>>,
    /// How many were dropped since it took one last.
    #[serde(default)]
    pub dropped: u64,
    /// When the latest were made, the oldest first.
    #[serde(default)]
    pub made: Vec<Timestamp>,
    /// When it took one last.
    #[serde(default)]
    pub taken: Option<Timestamp>,
    /// Since when it takes none, and why.
    #[serde(default)]
    pub failing: Option<(Timestamp, String)>,
}

/// What can be changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AlertChange {
    /// Other channels and rules.
    Put {
        /// The text of the file.
        text: String,
        /// What is secret in it, sealed, in base64.
        secrets: BTreeMap<String, String>,
        /// The channels that it names.
        channels: BTreeSet<String>,
        /// Refused unless the present ones were put then.
        expected: Option<u64>,
    },
    /// What the leader has decided: alerts as they are now, and messages.
    Tell {
        /// The alerts; one that has ended is kept among those that are over.
        alerts: Vec<Alert>,
        /// The messages, each with its channels.
        messages: Vec<(BTreeSet<String>, Message)>,
        /// The number of the latest message.
        last_message: u64,
        /// What it was when this was decided: a decision that comes twice is one.
        after: u64,
    },
    /// A channel refuses a message for good, and takes others.
    Refused {
        /// Which.
        channel: String,
        /// The message's id.
        message: String,
    },
    /// A channel has taken a message.
    Taken {
        /// Which.
        channel: String,
        /// The message's id.
        message: String,
        /// What the channel calls it, or empty.
        reference: String,
    },
    /// A channel takes none.
    Failing {
        /// Which.
        channel: String,
        /// Why.
        why: String,
    },
    /// Somebody knows of an alert.
    Acknowledge {
        /// Its number.
        alert: u64,
        /// Who, where it is not who sends this.
        by: Option<String>,
    },
    /// Nobody is told of something for a time; or again from now on.
    Mute {
        /// `job default/web`, `node n2`, or `*`.
        subject: String,
        /// Until when; none: it is told again.
        until: Option<Timestamp>,
        /// Who, where it is not who sends this.
        by: Option<String>,
    },
}

/// A part of it in a snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AlertPart {
    /// All that there is one of.
    Head {
        /// See [`Alerts`].
        text: String,
        /// See [`Alerts`].
        put: u64,
        /// See [`Alerts`].
        secrets: BTreeMap<String, String>,
        /// See [`Alerts`].
        last: u64,
        /// See [`Alerts`].
        last_message: u64,
        /// See [`Alerts`].
        mutes: Vec<Mute>,
    },
    /// One that lasts, or is over.
    Alert(Arc<Alert>),
    /// A channel.
    Channel(String, Outbox),
}

impl Alerts {
    /// Returns all of it, part by part; nothing where nobody ever said who is to be told.
    pub fn parts(&self) -> impl Iterator<Item = AlertPart> + '_ {
        let head = (self.put > Revision(0) || !self.mutes.is_empty()).then(|| AlertPart::Head {
            text: self.text.to_string(),
            put: self.put.0,
            secrets: self.secrets.as_ref().clone(),
            last: self.last,
            last_message: self.last_message,
            mutes: self.mutes.as_ref().clone(),
        });
        let alerts = self.ended.iter().chain(self.open.values()).cloned().map(AlertPart::Alert);
        let channels =
            self.channels.iter().map(|(name, outbox)| AlertPart::Channel(name.clone(), outbox.clone()));
        head.into_iter().chain(alerts).chain(channels)
    }

    /// Takes in a part.
    pub fn add(&mut self, part: AlertPart) {
        match part {
            AlertPart::Head { text, put, secrets, last, last_message, mutes } => {
                self.text = Arc::from(text);
                self.put = Revision(put);
                (self.secrets, self.mutes) = (Arc::new(secrets), Arc::new(mutes));
                (self.last, self.last_message) = (last, last_message);
            }
            AlertPart::Alert(alert) if alert.ended.is_some() => self.ended.push_back(alert),
            AlertPart::Alert(alert) => {
                self.open.insert(alert.id, alert);
            }
            AlertPart::Channel(name, outbox) => {
                self.channels.insert(name, outbox);
            }
        }
    }

    /// Returns until when nobody is told of a subject; none: they are.
    #[must_use]
    pub fn muted_until(&self, subject: &str, now: Timestamp) -> Option<Timestamp> {
        let mutes = self.mutes.iter().filter(|mute| mute.subject == subject || mute.subject == "*");
        mutes.map(|mute| mute.until).filter(|until| *until > now).max()
    }
}
