//! Views of alerts and notification channels.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ChannelKind, List};
use crate::ids::Revision;
use crate::model::{Alert, AlertCause, Mute};
use crate::time::Timestamp;

/// Telegram chats in which a bot recently received messages.
pub type ChatList = List<ChatView>;

/// Active and resolved alerts, and the alert configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertList {
    /// Active alerts, most serious first, followed by resolved alerts, newest first.
    pub items: Vec<Alert>,
    /// Notification channels, sorted by name.
    pub channels: Vec<ChannelView>,
    /// Active mutes.
    pub mutes: Vec<Mute>,
    /// The content of the alert configuration file.
    pub file: String,
    /// Increases with every change of the configuration. Zero if it was never set.
    pub version: u64,
    /// The state revision that this document reflects.
    pub revision: Revision,
    /// Warnings about the configuration, such as a missing channel.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl AlertList {
    /// Returns the mute that suppresses the notifications of an alert.
    #[must_use]
    pub fn mute_of(&self, alert: &Alert) -> Option<&Mute> {
        self.mutes.iter().find(|mute| mute.covers(&alert.subject))
    }

    /// Says which channels have received an open alert, such as `via ops, 2 times`, or why none has.
    #[must_use]
    pub fn notification_status(&self, alert: &Alert) -> String {
        let is_muted = self.mute_of(alert).is_some();
        let is_delayed = |cause: &AlertCause| {
            !cause.acknowledged && !cause.channels.is_empty() && cause.notified.is_empty()
        };
        match (alert.notification_count, is_muted) {
            (0, true) => "muted".to_owned(),
            (0, false) => "not yet".to_owned(),
            _ if alert.causes.values().any(is_delayed) => {
                if is_muted { "muted" } else { "a new cause is delayed" }.to_owned()
            }
            (count, _) => {
                let names = |is_delivered: bool| {
                    let some = alert.channels.iter().filter(|(_, name)| name.is_empty() != is_delivered);
                    some.map(|(channel, _)| channel.clone()).collect::<Vec<_>>().join(", ")
                };
                let (delivered, waiting) = (names(true), names(false));
                let again = if count > 1 { format!(", {count} times") } else { String::new() };
                match (delivered.is_empty(), waiting.is_empty()) {
                    (true, _) => format!("not yet: delivery to {waiting} is pending"),
                    (false, true) => format!("via {delivered}{again}"),
                    (false, false) => format!("via {delivered}{again}; pending for {waiting}"),
                }
            }
        }
    }
}

/// A notification channel and its delivery status.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChannelView {
    pub name: String,
    pub kind: ChannelKind,
    /// Number of queued notifications.
    pub waiting: u32,
    /// Number of notifications dropped since the last successful delivery.
    pub dropped: u64,
    /// The time of the last successful delivery.
    pub delivered_at: Option<Timestamp>,
    /// When deliveries started failing.
    pub failing_since: Option<Timestamp>,
    /// The delivery error. May be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// A Telegram chat.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChatView {
    /// The chat ID.
    pub id: i64,
    /// The chat's title, or the user's name for a private chat.
    pub name: String,
}
