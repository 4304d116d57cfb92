//! A real single-member etcd on free ports, with the v2 and v3 APIs. It ends with its test.

use std::net::{TcpListener, TcpStream};
use std::process::Command;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::daemon::Daemon;
use crate::docker::http;
use crate::wait::{DEFAULT_TIMEOUT, until};

/// A running etcd process, killed on drop.
pub struct Etcd {
    _dir: tempfile::TempDir,
    addr: String,
    daemon: Option<Daemon>,
}

impl Etcd {
    /// Starts etcd and waits until it responds.
    ///
    /// # Panics
    /// If etcd is not installed or does not respond.
    #[must_use]
    pub fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-etcd-").tempdir().expect("a directory");
        let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
        let [client, peer] = free.map(|listener| listener.local_addr().expect("it is bound").to_string());
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(crate::paths::peer("etcd"));
        command.args(["--enable-v2", "--log-level", "error", "--name", "one"]);
        command.arg("--data-dir").arg(dir.path());
        for flag in ["--listen-client-urls", "--advertise-client-urls"] {
            command.arg(flag).arg(format!("http://{client}"));
        }
        for flag in ["--listen-peer-urls", "--initial-advertise-peer-urls"] {
            command.arg(flag).arg(format!("http://{peer}"));
        }
        command.arg("--initial-cluster").arg(format!("one=http://{peer}"));
        let etcd = Self { _dir: dir, addr: client, daemon: Some(Daemon::spawn(command)) };
        until(DEFAULT_TIMEOUT, "etcd answers", || {
            let logs = || etcd.daemon.as_ref().map(Daemon::logs).unwrap_or_default();
            etcd.keys("/").map_err(|error| format!("{error}; {}", logs()))
        });
        etcd
    }

    /// Suspends (SIGSTOP) or resumes (SIGCONT) etcd.
    pub fn set_frozen(&self, is_frozen: bool) {
        let signal = if is_frozen { Signal::SIGSTOP } else { Signal::SIGCONT };
        self.daemon.iter().for_each(|daemon| crate::process::signal(daemon.pid(), signal));
    }

    /// Returns the client address as `host:port`.
    #[must_use]
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Returns all key-value pairs under a prefix, using the v3 API.
    ///
    /// # Errors
    /// If the request fails.
    pub fn keys(&self, prefix: &str) -> Result<Vec<(String, String)>, String> {
        let (from, to) = (prefix.as_bytes().to_vec(), [prefix.as_bytes(), &[0xff]].concat());
        let range = json!({"key": BASE64.encode(from), "range_end": BASE64.encode(to)});
        let response = self.call("POST /v3/kv/range", &range)?;
        let decode = |text: &Value| {
            let bytes =
                BASE64.decode(text.as_str().unwrap_or_default()).map_err(|error| error.to_string())?;
            String::from_utf8(bytes).map_err(|error| error.to_string())
        };
        let pairs = response["kvs"].as_array().cloned().unwrap_or_default();
        pairs.iter().map(|pair| Ok((decode(&pair["key"])?, decode(&pair["value"])?))).collect()
    }

    /// Returns all key-value pairs, using the v2 API.
    ///
    /// # Errors
    /// If the request fails.
    pub fn v2_keys(&self) -> Result<Vec<(String, String)>, String> {
        let response = self.call("GET /v2/keys/?recursive=true", &Value::Null)?;
        let (mut found, mut nodes) = (Vec::new(), vec![&response["node"]]);
        while let Some(node) = nodes.pop() {
            nodes.extend(node["nodes"].as_array().into_iter().flatten());
            if let (Some(key), Some(value)) = (node["key"].as_str(), node["value"].as_str()) {
                found.push((key.to_owned(), value.to_owned()));
            }
        }
        Ok(found)
    }

    fn call(&self, request: &str, body: &Value) -> Result<Value, String> {
        let stream = TcpStream::connect(&self.addr).map_err(|error| error.to_string())?;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = http::call(stream, request, &[], body.as_bytes())?;
        serde_json::from_slice(&response).map_err(|error| error.to_string())
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        if let Some(daemon) = self.daemon.take() {
            daemon.kill(Signal::SIGKILL);
        }
    }
}
