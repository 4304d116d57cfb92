//! A real Alertmanager from the Debian package that `tests/run` installs. It exits with its test.

use std::net::{TcpListener, TcpStream};
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::webhook::Webhook;
use crate::daemon::Daemon;
use crate::docker::http;
use crate::wait::{DEFAULT_TIMEOUT, until};

/// A running Alertmanager, killed on drop.
pub struct Alertmanager {
    _dir: tempfile::TempDir,
    addr: String,
    daemon: Option<Daemon>,
}

impl Alertmanager {
    /// Starts Alertmanager on a free port and waits until it responds. It forwards each alert to `webhook`
    /// separately and immediately, both when the alert fires and when it resolves.
    ///
    /// # Panics
    /// If Alertmanager is not installed or does not respond.
    #[must_use]
    pub fn start(webhook: &Webhook) -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-alertmanager-").tempdir().expect("a directory");
        let free = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = free.local_addr().expect("it is bound").to_string();
        drop(free);
        let file = dir.path().join("alertmanager.yml");
        // JSON is valid YAML. `...` groups by all labels. Only `group_wait` may be zero.
        let config = json!({
            "route": {"receiver": "test", "group_by": ["..."], "group_wait": "0s", "group_interval": "100ms", "repeat_interval": "1h"},
            "receivers": [{"name": "test", "webhook_configs": [{"url": webhook.url("/alertmanager"), "send_resolved": true}]}],
        });
        std::fs::write(&file, config.to_string()).expect("write the configuration");
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "prometheus-alertmanager", "--log.level=warn"]);
        command.args(["--cluster.listen-address=", &format!("--web.listen-address={addr}")]);
        command.arg(format!("--config.file={}", file.display()));
        command.arg(format!("--storage.path={}", dir.path().join("data").display()));
        let manager = Self { _dir: dir, addr, daemon: Some(Daemon::spawn(command)) };
        until(DEFAULT_TIMEOUT, "Alertmanager answers", || {
            let logs = || manager.daemon.as_ref().map(Daemon::logs).unwrap_or_default();
            manager.get("/api/v2/alerts").map_err(|error| format!("{error}; {}", logs()))
        });
        manager
    }

    /// Returns the base URL, `http://host:port`.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    /// Returns the active alerts from `GET /api/v2/alerts`. Resolved alerts are not listed; they are only
    /// sent to the webhook.
    ///
    /// # Panics
    /// If Alertmanager does not respond.
    #[must_use]
    pub fn alerts(&self) -> Value {
        self.get("/api/v2/alerts").expect("it answers")
    }

    fn get(&self, path: &str) -> Result<Value, String> {
        let stream = TcpStream::connect(&self.addr).map_err(|error| error.to_string())?;
        let response = http::call(stream, &format!("GET {path}"), &[], b"")?;
        serde_json::from_slice(&response).map_err(|error| error.to_string())
    }
}

impl Drop for Alertmanager {
    fn drop(&mut self) {
        if let Some(daemon) = self.daemon.take() {
            daemon.kill(Signal::SIGKILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs the programs that tests/run installs"]
    fn webhook_receives_firing_and_resolved_as_root() {
        let webhook = Webhook::start();
        let manager = Alertmanager::start(&webhook);
        let post = |alert: Value| {
            let stream = TcpStream::connect(&manager.addr).expect("it listens");
            let headers = ["Content-Type: application/json"];
            http::call(stream, "POST /api/v2/alerts", &headers, json!([alert]).to_string().as_bytes())
                .expect("the alert is accepted");
        };
        let labels = json!({"alertname": "down", "job": "web"});
        post(json!({"labels": labels}));
        let wait_for_status = |status: &str| {
            let status = format!("\"status\":\"{status}\"");
            webhook.wait_for(&status, |got| String::from_utf8_lossy(&got.body).contains(&status));
        };
        wait_for_status("firing");
        assert_eq!(manager.alerts()[0]["labels"], labels);
        post(json!({"labels": labels, "startsAt": "2020-01-01T00:00:00Z", "endsAt": "2020-01-01T00:00:01Z"}));
        wait_for_status("resolved");
        assert_eq!(manager.alerts(), json!([]));
    }
}
