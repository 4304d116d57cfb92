//! Hands messages over to who takes them to people. What is said is decided in [`server_core::alerts::render`]; here it is sent, once, and the answer understood.

/// Programs on this server.
mod command;
/// Mail.
mod email;
/// Bots of Telegram.
mod telegram;
/// What is secret.
mod vault;
/// Everything that takes HTTP.
mod web;

use std::collections::BTreeSet;
use std::time::Duration;

use jobspec::alertfile::{Alerting, Channel};
use proto::model::Message;

pub use telegram::{Bot, Chat, Update};
pub use vault::{Secrets, Vault};
pub use web::call;

/// Why a message was not taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// In words for people.
    pub why: String,
    /// When the receiver wants to be asked again.
    pub again_after: Option<Duration>,
    /// Asking again helps only when a person has changed something.
    pub is_final: bool,
}

impl Refused {
    /// What may pass.
    pub(crate) fn new(why: impl Into<String>) -> Self {
        Self { why: why.into(), again_after: None, is_final: false }
    }

    /// What does not pass by itself.
    pub(crate) fn for_good(why: impl Into<String>) -> Self {
        Self { is_final: true, ..Self::new(why) }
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
pub async fn deliver(delivery: Delivery<'_>) -> Result<String, Refused> {
    match delivery.channel {
        Channel::Telegram(telegram) => telegram::deliver(telegram, delivery).await,
        Channel::Email(email) => email::deliver(email, delivery).await,
        Channel::Webhook(hook) => web::webhook(hook, delivery).await,
        Channel::Alertmanager(web) => web::alertmanager(web, delivery).await,
        Channel::Slack(web) => web::slack(web, delivery).await,
        Channel::Command(words) => command::deliver(words, delivery).await,
    }
}

/// Returns a secret that a channel needs.
fn secret<'s>(secrets: &'s Secrets, name: &str) -> Result<&'s str, Refused> {
    let found = secrets.get(name).map(String::as_str);
    found.ok_or_else(|| {
        Refused::for_good(format!(
            "the secret `{name}` is not known: say it again with `minijob alert apply`"
        ))
    })
}
