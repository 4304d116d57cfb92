//! Sends one notification to one receiver and interprets the response. Retries are up to the outbox.

mod command;
mod email;
mod http;
mod telegram;

use std::collections::BTreeSet;
use std::time::Duration;

use jobspec::alertfile::{Alerting, Channel};
use proto::model::Message;

use super::secrets::Secrets;
pub use http::call;
pub use telegram::{Bot, Chat, Update};

/// Why a message was not taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveryError {
    /// In words for people.
    pub why: String,
    /// When the receiver wants to be asked again.
    pub retry_after: Option<Duration>,
    /// Asking again helps only when a person has changed something.
    pub is_permanent: bool,
}

impl DeliveryError {
    /// What may pass.
    pub(crate) fn new(why: impl Into<String>) -> Self {
        Self { why: why.into(), retry_after: None, is_permanent: false }
    }

    /// What does not pass by itself.
    pub(crate) fn permanent(why: impl Into<String>) -> Self {
        Self { is_permanent: true, ..Self::new(why) }
    }
}

/// A message on its way.
pub struct Delivery<'a> {
    /// What people have said about wording.
    pub file: &'a Alerting,
    /// Where to.
    pub channel: &'a Channel,
    /// What the channel needs to know.
    pub secrets: &'a Secrets,
    /// What.
    pub message: &'a Message,
    /// What the channel calls the message that told of the first alert, or empty.
    pub reference: &'a str,
    /// Parts that were taken already (a chat, a recipient): they do not get it again.
    pub done: &'a mut BTreeSet<String>,
}

/// Hands a message over. Returns what the channel calls it, or an empty text.
///
/// # Errors
/// Why it was not taken, or not by all; `done` says by whom it was.
pub async fn deliver(delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    match delivery.channel {
        Channel::Telegram(telegram) => telegram::deliver(telegram, delivery).await,
        Channel::Email(email) => email::deliver(email, delivery).await,
        Channel::Webhook(hook) => http::webhook(hook, delivery).await,
        Channel::Alertmanager(web) => http::alertmanager(web, delivery).await,
        Channel::Slack(web) => http::slack(web, delivery).await,
        Channel::Command(words) => command::deliver(words, delivery).await,
    }
}

/// Returns a secret that a channel needs.
fn secret<'s>(secrets: &'s Secrets, name: &str) -> Result<&'s str, DeliveryError> {
    let found = secrets.get(name).map(String::as_str);
    found.ok_or_else(|| {
        DeliveryError::permanent(format!(
            "the secret `{name}` is not known: say it again with `minijob alert apply`"
        ))
    })
}
