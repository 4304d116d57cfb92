//! Renders messages for Telegram in its subset of HTML. User templates use Telegram's legacy Markdown.

use jobspec::alertfile::Alerting;
use proto::model::{Action, Message};
use serde_json::{Value, json};

use super::plain::{foot, headline, link, rest, sign};
use super::worded;

/// What a message may have, in units of UTF-16 and without its markup; the rest is room for what counts otherwise.
const UNITS: usize = 4000;

/// Says a message. What is too long loses its output, then its details, then the last of its alerts.
#[must_use]
pub fn telegram(file: &Alerting, message: &Message) -> String {
    let fits = |text: &String| text.encode_utf16().count() <= UNITS;
    let worded = worded(file, "telegram", message, kept).map(|texts| html(&texts.join("\n\n")));
    let worded = worded.filter(|text| fits(text) && !text.trim().is_empty());
    let full = || [(true, true), (false, true), (false, false)].into_iter();
    let own = || full().map(|(tails, details)| usual(file, message, tails, details, usize::MAX)).find(fits);
    let least =
        || (0..=message.alerts.len()).rev().map(|named| usual(file, message, false, false, named)).find(fits);
    worded.or_else(own).or_else(least).unwrap_or_default()
}

fn usual(file: &Alerting, message: &Message, tails: bool, details: bool, named: usize) -> String {
    let mut blocks = Vec::new();
    for alert in message.alerts.iter().take(named) {
        let line = escaped(&headline(message, alert));
        let mut block = format!("{} <b>{line}</b>", sign(message, alert));
        let lasts = message.action != Action::Over;
        if lasts && details {
            alert.details.iter().for_each(|line| block += &format!("\n{}", escaped(line)));
        }
        if lasts && tails && !alert.tail.is_empty() {
            block += &format!("\n<pre>{}</pre>", escaped(&alert.tail));
        }
        if let Some(link) = link(file, message, alert) {
            block += &format!("\n{}", escaped(&link));
        }
        blocks.push(format!("{block}\n{}", escaped(&foot(alert))));
    }
    let unnamed = message.alerts.len().saturating_sub(named);
    let all = Message { more: message.more + unnamed, ..message.clone() };
    blocks.extend(rest(&all).iter().map(|line| escaped(line)));
    blocks.join("\n\n")
}

/// Returns buttons for who may press them: one alert is known or muted by them, of several only the first.
#[must_use]
pub fn buttons(message: &Message) -> Option<Value> {
    let alert = message.alerts.first().filter(|alert| alert.id > 0)?;
    let lasts = matches!(message.action, Action::Began | Action::Worse | Action::Lasts | Action::Escalated);
    let button = |text: &str, data: String| json!({"text": text, "callback_data": data});
    lasts.then(|| {
        let row = [
            button(&format!("Acknowledge #{}", alert.id), format!("ack {}", alert.id)),
            button("Mute for 2h", format!("mute {}", alert.id)),
        ];
        json!({"inline_keyboard": [row]})
    })
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Characters that mean something in Telegram's old Markdown.
const MARKS: &str = "_*`[]()\\";
/// Where they are while the markup is read: characters that nobody has.
const ASIDE: u32 = 0xE000;

/// Puts aside what in a value would be markup.
fn kept(text: &str) -> String {
    let aside = |c: char| char::from_u32(ASIDE + u32::from(c)).unwrap_or(c);
    text.chars().map(|c| if MARKS.contains(c) { aside(c) } else { c }).collect()
}

fn back(text: &str) -> String {
    let mark =
        |c: char| u32::from(c).checked_sub(ASIDE).and_then(char::from_u32).filter(|c| MARKS.contains(*c));
    text.chars().map(|c| mark(c).unwrap_or(c)).collect()
}

/// Makes HTML of `*bold*`, `_italic_`, `` `code` ``, ```` ```blocks``` ```` and `[text](address)`. What has no end is no markup, and stays as it is.
fn html(text: &str) -> String {
    let mut out = String::new();
    let mut left = text;
    while let Some(at) = left.find(['*', '_', '`', '[', '\\']) {
        let (before, marked) = left.split_at(at);
        out += &escaped(before);
        match element(marked) {
            Some((element, rest)) => {
                out += &element;
                left = rest;
            }
            None => {
                out += &marked[..1];
                left = &marked[1..];
            }
        }
    }
    out += &escaped(left);
    back(&out)
}

fn element(text: &str) -> Option<(String, &str)> {
    if let Some(rest) = text.strip_prefix('\\') {
        let next = rest.chars().next().filter(|c| MARKS.contains(*c))?;
        return Some((next.to_string(), &rest[1..]));
    }
    if let Some(rest) = text.strip_prefix('[') {
        let (words, rest) = rest.split_once("](")?;
        let (address, rest) = rest.split_once(')')?;
        let address = escaped(address).replace('"', "&quot;");
        return Some((format!("<a href=\"{address}\">{}</a>", escaped(words)), rest));
    }
    [("```", "pre"), ("`", "code"), ("*", "b"), ("_", "i")].into_iter().find_map(|(mark, tag)| {
        let (inner, rest) = text.strip_prefix(mark)?.split_once(mark)?;
        (!inner.is_empty()).then(|| (format!("<{tag}>{}</{tag}>", escaped(inner)), rest))
    })
}
