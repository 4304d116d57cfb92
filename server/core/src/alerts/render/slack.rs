//! Renders messages for Slack and compatible services such as Mattermost.

use jobspec::alertfile::Alerting;
use proto::model::{Action, Message};
use serde_json::{Value, json};

use super::plain::{foot, headline, link, rest, sign};
use super::worded;

/// Says a message as the body of a request.
#[must_use]
pub fn slack(file: &Alerting, message: &Message) -> Value {
    let text = match worded(file, "slack", message, escaped) {
        Some(texts) => texts.join("\n\n"),
        None => usual(file, message),
    };
    json!({ "text": text })
}

fn usual(file: &Alerting, message: &Message) -> String {
    let mut blocks = Vec::new();
    for alert in &message.alerts {
        let mut block = format!("{} *{}*", sign(message, alert), unstarred(&headline(message, alert)));
        if message.action != Action::Over {
            alert.details.iter().for_each(|line| block += &format!("\n{}", escaped(line)));
            if !alert.tail.is_empty() {
                // Nothing can be put before what would end the block.
                block += &format!("\n```\n{}\n```", escaped(&alert.tail).replace("```", "'''"));
            }
        }
        if let Some(link) = link(file, message, alert) {
            block += &format!("\n{}", escaped(&link));
        }
        blocks.push(format!("{block}\n{}", escaped(&foot(alert))));
    }
    blocks.extend(rest(message).iter().map(|line| escaped(line)));
    blocks.join("\n\n")
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// A star in what stands between stars would end it.
fn unstarred(text: &str) -> String {
    escaped(text).replace('*', "∗")
}
