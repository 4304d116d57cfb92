//! Binds the executor's socket, and binds it again if a cleanup program has deleted the file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;

use nix::sys::epoll::{EpollEvent, EpollFlags};

use super::Executor;
use super::token::Token;
use crate::process::log_line;

/// The device and inode numbers of a file.
pub(crate) type FileId = (u64, u64);

pub(crate) fn file_id(path: &Path) -> Option<FileId> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

impl Executor {
    /// Returns whether an agent can connect. Replaces a lost socket, because the next agent would otherwise
    /// have to stop the running tasks.
    pub(super) fn ensure_socket(&mut self) -> bool {
        // The file is also a different one after a crash of the executor that replaced it, because the reaper
        // still has the first listener.
        self.shared.owns_directory()
            && (file_id(&self.shared.socket) == self.shared.socket_id || self.replace_listener().is_ok())
    }

    fn replace_listener(&mut self) -> io::Result<()> {
        let listener = bind(&self.shared.socket)?;
        listener.set_nonblocking(true)?;
        self.epoll.add(&listener, EpollEvent::new(EpollFlags::EPOLLIN, Token::Listener.pack()))?;
        let _ = self.epoll.delete(&self.shared.listener);
        self.shared.listener = listener;
        self.shared.socket_id = file_id(&self.shared.socket);
        log_line("the socket was deleted; created a new one");
        Ok(())
    }
}

/// Binds the socket with owner-only permissions. The caller holds the lock, so an existing socket file is
/// stale.
pub(crate) fn bind(socket: &Path) -> io::Result<UnixListener> {
    match fs::remove_file(socket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let before = nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o177));
    let bound = with_short_path(socket, |path| UnixListener::bind(path));
    nix::sys::stat::umask(before);
    bound
}

/// Calls `f` with a path to `socket` that fits into a socket address (107 bytes). A longer path is shortened
/// by going through `/proc/self/fd`.
pub fn with_short_path<T>(socket: &Path, f: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    if socket.as_os_str().len() <= 107 {
        return f(socket);
    }
    let (parent, name) = (socket.parent().unwrap_or(Path::new("/")), socket.file_name().unwrap_or_default());
    let open = File::open(parent)?;
    use std::os::fd::AsRawFd;
    f(&Path::new("/proc/self/fd").join(open.as_raw_fd().to_string()).join(name))
}
