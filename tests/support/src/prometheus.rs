//! Runs a real Prometheus server for a test.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use serde_json::Value;

use crate::daemon::Daemon;
use crate::docker::http;

/// A Prometheus server with a scrape interval of one second.
pub struct Prometheus {
    addr: SocketAddr,
    daemon: Daemon,
    /// Holds the configuration and the time series database.
    _dir: tempfile::TempDir,
}

impl Prometheus {
    /// Starts Prometheus with the given `scrape_configs`, a YAML list.
    ///
    /// # Panics
    /// If Prometheus is not installed. The message explains how to fetch it.
    #[must_use]
    pub fn start(scrapes: &str) -> Self {
        let program = crate::paths::peer("prometheus");
        let dir = tempfile::tempdir().expect("a directory");
        let config = format!("global: {{scrape_interval: 1s}}\nscrape_configs:\n{scrapes}");
        std::fs::write(dir.path().join("prometheus.yml"), config).expect("write the configuration");
        let free = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = free.local_addr().expect("it is bound");
        drop(free);
        // `--pdeathsig` kills the process when this thread exits for any reason.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(program).arg("--log.level=warn");
        command.arg(format!("--web.listen-address={addr}"));
        command.arg(format!("--config.file={}/prometheus.yml", dir.path().display()));
        command.arg(format!("--storage.tsdb.path={}/data", dir.path().display()));
        Self { addr, daemon: Daemon::spawn(command), _dir: dir }
    }

    /// Returns the `job` label of each series of a metric.
    ///
    /// # Errors
    /// If the query fails. Connection errors include the Prometheus log.
    pub fn jobs_with(&self, metric: &str) -> Result<Vec<String>, String> {
        let found = self.api_get(&format!("query?query={metric}"))?;
        let series = found["data"]["result"].as_array().cloned().unwrap_or_default();
        Ok(series.iter().filter_map(|one| one["metric"]["job"].as_str()).map(str::to_owned).collect())
    }

    /// Returns the value of a query with one result.
    ///
    /// # Errors
    /// If the query fails or has no result.
    pub fn value(&self, query: &str) -> Result<f64, String> {
        let found = self.api_get(&format!("query?query={query}"))?;
        found["data"]["result"][0]["value"][1]
            .as_str()
            .and_then(|it| it.parse().ok())
            .ok_or_else(|| found.to_string())
    }

    /// Returns the scrape targets and their status, for diagnosing a failed test.
    #[must_use]
    pub fn targets(&self) -> String {
        self.api_get("targets").map_or_else(|error| error, |found| format!("{found}; {}", self.daemon.logs()))
    }

    fn api_get(&self, path: &str) -> Result<Value, String> {
        let stream =
            TcpStream::connect(self.addr).map_err(|error| format!("{error}; {}", self.daemon.logs()))?;
        let found = http::call(stream, &format!("GET /api/v1/{path}"), &[], &[])?;
        serde_json::from_slice(&found).map_err(|error| error.to_string())
    }
}
