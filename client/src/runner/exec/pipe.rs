//! Asynchronous I/O on a command's pipe or terminal.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::async_fd::register;

/// One end of a pipe or terminal that is connected to a command.
#[derive(Debug)]
pub struct Pipe {
    fd: AsyncFd<OwnedFd>,
}

impl Pipe {
    /// Registers `fd` with the runtime. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If the descriptor cannot be polled.
    pub(super) fn new(fd: OwnedFd, interest: Interest) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&fd, true)?;
        Ok(Self { fd: register(fd, interest)? })
    }

    /// Waits for data and reads it. Returns 0 at end of file. Cancel safe.
    ///
    /// # Errors
    /// If read(2) fails. The `EIO` of a closed terminal counts as end of file.
    pub async fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let mut ready = self.fd.readable().await?;
            match ready.try_io(|fd| Ok(rustix::io::read(fd.get_ref(), &mut *into)?)) {
                Ok(Err(error)) if error.raw_os_error() == Some(libc::EIO) => return Ok(0),
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(outcome) => return outcome,
                Err(_would_block) => {}
            }
        }
    }

    /// Writes all bytes, waiting while the buffer is full.
    ///
    /// # Errors
    /// If write(2) fails, for example with a broken pipe after the command has closed its end.
    pub async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let mut ready = self.fd.writable().await?;
            match ready.try_io(|fd| Ok(rustix::io::write(fd.get_ref(), bytes)?)) {
                Ok(Ok(written)) => bytes = &bytes[written..],
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(Err(error)) => return Err(error),
                Err(_would_block) => {}
            }
        }
        Ok(())
    }

    /// Resizes the terminal, which sends SIGWINCH to its foreground processes. Does nothing for a pipe.
    pub fn resize(&self, rows: u16, columns: u16) {
        let size = rustix::termios::Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        let _ = rustix::termios::tcsetwinsize(self.fd.get_ref().as_fd(), size);
    }
}
