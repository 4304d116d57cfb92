//! Leads a local port to a server through the user's `ssh`. TLS still ends at the server.

use std::io::{self, Seek as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd as _;
use std::sync::{Arc, Mutex};

use proto::error::io_message;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::task::JoinSet;

/// Each connection has its own `ssh` process.
const MAX_CONNECTIONS: usize = 128;
/// A prompt would outlast the TLS handshake.
const OPTIONS: [&str; 3] = ["-oBatchMode=yes", "-oConnectTimeout=3", "-oLogLevel=INFO"];
/// Earlier lines of `ssh` can be a banner.
const SHOWN_LINES: usize = 2;

/// A local port that stays open until the command ends.
#[derive(Clone)]
pub(super) struct Tunnel {
    pub(super) address: SocketAddr,
    failure: Arc<Mutex<Option<String>>>,
}

impl Tunnel {
    /// Returns why the last `ssh` has failed. That matters only if no other server answers.
    pub(super) fn take_failure(&self) -> Option<String> {
        self.failure.lock().ok()?.take()
    }

    /// Records a failure before the connection closes, so that its client finds the cause.
    async fn forward(self, socket: TcpStream, host: String, server: String) {
        let cause = run_ssh(&socket, &host, &server).await;
        if let Ok(mut failure) = self.failure.lock() {
            *failure =
                cause.unwrap_or_else(|error| Some(format!("cannot run `ssh`: {}", io_message(&error))));
        }
    }
}

pub(super) async fn open(host: String, server: String) -> io::Result<Tunnel> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let tunnel = Tunnel { address: listener.local_addr()?, failure: Arc::default() };

    let shared = tunnel.clone();
    tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((socket, _)) = listener.accept().await {
            connections.spawn(shared.clone().forward(socket, host.clone(), server.clone()));
            if connections.len() >= MAX_CONNECTIONS {
                connections.join_next().await;
            }
        }
    });
    Ok(tunnel)
}

/// Returns the message of `ssh` if it fails.
async fn run_ssh(socket: &TcpStream, host: &str, server: &str) -> io::Result<Option<String>> {
    socket.set_nodelay(true)?;
    // With `ControlPersist`, a background process could keep a pipe open.
    let mut messages = tempfile::tempfile()?;

    let status = Command::new("ssh")
        .args(OPTIONS)
        .args(["-W", server, "--", host])
        .stdin(socket.as_fd().try_clone_to_owned()?)
        .stdout(socket.as_fd().try_clone_to_owned()?)
        .stderr(messages.try_clone()?)
        .kill_on_drop(true)
        .status()
        .await?;
    if status.success() {
        return Ok(None);
    }

    messages.rewind()?;
    let text = io::read_to_string(messages)?;
    let lines = Vec::from_iter(text.lines());
    Ok(lines.rchunks(SHOWN_LINES).next().map(|last| last.join("; ")))
}
