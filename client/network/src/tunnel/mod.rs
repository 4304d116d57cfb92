//! The protocol between the network processes of two nodes.
//!
//! After the TLS handshake, the caller sends a [`Request`], and the other node sends an [`Answer`]. The connection then
//! carries either the bytes of one application connection, or the [`Announcement`]s of a peer link. Each message has a
//! four-byte length and the encoding of [`proto::encoding`].

mod relay;
mod socket;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client_core::names::access::{Connect, Refusal};
use pki::tls::{PeerStream, PeerTls};
use proto::framing::Framing;
use proto::ids::{AllocId, NodeId};
pub use relay::relay;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
pub use socket::{CHUNK, Socket, Wire, dial, prepare};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

/// The time for a TCP connect, and again for the TLS handshake.
pub const SETUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a message, in bytes.
const MAX_MESSAGE: usize = 1_024;
const FRAMING: Framing = Framing::new(MAX_MESSAGE);
/// The number of changes that always fit into one message.
const MAX_CHANGES: usize = 64;
/// The maximum number of ready allocations that a peer may announce.
pub const MAX_READY: usize = 16_384;

pub type Stream = PeerStream<Wire>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Connect(Connect),
    /// Subscribes to the node's ready allocations.
    Link,
    /// Connects to the agent that waits for the volumes of a move, at the [`transfer_socket`] with this ID.
    Transfer(u64),
}

pub type Answer = Result<(), Refusal>;

/// A change of a node's ready allocations, or a heartbeat if it is empty. A link starts with the empty set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// Allocations, and whether each is ready now.
    pub changes: Vec<(AllocId, bool)>,
    /// Whether the next message continues this change. The caller acknowledges only the last message, with one byte.
    pub has_more: bool,
}

impl Announcement {
    /// Returns the messages that turn `before` into `now`, or one heartbeat if the sets are equal.
    #[must_use]
    pub fn between(before: &BTreeSet<AllocId>, now: &BTreeSet<AllocId>) -> Vec<Self> {
        let changes: Vec<_> = before.symmetric_difference(now).map(|id| (*id, now.contains(id))).collect();
        let mut parts: Vec<_> =
            changes.chunks(MAX_CHANGES).map(|part| Self { changes: part.to_vec(), has_more: true }).collect();

        let last = parts.pop().unwrap_or_default();
        parts.push(Self { has_more: false, ..last });
        parts
    }

    /// # Errors
    /// Fails if the set grows beyond [`MAX_READY`].
    pub fn apply(&self, ready: &mut BTreeSet<AllocId>) -> io::Result<()> {
        for (alloc, is_ready) in &self.changes {
            if !is_ready {
                ready.remove(alloc);
            } else if ready.len() < MAX_READY {
                ready.insert(*alloc);
            } else {
                let message = format!("the peer announced more than {MAX_READY} allocations");
                return Err(io::Error::other(message));
            }
        }
        Ok(())
    }
}

/// Returns the abstract Unix socket on which an agent waits for the volumes of a move.
#[must_use]
pub fn transfer_socket(id: u64) -> String {
    format!("\0minijob-transfer-{id:016x}")
}

/// Reads one message, and nothing beyond it. Not cancel-safe.
///
/// # Errors
/// Fails if the stream ends, or if the message is too large or invalid.
pub async fn read<T: DeserializeOwned>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let bytes = crate::frames::read(FRAMING, from).await?;
    proto::encoding::decode(&bytes).map_err(io::Error::other)
}

pub async fn write(to: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let frame = FRAMING.encode(&proto::encoding::encode(message))?;
    to.write_all(&frame).await?;
    to.flush().await
}

/// Connects to the network process of `node`.
///
/// # Errors
/// Fails if the connect or the handshake fails or times out, or if the peer is not `node` with `key`.
pub async fn open(
    tls: &PeerTls,
    node: NodeId,
    key: Option<[u8; 32]>,
    address: SocketAddr,
) -> io::Result<Box<Stream>> {
    let wire = Wire::dialed(dial(address).await?);
    within(SETUP_TIMEOUT, Box::pin(tls.connect(wire, node, key))).await.map(Box::new)
}

/// Sends a request and waits for its answer.
pub async fn request(stream: &mut Stream, request: &Request) -> io::Result<Answer> {
    write(stream, request).await?;
    read(stream).await
}

/// # Errors
/// Returns the error of `work`, or `TimedOut` after `limit`.
pub async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_change_is_split_into_messages_that_fit() {
        let ids =
            |range: std::ops::Range<u64>| range.map(|id| AllocId(u64::MAX - id)).collect::<BTreeSet<_>>();
        let (mut ready, now, mut bytes) = (ids(0..300), ids(200..700), Vec::new());
        for message in Announcement::between(&ready, &now) {
            write(&mut bytes, &message).await.unwrap();
        }
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            let message: Announcement = read(&mut rest).await.unwrap();
            message.apply(&mut ready).unwrap();
            assert_eq!(message.has_more, !rest.is_empty());
        }
        assert_eq!(ready, now);
        assert_eq!(Announcement::between(&now, &now), [Announcement::default()]);
    }

    #[tokio::test]
    async fn oversized_message_and_oversized_set_are_errors() {
        let error = read::<Request>(&mut [0xff; 70_000].as_slice()).await.unwrap_err();
        assert!(error.to_string().contains("limit 1024"), "{error}");
        let (mut ready, all) = (BTreeSet::new(), (0..=MAX_READY as u64).map(AllocId).collect());
        assert!(Announcement::between(&ready, &all).iter().any(|part| part.apply(&mut ready).is_err()));
        assert_eq!(ready.len(), MAX_READY);
    }
}
