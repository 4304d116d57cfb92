//! A fake Telegram Bot API server. It follows <https://core.telegram.org/bots/api> and validates requests as
//! strictly as the real one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::webhook::{Fields, ReceivedRequest, Reply, Server, lock};
use super::{Content, RenderedText, wait_for};

/// A fake Telegram Bot API server for one bot. It stops on drop.
pub struct Telegram {
    server: Server,
    bot: Arc<Bot>,
}

/// A record of an accepted message or message edit.
#[derive(Clone, Debug)]
pub struct SentMessage {
    /// The time of arrival.
    pub at: Instant,
    /// `sendMessage` or `editMessageText`.
    pub method: String,
    pub chat: i64,
    /// The topic ID in a supergroup.
    pub thread: Option<i64>,
    /// The message ID, which is unique across all chats.
    pub message_id: i64,
    /// The ID of the message that this one replies to.
    pub reply_to: Option<i64>,
    /// The visible text, without markup.
    pub text: String,
    /// The text as sent, including markup.
    pub raw: String,
    /// The label of each button, and its `callback_data` or URL.
    pub buttons: Vec<(String, String)>,
    /// Whether the message arrives without a sound. Always true for edits.
    pub silent: bool,
}

/// A failure to inject into a send or edit request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFailure {
    /// HTTP 429: the bot must wait `retry_after` seconds.
    RateLimited { retry_after: u64 },
    /// 403: the user has blocked the bot.
    Forbidden,
    /// HTTP 500.
    ServerError,
    /// The message is accepted, but the connection closes without a response.
    HangUp,
}

impl Telegram {
    /// Starts the server on a free port with the given bot token, such as `123:abc`.
    ///
    /// # Panics
    /// If the token is malformed.
    #[must_use]
    pub fn start(token: &str) -> Self {
        let id = token.split_once(':').and_then(|(id, _)| id.parse::<u32>().ok());
        let id = id.expect("a token starts with the bot ID and a colon");
        let me = json!({"id": id, "is_bot": true, "first_name": "Test", "username": "test_bot"});
        let state = Mutex::new(State { me, ..State::default() });
        let bot = Arc::new(Bot { token: token.to_owned(), state, has_changed: Condvar::new() });
        let shared = bot.clone();
        Self { server: Server::start(move |request| shared.handle(&request)), bot }
    }

    /// Returns the base URL, which precedes `/bot<token>/<method>`.
    #[must_use]
    pub fn url(&self) -> String {
        self.server.url()
    }

    /// Adds the bot to a chat. [`user_message`](Self::user_message) does this implicitly. As in Telegram,
    /// user IDs are positive, and topics exist only in supergroups, whose IDs are below -1000000000000.
    pub fn add_chat(&self, chat: i64) {
        lock(&self.bot.state).chats.insert(chat);
    }

    /// Returns the accepted messages and edits in order.
    #[must_use]
    pub fn sent(&self) -> Vec<SentMessage> {
        lock(&self.bot.state).sent.clone()
    }

    /// Waits until a message matches the predicate, and returns the first match.
    ///
    /// # Panics
    /// On timeout. The message lists all accepted messages.
    pub fn wait_for(&self, description: &str, predicate: impl Fn(&SentMessage) -> bool) -> SentMessage {
        wait_for(description, || self.sent(), predicate)
    }

    /// Queues a failure for `times` further send or edit requests. Other API methods are not affected.
    pub fn fail_next(&self, times: usize, failure: InjectedFailure) {
        lock(&self.bot.state).failures.extend(std::iter::repeat_n(failure, times));
    }

    /// Simulates a chat message from a user, given as ID and name.
    pub fn user_message(&self, chat: i64, user: (i64, &str), text: &str) {
        let mut state = lock(&self.bot.state);
        state.chats.insert(chat);
        let rendered = RenderedText { text: text.to_owned(), ..RenderedText::default() };
        let content = Content { rendered, ..Content::default() };
        let (_, mut message) =
            state.add(Message { chat, from: user_json(user), content, ..Message::default() });
        if text.starts_with('/') {
            let length = text.split_whitespace().next().unwrap_or_default().encode_utf16().count();
            message["entities"] = json!([{"type": "bot_command", "offset": 0, "length": length}]);
        }
        state.update("message", message);
        self.bot.has_changed.notify_all();
    }

    /// Simulates a user pressing a message's button. The button may have been removed by an edit since.
    ///
    /// # Panics
    /// If the message never had such a button.
    pub fn press_button(&self, user: (i64, &str), message_id: i64, data: &str) {
        let mut state = lock(&self.bot.state);
        let below = state.sent.iter().filter(|sent| sent.message_id == message_id);
        let below: Vec<_> = below.flat_map(|sent| sent.buttons.clone()).collect();
        assert!(below.iter().any(|(_, it)| it == data), "{message_id} has no button {data:?}: {below:?}");
        state.presses += 1;
        let (id, message) = (state.presses.to_string(), state.messages[&message_id].json(message_id));
        let press = json!({"id": id, "from": user_json(user), "message": message, "chat_instance": "1", "data": data});
        state.update("callback_query", press);
        self.bot.has_changed.notify_all();
    }

    /// Returns the number of requests received, including failed requests and `getUpdates` calls.
    #[must_use]
    pub fn requests(&self) -> usize {
        lock(&self.bot.state).requests
    }

    /// Returns the callback query ID and the text of each answered button press.
    #[must_use]
    pub fn answered(&self) -> Vec<(String, String)> {
        lock(&self.bot.state).answered.clone()
    }
}

struct Bot {
    token: String,
    state: Mutex<State>,
    has_changed: Condvar,
}

#[derive(Default)]
struct State {
    me: Value,
    chats: BTreeSet<i64>,
    sent: Vec<SentMessage>,
    messages: BTreeMap<i64, Message>,
    failures: VecDeque<InjectedFailure>,
    requests: usize,
    /// The updates that the bot has not confirmed, by update ID.
    updates: BTreeMap<i64, Value>,
    last_update: i64,
    /// The kinds of update to keep. An empty list keeps all kinds.
    allowed: Vec<Value>,
    /// The number of `getUpdates` requests. Only the latest request may keep waiting.
    polls: usize,
    presses: i64,
    answered: Vec<(String, String)>,
}

/// The current state of a message.
#[derive(Default)]
struct Message {
    chat: i64,
    thread: Option<i64>,
    reply_to: Option<i64>,
    from: Value,
    date: u64,
    content: Content,
}

/// A result, or an HTTP status and an error description.
type Outcome<T = Value> = Result<T, (u16, String)>;

fn bad_request<T>(reason: impl AsRef<str>) -> Outcome<T> {
    Err((400, format!("Bad Request: {}", reason.as_ref())))
}

fn user_json((id, name): (i64, &str)) -> Value {
    json!({"id": id, "is_bot": false, "first_name": name, "username": name})
}

impl Bot {
    fn handle(&self, request: &ReceivedRequest) -> Reply {
        let path = request.path.split('?').next().unwrap_or_default();
        let method = path.strip_prefix(&format!("/bot{}/", self.token)).map(str::to_ascii_lowercase);
        let is_message = matches!(method.as_deref(), Some("sendmessage" | "editmessagetext"));
        let mut state = lock(&self.state);
        state.requests += 1;
        let failure = if is_message { state.failures.pop_front() } else { None };
        drop(state);
        let outcome = match failure {
            Some(InjectedFailure::RateLimited { retry_after }) => {
                Err((429, format!("Too Many Requests: retry after {retry_after}")))
            }
            Some(InjectedFailure::Forbidden) => {
                Err((403, "Forbidden: bot was blocked by the user".to_owned()))
            }
            Some(InjectedFailure::ServerError) => Err((500, "Internal Server Error".to_owned())),
            Some(InjectedFailure::HangUp) | None => match method {
                Some(method) => self.call(&method, request),
                None => Err((401, "Unauthorized".to_owned())),
            },
        };
        if failure == Some(InjectedFailure::HangUp) && outcome.is_ok() {
            return Reply::HangUp;
        }
        let (status, mut answer) = match outcome {
            Ok(result) => (200, json!({"ok": true, "result": result})),
            Err((code, reason)) => (code, json!({"ok": false, "error_code": code, "description": reason})),
        };
        if let Some(InjectedFailure::RateLimited { retry_after }) = failure {
            answer["parameters"] = json!({"retry_after": retry_after});
        }
        Reply::Text(status, "application/json", answer.to_string())
    }

    fn call(&self, method: &str, request: &ReceivedRequest) -> Outcome {
        let Some(fields) = request.fields() else { return bad_request("can't parse JSON object") };
        match method {
            "getme" => Ok(lock(&self.state).me.clone()),
            "getupdates" => self.updates(&fields),
            "sendmessage" => lock(&self.state).send(&fields),
            "editmessagetext" => lock(&self.state).edit(&fields),
            "answercallbackquery" => lock(&self.state).answer_press(&fields),
            "deletewebhook" => {
                lock(&self.state).updates.retain(|_, _| fields.text("drop_pending_updates") != "true");
                Ok(Value::Bool(true))
            }
            _ => Err((404, "Not Found: method not found".to_owned())),
        }
    }

    fn updates(&self, fields: &Fields) -> Outcome {
        let mut state = lock(&self.state);
        state.polls += 1;
        let poll_id = state.polls;
        self.has_changed.notify_all();
        let first = match fields.number("offset").unwrap_or(0) {
            // A negative offset counts from the end.
            back @ ..0 => state.last_update + 1 + back,
            // The bot may remember an offset from before the update IDs were reset, which Telegram does
            // occasionally.
            stale if stale > state.last_update + 1 => 0,
            first => first,
        };
        state.updates = state.updates.split_off(&first);
        if let Value::Array(allowed) = fields.value("allowed_updates") {
            state.allowed = allowed;
        }
        let limit = fields.number("limit").unwrap_or(100).clamp(1, 100) as usize;
        let timeout = fields.number("timeout").unwrap_or(0).clamp(0, 50);
        let until = Instant::now() + Duration::from_secs(timeout as u64);
        loop {
            if state.polls != poll_id {
                return Err((409, "Conflict: terminated by other getUpdates request; make sure that only one bot instance is running".to_owned()));
            }
            let remaining = until.saturating_duration_since(Instant::now());
            if !state.updates.is_empty() || remaining.is_zero() {
                return Ok(state.updates.values().take(limit).cloned().collect());
            }
            state = self.has_changed.wait_timeout(state, remaining).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

impl State {
    fn update(&mut self, kind: &str, payload: Value) {
        if self.allowed.is_empty() || self.allowed.iter().any(|allowed| allowed == kind) {
            self.last_update += 1;
            self.updates.insert(self.last_update, json!({"update_id": self.last_update, kind: payload}));
        }
    }

    fn add(&mut self, mut message: Message) -> (i64, Value) {
        let number = self.messages.len() as i64 + 1;
        message.date = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let json = message.json(number);
        self.messages.insert(number, message);
        (number, json)
    }

    fn chat(&self, fields: &Fields) -> Outcome<i64> {
        let chat = fields.number("chat_id").filter(|chat| self.chats.contains(chat));
        chat.map_or_else(|| bad_request("chat not found"), Ok)
    }

    fn send(&mut self, fields: &Fields) -> Outcome {
        let content = Content::parse(fields).or_else(bad_request)?;
        let chat = self.chat(fields)?;
        let thread = fields.number("message_thread_id");
        // Topic 1 is the default topic, and Telegram rejects it when it is named explicitly.
        if thread.is_some_and(|thread| thread == 1 || chat > -1_000_000_000_000) {
            return bad_request("message thread not found");
        }
        let reply = fields.value("reply_parameters");
        let reply_to = reply["message_id"].as_i64().or_else(|| fields.number("reply_to_message_id"));
        let may_miss = reply["allow_sending_without_reply"] == true;
        let exists = |number: &i64| self.messages.get(number).is_some_and(|message| message.chat == chat);
        if !may_miss && !reply_to.as_ref().is_none_or(exists) {
            return bad_request("message to be replied not found");
        }
        let reply_to = reply_to.filter(exists);
        let message = Message { chat, thread, reply_to, from: self.me.clone(), date: 0, content };
        let (number, json) = self.add(message);
        self.record_sent("sendMessage", number, fields.text("disable_notification") == "true");
        Ok(json)
    }

    fn edit(&mut self, fields: &Fields) -> Outcome {
        let content = Content::parse(fields).or_else(bad_request)?;
        let chat = self.chat(fields)?;
        let number = fields.number("message_id").unwrap_or_default();
        let Some(message) = self.messages.get_mut(&number).filter(|message| message.chat == chat) else {
            return bad_request("message to edit not found");
        };
        if message.from["is_bot"] != true {
            return bad_request("message can't be edited");
        }
        if message.content.looks_like(&content) {
            return bad_request(
                "message is not modified: specified new message content and reply markup are exactly the same as a current content and reply markup of the message",
            );
        }
        message.content = content;
        let json = message.json(number);
        self.record_sent("editMessageText", number, true);
        Ok(json)
    }

    fn record_sent(&mut self, method: &str, message_id: i64, silent: bool) {
        let Message { chat, thread, reply_to, ref content, .. } = self.messages[&message_id];
        let Content { raw, rendered: RenderedText { text, .. }, buttons, .. } = content.clone();
        let (at, method) = (Instant::now(), method.to_owned());
        self.sent.push(SentMessage {
            at,
            method,
            chat,
            thread,
            message_id,
            reply_to,
            text,
            raw,
            buttons,
            silent,
        });
    }

    fn answer_press(&mut self, fields: &Fields) -> Outcome {
        let (id, text) = (fields.text("callback_query_id"), fields.text("text"));
        if !id.parse().is_ok_and(|id| (1..=self.presses).contains(&id)) {
            return bad_request("query is too old and response timeout expired or query ID is invalid");
        }
        if text.chars().count() > 200 {
            return bad_request("MESSAGE_TOO_LONG");
        }
        self.answered.push((id, text));
        Ok(Value::Bool(true))
    }
}

impl Message {
    fn json(&self, number: i64) -> Value {
        let kind = match self.chat {
            1.. => "private",
            -1_000_000_000_000..=0 => "group",
            _ => "supergroup",
        };
        let chat = json!({"id": self.chat, "type": kind, "title": "Test"});
        let other = self.reply_to.map(|other| json!({"message_id": other, "chat": chat, "date": self.date}));
        let mut json = json!({
            "message_id": number, "from": self.from, "chat": chat, "date": self.date, "text": self.content.rendered.text,
            "message_thread_id": self.thread, "is_topic_message": self.thread.map(|_| true),
            "reply_to_message": other, "reply_markup": self.content.keyboard,
        });
        json.as_object_mut().expect("a JSON object").retain(|_, value| !value.is_null());
        json
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::docker::http;
    use std::net::TcpStream;

    const CHAT: i64 = -1_001_234_567_890;

    fn start() -> Telegram {
        let telegram = Telegram::start("123:abc");
        telegram.add_chat(CHAT);
        telegram
    }

    /// Returns the `result` field of the response, or the error.
    fn call(telegram: &Telegram, method: &str, fields: &Value) -> Result<Value, String> {
        let addr = telegram.url().replace("http://", "");
        let stream = TcpStream::connect(addr).expect("it listens");
        let request = format!("POST /bot123:abc/{method}");
        let answer =
            http::call(stream, &request, &["Content-Type: application/json"], fields.to_string().as_bytes())?;
        let mut answer: Value = serde_json::from_slice(&answer).map_err(|error| error.to_string())?;
        Ok(answer["result"].take())
    }

    fn assert_rejected(telegram: &Telegram, method: &str, fields: &Value, reason: &str) {
        let error = call(telegram, method, fields).expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }

    #[test]
    fn records_sent_and_edited_messages() {
        let telegram = start();
        let keyboard = json!({"inline_keyboard": [[{"text": "Quiet", "callback_data": "q:1"}, {"text": "See", "url": "https://a.b/c"}]]});
        let first = json!({"chat_id": CHAT, "message_thread_id": 7, "text": "<b>down</b>", "parse_mode": "HTML", "reply_markup": keyboard});
        let number = call(&telegram, "sendMessage", &first).expect("accepted")["message_id"].clone();
        // All values are strings, as in a form-encoded request.
        let second = json!({"chat_id": CHAT.to_string(), "text": " up ", "disable_notification": "true", "reply_markup": keyboard.to_string(),
            "reply_parameters": json!({"message_id": number}).to_string()});
        call(&telegram, "sendMessage", &second).expect("accepted");
        let change = json!({"chat_id": CHAT, "message_id": number, "text": "down"});
        call(&telegram, "editMessageText", &change).expect("removing the bold markup is a change");
        assert_rejected(&telegram, "editMessageText", &change, "Bad Request: message is not modified");
        let sent = telegram.sent();
        let texts: Vec<_> =
            sent.iter().map(|sent| (sent.text.as_str(), sent.buttons.len(), sent.silent)).collect();
        assert_eq!(texts, [("down", 2, false), ("up", 2, true), ("down", 0, true)]);
        assert_eq!(
            (sent[0].thread, sent[1].reply_to, sent[2].thread),
            (Some(7), Some(sent[0].message_id), Some(7))
        );
        assert_eq!(sent[0].buttons[0], ("Quiet".to_owned(), "q:1".to_owned()));
    }

    #[test]
    fn rejects_requests_that_telegram_rejects() {
        let telegram = start();
        let button = |button: Value| json!({"chat_id": CHAT, "text": "a", "reply_markup": {"inline_keyboard": [[button]]}});
        for (fields, reason) in [
            (json!({"chat_id": 5, "text": "a"}), "Bad Request: chat not found\""),
            (json!({"chat_id": CHAT, "text": " \n"}), "message text is empty"),
            (json!({"chat_id": CHAT, "text": "😀".repeat(2049)}), "message is too long"),
            (
                json!({"chat_id": CHAT, "text": "a.", "parse_mode": "MarkdownV2"}),
                "can't parse entities: Character '.'",
            ),
            (json!({"chat_id": CHAT, "text": "a", "message_thread_id": 1}), "message thread not found"),
            (
                json!({"chat_id": CHAT, "text": "a", "reply_to_message_id": 9}),
                "message to be replied not found",
            ),
            (button(json!({"text": "a", "callback_data": "é".repeat(33)})), "BUTTON_DATA_INVALID"),
            (button(json!({"text": "a", "url": "http://localhost:80/"})), "Wrong HTTP URL"),
            (button(json!({"text": "a"})), "Text buttons are unallowed"),
        ] {
            assert_rejected(&telegram, "sendMessage", &fields, reason);
        }
        assert_rejected(&telegram, "sendPigeon", &json!({}), "404");
        let other = TcpStream::connect(telegram.url().replace("http://", "")).expect("it listens");
        let other = http::call(other, "GET /bot123:abd/getMe", &[], b"").expect_err("another token");
        assert!(other.contains("401"), "{other}");
        assert!(telegram.sent().is_empty());
        let longest =
            json!({"chat_id": CHAT, "text": format!("<b>{}</b>", "😀".repeat(2048)), "parse_mode": "HTML"});
        call(&telegram, "sendMessage", &longest).expect("accepted");
    }

    #[test]
    fn injected_failures_apply_in_order_to_messages_only() {
        let telegram = start();
        telegram.fail_next(1, InjectedFailure::RateLimited { retry_after: 3 });
        telegram.fail_next(2, InjectedFailure::ServerError);
        telegram.fail_next(1, InjectedFailure::HangUp);
        let fields = json!({"chat_id": CHAT, "text": "a"});
        call(&telegram, "getMe", &json!({})).expect("getMe is not affected");
        assert_rejected(&telegram, "sendMessage", &fields, "\"parameters\":{\"retry_after\":3}");
        assert_rejected(&telegram, "sendMessage", &fields, "500");
        assert_rejected(&telegram, "sendMessage", &fields, "500");
        assert!(telegram.sent().is_empty());
        assert_rejected(&telegram, "sendMessage", &fields, "");
        assert_eq!(telegram.sent().len(), 1, "the message is accepted despite the hang-up");
        call(&telegram, "sendMessage", &fields).expect("accepted");
        assert_eq!(telegram.requests(), 6);
    }

    #[test]
    fn updates_stay_until_they_are_confirmed() {
        let telegram = start();
        let get_updates = |fields: Value| call(&telegram, "getUpdates", &fields);
        std::thread::scope(|scope| {
            let first = scope.spawn(|| get_updates(json!({"timeout": 50})));
            crate::wait::until(Duration::from_secs(9), "the first poll is waiting", || {
                if telegram.requests() == 1 { Ok(()) } else { Err("no request yet".to_owned()) }
            });
            let second = scope.spawn(|| {
                get_updates(json!({"timeout": 50, "allowed_updates": ["message", "callback_query"]}))
            });
            let conflict = first.join().expect("it ends").expect_err("a newer poll replaces this one");
            assert!(conflict.contains("409"), "{conflict}");
            telegram.user_message(5, (5, "ann"), "/mute web 2h");
            let updates = second.join().expect("it ends").expect("updates");
            assert_eq!(updates[0]["message"]["entities"][0]["length"], 5);
            assert_eq!(updates[0]["message"]["from"]["username"], "ann");
        });
        let keyboard = json!({"inline_keyboard": [[{"text": "Quiet", "callback_data": "q"}]]});
        call(&telegram, "sendMessage", &json!({"chat_id": 5, "text": "a", "reply_markup": keyboard}))
            .expect("the user's message added the chat");
        telegram.press_button((5, "ann"), telegram.sent()[0].message_id, "q");
        assert_eq!(
            get_updates(json!({})).expect("updates").as_array().map(Vec::len),
            Some(2),
            "nothing was confirmed"
        );
        let updates = get_updates(json!({"offset": 2})).expect("updates");
        assert_eq!(
            (updates[0]["update_id"].as_i64(), &updates[0]["callback_query"]["data"]),
            (Some(2), &json!("q"))
        );
        let answer = json!({"callback_query_id": updates[0]["callback_query"]["id"], "text": "done"});
        call(&telegram, "answerCallbackQuery", &answer).expect("the query exists");
        assert_rejected(
            &telegram,
            "answerCallbackQuery",
            &json!({"callback_query_id": "9"}),
            "query ID is invalid",
        );
        assert_eq!(telegram.answered(), [("1".to_owned(), "done".to_owned())]);
        assert_eq!(get_updates(json!({"offset": 3})).expect("updates"), json!([]));
    }
}
