//! The protocol between two hosts. The receiver asks for one blob at a time. The sender answers with its parts, and
//! then with an empty message.

use std::io::{self, Read};

use bytes::{Buf as _, Bytes};
use proto::encoding;
use proto::images::{Ask, Digest};
use tokio::sync::mpsc;

use crate::blob::Source;

/// The API's limit for one message.
const PART_BYTES: usize = 64 << 10;
const QUEUED_PARTS: usize = 8;

/// The blocking end of a connection. As a [`Source`], it reads from a sender that runs [`Link::serve`].
#[derive(Debug)]
pub struct Link {
    outgoing: mpsc::Sender<Bytes>,
    incoming: mpsc::Receiver<Bytes>,
    /// The unread bytes of the current part. `None` after the end of a blob.
    part: Option<Bytes>,
}

impl Link {
    /// Returns a link, the sender for its incoming messages, and the receiver of its outgoing ones.
    #[must_use]
    pub fn new() -> (Self, mpsc::Sender<Bytes>, mpsc::Receiver<Bytes>) {
        let (outgoing, from_link) = mpsc::channel(QUEUED_PARTS);
        let (to_link, incoming) = mpsc::channel(QUEUED_PARTS);
        (Self { outgoing, incoming, part: None }, to_link, from_link)
    }

    /// Sends the blobs that the receiver asks for, until the connection closes.
    pub fn serve(mut self, source: &mut impl Source) -> io::Result<()> {
        while let Some(message) = self.incoming.blocking_recv() {
            match encoding::decode(&message).map_err(io::Error::other)? {
                Ask::Blob(digest) => self.send_blob(source.open(&digest)?)?,
                Ask::Reject(digest) => source.reject(&digest),
            }
        }
        Ok(())
    }

    fn send_blob(&self, mut blob: impl Read) -> io::Result<()> {
        loop {
            let mut part = Vec::with_capacity(PART_BYTES);
            let count = blob.by_ref().take(PART_BYTES as u64).read_to_end(&mut part)?;
            self.send(part)?;
            if count == 0 {
                return Ok(());
            }
        }
    }

    fn send(&self, message: Vec<u8>) -> io::Result<()> {
        self.outgoing.blocking_send(message.into()).map_err(|_| interrupted())
    }
}

impl Source for Link {
    fn open(&mut self, digest: &Digest) -> io::Result<Box<dyn Read + '_>> {
        self.send(encoding::encode(&Ask::Blob(digest.clone())))?;
        self.part = Some(Bytes::new());
        Ok(Box::new(self))
    }

    fn reject(&mut self, digest: &Digest) {
        // The sender reads the next message only after the end of the blob.
        if io::copy(self, &mut io::sink()).is_ok() {
            self.send(encoding::encode(&Ask::Reject(digest.clone()))).ok();
        }
    }
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.as_ref().is_some_and(Bytes::is_empty) {
            let next = self.incoming.blocking_recv().ok_or_else(interrupted)?;
            self.part = (!next.is_empty()).then_some(next);
        }
        self.part.as_mut().map_or(Ok(0), |part| part.reader().read(buffer))
    }
}

fn interrupted() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the transfer was interrupted")
}
