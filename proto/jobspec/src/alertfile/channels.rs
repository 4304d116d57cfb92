//! Notification channels and their decoders.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::view::ChannelKind;

use super::secret::{self, Secret};
use crate::validate::rules::{is_http_token, is_http_value};
use crate::yaml::{Entries, Node, Reader, list_items, pairs, quote};

const TELEGRAM_API_URL: &str = "https://api.telegram.org";
/// Default timeout of an HTTP notification.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
const MIN_TIMEOUT: Duration = Duration::from_millis(100);
/// The SMTP port for implicit TLS.
const SMTPS: u16 = 465;
/// The SMTP submission port, used by default.
const SUBMISSION: u16 = 587;

/// A destination for notifications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Channel {
    Telegram(Telegram),
    Email(Email),
    /// A generic HTTP endpoint.
    Webhook(Webhook),
    /// Prometheus Alertmanager, API v2.
    Alertmanager(HttpEndpoint),
    /// Slack or a compatible service, such as Mattermost.
    Slack(HttpEndpoint),
    /// A command that runs on the leader.
    Command(Vec<String>),
}

/// A Telegram bot and its recipients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Telegram {
    pub token: Secret,
    /// Chat IDs, or the `@names` of public channels.
    pub chats: Vec<String>,
    /// The ID of a forum topic in those chats.
    pub thread: Option<i64>,
    /// IDs of the users who may press a message's buttons. If empty, messages have no buttons.
    pub users: Vec<i64>,
    pub api_url: String,
    /// Proxy URL: `socks5h://..` or `http://..`.
    pub proxy: Option<String>,
}

/// An SMTP server, a sender and recipients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Email {
    pub host: String,
    pub port: u16,
    pub encryption: Encryption,
    /// User name and password. `None` disables authentication.
    pub login: Option<(String, Secret)>,
    /// A CA certificate to trust in addition to the system's CAs.
    pub ca: Option<Secret>,
    pub from: String,
    pub to: Vec<String>,
}

/// The encryption of an SMTP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// STARTTLS is required. Sending fails if the server does not offer it.
    StartTls,
    /// STARTTLS is used if the server offers it.
    Optional,
    /// Implicit TLS.
    Tls,
    /// No encryption, for a relay on the same host.
    None,
}

/// A URL that is either written in the alert file or stored as a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Plain(String),
    /// A URL that contains credentials, such as a Slack webhook URL.
    Secret(Secret),
}

impl Address {
    #[must_use]
    pub const fn secret(&self) -> Option<&Secret> {
        match self {
            Self::Plain(_) => None,
            Self::Secret(secret) => Some(secret),
        }
    }
}

/// The settings common to all HTTP channels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpEndpoint {
    pub url: Address,
    /// Request timeout. Defaults to 20 seconds.
    pub timeout: Duration,
    /// A CA certificate to trust in addition to the system's CAs.
    pub ca: Option<Secret>,
    pub proxy: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Webhook {
    /// The endpoint. Its URL may contain template variables such as `{{ job }}`.
    pub endpoint: HttpEndpoint,
    /// The HTTP method. Defaults to `POST`.
    pub method: String,
    /// Additional request headers, with lowercase names.
    pub headers: BTreeMap<String, String>,
    /// The HMAC key for signing requests.
    pub secret: Option<Secret>,
}

impl Channel {
    /// Returns the key that selects this kind of channel in the alert file.
    #[must_use]
    pub const fn kind(&self) -> ChannelKind {
        match self {
            Self::Telegram(_) => ChannelKind::Telegram,
            Self::Email(_) => ChannelKind::Email,
            Self::Webhook(_) => ChannelKind::Webhook,
            Self::Alertmanager(_) => ChannelKind::Alertmanager,
            Self::Slack(_) => ChannelKind::Slack,
            Self::Command(_) => ChannelKind::Command,
        }
    }

    /// Returns whether the channel may use TLS and has no CA of its own.
    #[must_use]
    pub fn needs_system_cas(&self) -> bool {
        let is_plain = |url: &str| url.starts_with("http://");
        match self {
            Self::Telegram(telegram) => !is_plain(&telegram.api_url),
            Self::Email(email) => email.ca.is_none() && email.encryption != Encryption::None,
            Self::Webhook(Webhook { endpoint: web, .. }) | Self::Alertmanager(web) | Self::Slack(web) => {
                web.ca.is_none() && !matches!(&web.url, Address::Plain(url) if is_plain(url))
            }
            Self::Command(_) => false,
        }
    }

    #[must_use]
    pub fn secrets(&self) -> Vec<&Secret> {
        match self {
            Self::Telegram(telegram) => vec![&telegram.token],
            Self::Email(email) => email.login.iter().map(|(_, password)| password).chain(&email.ca).collect(),
            Self::Webhook(hook) => secrets_of(&hook.endpoint).chain(&hook.secret).collect(),
            Self::Alertmanager(web) | Self::Slack(web) => secrets_of(web).collect(),
            Self::Command(_) => Vec::new(),
        }
    }
}

fn secrets_of(web: &HttpEndpoint) -> impl Iterator<Item = &Secret> {
    web.url.secret().into_iter().chain(&web.ca)
}

/// Decodes a channel: a mapping with exactly one key, which selects the channel's kind.
pub(super) fn channel(reader: &mut Reader<'_>, name: &str, node: &Node) -> Option<Channel> {
    const KINDS: &[&str] = &["telegram", "email", "webhook", "alertmanager", "slack", "command"];
    const HINT: &str = "for example `{telegram: {token_file: /etc/minijob/bot.token, chats: [123456789]}}`";
    if !node.is_map() {
        return reader.expected(node, name, "a mapping", HINT);
    }
    let table = Entries::read(reader, node, name, KINDS);
    let mut present = KINDS.iter().filter(|kind| table.get(kind).is_some());
    let Some(kind) = present.next() else {
        reader.missing(node.at, format!("channel {} has no type", quote(name)), HINT);
        return None;
    };
    if let Some(other) = present.next() {
        let message = format!("channel {} is both `{kind}` and `{other}`", quote(name));
        reader.error(table.key_at(other), message, "define two separate channels");
        return None;
    }
    let node = table.get(kind)?;
    match *kind {
        "telegram" => telegram(reader, name, node).map(Channel::Telegram),
        "email" => email(reader, name, node).map(Channel::Email),
        "webhook" => webhook(reader, name, node).map(Channel::Webhook),
        "command" => command(reader, node).map(Channel::Command),
        kind => {
            let table = Entries::read(reader, node, kind, HTTP_KEYS);
            let web = http_endpoint(reader, &table, name)?;
            Some(if kind == "slack" { Channel::Slack(web) } else { Channel::Alertmanager(web) })
        }
    }
}

fn telegram(reader: &mut Reader<'_>, name: &str, node: &Node) -> Option<Telegram> {
    const KEYS: &[&str] =
        &["token_file", "token_env", "token_secret", "chats", "thread", "users", "api_url", "proxy"];
    let table = Entries::read(reader, node, "telegram", KEYS);
    let token = secret::required(reader, &table, name, "token");
    let hint = "run `minijob alert add telegram` to find the IDs of chats that have messaged the bot";
    let chats = recipients(reader, &table, "chats", hint);
    let chats = chats.into_iter().filter_map(|chat| chat_id(reader, chat)).collect();
    let number = |reader: &mut Reader<'_>, node: &Node, key: &str| reader.integer(node, key, 1..=i64::MAX);
    let thread = table.get("thread").and_then(|node| number(reader, node, "thread"));
    let users = table.items(reader, "users");
    let users = users.into_iter().filter_map(|user| number(reader, user, "users")).collect();
    let api_url = table.decode(reader, "api_url", url);
    let proxy = table.decode(reader, "proxy", proxy);
    let api_url = api_url.as_deref().unwrap_or(TELEGRAM_API_URL).trim_end_matches('/').to_owned();
    Some(Telegram { token: token?, chats, thread, users, api_url, proxy })
}

fn chat_id(reader: &mut Reader<'_>, node: &Node) -> Option<String> {
    let text = reader.text(node, "chats")?;
    let is_public = text.strip_prefix('@').is_some_and(|name| !name.is_empty());
    if is_public || text.parse::<i64>().is_ok_and(|id| id != 0) {
        return Some(text.to_owned());
    }
    reader.expected(node, "chats", "a chat ID or the `@name` of a channel", "")
}

fn email(reader: &mut Reader<'_>, name: &str, node: &Node) -> Option<Email> {
    const KEYS: &[&str] = &[
        "smtp",
        "tls",
        "user",
        "password_file",
        "password_env",
        "password_secret",
        "ca_file",
        "ca_env",
        "ca_secret",
        "from",
        "to",
    ];
    const TLS: [(&str, Encryption); 4] = [
        ("starttls", Encryption::StartTls),
        ("optional", Encryption::Optional),
        ("always", Encryption::Tls),
        ("never", Encryption::None),
    ];
    let table = Entries::read(reader, node, "email", KEYS);
    let smtp = table.require(reader, "smtp", "for example `smtp: smtp.example.com:587`");
    let smtp = smtp.and_then(|node| Some((node, reader.text(node, "smtp")?)));
    let (host, port) = match smtp.map(|(node, text)| (node, text, text.rsplit_once(':'))) {
        Some((node, _, Some((host, port)))) => match port.parse() {
            Ok(port) => (host.to_owned(), port),
            Err(_) => {
                reader.expected(node, "smtp", "a host with a port", "for example `smtp.example.com:587`")?
            }
        },
        Some((_, host, None)) => (host.to_owned(), SUBMISSION),
        None => (String::new(), SUBMISSION),
    };
    let default_encryption = if port == SMTPS { Encryption::Tls } else { Encryption::StartTls };
    let encryption =
        table.get("tls").and_then(|node| reader.keyword(node, "tls", &TLS)).unwrap_or(default_encryption);
    let user = table.get("user").and_then(|node| reader.text(node, "user")).map(str::to_owned);
    let login = match user {
        Some(user) => Some((user, secret::required(reader, &table, name, "password")?)),
        None => None,
    };
    let ca = secret::optional(reader, &table, name, "ca");
    let from = table.require(reader, "from", "for example `from: minijob@example.com`");
    let from = from.and_then(|node| mailbox(reader, node, "from"));
    let to = recipients(reader, &table, "to", "for example `to: [ops@example.com]`");
    let to = to.into_iter().filter_map(|node| mailbox(reader, node, "to")).collect();
    Some(Email { host, port, encryption, login, ca, from: from?, to })
}

/// Reads a list that must not be empty, because the channel would report success without notifying anyone.
fn recipients<'n>(reader: &mut Reader<'_>, table: &Entries<'n>, key: &str, hint: &str) -> Vec<&'n Node> {
    let Some(node) = table.require(reader, key, hint) else { return Vec::new() };
    let items = list_items(reader, node, key).unwrap_or_default();
    if items.is_empty() {
        reader.error(node.at, format!("`{key}` is empty"), "list at least one recipient");
    }
    items
}

fn mailbox(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<String> {
    let text = reader.text(node, key)?;
    let is_valid = text.split_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty());
    if is_valid && !text.contains(['\n', '\r']) {
        return Some(text.to_owned());
    }
    reader.expected(node, key, "an email address", "for example `ops@example.com` or `Ops <ops@example.com>`")
}

const HTTP_KEYS: &[&str] =
    &["url", "url_file", "url_env", "url_secret", "timeout", "ca_file", "ca_env", "ca_secret", "proxy"];

fn webhook(reader: &mut Reader<'_>, name: &str, node: &Node) -> Option<Webhook> {
    let webhook_keys = ["method", "headers", "secret_file", "secret_env", "secret_secret"];
    let keys: Vec<&'static str> = HTTP_KEYS.iter().copied().chain(webhook_keys).collect();
    let table = Entries::read(reader, node, "webhook", &keys);
    let mut web = http_endpoint(reader, &table, name);
    if let Some(HttpEndpoint { url: Address::Plain(url), .. }) = &mut web {
        match super::checked_template(reader, url) {
            Ok(template) => *url = template.0,
            Err(error) => {
                let hint = "for example `http://10.0.0.9/{{ job }}`";
                reader.error(table.key_at("url"), format!("invalid URL template: {error}"), hint);
            }
        }
    }
    let method = table.get("method").and_then(|node| {
        let method = Some(reader.text(node, "method")?).filter(|it| is_http_token(it));
        method.or_else(|| reader.expected(node, "method", "an HTTP method such as `PUT`", ""))
    });
    let secret = secret::optional(reader, &table, name, "secret");
    let mut headers = BTreeMap::new();
    let entries = table.get("headers").map(|node| pairs(reader, node, "headers", ""));
    for (key, value) in entries.unwrap_or_default() {
        let texts = reader.text(key, "headers").zip(reader.text(value, "headers"));
        let Some((key_text, text)) = texts else { continue };
        if !is_http_token(key_text) || !is_http_value(text) {
            reader.error(key.at, format!("invalid HTTP header {}", quote(key_text)), "");
        }
        headers.insert(key_text.to_ascii_lowercase(), text.to_owned());
    }
    Some(Webhook { endpoint: web?, method: method.unwrap_or("POST").to_ascii_uppercase(), headers, secret })
}

fn http_endpoint(reader: &mut Reader<'_>, table: &Entries<'_>, name: &str) -> Option<HttpEndpoint> {
    let url = address(reader, table, name);
    let timeout = table.duration(reader, "timeout", MIN_TIMEOUT);
    let ca = secret::optional(reader, table, name, "ca");
    let proxy = table.decode(reader, "proxy", proxy);
    Some(HttpEndpoint { url: url?, timeout: timeout.unwrap_or(DEFAULT_TIMEOUT), ca, proxy })
}

/// Decodes `url`, or a reference to the secret that holds it.
pub(super) fn address(reader: &mut Reader<'_>, table: &Entries<'_>, owner: &str) -> Option<Address> {
    if let Some(node) = table.get("url") {
        return url(reader, node, "url").map(Address::Plain);
    }
    let before = reader.error_count();
    let secret = secret::optional(reader, table, owner, "url").map(Address::Secret);
    if secret.is_none() && reader.error_count() == before {
        let hint = "write `url: https://..`, or use `url_file` if the URL is secret";
        table.report_missing(reader, "url", hint);
    }
    secret
}

fn url(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<String> {
    let text = reader.text(node, key)?;
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    if rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/')) {
        return Some(text.to_owned());
    }
    let hint = "the URL must start with `https://` or `http://`";
    reader.expected(node, key, "a URL such as `https://example.com/path`", hint)
}

fn proxy(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<String> {
    const SCHEMES: [&str; 4] = ["socks5://", "socks5h://", "http://", "https://"];
    let text = reader.text(node, key)?;
    if SCHEMES.iter().any(|scheme| text.strip_prefix(scheme).is_some_and(|rest| !rest.is_empty())) {
        return Some(text.to_owned());
    }
    reader.expected(node, key, "a URL such as `socks5h://10.0.0.9:1080`", "")
}

fn command(reader: &mut Reader<'_>, node: &Node) -> Option<Vec<String>> {
    const HINT: &str = "write `command: [/usr/local/bin/notify, --loud]`";
    let words = list_items(reader, node, "command").unwrap_or_default().into_iter();
    let words: Vec<String> =
        words.filter_map(|word| reader.text(word, "command").map(str::to_owned)).collect();
    let is_unsplit = words.len() == 1 && words.iter().any(|word| word.contains(' '));
    if !is_unsplit && words.first().is_some_and(|program| program.starts_with('/')) {
        return Some(words);
    }
    reader.expected(node, "command", "a list of an absolute program path and its arguments", HINT)
}
