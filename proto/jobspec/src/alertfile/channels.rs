//! The ways to people.

use std::collections::BTreeMap;
use std::time::Duration;

use super::entries::{Entries, texts};
use super::is_map;
use super::secret::{self, Secret};
use crate::notification::NotificationTemplate;
use crate::yaml::{Node, Reader, pairs, quote};

/// Where Telegram's own servers are.
const TELEGRAM: &str = "https://api.telegram.org";
/// How long a receiver may take to answer unless the file says so.
const TIMEOUT: Duration = Duration::from_secs(20);
/// A message is handed over in less, and more holds up those behind it.
const TIMEOUT_LEAST: Duration = Duration::from_millis(100);
/// The port of SMTP where the handshake comes first.
const SMTPS: u16 = 465;
/// The port of SMTP where mail is handed in.
const SUBMISSION: u16 = 587;

/// A way to people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Channel {
    /// A bot of Telegram.
    Telegram(Telegram),
    /// Mail.
    Email(Email),
    /// Any program that takes HTTP.
    Webhook(Webhook),
    /// An Alertmanager of Prometheus, version 2 of its API.
    Alertmanager(Web),
    /// Slack, Mattermost, and what speaks like them.
    Slack(Web),
    /// A program on the server that leads.
    Command(Vec<String>),
}

/// A bot, and to whom it writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Telegram {
    /// What lets in as the bot.
    pub token: Secret,
    /// Ids of chats, or `@names` of public channels.
    pub chats: Vec<String>,
    /// A topic in them.
    pub thread: Option<i64>,
    /// Ids of people who may press buttons; none: there are no buttons.
    pub users: Vec<i64>,
    /// Where its servers are.
    pub api_url: String,
    /// What to go through: `socks5h://..` or `http://..`.
    pub proxy: Option<String>,
}

/// A mailbox to send from, and to whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Email {
    /// The server's name.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// How it is spoken to.
    pub encryption: Encryption,
    /// Who logs in, and with what; none: nobody.
    pub login: Option<(String, Secret)>,
    /// Whose CA to believe beside the machine's.
    pub ca: Option<Secret>,
    /// From whom.
    pub from: String,
    /// To whom.
    pub to: Vec<String>,
}

/// How a mail server is spoken to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// TLS after a greeting; a server that does not offer it gets no mail.
    StartTls,
    /// TLS from the first byte.
    Tls,
    /// None: for a relay on the same machine.
    None,
}

/// An address, part of which may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// As it is written.
    Plain(String),
    /// Who knows it may write there.
    Secret(Secret),
}

impl Address {
    /// Returns what is secret of it.
    #[must_use]
    pub const fn secret(&self) -> Option<&Secret> {
        match self {
            Self::Plain(_) => None,
            Self::Secret(secret) => Some(secret),
        }
    }
}

/// Something that takes HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Web {
    /// Where.
    pub url: Address,
    /// How long it may take to answer.
    pub timeout: Duration,
    /// Whose CA to believe beside the machine's.
    pub ca: Option<Secret>,
    /// What to go through.
    pub proxy: Option<String>,
}

/// The same, as people want it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Webhook {
    /// Where and how. The address may hold `{{ job }}` and the like.
    pub web: Web,
    /// `POST`.
    pub method: String,
    /// Headers beside those that go without saying.
    pub headers: BTreeMap<String, String>,
    /// What messages are signed with.
    pub secret: Option<Secret>,
}

impl Channel {
    /// The word for its kind, as in the file.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Telegram(_) => "telegram",
            Self::Email(_) => "email",
            Self::Webhook(_) => "webhook",
            Self::Alertmanager(_) => "alertmanager",
            Self::Slack(_) => "slack",
            Self::Command(_) => "command",
        }
    }

    /// Returns what is secret of it.
    pub(super) fn secrets(&self) -> Vec<&Secret> {
        match self {
            Self::Telegram(telegram) => vec![&telegram.token],
            Self::Email(email) => email.login.iter().map(|(_, password)| password).chain(&email.ca).collect(),
            Self::Webhook(hook) => secrets_of(&hook.web).chain(&hook.secret).collect(),
            Self::Alertmanager(web) | Self::Slack(web) => secrets_of(web).collect(),
            Self::Command(_) => Vec::new(),
        }
    }
}

fn secrets_of(web: &Web) -> impl Iterator<Item = &Secret> {
    web.url.secret().into_iter().chain(&web.ca)
}

/// Reads a channel: a mapping with exactly one of the words for its kind.
pub(super) fn channel(reader: &mut Reader<'_>, name: &str, node: &Node) -> Option<Channel> {
    const KINDS: &[&str] = &["telegram", "email", "webhook", "alertmanager", "slack", "command"];
    const HINT: &str = "for example `{telegram: {token_file: /etc/minijob/bot.token, chats: [123456789]}}`";
    if !is_map(node) {
        return reader.expected(node, name, "a mapping", HINT);
    }
    let table = Entries::read(reader, node, KINDS, name);
    let mut there = KINDS.iter().filter(|kind| table.get(kind).is_some());
    let Some(kind) = there.next() else {
        reader.missing(node.at, format!("channel {} does not say what it is", quote(name)), HINT);
        return None;
    };
    if let Some(other) = there.next() {
        let message = format!("channel {} is both `{kind}` and `{other}`", quote(name));
        reader.fault(table.key_at(other), message, "make it two channels");
        return None;
    }
    let node = table.get(kind)?;
    match *kind {
        "telegram" => telegram(reader, name, node).map(Channel::Telegram),
        "email" => email(reader, name, node).map(Channel::Email),
        "webhook" => webhook(reader, name, node).map(Channel::Webhook),
        "command" => command(reader, node).map(Channel::Command),
        kind => {
            let table = Entries::read(reader, node, WEB, kind);
            let web = web(reader, &table, name)?;
            Some(if kind == "slack" { Channel::Slack(web) } else { Channel::Alertmanager(web) })
        }
    }
}

fn telegram(reader: &mut Reader<'_>, name: &str, node: &Node) -> Option<Telegram> {
    const KEYS: &[&str] =
        &["token_file", "token_env", "token_var", "chats", "thread", "users", "api_url", "proxy"];
    let table = Entries::read(reader, node, KEYS, "telegram");
    let token = secret::needed(reader, &table, name, "token");
    let chats = table.need(reader, "chats", "`minijob alert add telegram` finds out who wrote to the bot");
    let chats: Vec<String> = chats
        .map(|node| {
            texts(reader, node, "chats").into_iter().filter_map(|chat| chat_id(reader, chat)).collect()
        })
        .unwrap_or_default();
    let number = |reader: &mut Reader<'_>, node: &Node, key: &str| reader.whole(node, key, 1..=i64::MAX);
    let thread = table.get("thread").and_then(|node| number(reader, node, "thread"));
    let users = table.get("users").map(|node| {
        texts(reader, node, "users").into_iter().filter_map(|user| number(reader, user, "users")).collect()
    });
    let api_url = table.get("api_url").and_then(|node| url(reader, node, "api_url"));
    let proxy = table.get("proxy").and_then(|node| proxy(reader, node));
    Some(Telegram {
        token: token?,
        chats,
        thread,
        users: users.unwrap_or_default(),
        api_url: api_url.unwrap_or_else(|| TELEGRAM.to_owned()).trim_end_matches('/').to_owned(),
        proxy,
    })
}

fn chat_id(reader: &mut Reader<'_>, node: &Node) -> Option<String> {
    let text = reader.text(node, "chats")?;
    let is_public = text.strip_prefix('@').is_some_and(|name| !name.is_empty());
    if is_public || text.parse::<i64>().is_ok_and(|id| id != 0) {
        return Some(text.to_owned());
    }
    reader.expected(node, "chats", "the number of a chat, or the `@name` of a channel", "")
}

fn email(reader: &mut Reader<'_>, name: &str, node: &Node) -> Option<Email> {
    const KEYS: &[&str] = &[
        "smtp",
        "tls",
        "user",
        "password_file",
        "password_env",
        "password_var",
        "ca_file",
        "ca_env",
        "from",
        "to",
    ];
    const TLS: [(&str, Encryption); 3] =
        [("starttls", Encryption::StartTls), ("always", Encryption::Tls), ("never", Encryption::None)];
    let table = Entries::read(reader, node, KEYS, "email");
    let smtp = table.need(reader, "smtp", "for example `smtp: smtp.example.com:587`");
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
    let usual = if port == SMTPS { Encryption::Tls } else { Encryption::StartTls };
    let encryption = table.get("tls").and_then(|node| reader.word(node, "tls", &TLS)).unwrap_or(usual);
    let user = table.get("user").and_then(|node| reader.text(node, "user")).map(str::to_owned);
    let login = match user {
        Some(user) => Some((user, secret::needed(reader, &table, name, "password")?)),
        None => None,
    };
    let ca = secret::optional(reader, &table, name, "ca");
    let from = table.need(reader, "from", "for example `from: minijob@example.com`");
    let from = from.and_then(|node| mailbox(reader, node, "from"));
    let to = table.need(reader, "to", "for example `to: [ops@example.com]`");
    let to = to.map(|node| texts(reader, node, "to"));
    let to: Vec<String> =
        to.unwrap_or_default().into_iter().filter_map(|node| mailbox(reader, node, "to")).collect();
    Some(Email { host, port, encryption, login, ca, from: from?, to })
}

fn mailbox(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<String> {
    let text = reader.text(node, key)?;
    let is_one = text.split_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty());
    if is_one && !text.contains(['\n', '\r']) {
        return Some(text.to_owned());
    }
    reader.expected(
        node,
        key,
        "an address of mail",
        "for example `ops@example.com` or `Ops <ops@example.com>`",
    )
}

const WEB: &[&str] = &["url", "url_file", "url_env", "url_var", "timeout", "ca_file", "ca_env", "proxy"];

fn webhook(reader: &mut Reader<'_>, name: &str, node: &Node) -> Option<Webhook> {
    let own = ["method", "headers", "secret_file", "secret_env", "secret_var"];
    let keys: Vec<&'static str> = WEB.iter().copied().chain(own).collect();
    let table = Entries::read(reader, node, &keys, "webhook");
    let web = web(reader, &table, name);
    if let Some(Web { url: Address::Plain(url), .. }) = &web
        && let Err(why) = NotificationTemplate::new(url)
    {
        reader.fault(
            table.key_at("url"),
            format!("the address is wrong: {why}"),
            "for example `http://10.0.0.9/{{ job }}`",
        );
    }
    const METHODS: [(&str, &str); 3] = [("POST", "POST"), ("PUT", "PUT"), ("GET", "GET")];
    let method = table.get("method").and_then(|node| reader.word(node, "method", &METHODS));
    let secret = secret::optional(reader, &table, name, "secret");
    let mut headers = BTreeMap::new();
    for (key, value) in
        table.get("headers").map(|node| pairs(reader, node, "headers", "")).unwrap_or_default()
    {
        let (Some(key_text), Some(text)) = (reader.text(key, "headers"), reader.text(value, "headers"))
        else {
            continue;
        };
        if !crate::validate::rules::is_http_token(key_text) || !crate::validate::rules::is_http_value(text) {
            reader.fault(key.at, format!("{} is no header of HTTP", quote(key_text)), "");
        }
        headers.insert(key_text.to_ascii_lowercase(), text.to_owned());
    }
    Some(Webhook { web: web?, method: method.unwrap_or("POST").to_owned(), headers, secret })
}

fn web(reader: &mut Reader<'_>, table: &Entries<'_>, name: &str) -> Option<Web> {
    let url = address(reader, table, name);
    let timeout = table.get("timeout").and_then(|node| reader.duration(node, "timeout", TIMEOUT_LEAST));
    let ca = secret::optional(reader, table, name, "ca");
    let proxy = table.get("proxy").and_then(|node| proxy(reader, node));
    Some(Web { url: url?, timeout: timeout.unwrap_or(TIMEOUT), ca, proxy })
}

/// Reads `url`, or where it is found.
pub(super) fn address(reader: &mut Reader<'_>, table: &Entries<'_>, owner: &str) -> Option<Address> {
    if let Some(node) = table.get("url") {
        return url(reader, node, "url").map(Address::Plain);
    }
    let before = reader.count();
    let secret = secret::optional(reader, table, owner, "url").map(Address::Secret);
    if secret.is_none() && reader.count() == before {
        table.lacks(reader, "url", "write `url: https://..`, or `url_file` for one that is secret");
    }
    secret
}

fn url(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<String> {
    let text = reader.text(node, key)?;
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    if rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/')) {
        return Some(text.to_owned());
    }
    let hint = "it begins with `https://` or `http://`";
    reader.expected(node, key, "an address such as `https://example.com/path`", hint)
}

fn proxy(reader: &mut Reader<'_>, node: &Node) -> Option<String> {
    const SCHEMES: [&str; 4] = ["socks5://", "socks5h://", "http://", "https://"];
    let text = reader.text(node, "proxy")?;
    if SCHEMES.iter().any(|scheme| text.strip_prefix(scheme).is_some_and(|rest| !rest.is_empty())) {
        return Some(text.to_owned());
    }
    reader.expected(node, "proxy", "an address such as `socks5h://10.0.0.9:1080`", "")
}

fn command(reader: &mut Reader<'_>, node: &Node) -> Option<Vec<String>> {
    const HINT: &str = "write `command: [/usr/local/bin/notify, --loud]`";
    let words = texts(reader, node, "command").into_iter();
    let words: Vec<String> =
        words.filter_map(|word| reader.text(word, "command").map(str::to_owned)).collect();
    let is_line = words.len() == 1 && words.iter().any(|word| word.contains(' '));
    if !is_line && words.first().is_some_and(|program| program.starts_with('/')) {
        return Some(words);
    }
    reader.expected(
        node,
        "command",
        "a program with its whole path, and each of its arguments for itself",
        HINT,
    )
}
