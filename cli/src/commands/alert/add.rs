//! `minijob alert add`: adds a channel from command-line flags and sends a test notification.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jobspec::alertfile;
use proto::api::alerts::{ExportAlerts, ListChats, PutAlerts, TestChannel};
use proto::error::Error;
use serde_json::{Value, json};

use super::file::read_secret;
use crate::api_client::{Servers, with_servers};
use crate::config::invalid_file;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Tone};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Channel name; replaces an existing channel of that name [default: the channel type]
    #[arg(long, global = true, value_name = "CHANNEL")]
    pub name: Option<String>,
    #[command(subcommand)]
    pub channel: ChannelArgs,
}

/// The supported channel types.
#[derive(Debug, clap::Subcommand)]
pub enum ChannelArgs {
    /// Notify through a Telegram bot (message the bot first)
    Telegram {
        /// File with the bot token from @BotFather
        #[arg(long, value_name = "FILE")]
        token_file: PathBuf,
        /// Chat ID or @channel to notify [default: the only chat that has messaged the bot]
        #[arg(long = "chat", value_name = "ID", allow_hyphen_values = true)]
        chats: Vec<String>,
        /// ID of a Telegram user who may press the message buttons
        #[arg(long = "user", value_name = "ID")]
        users: Vec<i64>,
        /// URL of a self-hosted Bot API server
        #[arg(long, value_name = "URL")]
        api_url: Option<String>,
        /// Proxy URL, such as socks5h://10.0.0.9:1080
        #[arg(long, value_name = "URL")]
        proxy: Option<String>,
    },
    /// Notify by email
    #[command(
        override_usage = "minijob alert add email [OPTIONS] --smtp <HOST:PORT>\n       --from <FROM> --to <TO>"
    )]
    Email {
        /// SMTP server; port 465 uses implicit TLS, other ports use STARTTLS
        #[arg(long, value_name = "HOST:PORT")]
        smtp: String,
        /// SMTP user name
        #[arg(long, requires = "password_file")]
        user: Option<String>,
        /// File with the SMTP password
        #[arg(long, value_name = "FILE", requires = "user")]
        password_file: Option<PathBuf>,
        /// CA certificate to trust in addition to the system's CAs
        #[arg(long, value_name = "FILE")]
        smtp_ca: Option<PathBuf>,
        /// TLS mode: `starttls`, `always` or `never` [default: based on the port]
        #[arg(long, value_name = "MODE")]
        tls: Option<String>,
        /// Sender address
        #[arg(long)]
        from: String,
        /// Recipient address (repeatable)
        #[arg(long, required = true)]
        to: Vec<String>,
    },
    /// Post JSON to an HTTP endpoint
    Webhook {
        /// Endpoint URL
        url: String,
        /// File with the secret for signing requests
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
    },
    /// Notify through a Slack-compatible incoming webhook
    Slack {
        /// File with the secret webhook URL from Slack, Mattermost or similar
        #[arg(long, value_name = "FILE")]
        url_file: PathBuf,
    },
    /// Send alerts to a Prometheus Alertmanager
    Alertmanager {
        /// Alertmanager URL, such as http://10.0.0.9:9093
        url: String,
    },
    /// Run a program on the leader server
    Command {
        /// Absolute path of the program, and its arguments
        #[arg(trailing_var_arg = true, required = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
}

/// A channel definition to add to the alert configuration.
struct NewChannel {
    kind: &'static str,
    config: Value,
    /// Secret values by configuration key.
    secrets: Vec<(&'static str, String)>,
    /// Text to append to the success message.
    detail: String,
}

pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (name, detail) = with_servers(global, async |servers| {
        let definition = build_channel(&servers, &args.channel).await?;
        let name = args.name.clone().unwrap_or_else(|| definition.kind.to_owned());
        let before = servers.fetch(&ExportAlerts {}).await?.view;
        let channel = json!({ definition.kind: definition.config });
        let invalid = |diagnostics| invalid_file("alerts.yml", &diagnostics);
        let text = alertfile::with_channel(&before.file, &name, channel).map_err(invalid)?;
        // Validate locally so that errors refer to the keys of the configuration file.
        alertfile::read("alerts.yml", &text).map_err(invalid)?;
        let secrets: BTreeMap<String, String> =
            definition.secrets.into_iter().map(|(key, text)| (format!("{name}.{key}"), text)).collect();
        servers.send(&PutAlerts { file: text, secrets, expected_version: Some(before.version) }).await?;
        if let Err(error) = servers.send(&TestChannel { name: name.clone() }).await {
            let hint =
                format!("the channel was saved; run `minijob alert test {name}` to retry. {}", error.hint);
            return Err(error.hint(hint.trim_end()).into());
        }
        Ok((name, definition.detail))
    })?;
    let summary = format!("{name}: test notification delivered{detail}");
    Out::new(global).print(&json!({"channel": name}), |out| out.toned(Tone::Good, &summary))
}

pub(super) fn heartbeat(url: &str, global: &Global) -> Result<Exit, Failure> {
    with_servers(global, async |servers| {
        let before = servers.fetch(&ExportAlerts {}).await?.view;
        let invalid = |diagnostics| invalid_file("alerts.yml", &diagnostics);
        let file = alertfile::with_heartbeat(&before.file, url).map_err(invalid)?;
        alertfile::read("alerts.yml", &file).map_err(invalid)?;

        servers
            .send(&PutAlerts { file, secrets: BTreeMap::new(), expected_version: Some(before.version) })
            .await?;
        Ok(())
    })?;

    let summary = "heartbeat saved; check that your monitor receives it, and alerts you when it stops";
    Out::new(global).print(&json!({"heartbeat": url}), |out| out.toned(Tone::Good, summary))
}

async fn build_channel(servers: &Servers, args: &ChannelArgs) -> Result<NewChannel, Error> {
    let plain = |kind, config, secrets| NewChannel { kind, config, secrets, detail: String::new() };
    Ok(match args {
        ChannelArgs::Telegram { token_file, chats, users, api_url, proxy } => {
            let token = read_secret(token_file)?;
            let (api_url, proxy) = (api_url.clone().unwrap_or_default(), proxy.clone().unwrap_or_default());
            let (chats, detail) = match chats.is_empty() {
                true => discover_chat(servers, &token, &api_url, &proxy).await?,
                false => (chats.clone(), String::new()),
            };
            let mut bot = json!({"token_file": absolute_path(token_file), "chats": chats});
            for (key, text) in [("api_url", api_url), ("proxy", proxy)] {
                if !text.is_empty() {
                    bot[key] = json!(text);
                }
            }
            if !users.is_empty() {
                bot["users"] = json!(users);
            }
            NewChannel { kind: "telegram", config: bot, secrets: vec![("token", token)], detail }
        }
        ChannelArgs::Email { smtp, user, password_file, smtp_ca, tls, from, to } => {
            let (mut mail, mut secrets) = (json!({"smtp": smtp, "from": from, "to": to}), Vec::new());
            for (key, text) in [("user", user), ("tls", tls)] {
                if let Some(text) = text {
                    mail[key] = json!(text);
                }
            }
            for (key, file) in [("password", password_file), ("ca", smtp_ca)] {
                if let Some(file) = file {
                    secrets.push((key, read_secret(file)?));
                    mail[format!("{key}_file")] = json!(absolute_path(file));
                }
            }
            plain("email", mail, secrets)
        }
        ChannelArgs::Webhook { url, secret_file } => {
            let (mut hook, mut secrets) = (json!({"url": url}), Vec::new());
            if let Some(file) = secret_file {
                secrets.push(("secret", read_secret(file)?));
                hook["secret_file"] = json!(absolute_path(file));
            }
            plain("webhook", hook, secrets)
        }
        ChannelArgs::Slack { url_file } => {
            let secrets = vec![("url", read_secret(url_file)?)];
            plain("slack", json!({"url_file": absolute_path(url_file)}), secrets)
        }
        ChannelArgs::Alertmanager { url } => plain("alertmanager", json!({ "url": url }), Vec::new()),
        ChannelArgs::Command { command } => {
            let mut argv = command.clone();
            if let Some(program) = argv.first_mut() {
                *program = absolute_path(Path::new(program));
                if !program.starts_with('/') {
                    let message = format!("`{program}` is not an absolute path to a program");
                    let hint = "use a path that exists on every server, such as /usr/local/bin/notify";
                    return Err(Error::invalid(message).hint(hint));
                }
            }
            plain("command", json!(argv), Vec::new())
        }
    })
}

/// Returns a file's absolute path, or the path as given if it cannot be resolved.
fn absolute_path(path: &Path) -> String {
    path.canonicalize().unwrap_or_else(|_| path.to_owned()).display().to_string()
}

/// Finds the only chat that has recently messaged the bot. Returns its ID and text for the success message.
async fn discover_chat(
    servers: &Servers,
    token: &str,
    api_url: &str,
    proxy: &str,
) -> Result<(Vec<String>, String), Error> {
    let request = ListChats { token: token.to_owned(), api_url: api_url.to_owned(), proxy: proxy.to_owned() };
    let list = servers.send(&request).await?;
    let bot = list.warnings.first().cloned().unwrap_or_default();
    match &list.items[..] {
        [] => Err(Error::not_found(format!("the bot @{bot} has not received any messages recently")).hint(
            "send it a message in Telegram, directly or in a group that it belongs to, then run this command again",
        )),
        [chat] => Ok((vec![chat.id.to_string()], format!(" to the chat with {} ({})", chat.name, chat.id))),
        several => {
            let details = several.iter().map(|chat| format!("--chat {}   {}", chat.id, chat.name)).collect();
            Err(Error::invalid(format!("the bot @{bot} has received messages from several chats"))
                .details(details)
                .hint("choose the chats to notify with --chat"))
        }
    }
}
