//! Whether a named write that comes again asks for the same.

use std::borrow::Cow;

use prost::Message as _;
use proto::wire::v1;

use super::command::{header, kind_to_wire};
use crate::state::Command;

/// Returns a number that differs, but for a chance of 1 in 2^64, when what a named write asks for differs (FNV-1a); 0 for one without a name.
#[must_use]
pub fn body_hash(command: &Command) -> u64 {
    if command.request.is_none() {
        return 0;
    }
    let kind = kind_to_wire(&command.kind.as_asked());
    fnv1a(&v1::Command { kind: Some(kind), ..Default::default() }.encode_to_vec())
}

/// As [`body_hash`], of a command that was read from these bytes: what it asks for is most often written there as it would be written for the hash.
#[must_use]
pub fn body_hash_of(command: &Command, bytes: &[u8]) -> u64 {
    if command.request.is_none() {
        return 0;
    }
    match command.kind.as_asked() {
        Cow::Borrowed(_) => fnv1a(bytes.get(header(command).encoded_len()..).unwrap_or_default()),
        Cow::Owned(_) => body_hash(command),
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
