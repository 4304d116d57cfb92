//! A real Prometheus that ends with its test.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use serde_json::Value;

use crate::daemon::Daemon;
use crate::docker::http;

/// One that looks for its targets, and at them, every second.
pub struct Prometheus {
    addr: SocketAddr,
    daemon: Daemon,
    /// Its configuration and what it has measured.
    _dir: tempfile::TempDir,
}

impl Prometheus {
    /// Starts one with these `scrape_configs`, a list in YAML.
    ///
    /// # Panics
    /// When there is none: says how to get it.
    #[must_use]
    pub fn start(scrapes: &str) -> Self {
        let program = crate::paths::peer("prometheus");
        let dir = tempfile::tempdir().expect("a directory");
        let config = format!("global: {{scrape_interval: 1s}}\nscrape_configs:\n{scrapes}");
        std::fs::write(dir.path().join("prometheus.yml"), config).expect("ours");
        let free = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = free.local_addr().expect("it is bound");
        drop(free);
        // It dies with this thread, however that ends.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(program).arg("--log.level=warn");
        command.arg(format!("--web.listen-address={addr}"));
        command.arg(format!("--config.file={}/prometheus.yml", dir.path().display()));
        command.arg(format!("--storage.tsdb.path={}/data", dir.path().display()));
        Self { addr, daemon: Daemon::spawn(command), _dir: dir }
    }

    /// Returns the label `job` of each series with this name.
    ///
    /// # Errors
    /// Why it does not answer yet, with what it said.
    pub fn jobs_with(&self, metric: &str) -> Result<Vec<String>, String> {
        let found = self.ask(&format!("query?query={metric}"))?;
        let series = found["data"]["result"].as_array().cloned().unwrap_or_default();
        Ok(series.iter().filter_map(|one| one["metric"]["job"].as_str()).map(str::to_owned).collect())
    }

    /// Returns what it looks at and how that went, for who has to find out.
    #[must_use]
    pub fn targets(&self) -> String {
        self.ask("targets").map_or_else(|error| error, |found| format!("{found}; {}", self.daemon.said()))
    }

    fn ask(&self, path: &str) -> Result<Value, String> {
        let stream =
            TcpStream::connect(self.addr).map_err(|error| format!("{error}; {}", self.daemon.said()))?;
        let found = http::call(stream, &format!("GET /api/v1/{path}"), &[], &[])?;
        serde_json::from_slice(&found).map_err(|error| error.to_string())
    }
}
