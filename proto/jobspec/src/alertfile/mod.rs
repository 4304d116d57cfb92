//! The alert file that `minijob alert apply` reads: channels, routing rules and quiet hours.
//!
//! Servers store the text unchanged and parse it when needed. Secrets are not in the text. They come from files or environment
//! variables on the machine that applies it ([`Alerting::secrets`]).

mod channels;
mod edit;
mod entries;
mod quiet;
mod rules;
mod secret;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use channels::{Address, Channel, Email, Encryption, Telegram, Web, Webhook};
pub use edit::{with_channel, without_channel, written};
pub use quiet::QuietHours;
pub use rules::{Rule, Selected};
pub use secret::{Secret, SecretFrom};

use self::entries::Entries;
use crate::notification::NotificationTemplate;
use crate::validate::ALERT_CHANNELS;
use crate::yaml::{self, Diagnostics, Node, Reader, Value, did_you_mean, nearest, pairs, quote};

/// Maximum size of a channel secret. Large enough for a few CA certificates.
pub const ALERT_SECRET_BYTES: usize = 32 << 10;

/// When those are told again who were told already, unless a rule says otherwise; the last one goes on for ever.
const REMIND: [Duration; 3] =
    [Duration::from_secs(3600), Duration::from_secs(6 * 3600), Duration::from_secs(24 * 3600)];
/// More often nobody's page wants to be called.
const HEARTBEAT_LEAST: Duration = Duration::from_secs(5);
/// How often it is called unless the file says so.
const HEARTBEAT_USUAL: Duration = Duration::from_secs(60);

/// What the file says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alerting {
    /// The ways to people, by name.
    pub channels: BTreeMap<String, Channel>,
    /// Who is told what; none: everything that lasts, by all channels.
    pub rules: Vec<Rule>,
    /// When nobody is woken.
    pub quiet_hours: Option<QuietHours>,
    /// Whom else to tell, after a time in which nobody has said that they know.
    pub escalate: Option<Escalate>,
    /// An address that is called while the servers can tell of what goes wrong.
    pub heartbeat: Option<Heartbeat>,
    /// How messages are worded, by kind of channel; what is not there has a wording of its own.
    pub templates: BTreeMap<String, NotificationTemplate>,
    /// Where people find more about an alert, as a template.
    pub link: Option<NotificationTemplate>,
}

/// Whom else to tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Escalate {
    /// After how long.
    pub after: Duration,
    /// By which channels.
    pub to: BTreeSet<String>,
}

/// An address that is called again and again: who does not hear of it knows that nobody would tell of anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Where.
    pub url: Address,
    /// How often.
    pub every: Duration,
}

impl Alerting {
    /// Returns all that is secret, each once.
    #[must_use]
    pub fn secrets(&self) -> Vec<&Secret> {
        let mut all: Vec<&Secret> = self.channels.values().flat_map(Channel::secrets).collect();
        all.extend(self.heartbeat.iter().filter_map(|heartbeat| heartbeat.url.secret()));
        all
    }
}

/// Reads the file. `file` is the name shown in errors. An empty one has no channels: nobody is told of anything.
///
/// # Errors
/// All that is wrong with it.
pub fn read(file: &str, text: &str) -> Result<Alerting, Diagnostics> {
    yaml::read(file, text, |reader, root| root.map(|root| alerting(reader, root)).unwrap_or_default())
}

fn alerting(reader: &mut Reader<'_>, root: &Node) -> Alerting {
    const KEYS: &[&str] = &["channels", "rules", "quiet_hours", "escalate", "heartbeat", "templates", "link"];
    let table = Entries::read(reader, root, KEYS, "the file");
    let channels = table.get("channels").map(|node| channels(reader, node)).unwrap_or_default();
    let names = Names { all: channels.keys().map(String::as_str).collect() };
    Alerting {
        rules: table.get("rules").map(|node| rules::rules(reader, node, &names)).unwrap_or_default(),
        quiet_hours: table.get("quiet_hours").and_then(|node| quiet::quiet_hours(reader, node)),
        escalate: table.get("escalate").and_then(|node| escalate(reader, node, &names)),
        heartbeat: table.get("heartbeat").and_then(|node| heartbeat(reader, node)),
        templates: table.get("templates").map(|node| templates(reader, node)).unwrap_or_default(),
        link: table.get("link").and_then(|node| wording(reader, node, "link")),
        channels,
    }
}

fn channels(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, Channel> {
    let mut channels = BTreeMap::new();
    let entries = pairs(reader, node, "channels", "write `channels: {oncall: {telegram: {..}}}`");
    if entries.len() > ALERT_CHANNELS {
        reader.fault(node.at, format!("{} channels, at most {ALERT_CHANNELS}", entries.len()), "");
        return channels;
    }
    for (key, value) in entries {
        let Some(name) = reader.name(key, "channel") else { continue };
        // One that is wrong is there all the same, for the rules that name it.
        let channel = channels::channel(reader, &name, value);
        channels.insert(name, channel.unwrap_or_else(|| Channel::Command(Vec::new())));
    }
    channels
}

/// The channels that there are.
struct Names<'n> {
    all: BTreeSet<&'n str>,
}

impl Names<'_> {
    /// Reads a list of channels; each must be there.
    fn read(&self, reader: &mut Reader<'_>, node: &Node, key: &str) -> BTreeSet<String> {
        let mut named = BTreeSet::new();
        for item in entries::texts(reader, node, key) {
            let Some(name) = reader.text(item, key) else { continue };
            if !self.all.contains(name) {
                let near = nearest(name, self.all.iter().copied()).map(did_you_mean);
                let all =
                    || format!("there are: {}", self.all.iter().copied().collect::<Vec<_>>().join(", "));
                reader.fault(
                    item.at,
                    format!("there is no channel {}", quote(name)),
                    near.unwrap_or_else(all),
                );
            }
            named.insert(name.to_owned());
        }
        named
    }
}

fn escalate(reader: &mut Reader<'_>, node: &Node, names: &Names<'_>) -> Option<Escalate> {
    let table = Entries::read(reader, node, &["after", "to"], "escalate");
    let after = table.need(reader, "after", "for example `after: 15m`")?;
    let after = reader.duration(after, "after", Duration::from_secs(1));
    let to = table.need(reader, "to", "name channels: `to: [mail]`")?;
    let to = names.read(reader, to, "to");
    Some(Escalate { after: after?, to })
}

fn heartbeat(reader: &mut Reader<'_>, node: &Node) -> Option<Heartbeat> {
    let table = Entries::read(reader, node, &["url", "url_file", "url_env", "url_var", "every"], "heartbeat");
    let every = table.get("every").and_then(|node| reader.duration(node, "every", HEARTBEAT_LEAST));
    let url = channels::address(reader, &table, "heartbeat")?;
    Some(Heartbeat { url, every: every.unwrap_or(HEARTBEAT_USUAL) })
}

fn templates(reader: &mut Reader<'_>, node: &Node) -> BTreeMap<String, NotificationTemplate> {
    const KINDS: &[&str] = &["telegram", "email", "webhook", "slack"];
    let table = Entries::read(reader, node, KINDS, "templates");
    let read = KINDS.iter().filter_map(|kind| {
        let node = table.get(kind)?;
        Some(((*kind).to_owned(), wording(reader, node, kind)?))
    });
    read.collect()
}

fn wording(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<NotificationTemplate> {
    let text = reader.text(node, key)?;
    match NotificationTemplate::new(text) {
        Ok(wording) => Some(wording),
        Err(why) => {
            let hint = "Jinja's language, such as `{{ summary }}`; also Go's, such as `{{.label}}`";
            reader.fault(node.at, format!("the template is wrong: {why}"), hint);
            None
        }
    }
}

fn is_map(node: &Node) -> bool {
    matches!(node.value, Value::Map(_))
}

#[cfg(test)]
mod tests;
