//! The packet socket between reaper and executor. It carries fixed binary messages and file descriptors.
//!
//! The reaper decodes only the header; records are opaque to it. The task's own process sends `Pid` just
//! before `exec`, so the reaper can attribute the exit even if the executor dies at that moment.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, recvmsg, sendmsg,
    socketpair,
};

/// Maximum size of a message: a record with two paths of `PATH_MAX` bytes and an output tail.
const MESSAGE_BYTES_MAX: usize = 32 << 10;

#[derive(Debug)]
pub(crate) struct ReaperEntry {
    /// The number that the executor assigned to the attempt.
    pub(crate) slot: u64,
    /// The latest record from the executor. It is opaque to the reaper.
    pub(crate) record: Vec<u8>,
    /// The read ends of stdout and stderr.
    pub(crate) pipes: Vec<OwnedFd>,
    /// The PID of the main process, or 0 until the process has reported it.
    pub(crate) pid: u32,
    /// The wait status once the main process has exited, or `STATUS_LOST` if the status is unavailable.
    pub(crate) status: Option<i32>,
    /// A pidfd that signals the exit of a main process that is not a child of this reaper.
    pub(crate) pidfd: Option<OwnedFd>,
    /// Whether the exit status was sent to the executor.
    pub(crate) reported: bool,
}

/// The size of the message header: one byte for the kind and eight for the slot.
pub(crate) const HEADER_BYTES: usize = 9;
/// The kind byte of [`Message::Pid`], which `spawn` encodes manually.
pub(crate) const KIND_PID: u8 = 2;

const KIND_KEEP: u8 = 1;
const KIND_UPDATE: u8 = 3;
const KIND_FORGET: u8 = 4;
const KIND_REAPED: u8 = 5;
const KIND_WATCH: u8 = 6;

#[derive(Debug)]
pub(crate) enum Message {
    /// To the reaper: store this record and these pipes (stdout, stderr).
    Keep { slot: u64, record: Vec<u8>, pipes: Vec<OwnedFd> },
    /// To the reaper: the PID of the slot's main process, sent by that process.
    Pid { slot: u64, pid: u32 },
    /// To the reaper: the slot's main process is not its child. The descriptor sent with `Keep` is a pidfd
    /// that signals the exit.
    Watch { slot: u64, pid: u32 },
    /// To the reaper: replace the slot's record.
    Update { slot: u64, record: Vec<u8> },
    /// To the reaper: discard the slot's record, pipes and status.
    Forget { slot: u64 },
    /// To the executor: a main process or an orphan was reaped.
    Reaped { pid: u32, status: i32 },
}

#[derive(Debug)]
pub(crate) struct Link {
    socket: OwnedFd,
}

impl Link {
    /// Creates both ends. The sockets are blocking, but [`Link::receive`] never blocks.
    pub(crate) fn pair() -> io::Result<(Link, Link)> {
        let (a, b) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        Ok((Link { socket: a }, Link { socket: b }))
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Sends `message`, blocking while the socket buffer is full.
    pub(crate) fn send(&self, message: &Message) -> io::Result<()> {
        self.send_with(message, MsgFlags::MSG_NOSIGNAL)
    }

    /// Sends `message`, or fails with `WouldBlock` if the socket buffer is full.
    pub(crate) fn try_send(&self, message: &Message) -> io::Result<()> {
        self.send_with(message, MsgFlags::MSG_NOSIGNAL | MsgFlags::MSG_DONTWAIT)
    }

    fn send_with(&self, message: &Message, flags: MsgFlags) -> io::Result<()> {
        let mut head = [0u8; HEADER_BYTES];
        let (kind, slot, body, pipes): (u8, u64, &[u8], &[OwnedFd]) = match message {
            Message::Keep { slot, record, pipes } => (KIND_KEEP, *slot, record, pipes),
            Message::Pid { slot, pid } => (KIND_PID, *slot, &pid.to_le_bytes(), &[]),
            Message::Watch { slot, pid } => (KIND_WATCH, *slot, &pid.to_le_bytes(), &[]),
            Message::Update { slot, record } => (KIND_UPDATE, *slot, record, &[]),
            Message::Forget { slot } => (KIND_FORGET, *slot, &[], &[]),
            Message::Reaped { pid, status } => {
                (KIND_REAPED, 0, &[pid.to_le_bytes(), status.to_le_bytes()].concat(), &[])
            }
        };
        head[0] = kind;
        head[1..].copy_from_slice(&slot.to_le_bytes());
        let raw: Vec<RawFd> = pipes.iter().map(AsRawFd::as_raw_fd).collect();
        let rights = [ControlMessage::ScmRights(&raw)];
        let control: &[ControlMessage<'_>] = if raw.is_empty() { &[] } else { &rights };
        let parts = [IoSlice::new(&head), IoSlice::new(body)];
        loop {
            match sendmsg::<()>(self.socket.as_raw_fd(), &parts, control, flags, None) {
                Ok(_) => return Ok(()),
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    /// Returns the next message, or `None` if none is queued.
    ///
    /// # Errors
    /// `UnexpectedEof` once the peer is gone and all of its messages have been read.
    pub(crate) fn receive(&self) -> io::Result<Option<Message>> {
        let mut bytes = [0u8; MESSAGE_BYTES_MAX];
        let mut control = nix::cmsg_space!([RawFd; 2]);
        let (length, pipes) = loop {
            let mut parts = [IoSliceMut::new(&mut bytes)];
            let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC;
            match recvmsg::<()>(self.socket.as_raw_fd(), &mut parts, Some(&mut control), flags) {
                Ok(received) => {
                    let mut pipes = Vec::new();
                    for message in received.cmsgs().map_err(io::Error::from)? {
                        if let ControlMessageOwned::ScmRights(fds) = message {
                            // SAFETY: `recvmsg` has just created these descriptors, and nothing else owns
                            // them.
                            pipes.extend(fds.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
                        }
                    }
                    break (received.bytes, pipes);
                }
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return Ok(None),
                // If the peer died with unread messages, the kernel reports a reset once, ahead of the queued
                // data. Keep reading, because that data may include a child's PID.
                Err(Errno::ECONNRESET) => {}
                Err(errno) => return Err(errno.into()),
            }
        };
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        parse(&bytes[..length], pipes).map(Some)
    }
}

fn parse(bytes: &[u8], pipes: Vec<OwnedFd>) -> io::Result<Message> {
    let malformed =
        || io::Error::new(io::ErrorKind::InvalidData, "malformed message between reaper and executor");
    let (head, body) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or_else(malformed)?;
    let slot = u64::from_le_bytes(head[1..].try_into().expect("the header has eight bytes after the kind"));
    let read_u32 = |at: usize| {
        let four = body.get(at..at + 4).ok_or_else(malformed)?;
        Ok::<_, io::Error>(u32::from_le_bytes(four.try_into().expect("the slice has four bytes")))
    };
    match head[0] {
        KIND_KEEP => Ok(Message::Keep { slot, record: body.to_vec(), pipes }),
        KIND_PID => Ok(Message::Pid { slot, pid: read_u32(0)? }),
        KIND_WATCH => Ok(Message::Watch { slot, pid: read_u32(0)? }),
        KIND_UPDATE => Ok(Message::Update { slot, record: body.to_vec() }),
        KIND_FORGET => Ok(Message::Forget { slot }),
        KIND_REAPED => Ok(Message::Reaped { pid: read_u32(0)?, status: read_u32(4)? as i32 }),
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn pipes_are_passed_with_their_record() {
        let (a, b) = Link::pair().unwrap();
        let (mut reader, writer) = io::pipe().unwrap();
        let keep = Message::Keep { slot: 7, record: b"record".to_vec(), pipes: vec![writer.into()] };
        a.send(&keep).unwrap();
        drop(keep);
        let Some(Message::Keep { slot: 7, record, mut pipes }) = b.receive().unwrap() else {
            panic!("expected a Keep message")
        };
        assert_eq!(record, b"record");
        let mut file = std::fs::File::from(pipes.pop().unwrap());
        file.write_all(b"through").unwrap();
        drop(file);
        let mut read = String::new();
        reader.read_to_string(&mut read).unwrap();
        assert_eq!(read, "through");
    }

    #[test]
    fn queued_messages_are_read_after_peer_closes() {
        let (a, b) = Link::pair().unwrap();
        a.send(&Message::Reaped { pid: 5, status: -1 }).unwrap();
        // The closing side never reads this message, so the kernel reports a reset before delivering the
        // queued data.
        b.send(&Message::Forget { slot: 1 }).unwrap();
        drop(a);
        assert!(matches!(b.receive().unwrap(), Some(Message::Reaped { pid: 5, status: -1 })));
        assert_eq!(b.receive().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
