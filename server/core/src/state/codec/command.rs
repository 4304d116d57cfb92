//! The encoding of commands in the Raft log: two MessagePack values, a header and the [`Kind`].
//!
//! The encoding of `Kind` is derived, so the names of its variants and fields are part of the format. Readers
//! ignore unknown fields, and a new field needs `#[serde(default)]`.

use std::borrow::Cow;

use proto::ids::RequestId;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{RecordError, check_version};
use crate::state::{Command, Kind, MAX_CLUSTER_VERSION};

/// Limits the recursion of the decoder. The deepest command, a plan, has eight levels.
pub(super) const MAX_DEPTH: usize = 32;

/// Encodes a command for the log.
#[must_use]
pub fn encode_command(command: &Command) -> Vec<u8> {
    append(header(command), &command.kind)
}

fn header(command: &Command) -> Vec<u8> {
    append(Vec::new(), &(command.now.0, command.request.0, &command.actor, &command.source))
}

fn append(mut bytes: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    rmp_serde::encode::write_named(&mut bytes, value).expect("writing a command to memory cannot fail");
    bytes
}

/// Decodes a command from the log.
///
/// # Errors
/// Returns [`RecordError`] if the bytes are not a command that this binary supports. The server must then
/// stop, because skipping the command would make its state differ from that of its peers.
pub fn decode_command(bytes: &[u8]) -> Result<Command, RecordError> {
    decode_command_up_to(bytes, MAX_CLUSTER_VERSION)
}

/// Decodes a command as a binary would whose maximum cluster version is `supported`.
pub(super) fn decode_command_up_to(bytes: &[u8], supported: u32) -> Result<Command, RecordError> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    reader.set_max_depth(MAX_DEPTH);
    let (now, request, actor, source) = Deserialize::deserialize(&mut reader)?;
    let kind = Kind::deserialize(&mut reader)?;
    if let Kind::RaiseClusterVersion(version) = kind {
        check_version(version, supported)?;
    }
    Ok(Command { now: Timestamp(now), request: RequestId(request), actor, source, kind })
}

/// Hashes the client's request, to detect a request id that is reused for another write. Returns 0 for a
/// command without a request id.
#[must_use]
pub fn body_hash(command: &Command) -> u64 {
    if command.request.is_none() { 0 } else { fnv1a(&append(Vec::new(), &*command.kind.without_digests())) }
}

/// Like [`body_hash`] for a command that was decoded from `bytes`, usually without encoding it again.
#[must_use]
pub fn body_hash_of(command: &Command, bytes: &[u8]) -> u64 {
    if !command.request.is_none() && matches!(command.kind.without_digests(), Cow::Borrowed(_)) {
        return fnv1a(bytes.get(header(command).len()..).unwrap_or_default());
    }
    body_hash(command)
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
