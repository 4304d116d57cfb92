//! A real Docker daemon and image registry. Both need root.
//!
//! Each daemon has separate network and mount namespaces, data and cgroups, so several can run at once.
//! Everything is cleaned up when the test process exits. Published ports exist only in the daemon's network
//! namespace, so a test must call [`DockerDaemon::enter`] first.

mod dockerd;
pub mod http;
mod image;
mod namespaces;
mod registry;

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::sys::signal::Signal;
use serde_json::Value;

pub use namespaces::NetnsGuard;
pub use registry::{PASSWORD, Registry, USER};

use dockerd::Dockerd;

/// An isolated Docker daemon.
pub struct DockerDaemon {
    socket: PathBuf,
    dockerd: Dockerd,
}

impl DockerDaemon {
    /// Returns the daemon that all tests in this process share. Tests that stop or kill a daemon must start
    /// their own.
    ///
    /// # Panics
    /// See [`start`](Self::start).
    #[must_use]
    pub fn shared() -> &'static Self {
        static SHARED: OnceLock<DockerDaemon> = OnceLock::new();
        SHARED.get_or_init(|| Self::start(&[]))
    }

    /// Starts a daemon with extra `dockerd` flags, such as `--live-restore`, and waits until it responds.
    ///
    /// # Panics
    /// If the daemon cannot be started.
    #[must_use]
    pub fn start(flags: &[&str]) -> Self {
        Self::try_start(flags, &[]).unwrap_or_else(|error| panic!("cannot start a Docker daemon: {error}"))
    }

    /// Starts a daemon with extra flags and environment variables, such as a different `PATH`.
    ///
    /// # Errors
    /// If the daemon cannot be started or does not respond. The error includes the end of its log.
    pub fn try_start(flags: &[&str], env: &[(&str, String)]) -> Result<Self, String> {
        let dockerd = Dockerd::new(flags, env)?;
        let docker = Self { socket: dockerd.socket(), dockerd };
        docker.try_ensure_running()?;
        Ok(docker)
    }

    /// Starts a newer daemon with the containerd image store, which is the default since Docker 29.
    ///
    /// # Panics
    /// If the daemon cannot be started.
    #[must_use]
    pub fn start_with_containerd_store() -> Self {
        let mut dockerd = Dockerd::new(&[], &[]).expect("create the namespaces of a Docker daemon");
        dockerd.has_containerd_store = true;
        let docker = Self { socket: dockerd.socket(), dockerd };
        docker.ensure_running();
        docker
    }

    /// Starts a daemon on a simulated host, given its network namespace file and its `/etc`.
    ///
    /// # Panics
    /// If the daemon cannot be started.
    #[must_use]
    pub fn start_on_host(netns: &Path, etc: &Path) -> Self {
        let mut dockerd = Dockerd::new(&[], &[]).expect("create the namespaces of a Docker daemon");
        dockerd.namespaces.use_host(netns, etc);
        let docker = Self { socket: dockerd.socket(), dockerd };
        docker.ensure_running();
        docker
    }

    #[must_use]
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Moves this thread into the daemon's network namespace until the guard is dropped, so that it can reach
    /// published ports, registries and containers. Processes, threads and runtimes started in the meantime
    /// inherit the namespace.
    pub fn enter(&self) -> NetnsGuard {
        self.dockerd.namespaces.enter()
    }

    /// Stops the daemon from responding until it is killed.
    pub fn freeze(&self) {
        self.dockerd.freeze();
    }

    /// Kills the daemon. Its containers keep running.
    pub fn kill(&self) {
        self.dockerd.terminate(Signal::SIGKILL);
    }

    /// Simulates a daemon crash just after it started a container: kills the daemon and removes the start
    /// from its saved state.
    ///
    /// # Panics
    /// If the container does not exist.
    pub fn forget_start(&self, container: &str) {
        self.kill();
        let path = self.dockerd.dir.join("data/containers").join(container).join("config.v2.json");
        let text = std::fs::read_to_string(&path).expect("read the container state");
        let mut saved: Value = serde_json::from_str(&text).expect("valid JSON");
        let state = &mut saved["State"];
        (state["Running"], state["Pid"]) = (false.into(), 0.into());
        state["StartedAt"] = "0001-01-01T00:00:00Z".into();
        std::fs::write(&path, saved.to_string()).expect("write the container state");
    }

    /// Stops the daemon with SIGTERM. This also stops its containers, unless it was started with
    /// `--live-restore`.
    pub fn stop(&self) {
        self.dockerd.terminate(Signal::SIGTERM);
    }

    /// Starts the daemon on its existing data if it is not running, and waits until it responds.
    ///
    /// # Panics
    /// If the daemon does not respond. The message includes the end of its log.
    pub fn ensure_running(&self) {
        self.try_ensure_running().unwrap_or_else(|error| panic!("{error}"));
    }

    fn try_ensure_running(&self) -> Result<(), String> {
        let ping = || self.send("GET /_ping", &[], b"").map(drop);
        self.dockerd.ensure_running(ping)
    }

    /// Sends a request such as `POST /containers/create?name=x` and returns the JSON response. `Null` stands
    /// for an empty request or response body.
    ///
    /// # Errors
    /// If the request fails. The error contains the daemon's message.
    pub fn call(&self, request: &str, body: &Value) -> Result<Value, String> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = self.send(request, &["Content-Type: application/json"], body.as_bytes())?;
        if response.is_empty() {
            Ok(Value::Null)
        } else {
            serde_json::from_slice(&response).map_err(|error| error.to_string())
        }
    }

    fn send(&self, request: &str, headers: &[&str], body: &[u8]) -> Result<Vec<u8>, String> {
        let stream = UnixStream::connect(&self.socket).map_err(|error| error.to_string())?;
        http::call(stream, request, headers, body)
    }

    /// Sends a request whose response is a stream of progress messages, and returns the last message.
    fn follow(&self, request: &str, headers: &[&str], body: &[u8]) -> Result<Value, String> {
        let response = self.send(request, headers, body)?;
        let mut last = Value::Null;
        for message in serde_json::Deserializer::from_slice(&response).into_iter::<Value>() {
            last = message.map_err(|error| error.to_string())?;
            if let Some(error) = last["error"].as_str() {
                return Err(error.to_owned());
            }
        }
        Ok(last)
    }
}
