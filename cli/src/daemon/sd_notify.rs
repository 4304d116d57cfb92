//! Extends systemd's stop timeout during a graceful shutdown; see sd_notify(3). A daemon that hangs stops extending it and is killed.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

const EXTENSION: Duration = Duration::from_secs(30);

/// Much shorter than the extension, because a machine that shuts down is busy.
const INTERVAL: Duration = Duration::from_secs(5);

/// Extends the timeout periodically until the future is dropped. Does nothing without `NOTIFY_SOCKET`.
pub async fn extend_timeout() -> ! {
    let socket = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty());
    let Some(socket) = socket else { std::future::pending().await };
    loop {
        if let Err(error) = send(&socket) {
            tracing::warn!(%error, "cannot extend the systemd stop timeout");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Sends one message without blocking. The socket is a path, or an abstract name after `@`.
fn send(socket: &OsStr) -> io::Result<()> {
    let to = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let from = UnixDatagram::unbound()?;
    from.set_nonblocking(true)?;
    from.send_to_addr(format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()).as_bytes(), &to).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_reaches_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let name = format!("minijob-test-{}", std::process::id());
        let hidden = SocketAddr::from_abstract_name(&name).expect("a name");
        let sockets = [
            (UnixDatagram::bind(&path).expect("free"), path.into_os_string()),
            (UnixDatagram::bind_addr(&hidden).expect("free"), format!("@{name}").into()),
        ];
        for (systemd, socket) in sockets {
            send(&socket).expect("the socket is bound");
            let mut buffer = [0; 64];
            let length = systemd.recv(&mut buffer).expect("it was sent");
            assert_eq!(&buffer[..length], b"EXTEND_TIMEOUT_USEC=30000000");
        }
    }
}
