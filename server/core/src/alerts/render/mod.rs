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
use jobspec::notification::{NotificationContext, context};
use proto::model::{Alert, Message};

/// Returns the template context for an alert, including the `link` from the alert configuration.
#[must_use]
pub fn template_context(file: &Alerting, message: &Message, alert: &Alert) -> NotificationContext {
    let mut values = context(message, alert);
    // The link template was validated when the configuration was parsed.
    let link = file.link.as_ref().and_then(|link| link.render(&values, str::to_owned).ok());
    values.insert("link", link.unwrap_or_default());
    values
}

/// Renders the user's template for this kind of channel, once per alert. Returns `None` if there is no such
/// template, if rendering fails, or if all results are blank.
fn templated(
    file: &Alerting,
    kind: &str,
    message: &Message,
    escape: fn(&str) -> String,
) -> Option<Vec<String>> {
    let template = file.templates.get(kind)?;
    let each = message
        .alerts
        .iter()
        .map(|alert| template.render(&template_context(file, message, alert), escape).ok());
    let texts: Vec<String> = each.collect::<Option<_>>()?;
    // A template that renders only whitespace falls back to the default format.
    texts.iter().any(|text| !text.trim().is_empty()).then_some(texts)
}

#[cfg(test)]
mod tests;
