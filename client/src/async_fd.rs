//! Registers file descriptors with the tokio reactor.

use std::io;
use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Registers `fd`, so that its readiness can be awaited.
///
/// # Errors
/// If the descriptor does not support epoll.
#[expect(unsafe_code, reason = "tokio has no safe way to register a descriptor")]
pub(crate) fn register(fd: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: The `AsyncFd` owns the descriptor, so it stays open until it is deregistered. No caller
    // replaces it through `get_mut`.
    Ok(unsafe { AsyncFd::register_with_interest(fd, interest) }?)
}
