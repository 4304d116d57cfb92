//! A Telegram for tests: the bot API as <https://core.telegram.org/bots/api> documents it, and as strict as the real one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::webhook::{Answer, Fields, Got, Server, lock};
use super::{Content, Shown, wait_for};

/// A server that speaks the bot API of Telegram, for one bot. Dropped, it ends.
pub struct Telegram {
    server: Server,
    bot: Arc<Bot>,
}

/// A message that was accepted, or what one was changed to.
#[derive(Clone, Debug)]
pub struct Told {
    /// When it came.
    pub at: Instant,
    /// `sendMessage` or `editMessageText`.
    pub method: String,
    /// Where it stands.
    pub chat: i64,
    /// In which topic of a supergroup.
    pub thread: Option<i64>,
    /// Its number, which no message of another chat has.
    pub message_id: i64,
    /// Which message it answers.
    pub reply_to: Option<i64>,
    /// As readers see it, markup taken out.
    pub text: String,
    /// As it was sent.
    pub raw: String,
    /// What stands on each button, and its `callback_data` or the address that it opens.
    pub buttons: Vec<(String, String)>,
    /// Whether no phone makes a sound, as none does when a message changes.
    pub silent: bool,
}

/// How a message is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// 429: the bot has to wait so many seconds.
    TooMany {
        /// The seconds.
        retry_after: u64,
    },
    /// 403: the user has blocked the bot.
    Forbidden,
    /// 500.
    Broken,
    /// The message is accepted, and the connection closes without an answer.
    HangUp,
}

impl Telegram {
    /// Starts one on a free port, whose bot has this token, such as `123:abc`.
    ///
    /// # Panics
    /// When no bot of Telegram has such a token.
    #[must_use]
    pub fn start(token: &str) -> Self {
        let id = token.split_once(':').and_then(|(id, _)| id.parse::<u32>().ok());
        let id = id.expect("a token begins with the number of its bot, and a colon");
        let me = json!({"id": id, "is_bot": true, "first_name": "Test", "username": "test_bot"});
        let state = Mutex::new(State { me, ..State::default() });
        let bot = Arc::new(Bot { token: token.to_owned(), state, has_changed: Condvar::new() });
        let theirs = bot.clone();
        Self { server: Server::start(move |got| theirs.answer(&got)), bot }
    }

    /// Returns what stands before `/bot<token>/<method>`.
    #[must_use]
    pub fn url(&self) -> String {
        self.server.url()
    }

    /// Adds the bot to a chat. Those in which somebody [`writes`](Self::writes) have it already. As everywhere in Telegram, a person's
    /// number is above 0, and topics are in supergroups alone, whose numbers are below -1000000000000.
    pub fn knows(&self, chat: i64) {
        lock(&self.bot.state).chats.insert(chat);
    }

    /// Returns the messages that were accepted, and their changes, in order.
    #[must_use]
    pub fn told(&self) -> Vec<Told> {
        lock(&self.bot.state).told.clone()
    }

    /// Waits until such a message has come, and returns the first.
    ///
    /// # Panics
    /// When none comes in time: with all that came.
    pub fn wait_for(&self, what: &str, found: impl Fn(&Told) -> bool) -> Told {
        wait_for(what, || self.told(), found)
    }

    /// Refuses the next messages and changes of messages, after those that it refuses already. All else is answered.
    pub fn refuse_next(&self, times: usize, refusal: Refusal) {
        lock(&self.bot.state).refusals.extend(std::iter::repeat_n(refusal, times));
    }

    /// Somebody, by number and name, writes where the bot reads it.
    pub fn writes(&self, chat: i64, user: (i64, &str), text: &str) {
        let mut state = lock(&self.bot.state);
        state.chats.insert(chat);
        let shown = Shown { text: text.to_owned(), ..Shown::default() };
        let content = Content { shown, ..Content::default() };
        let (_, mut message) = state.add(Message { chat, from: person(user), content, ..Message::default() });
        if text.starts_with('/') {
            let length = text.split_whitespace().next().unwrap_or_default().encode_utf16().count();
            message["entities"] = json!([{"type": "bot_command", "offset": 0, "length": length}]);
        }
        state.update("message", message);
        self.bot.has_changed.notify_all();
    }

    /// Somebody presses a button below a message, maybe one that is there no more.
    ///
    /// # Panics
    /// When the message never had such a button.
    pub fn presses(&self, user: (i64, &str), message_id: i64, data: &str) {
        let mut state = lock(&self.bot.state);
        let below = state.told.iter().filter(|told| told.message_id == message_id);
        let below: Vec<_> = below.flat_map(|told| told.buttons.clone()).collect();
        assert!(below.iter().any(|(_, it)| it == data), "{message_id} has no button {data:?}: {below:?}");
        state.presses += 1;
        let (id, message) = (state.presses.to_string(), state.messages[&message_id].json(message_id));
        let press =
            json!({"id": id, "from": person(user), "message": message, "chat_instance": "1", "data": data});
        state.update("callback_query", press);
        self.bot.has_changed.notify_all();
    }

    /// Returns how many requests came, those that were refused and those for updates too.
    #[must_use]
    pub fn requests(&self) -> usize {
        lock(&self.bot.state).requests
    }

    /// Returns which presses of buttons were answered, and with what text.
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
    told: Vec<Told>,
    messages: BTreeMap<i64, Message>,
    refusals: VecDeque<Refusal>,
    requests: usize,
    /// What the bot has not confirmed, by number.
    updates: BTreeMap<i64, Value>,
    last_update: i64,
    /// The kinds of updates that are kept; all where it names none.
    allowed: Vec<Value>,
    /// How many requests for updates came: only the last one may wait.
    polls: usize,
    presses: i64,
    answered: Vec<(String, String)>,
}

/// A message as it is now.
#[derive(Default)]
struct Message {
    chat: i64,
    thread: Option<i64>,
    reply_to: Option<i64>,
    from: Value,
    date: u64,
    content: Content,
}

/// The result, or the status and the reason of a refusal.
type Outcome<T = Value> = Result<T, (u16, String)>;

fn bad<T>(reason: impl AsRef<str>) -> Outcome<T> {
    Err((400, format!("Bad Request: {}", reason.as_ref())))
}

fn person((id, name): (i64, &str)) -> Value {
    json!({"id": id, "is_bot": false, "first_name": name, "username": name})
}

impl Bot {
    fn answer(&self, got: &Got) -> Answer {
        let path = got.path.split('?').next().unwrap_or_default();
        let method = path.strip_prefix(&format!("/bot{}/", self.token)).map(str::to_ascii_lowercase);
        let is_message = matches!(method.as_deref(), Some("sendmessage" | "editmessagetext"));
        let mut state = lock(&self.state);
        state.requests += 1;
        let refusal = if is_message { state.refusals.pop_front() } else { None };
        drop(state);
        let outcome = match refusal {
            Some(Refusal::TooMany { retry_after }) => {
                Err((429, format!("Too Many Requests: retry after {retry_after}")))
            }
            Some(Refusal::Forbidden) => Err((403, "Forbidden: bot was blocked by the user".to_owned())),
            Some(Refusal::Broken) => Err((500, "Internal Server Error".to_owned())),
            Some(Refusal::HangUp) | None => match method {
                Some(method) => self.call(&method, got),
                None => Err((401, "Unauthorized".to_owned())),
            },
        };
        if refusal == Some(Refusal::HangUp) && outcome.is_ok() {
            return Answer::HangUp;
        }
        let (status, mut answer) = match outcome {
            Ok(result) => (200, json!({"ok": true, "result": result})),
            Err((code, reason)) => (code, json!({"ok": false, "error_code": code, "description": reason})),
        };
        if let Some(Refusal::TooMany { retry_after }) = refusal {
            answer["parameters"] = json!({"retry_after": retry_after});
        }
        Answer::Text(status, "application/json", answer.to_string())
    }

    fn call(&self, method: &str, got: &Got) -> Outcome {
        let Some(fields) = got.fields() else { return bad("can't parse JSON object") };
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
        let mine = state.polls;
        self.has_changed.notify_all();
        let first = match fields.number("offset").unwrap_or(0) {
            // From the end.
            back @ ..0 => state.last_update + 1 + back,
            // Of another time, which a bot may remember: the numbers begin anew now and then.
            far if far > state.last_update + 1 => 0,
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
            if state.polls != mine {
                return Err((409, "Conflict: terminated by other getUpdates request; make sure that only one bot instance is running".to_owned()));
            }
            let left = until.saturating_duration_since(Instant::now());
            if !state.updates.is_empty() || left.is_zero() {
                return Ok(state.updates.values().take(limit).cloned().collect());
            }
            state = self.has_changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

impl State {
    fn update(&mut self, kind: &str, what: Value) {
        if self.allowed.is_empty() || self.allowed.iter().any(|allowed| allowed == kind) {
            self.last_update += 1;
            self.updates.insert(self.last_update, json!({"update_id": self.last_update, kind: what}));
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
        chat.map_or_else(|| bad("chat not found"), Ok)
    }

    fn send(&mut self, fields: &Fields) -> Outcome {
        let content = Content::read(fields).or_else(bad)?;
        let chat = self.chat(fields)?;
        let thread = fields.number("message_thread_id");
        // 1 is the number of the topic of what names none, which nobody may name.
        if thread.is_some_and(|thread| thread == 1 || chat > -1_000_000_000_000) {
            return bad("message thread not found");
        }
        let reply = fields.value("reply_parameters");
        let reply_to = reply["message_id"].as_i64().or_else(|| fields.number("reply_to_message_id"));
        let may_miss = reply["allow_sending_without_reply"] == true;
        let is_there = |number: &i64| self.messages.get(number).is_some_and(|message| message.chat == chat);
        if !may_miss && !reply_to.as_ref().is_none_or(is_there) {
            return bad("message to be replied not found");
        }
        let reply_to = reply_to.filter(is_there);
        let message = Message { chat, thread, reply_to, from: self.me.clone(), date: 0, content };
        let (number, json) = self.add(message);
        self.tell("sendMessage", number, fields.text("disable_notification") == "true");
        Ok(json)
    }

    fn edit(&mut self, fields: &Fields) -> Outcome {
        let content = Content::read(fields).or_else(bad)?;
        let chat = self.chat(fields)?;
        let number = fields.number("message_id").unwrap_or_default();
        let Some(message) = self.messages.get_mut(&number).filter(|message| message.chat == chat) else {
            return bad("message to edit not found");
        };
        if message.from["is_bot"] != true {
            return bad("message can't be edited");
        }
        if message.content.looks_like(&content) {
            return bad(
                "message is not modified: specified new message content and reply markup are exactly the same as a current content and reply markup of the message",
            );
        }
        message.content = content;
        let json = message.json(number);
        self.tell("editMessageText", number, true);
        Ok(json)
    }

    fn tell(&mut self, method: &str, message_id: i64, silent: bool) {
        let Message { chat, thread, reply_to, ref content, .. } = self.messages[&message_id];
        let Content { raw, shown: Shown { text, .. }, buttons, .. } = content.clone();
        let (at, method) = (Instant::now(), method.to_owned());
        self.told.push(Told { at, method, chat, thread, message_id, reply_to, text, raw, buttons, silent });
    }

    fn answer_press(&mut self, fields: &Fields) -> Outcome {
        let (id, text) = (fields.text("callback_query_id"), fields.text("text"));
        if !id.parse().is_ok_and(|id| (1..=self.presses).contains(&id)) {
            return bad("query is too old and response timeout expired or query ID is invalid");
        }
        if text.chars().count() > 200 {
            return bad("MESSAGE_TOO_LONG");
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
            "message_id": number, "from": self.from, "chat": chat, "date": self.date, "text": self.content.shown.text,
            "message_thread_id": self.thread, "is_topic_message": self.thread.map(|_| true),
            "reply_to_message": other, "reply_markup": self.content.keyboard,
        });
        json.as_object_mut().expect("it is one").retain(|_, value| !value.is_null());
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
        telegram.knows(CHAT);
        telegram
    }

    /// Returns the result, or how it was refused.
    fn call(telegram: &Telegram, method: &str, fields: &Value) -> Result<Value, String> {
        let addr = telegram.url().replace("http://", "");
        let stream = TcpStream::connect(addr).expect("it listens");
        let request = format!("POST /bot123:abc/{method}");
        let answer =
            http::call(stream, &request, &["Content-Type: application/json"], fields.to_string().as_bytes())?;
        let mut answer: Value = serde_json::from_slice(&answer).map_err(|error| error.to_string())?;
        Ok(answer["result"].take())
    }

    fn refused(telegram: &Telegram, method: &str, fields: &Value, reason: &str) {
        let said = call(telegram, method, fields).expect_err(reason);
        assert!(said.contains(reason), "{said}");
    }

    #[test]
    fn messages_are_told_and_changed() {
        let telegram = start();
        let keyboard = json!({"inline_keyboard": [[{"text": "Quiet", "callback_data": "q:1"}, {"text": "See", "url": "https://a.b/c"}]]});
        let first = json!({"chat_id": CHAT, "message_thread_id": 7, "text": "<b>down</b>", "parse_mode": "HTML", "reply_markup": keyboard});
        let number = call(&telegram, "sendMessage", &first).expect("accepted")["message_id"].clone();
        // As a form has it.
        let second = json!({"chat_id": CHAT.to_string(), "text": " up ", "disable_notification": "true", "reply_markup": keyboard.to_string(),
            "reply_parameters": json!({"message_id": number}).to_string()});
        call(&telegram, "sendMessage", &second).expect("accepted");
        let change = json!({"chat_id": CHAT, "message_id": number, "text": "down"});
        call(&telegram, "editMessageText", &change).expect("it is not bold any more");
        refused(&telegram, "editMessageText", &change, "Bad Request: message is not modified");
        let told = telegram.told();
        let texts: Vec<_> =
            told.iter().map(|told| (told.text.as_str(), told.buttons.len(), told.silent)).collect();
        assert_eq!(texts, [("down", 2, false), ("up", 2, true), ("down", 0, true)]);
        assert_eq!(
            (told[0].thread, told[1].reply_to, told[2].thread),
            (Some(7), Some(told[0].message_id), Some(7))
        );
        assert_eq!(told[0].buttons[0], ("Quiet".to_owned(), "q:1".to_owned()));
    }

    #[test]
    fn what_telegram_does_not_take_is_refused() {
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
            refused(&telegram, "sendMessage", &fields, reason);
        }
        refused(&telegram, "sendPigeon", &json!({}), "404");
        let other = TcpStream::connect(telegram.url().replace("http://", "")).expect("it listens");
        let other = http::call(other, "GET /bot123:abd/getMe", &[], b"").expect_err("another token");
        assert!(other.contains("401"), "{other}");
        assert!(telegram.told().is_empty());
        let longest =
            json!({"chat_id": CHAT, "text": format!("<b>{}</b>", "😀".repeat(2048)), "parse_mode": "HTML"});
        call(&telegram, "sendMessage", &longest).expect("accepted");
    }

    #[test]
    fn refusals_come_in_order_and_for_messages_alone() {
        let telegram = start();
        telegram.refuse_next(1, Refusal::TooMany { retry_after: 3 });
        telegram.refuse_next(2, Refusal::Broken);
        telegram.refuse_next(1, Refusal::HangUp);
        let fields = json!({"chat_id": CHAT, "text": "a"});
        call(&telegram, "getMe", &json!({})).expect("no message");
        refused(&telegram, "sendMessage", &fields, "\"parameters\":{\"retry_after\":3}");
        refused(&telegram, "sendMessage", &fields, "500");
        refused(&telegram, "sendMessage", &fields, "500");
        assert!(telegram.told().is_empty());
        refused(&telegram, "sendMessage", &fields, "");
        assert_eq!(telegram.told().len(), 1, "it was accepted");
        call(&telegram, "sendMessage", &fields).expect("accepted");
        assert_eq!(telegram.requests(), 6);
    }

    #[test]
    fn updates_stay_until_they_are_confirmed() {
        let telegram = start();
        let ask = |fields: Value| call(&telegram, "getUpdates", &fields);
        std::thread::scope(|scope| {
            let first = scope.spawn(|| ask(json!({"timeout": 50})));
            crate::wait::until(Duration::from_secs(9), "it waits", || {
                if telegram.requests() == 1 { Ok(()) } else { Err("nobody".to_owned()) }
            });
            let second =
                scope.spawn(|| ask(json!({"timeout": 50, "allowed_updates": ["message", "callback_query"]})));
            let conflict = first.join().expect("it ends").expect_err("there is another");
            assert!(conflict.contains("409"), "{conflict}");
            telegram.writes(5, (5, "ann"), "/mute web 2h");
            let updates = second.join().expect("it ends").expect("updates");
            assert_eq!(updates[0]["message"]["entities"][0]["length"], 5);
            assert_eq!(updates[0]["message"]["from"]["username"], "ann");
        });
        let keyboard = json!({"inline_keyboard": [[{"text": "Quiet", "callback_data": "q"}]]});
        call(&telegram, "sendMessage", &json!({"chat_id": 5, "text": "a", "reply_markup": keyboard}))
            .expect("she has written");
        telegram.presses((5, "ann"), telegram.told()[0].message_id, "q");
        assert_eq!(
            ask(json!({})).expect("updates").as_array().map(Vec::len),
            Some(2),
            "nothing was confirmed"
        );
        let updates = ask(json!({"offset": 2})).expect("updates");
        assert_eq!(
            (updates[0]["update_id"].as_i64(), &updates[0]["callback_query"]["data"]),
            (Some(2), &json!("q"))
        );
        let answer = json!({"callback_query_id": updates[0]["callback_query"]["id"], "text": "done"});
        call(&telegram, "answerCallbackQuery", &answer).expect("it is there");
        refused(&telegram, "answerCallbackQuery", &json!({"callback_query_id": "9"}), "query ID is invalid");
        assert_eq!(telegram.answered(), [("1".to_owned(), "done".to_owned())]);
        assert_eq!(ask(json!({"offset": 3})).expect("updates"), json!([]));
    }
}
