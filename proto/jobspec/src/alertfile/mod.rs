//! The alert file that `minijob alert apply` reads: channels, routing rules and quiet hours.
//!
//! Servers store the text unchanged and parse it when needed. Secrets are not in the text. They come from files or environment
//! variables on the machine that applies it ([`Alerting::secrets`]).

mod channels;
mod edit;
mod quiet;
mod rules;
mod secret;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use channels::{Address, Channel, Email, Encryption, HttpEndpoint, Telegram, Webhook};
pub use edit::{to_yaml, with_channel, with_heartbeat, without_channel};
pub use quiet::QuietHours;
pub use rules::{Routing, Rule};
pub use secret::{Secret, SecretSource};

use crate::notification::NotificationTemplate;
use crate::validate::ALERT_CHANNELS;
use crate::yaml::{self, Diagnostics, Entries, Node, Reader, did_you_mean, list_items, pairs, quote};

/// Maximum size of a channel secret. Large enough for a few CA certificates.
pub const ALERT_SECRET_BYTES: usize = 32 << 10;

/// Default reminder intervals. The last interval repeats indefinitely.
const DEFAULT_REMINDERS: [Duration; 3] =
    [Duration::from_hours(1), Duration::from_hours(6), Duration::from_hours(24)];
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const DEFAULT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alerting {
    /// Notification channels by name.
    pub channels: BTreeMap<String, Channel>,
    /// Routing rules. Without rules, every alert except start and stop notifications goes to all channels.
    pub rules: Vec<Rule>,
    /// The daily period during which low-severity notifications are held back.
    pub quiet_hours: Option<QuietHours>,
    /// Escalation for alerts that stay unacknowledged.
    pub escalate: Option<Escalate>,
    /// A URL that the leader calls periodically while alerting works.
    pub heartbeat: Option<Heartbeat>,
    /// Message templates by channel kind. Other kinds use the built-in format.
    pub templates: BTreeMap<String, NotificationTemplate>,
    /// Template for a link to more information about an alert.
    pub link: Option<NotificationTemplate>,
}

/// Additional channels to notify when an alert stays unacknowledged for the duration `after`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Escalate {
    pub after: Duration,
    pub to: BTreeSet<String>,
}

/// A dead man's switch: a URL that is called periodically, so that an external monitor notices when alerting
/// stops working.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub url: Address,
    pub every: Duration,
}

impl Alerting {
    #[must_use]
    pub fn secrets(&self) -> Vec<&Secret> {
        let mut all: Vec<&Secret> = self.channels.values().flat_map(Channel::secrets).collect();
        all.extend(self.heartbeat.iter().filter_map(|heartbeat| heartbeat.url.secret()));
        all
    }
}

/// Parses an alert file. `file` is the name shown in errors. An empty file is valid and has no channels. Blocks
/// if the file has templates.
///
/// # Errors
/// Returns all syntax and validation errors in the file.
pub fn read(file: &str, text: &str) -> Result<Alerting, Diagnostics> {
    read_with_env(file, text, None)
}

/// Like [`read`], for a supervisor. `env` returns the value for `env "NAME"` in a Go template.
pub fn read_with_env(
    file: &str,
    text: &str,
    env: Option<fn(&str) -> String>,
) -> Result<Alerting, Diagnostics> {
    yaml::read(file, text, |reader, root| {
        reader.env = env;
        root.map(|root| alerting(reader, root)).unwrap_or_default()
    })
}

/// Parses the alert file of the cluster state. Unlike [`read`], it does not check the templates, so it does not block.
pub fn read_stored(text: &str) -> Result<Alerting, Diagnostics> {
    yaml::read("alerts.yml", text, |reader, root| {
        reader.is_stored = true;
        root.map(|root| alerting(reader, root)).unwrap_or_default()
    })
}

fn alerting(reader: &mut Reader<'_>, root: &Node) -> Alerting {
    const KEYS: &[&str] = &["channels", "rules", "quiet_hours", "escalate", "heartbeat", "templates", "link"];
    let table = Entries::read(reader, root, "the file", KEYS);
    let channels = table.get("channels").map(|node| channels(reader, node)).unwrap_or_default();
    let names: BTreeSet<&str> = channels.keys().map(String::as_str).collect();
    Alerting {
        rules: table.get("rules").map(|node| rules::rules(reader, node, &names)).unwrap_or_default(),
        quiet_hours: table.get("quiet_hours").and_then(|node| quiet::quiet_hours(reader, node)),
        escalate: table.get("escalate").and_then(|node| escalate(reader, node, &names)),
        heartbeat: table.get("heartbeat").and_then(|node| heartbeat(reader, node)),
        templates: table.get("templates").map(|node| templates(reader, node)).unwrap_or_default(),
        link: table.decode(reader, "link", template),
        channels,
    }
}

fn channels(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Channel> {
    let mut channels = BTreeMap::new();
    let entries = pairs(reader, node, "channels", "write `channels: {oncall: {telegram: {..}}}`");
    if !reader.check_count(node.at, "channels", entries.len(), ALERT_CHANNELS, "") {
        return channels;
    }
    for (key, value) in entries {
        let Some(name) = reader.name(key, "channel") else { continue };
        // Insert a placeholder for an invalid channel, so that rules that name it cause no follow-up errors.
        let channel = channels::channel(reader, &name, value);
        channels.insert(name, channel.unwrap_or_else(|| Channel::Command(Vec::new())));
    }
    channels
}

/// Decodes a list of channel names and reports those that are not `known`.
fn channel_names(
    reader: &mut Reader<'_>,
    node: &Node,
    key: &str,
    known: &BTreeSet<&str>,
) -> BTreeSet<String> {
    let mut named = BTreeSet::new();
    for item in list_items(reader, node, key).unwrap_or_default() {
        let Some(name) = reader.text(item, key) else { continue };
        if !known.contains(name) && !reader.is_full() {
            let near = yaml::nearest(name, known.iter().copied()).map(did_you_mean);
            let all = || format!("defined channels: {}", Vec::from_iter(known.clone()).join(", "));
            reader.error(item.at, format!("unknown channel {}", quote(name)), near.unwrap_or_else(all));
        }
        named.insert(name.to_owned());
    }
    named
}

fn escalate(reader: &mut Reader<'_>, node: &Node, names: &BTreeSet<&str>) -> Option<Escalate> {
    let table = Entries::read(reader, node, "escalate", &["after", "to"]);
    let after = table.require(reader, "after", "for example `after: 15m`")?;
    let after = reader.duration(after, "after", Duration::from_secs(1));
    let to = table.require(reader, "to", "list the channels to notify: `to: [mail]`")?;
    let to = channel_names(reader, to, "to", names);
    Some(Escalate { after: after?, to })
}

fn heartbeat(reader: &mut Reader<'_>, node: &Node) -> Option<Heartbeat> {
    let table =
        Entries::read(reader, node, "heartbeat", &["url", "url_file", "url_env", "url_secret", "every"]);
    let every = table.duration(reader, "every", MIN_HEARTBEAT_INTERVAL);
    let url = channels::address(reader, &table, "heartbeat")?;
    Some(Heartbeat { url, every: every.unwrap_or(DEFAULT_HEARTBEAT_INTERVAL) })
}

fn templates(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, NotificationTemplate> {
    const KINDS: &[&str] = &["telegram", "email", "webhook", "slack"];
    let table = Entries::read(reader, node, "templates", KINDS);
    let read = |kind: &&str| Some(((*kind).to_owned(), table.decode(reader, kind, template)?));
    KINDS.iter().filter_map(read).collect()
}

fn template(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<NotificationTemplate> {
    let source = reader.text(node, key)?;
    let hint = "use Jinja syntax, such as `{{ summary }}`, or Go syntax, such as `{{.label}}`";
    let template = checked_template(reader, source);
    template.map_err(|error| reader.error(node.at, format!("invalid template: {error}"), hint)).ok()
}

fn checked_template(reader: &Reader<'_>, source: &str) -> Result<NotificationTemplate, String> {
    let template =
        reader.env.into_iter().fold(NotificationTemplate(source.to_owned()), NotificationTemplate::with_env);
    if !reader.is_stored {
        template.check()?;
    }
    Ok(template)
}

#[cfg(test)]
mod tests;
