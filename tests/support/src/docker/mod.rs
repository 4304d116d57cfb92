//! A real Docker daemon and image registry. Both need root.
//!
//! Each daemon has its own network, mounts, data and cgroups, so several can run at once, and nothing of it outlives the test process. Its
//! published ports are in its own network: a test calls [`Engine::enter`] first.

mod hold;
pub mod http;
mod image;
mod own;
mod registry;

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::sys::signal::Signal;
use serde_json::Value;

pub use hold::Inside;
pub use registry::{PASSWORD, Registry, USER};

use own::Own;

/// A Docker Engine.
pub struct Engine {
    socket: PathBuf,
    own: Own,
}

impl Engine {
    /// Returns the engine that all tests of this process share. Who ends engines starts one of their own.
    ///
    /// # Panics
    /// As [`start`](Self::start).
    #[must_use]
    pub fn shared() -> &'static Self {
        static SHARED: OnceLock<Engine> = OnceLock::new();
        SHARED.get_or_init(|| Self::start(&[]))
    }

    /// Starts an engine, with more flags of `dockerd` such as `--live-restore`, and waits until it answers.
    ///
    /// # Panics
    /// When there is none to be had; says why.
    #[must_use]
    pub fn start(flags: &[&str]) -> Self {
        Self::own(flags, &[]).unwrap_or_else(|why| panic!("cannot start a Docker daemon: {why}"))
    }

    /// Starts an engine whose programs have more variables, such as a `PATH` that finds them elsewhere.
    ///
    /// # Errors
    /// What keeps it from answering, with the last that it said.
    pub fn own(flags: &[&str], env: &[(&str, String)]) -> Result<Self, String> {
        let own = Own::new(flags, env)?;
        let engine = Self { socket: own.socket(), own };
        engine.answers()?;
        Ok(engine)
    }

    /// Returns the path of its socket.
    #[must_use]
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Takes this thread into the engine's network, until what is returned is dropped: there its published ports are, its registries, and
    /// the way to its containers. Programs, threads and runtimes that begin meanwhile are there too.
    pub fn enter(&self) -> Inside {
        self.own.hold.enter()
    }

    /// Kills the engine. Its containers run on.
    pub fn kill(&self) {
        self.own.end(Signal::SIGKILL);
    }

    /// Kills the engine as if it had died a moment after it started this container: the next one does not know of that.
    ///
    /// # Panics
    /// When there is no such container.
    pub fn forget_start(&self, container: &str) {
        self.kill();
        let path = self.own.dir.join("data/containers").join(container).join("config.v2.json");
        let text = std::fs::read_to_string(&path).expect("the engine keeps what it knows");
        let mut known: Value = serde_json::from_str(&text).expect("as JSON");
        let state = &mut known["State"];
        (state["Running"], state["Pid"]) = (false.into(), 0.into());
        state["StartedAt"] = "0001-01-01T00:00:00Z".into();
        std::fs::write(&path, known.to_string()).expect("it is writable");
    }

    /// Stops the engine as a system does, which stops its containers unless it was started with `--live-restore`.
    pub fn stop(&self) {
        self.own.end(Signal::SIGTERM);
    }

    /// Starts the engine on the same data, if it does not run, and waits until it answers.
    ///
    /// # Panics
    /// When it does not answer; with the last that it said.
    pub fn begin(&self) {
        self.answers().unwrap_or_else(|why| panic!("{why}"));
    }

    fn answers(&self) -> Result<(), String> {
        let ping = || self.ask("GET /_ping", &[], b"").map(drop);
        self.own.begin(ping)
    }

    /// Sends a request, such as `POST /containers/create?name=x`, with a JSON body unless that is null, and returns the answer; null when it
    /// has none.
    ///
    /// # Errors
    /// When it is refused, with the engine's words.
    pub fn call(&self, request: &str, body: &Value) -> Result<Value, String> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let answer = self.ask(request, &["Content-Type: application/json"], body.as_bytes())?;
        if answer.is_empty() {
            Ok(Value::Null)
        } else {
            serde_json::from_slice(&answer).map_err(|error| error.to_string())
        }
    }

    fn ask(&self, request: &str, lines: &[&str], body: &[u8]) -> Result<Vec<u8>, String> {
        let stream = UnixStream::connect(&self.socket).map_err(|error| error.to_string())?;
        http::call(stream, request, lines, body)
    }

    /// Sends a request that answers with its progress, and returns what was said last.
    fn follow(&self, request: &str, lines: &[&str], body: &[u8]) -> Result<Value, String> {
        let answer = self.ask(request, lines, body)?;
        let mut last = Value::Null;
        for said in serde_json::Deserializer::from_slice(&answer).into_iter::<Value>() {
            last = said.map_err(|error| error.to_string())?;
            if let Some(error) = last["error"].as_str() {
                return Err(error.to_owned());
            }
        }
        Ok(last)
    }
}
