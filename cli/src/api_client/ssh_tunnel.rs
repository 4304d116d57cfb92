//! Leads a local port to a server through the user's `ssh`. TLS still ends at the server.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;

use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::task::JoinSet;

/// Each connection has its own `ssh` process.
const MAX_CONNECTIONS: usize = 128;

/// Returns the local address, which stays open until the command ends.
pub(super) async fn open(host: String, server: String) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;

    tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((socket, _)) = listener.accept().await {
            connections.spawn(forward(socket, host.clone(), server.clone()));
            if connections.len() >= MAX_CONNECTIONS {
                connections.join_next().await;
            }
        }
    });
    Ok(address)
}

/// After a failure, the connection closes, and `ssh` has printed the cause.
async fn forward(socket: TcpStream, host: String, server: String) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let socket = OwnedFd::from(socket.into_std()?);

    // A prompt would outlast the TLS handshake.
    let mut ssh = Command::new("ssh")
        .args([
            "-o",
            "BatchMode=yes",
            "-o",
            "ConnectTimeout=3",
            "-o",
            "LogLevel=ERROR",
            "-W",
            &server,
            "--",
            &host,
        ])
        .stdin(socket.try_clone()?)
        .stdout(socket)
        .kill_on_drop(true)
        .spawn()?;
    ssh.wait().await.map(drop)
}
