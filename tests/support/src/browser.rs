//! Headless Chromium, controlled through chromedriver with the WebDriver protocol.

use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::daemon::Daemon;
use crate::wait::until;
use crate::{http, process};

/// WebDriver's codes for special keys, for use in [`Browser::press`].
pub const ENTER: &str = "\u{e007}";

/// Timeout for every wait, generous enough for a busy host.
const TIMEOUT: Duration = Duration::from_secs(90);
const FLAGS: [&str; 6] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-smooth-scrolling",
    // Chromium would contact Google's services.
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

/// A browser with one tab that accepts any certificate. Every method panics if its command fails or times out.
///
/// Dropping the value kills the browser, and fails the test if a page has logged an error.
pub struct Browser {
    dir: tempfile::TempDir,
    driver: Option<Daemon>,
    addr: String,
    /// The path below which the session's commands are.
    session: String,
}

impl Browser {
    #[must_use]
    pub fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-browser-").tempdir().expect("a directory");
        let addr = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).expect("a free port");
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={}", addr.port())).current_dir(dir.path());
        command.env("HOME", dir.path()).env("TMPDIR", dir.path());
        let driver = Some(Daemon::spawn(command));
        let mut this = Self { dir, driver, addr: addr.to_string(), session: "/session".into() };
        let options = json!({"capabilities": {"alwaysMatch": {
            "acceptInsecureCerts": true,
            "unhandledPromptBehavior": "accept",
            "goog:loggingPrefs": {"browser": "SEVERE"},
            "goog:chromeOptions": {"args": FLAGS},
        }}});
        let session = until(TIMEOUT, "Chromium has started", || this.post("", &options));
        this.session = format!("/session/{}", session["sessionId"].as_str().expect("an ID"));
        this.resize(1280, 800);
        this
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value, String> {
        let request = format!("POST {}{path}", self.session);
        let response = http::request(&self.addr, &request, "", &body.to_string(), TIMEOUT);
        let response = response.map_err(|error| error.to_string())?;
        let value = response.json()["value"].take();
        if response.status == 200 { Ok(value) } else { Err(value["message"].to_string()) }
    }

    /// Sets the size of the viewport in CSS pixels.
    pub fn resize(&self, width: u32, height: u32) {
        let params = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        let command = json!({"cmd": "Emulation.setDeviceMetricsOverride", "params": params});
        self.post("/goog/cdp/execute", &command).expect("resize the viewport");
    }

    /// Loads a page and waits until its scripts have started.
    pub fn open(&self, url: &str) {
        self.post("/url", &json!({"url": url})).expect(url);
    }

    fn try_eval(&self, expression: &str) -> Result<Value, String> {
        let script = format!("const $ = (it) => document.querySelector(it); return ({expression});");
        self.post("/execute/sync", &json!({"script": script, "args": []}))
    }

    /// Returns the value of a JavaScript expression or promise. `$` finds an element by its CSS selector.
    #[track_caller]
    pub fn eval(&self, expression: &str) -> Value {
        self.try_eval(expression).expect(expression)
    }

    /// Waits until a JavaScript expression is truthy. See [`Self::eval`].
    pub fn wait(&self, condition: &str) {
        until(TIMEOUT, condition, || match self.try_eval(&format!("Boolean({condition})"))? {
            Value::Bool(true) => Ok(()),
            _ => Err("false".to_owned()),
        });
    }

    /// Waits until a visible element that matches the CSS selector shows the text.
    pub fn wait_text(&self, selector: &str, text: &str) {
        self.wait(&find(selector, text));
    }

    /// Clicks the first visible element that matches the CSS selector and shows the text, as soon as it exists.
    pub fn click(&self, selector: &str, text: &str) {
        until(TIMEOUT, &format!("`{selector}` with `{text}` can be clicked"), || {
            let found = self.try_eval(&format!("[{}].find((it) => !it?.disabled)", find(selector, text)))?;
            let id =
                found.as_object().and_then(|it| it.values().next()?.as_str()).ok_or("no such element")?;
            self.post(&format!("/element/{id}/click"), &json!({}))
        });
    }

    /// Types into the element that has the focus.
    pub fn press(&self, keys: &str) {
        let press = |key: char| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        let actions: Vec<_> = keys.chars().flat_map(press).collect();
        let body = json!({"actions": [{"type": "key", "id": "keyboard", "actions": actions}]});
        self.post("/actions", &body).expect("press the keys");
    }

    /// Replaces the content of an input field, as pasting does.
    pub fn fill(&self, selector: &str, text: &str) {
        self.click(selector, "");
        self.eval("document.activeElement.select()");
        let command = json!({"cmd": "Input.insertText", "params": {"text": text}});
        self.post("/goog/cdp/execute", &command).expect("insert the text");
    }

    /// Returns the exceptions, violations of the Content Security Policy and missing assets since the last call.
    #[must_use]
    pub fn take_errors(&self) -> Vec<String> {
        let log = self.post("/se/log", &json!({"type": "browser"})).expect("read the console");
        let errors = log.as_array().into_iter().flatten().filter(|entry| {
            let message = entry["message"].to_string();
            // Tests cause other failed requests on purpose.
            entry["source"] != "network" || message.contains("/assets/") && message.contains("status of")
        });
        errors.map(|entry| entry["message"].to_string()).collect()
    }
}

/// Returns a JavaScript expression for the first visible element that matches the selector and shows the text.
fn find(selector: &str, text: &str) -> String {
    let all = format!("[...document.querySelectorAll({})]", json!(selector));
    format!("{all}.find((it) => it.checkVisibility() && it.innerText.includes({}))", json!(text))
}

impl Drop for Browser {
    fn drop(&mut self) {
        let mut errors = Vec::new();
        if std::thread::panicking() {
            let page = self.try_eval("location.href + '\\n' + document.body.innerText").unwrap_or_default();
            let console = self.post("/se/log", &json!({"type": "browser"}));
            eprintln!("== page\n{}\n== console\n{console:?}", page.as_str().unwrap_or_default());
        } else {
            errors = self.take_errors();
        }
        if let Some(driver) = self.driver.take() {
            driver.kill(Signal::SIGKILL);
        }
        process::kill_mentioning(self.dir.path());
        assert!(errors.is_empty(), "the browser has logged errors: {errors:#?}");
    }
}
