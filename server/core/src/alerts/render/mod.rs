//! Renders notifications for each kind of receiver. Rendering is deterministic, so a retry sends the same
//! text.

mod alertmanager;
mod plain;
mod slack;
mod telegram;

pub use alertmanager::alertmanager;
pub use plain::{headline, plain, title};
pub use slack::{escape as escape_slack, slack};
pub use telegram::{buttons, mask_markdown, telegram};

use std::collections::BTreeMap;

use proto::links;
use proto::model::{Alert, AlertKind, Message, Reason};

/// The output of the user's templates for one message. The caller renders them, because that takes a child process.
#[derive(Clone, Debug, Default)]
pub struct Templated {
    /// The `link` of each alert, by alert ID.
    pub links: BTreeMap<u64, String>,
    /// The text of each alert. Empty if the channel has no template or if rendering failed.
    pub texts: Vec<String>,
}

impl Templated {
    /// Returns the text of the whole message, or `None` if it is blank and the default format applies.
    fn text(&self) -> Option<String> {
        Some(self.texts.join("\n\n")).filter(|text| !text.trim().is_empty())
    }

    /// Returns the URL of the alert's page and the user's `link`, if they are set.
    fn urls<'a>(&'a self, alert: &'a Alert) -> impl Iterator<Item = &'a String> {
        [&alert.url].into_iter().chain(self.links.get(&alert.id)).filter(|url| !url.is_empty())
    }
}

/// Returns a copy of the message in which each alert links to the web UI, unless `public_url` is empty.
#[must_use]
pub fn with_urls(message: &Message, public_url: &str) -> Message {
    let mut message = message.clone();
    for alert in message.alerts.iter_mut().filter(|_| !public_url.is_empty()) {
        alert.url = format!("{public_url}{}", page(alert));
    }
    message
}

fn page(alert: &Alert) -> String {
    // A purged job or node has no page.
    let exists = alert.reason != Reason::Purged;
    match (&alert.namespace, &alert.job, &alert.node) {
        (Some(namespace), Some(job), _) if exists => links::job(namespace, job),
        (_, _, Some(node)) if exists => links::node(node),
        _ if alert.kind == AlertKind::NoLeader => links::CLUSTER.to_owned(),
        // A test notification is not stored.
        _ if alert.id == 0 => links::ALERTS.to_owned(),
        _ => links::alert(alert.id),
    }
}

#[cfg(test)]
mod tests;
