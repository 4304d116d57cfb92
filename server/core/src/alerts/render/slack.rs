//! Renders messages for Slack and compatible services such as Mattermost.

use proto::model::{Action, Message};
use serde_json::{Value, json};

use super::Templated;
use super::plain::{footer, headline, icon, omission_notes};

/// Renders a message as the body of a Slack webhook request.
#[must_use]
pub fn slack(templated: &Templated, message: &Message) -> Value {
    let text = templated.text().unwrap_or_else(|| default_text(templated, message));
    json!({ "text": text })
}

fn default_text(templated: &Templated, message: &Message) -> String {
    let mut blocks = Vec::new();
    for alert in &message.alerts {
        let mut block = format!("{} *{}*", icon(message, alert), escape_bold(&headline(message, alert)));
        if message.action != Action::Resolved {
            alert.details.iter().for_each(|line| block += &format!("\n{}", escape(line)));
            if !alert.tail.is_empty() {
                // Slack cannot escape backticks inside a code block, so replace them.
                block += &format!("\n```\n{}\n```", escape(&alert.tail).replace("```", "'''"));
            }
        }
        for url in templated.urls(alert) {
            block += &format!("\n{}", escape(url));
        }
        blocks.push(format!("{block}\n{}", escape(&footer(alert))));
    }
    blocks.extend(omission_notes(message).iter().map(|line| escape(line)));
    blocks.join("\n\n")
}

#[must_use]
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Escapes text for use between asterisks. A literal `*` would end the bold span, so it is replaced with a
/// similar character.
fn escape_bold(text: &str) -> String {
    escape(text).replace('*', "∗")
}
