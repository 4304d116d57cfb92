//! Renders notifications for each kind of receiver. Rendering is deterministic, so a retry sends the same
//! text.

mod alertmanager;
mod plain;
mod slack;
mod telegram;

pub use alertmanager::alertmanager;
pub use plain::{headline, plain, title};
pub use slack::slack;
pub use telegram::{buttons, telegram};

use jobspec::alertfile::Alerting;
use jobspec::notification::{Facts, facts};
use proto::model::{Alert, Message};

/// Returns what templates may say of an alert, with the link of the file.
#[must_use]
pub fn facts_of(file: &Alerting, message: &Message, alert: &Alert) -> Facts {
    let mut facts = facts(message, alert);
    // It was tried out when the file was read.
    let link = file.link.as_ref().and_then(|link| link.render(&facts, str::to_owned).ok());
    facts.insert("link", link.unwrap_or_default());
    facts
}

/// Words a message as the file says for this kind of channel, one text for each of its alerts; none: it says nothing of that, or its template cannot be
/// rendered for these.
fn worded(file: &Alerting, kind: &str, message: &Message, escape: fn(&str) -> String) -> Option<Vec<String>> {
    let wording = file.templates.get(kind)?;
    let each =
        message.alerts.iter().map(|alert| wording.render(&facts_of(file, message, alert), escape).ok());
    let texts: Vec<String> = each.collect::<Option<_>>()?;
    // A template that says nothing of this is none for it.
    texts.iter().any(|text| !text.trim().is_empty()).then_some(texts)
}

#[cfg(test)]
mod tests;
