//! A channel from a few words, with its first message.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jobspec::alertfile;
use proto::error::{Error, Kind};
use proto::view::ChatList;
use proto::wire::v1;
use serde_json::{Value, json};

use super::file::{present, put, secret_of, wrong};
use crate::api_client::read::understood;
use crate::api_client::{Client, Servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Tone};
use crate::runtime;

/// What `alert add` is asked.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// What the channel is called; one of that name is replaced [default: its kind]
    #[arg(long, global = true, value_name = "CHANNEL")]
    pub name: Option<String>,
    /// What it is
    #[command(subcommand)]
    pub what: What,
}

/// The kinds of channels.
#[derive(Debug, clap::Subcommand)]
pub enum What {
    /// A bot of Telegram; write it a message first, so that it knows you
    Telegram {
        /// What @BotFather has said
        #[arg(long, value_name = "FILE")]
        token_file: PathBuf,
        /// Where to write: the number of a chat, or @channel [default: the only one that wrote to the bot]
        #[arg(long = "chat", value_name = "ID", allow_hyphen_values = true)]
        chats: Vec<String>,
        /// Who may press buttons: the number of a person
        #[arg(long = "user", value_name = "ID")]
        users: Vec<i64>,
        /// A server of the bot API of your own
        #[arg(long, value_name = "URL")]
        api_url: Option<String>,
        /// What to go through, such as socks5h://10.0.0.9:1080
        #[arg(long, value_name = "URL")]
        proxy: Option<String>,
    },
    /// Mail
    Email {
        /// The mail server; with port 465 TLS comes first, else STARTTLS
        #[arg(long, value_name = "HOST:PORT")]
        smtp: String,
        /// Who logs in
        #[arg(long, requires = "password_file")]
        user: Option<String>,
        /// With what
        #[arg(long, value_name = "FILE", requires = "user")]
        password_file: Option<PathBuf>,
        /// A CA to believe beside the machine's
        #[arg(long, value_name = "FILE")]
        smtp_ca: Option<PathBuf>,
        /// `starttls`, `always` or `never` [default: by the port]
        #[arg(long, value_name = "HOW")]
        tls: Option<String>,
        /// From whom
        #[arg(long)]
        from: String,
        /// To whom
        #[arg(long, required = true)]
        to: Vec<String>,
    },
    /// Any program that takes JSON by HTTP
    Webhook {
        /// Where
        url: String,
        /// What messages are signed with
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
    },
    /// Slack, Mattermost and what speaks like them
    Slack {
        /// Holds the address that the service has given; who knows it may write there
        #[arg(long, value_name = "FILE")]
        url_file: PathBuf,
    },
    /// An Alertmanager of Prometheus
    Alertmanager {
        /// Where, such as http://10.0.0.9:9093
        url: String,
    },
    /// A program on the servers, run on the one that leads
    Command {
        /// The program with its whole path, and what it is given
        #[arg(trailing_var_arg = true, required = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
}

/// A channel as the file has it.
struct Made {
    kind: &'static str,
    what: Value,
    /// By key.
    secrets: Vec<(&'static str, String)>,
    /// What else is to be said of it.
    said: String,
}

pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let (name, said) = runtime::small(async {
        let servers = Servers::new(global)?;
        let made = made(&servers, &args.what).await?;
        let name = args.name.clone().unwrap_or_else(|| made.kind.to_owned());
        let before = present(&servers).await?.view;
        let channel = json!({ made.kind: made.what });
        let text = alertfile::with_channel(&before.file, &name, channel)
            .map_err(|faults| wrong("alerts.yml", &faults))?;
        // What is wrong with it is said in the words of the file.
        alertfile::read("alerts.yml", &text).map_err(|faults| wrong("alerts.yml", &faults))?;
        let secrets: BTreeMap<String, String> =
            made.secrets.into_iter().map(|(key, text)| (format!("{name}.{key}"), text)).collect();
        put(&servers, text, secrets, Some(before.version)).await?;
        if let Err(error) = send_test(&servers, &name).await {
            let hint =
                format!("the channel is kept; `minijob alert test {name}` tries again. {}", error.hint);
            return Err(error.hint(hint.trim_end()).into());
        }
        Ok((name, made.said))
    })?;
    if out.json {
        out.document(&json!({"channel": name}))?;
    } else {
        out.toned(Tone::Good, &format!("{name}: a first message was taken{said}"))?;
    }
    Ok(Exit::DONE)
}

async fn made(servers: &Servers, what: &What) -> Result<Made, Error> {
    let plain = |kind, what, secrets| Made { kind, what, secrets, said: String::new() };
    Ok(match what {
        What::Telegram { token_file, chats, users, api_url, proxy } => {
            let token = secret_of(token_file)?;
            let (api_url, proxy) = (api_url.clone().unwrap_or_default(), proxy.clone().unwrap_or_default());
            let (chats, said) = match chats.is_empty() {
                true => chat_of(servers, &token, &api_url, &proxy).await?,
                false => (chats.clone(), String::new()),
            };
            let mut bot = json!({"token_file": whole(token_file), "chats": chats});
            for (key, text) in [("api_url", api_url), ("proxy", proxy)] {
                if !text.is_empty() {
                    bot[key] = json!(text);
                }
            }
            if !users.is_empty() {
                bot["users"] = json!(users);
            }
            Made { kind: "telegram", what: bot, secrets: vec![("token", token)], said }
        }
        What::Email { smtp, user, password_file, smtp_ca, tls, from, to } => {
            let (mut mail, mut secrets) = (json!({"smtp": smtp, "from": from, "to": to}), Vec::new());
            for (key, text) in [("user", user), ("tls", tls)] {
                if let Some(text) = text {
                    mail[key] = json!(text);
                }
            }
            for (key, file) in [("password", password_file), ("ca", smtp_ca)] {
                if let Some(file) = file {
                    secrets.push((key, secret_of(file)?));
                    mail[format!("{key}_file")] = json!(whole(file));
                }
            }
            plain("email", mail, secrets)
        }
        What::Webhook { url, secret_file } => {
            let (mut hook, mut secrets) = (json!({"url": url}), Vec::new());
            if let Some(file) = secret_file {
                secrets.push(("secret", secret_of(file)?));
                hook["secret_file"] = json!(whole(file));
            }
            plain("webhook", hook, secrets)
        }
        What::Slack { url_file } => {
            plain("slack", json!({"url_file": whole(url_file)}), vec![("url", secret_of(url_file)?)])
        }
        What::Alertmanager { url } => plain("alertmanager", json!({ "url": url }), Vec::new()),
        What::Command { command } => {
            let mut words = command.clone();
            if let Some(program) = words.first_mut() {
                let whole = Path::new(program).canonicalize();
                *program = whole.map_or_else(|_| program.clone(), |whole| whole.display().to_string());
                if !program.starts_with('/') {
                    let error =
                        Error::new(Kind::Invalid, format!("`{program}` is not the whole path of a program"));
                    return Err(
                        error.hint("it has to be there on every server: for example /usr/local/bin/notify")
                    );
                }
            }
            plain("command", json!(words), Vec::new())
        }
    })
}

/// The whole path of a file, so that it is found again from anywhere.
fn whole(path: &Path) -> String {
    path.canonicalize().unwrap_or_else(|_| path.to_owned()).display().to_string()
}

/// Finds the chat that somebody has written to the bot in.
async fn chat_of(
    servers: &Servers,
    token: &str,
    api_url: &str,
    proxy: &str,
) -> Result<(Vec<String>, String), Error> {
    let request = v1::ListChatsRequest {
        token: token.to_owned(),
        api_url: api_url.to_owned(),
        proxy: proxy.to_owned(),
    };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.list_chats(request).await }
    };
    let list = understood::<ChatList>(servers.ask(call).await?)?.view;
    let bot = list.warnings.first().cloned().unwrap_or_default();
    match &list.items[..] {
        [] => Err(Error::new(Kind::NotFound, format!("nobody has written to the bot @{bot} lately")).hint(
            "write it any message in Telegram, or add it to a group and write there; then run this again",
        )),
        [chat] => Ok((vec![chat.id.to_string()], format!(" in the chat with {} ({})", chat.name, chat.id))),
        several => {
            let details = several.iter().map(|chat| format!("--chat {}   {}", chat.id, chat.name)).collect();
            Err(Error::new(Kind::Invalid, format!("several chats have written to the bot @{bot}"))
                .details(details)
                .hint("name those that are to be told"))
        }
    }
}

/// Sends a test notification through a channel.
pub(super) async fn send_test(
    servers: &Servers,
    channel: &str,
) -> Result<proto::wire::v1::WriteReply, proto::error::Error> {
    let request = proto::wire::v1::TestChannelRequest { channel: channel.to_owned() };
    let call = |mut client: crate::api_client::Client| {
        let request = request.clone();
        async move { client.test_channel(request).await }
    };
    servers.ask(call).await
}
