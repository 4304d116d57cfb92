//! Client for the Telegram Bot API: <https://core.telegram.org/bots/api>.

use std::time::Duration;

use jobspec::alertfile::Telegram;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use server_core::alerts::render;

use super::http::{client, said};
use super::{Delivery, DeliveryError, secret};

/// How long its servers may take.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long they wait for news before they answer that there is none.
const POLL: Duration = Duration::from_secs(25);

/// A bot that can be asked.
pub struct Bot {
    client: reqwest::Client,
    /// With the token in it: never shown.
    base: String,
}

/// A chat that somebody has written to the bot in.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chat {
    /// Its number.
    pub id: i64,
    /// Its title, or who is there.
    pub name: String,
}

#[derive(Deserialize)]
struct ApiResponse<T> {
    ok: bool,
    result: Option<T>,
    #[serde(default)]
    error_code: u16,
    #[serde(default)]
    description: String,
    #[serde(default)]
    parameters: Parameters,
}

#[derive(Default, Deserialize)]
struct Parameters {
    retry_after: Option<u64>,
}

/// What a bot hears.
#[derive(Clone, Debug, Deserialize)]
pub struct Update {
    /// Counts up.
    pub update_id: i64,
    /// Somebody has written.
    pub message: Option<IncomingMessage>,
    /// Somebody has pressed a button.
    pub callback_query: Option<CallbackQuery>,
}

/// What somebody has written.
#[derive(Clone, Debug, Deserialize)]
pub struct IncomingMessage {
    /// Where.
    pub chat: TelegramChat,
}

/// A chat, as Telegram tells of it.
#[derive(Clone, Debug, Deserialize)]
pub struct TelegramChat {
    /// Its number.
    pub id: i64,
    title: Option<String>,
    username: Option<String>,
    first_name: Option<String>,
}

/// A button that was pressed.
#[derive(Clone, Debug, Deserialize)]
pub struct CallbackQuery {
    /// What it is answered by.
    pub id: String,
    /// Who.
    pub from: User,
    /// Which.
    pub data: Option<String>,
}

/// Somebody.
#[derive(Clone, Debug, Deserialize)]
pub struct User {
    /// Their number.
    pub id: i64,
    username: Option<String>,
    first_name: Option<String>,
}

impl User {
    /// What people call them.
    #[must_use]
    pub fn name(&self) -> String {
        let name = self.username.as_ref().or(self.first_name.as_ref());
        name.map_or_else(|| self.id.to_string(), String::clone)
    }
}

impl Bot {
    /// Makes one. Nothing is asked yet.
    ///
    /// # Errors
    /// When the proxy is none.
    pub fn new(api_url: &str, token: &str, proxy: Option<&str>) -> Result<Self, DeliveryError> {
        let client = client(TIMEOUT + POLL, None, proxy)?;
        Ok(Self { client, base: format!("{}/bot{}", api_url.trim_end_matches('/'), token.trim()) })
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        method: &str,
        body: &Value,
        within: Duration,
    ) -> Result<T, DeliveryError> {
        let request = self.client.post(format!("{}/{method}", self.base)).timeout(within);
        let request = request.header("content-type", "application/json").body(body.to_string());
        let answer = request.send().await.map_err(|error| DeliveryError::new(said(error)))?;
        let status = answer.status();
        let body = answer.bytes().await.map_err(|error| DeliveryError::new(said(error)))?;
        let answer = serde_json::from_slice::<ApiResponse<T>>(&body);
        let answer =
            answer.map_err(|_| DeliveryError::new(format!("{status}, and not in Telegram's words")))?;
        match answer.result.filter(|_| answer.ok) {
            Some(result) => Ok(result),
            None => Err(DeliveryError {
                why: format!("Telegram says: {}", answer.description),
                retry_after: answer.parameters.retry_after.map(Duration::from_secs),
                is_permanent: matches!(answer.error_code, 400..=404),
            }),
        }
    }

    /// Returns the bot's own name.
    ///
    /// # Errors
    /// When there is no such bot.
    pub async fn name(&self) -> Result<String, DeliveryError> {
        let own: User = self.ask("getMe", &json!({}), TIMEOUT).await?;
        Ok(own.name())
    }

    /// Returns the chats that somebody has lately written to the bot in.
    ///
    /// # Errors
    /// Those of asking.
    pub async fn chats(&self) -> Result<Vec<Chat>, DeliveryError> {
        let updates: Vec<Update> = self.ask("getUpdates", &json!({"timeout": 0}), TIMEOUT).await?;
        let places = updates.into_iter().filter_map(|update| Some(update.message?.chat));
        let mut chats: Vec<Chat> = places
            .map(|place| {
                let name = place.title.or(place.username).or(place.first_name);
                Chat { id: place.id, name: name.unwrap_or_default() }
            })
            .collect();
        chats.sort();
        chats.dedup_by_key(|chat| chat.id);
        Ok(chats)
    }

    /// Waits for what it hears from `offset` on.
    ///
    /// # Errors
    /// Those of asking.
    pub async fn updates(&self, offset: i64) -> Result<Vec<Update>, DeliveryError> {
        let body =
            json!({"offset": offset, "timeout": POLL.as_secs(), "allowed_updates": ["callback_query"]});
        self.ask("getUpdates", &body, TIMEOUT + POLL).await
    }

    /// Answers who has pressed a button.
    ///
    /// # Errors
    /// Those of asking.
    pub async fn answer(&self, pressed: &CallbackQuery, text: &str) -> Result<(), DeliveryError> {
        let body = json!({"callback_query_id": pressed.id, "text": text});
        self.ask::<Value>("answerCallbackQuery", &body, TIMEOUT).await.map(drop)
    }
}

#[derive(Deserialize)]
struct Sent {
    message_id: i64,
}

/// Writes to every chat that has not got it yet. One that refuses does not keep the others from it.
pub(super) async fn deliver(telegram: &Telegram, delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    let Delivery { file, secrets, message, reference, done, .. } = delivery;
    let bot = Bot::new(&telegram.api_url, secret(secrets, &telegram.token.name)?, telegram.proxy.as_deref())?;
    let text = render::telegram(file, message);
    let mut refused = None;
    for chat in &telegram.chats {
        if done.iter().any(|taken| taken.split(' ').next() == Some(chat)) {
            continue;
        }
        let id = chat.parse::<i64>().map_or_else(|_| json!(chat), |id| json!(id));
        let mut body = json!({
            "chat_id": id, "text": text, "parse_mode": "HTML", "disable_notification": message.quiet,
            "link_preview_options": {"is_disabled": true},
        });
        if let Some(thread) = telegram.thread {
            body["message_thread_id"] = json!(thread);
        }
        if let Some(buttons) = render::buttons(message).filter(|_| !telegram.users.is_empty()) {
            body["reply_markup"] = buttons;
        }
        let before =
            reference.split(',').filter_map(|place| place.split_once(' ')).find(|(place, _)| place == chat);
        if let Some(first) = before.and_then(|(_, id)| id.parse::<i64>().ok()) {
            body["reply_parameters"] = json!({"message_id": first, "allow_sending_without_reply": true});
        }
        match bot.ask::<Sent>("sendMessage", &body, TIMEOUT).await {
            Ok(sent) => {
                done.insert(format!("{chat} {}", sent.message_id));
            }
            Err(why) if refused.as_ref().is_some_and(|before: &DeliveryError| !before.is_permanent) => {
                drop(why)
            }
            Err(why) => refused = Some(DeliveryError { why: format!("chat {chat}: {}", why.why), ..why }),
        }
    }
    match refused {
        // One chat that is gone must not keep the others from what comes next.
        Some(refused) if !refused.is_permanent || done.is_empty() => Err(refused),
        refused => {
            if let Some(refused) = refused {
                tracing::warn!(why = refused.why, "a chat takes no messages, and others do");
            }
            Ok(done.iter().cloned().collect::<Vec<_>>().join(","))
        }
    }
}
