//! Encodes Raft entries, votes, log ids and messages for the disk and the wire: a format version, and then the
//! value in [`proto::encoding`].
//!
//! [`formats`] defines the encoded values, and a test pins them. An older server ignores unknown fields, so
//! [`VERSION`] must be raised for any change that is not safe to ignore.

mod convert;
mod formats;

use bytes::Bytes;
use proto::encoding;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The version that is written before every value, and the highest that can be decoded.
const VERSION: u8 = 1;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("not a valid minijob message")]
    Message(#[from] encoding::DecodeError),
    #[error("written by a newer minijob: version {found}, this binary reads up to {VERSION}")]
    Newer { found: u8 },
    #[error("the message has no version")]
    NoVersion,
    #[error("the membership has a voter without an address")]
    VoterWithoutAddress,
}

/// A value that is stored or sent as one of the types in [`formats`].
pub(crate) trait Encodable: Sized {
    type Format: Serialize + DeserializeOwned;

    fn to_format(&self) -> Self::Format;

    fn from_format(format: Self::Format) -> Result<Self, DecodeError>;
}

pub(crate) fn encode(value: &impl Encodable) -> Bytes {
    let mut bytes = encoding::encode(&value.to_format());
    bytes.insert(0, VERSION);
    bytes.into()
}

pub(crate) fn decode<T: Encodable>(bytes: &[u8]) -> Result<T, DecodeError> {
    match bytes {
        [] | [0, ..] => Err(DecodeError::NoVersion),
        [1..=VERSION, value @ ..] => T::from_format(encoding::decode(value)?),
        [found, ..] => Err(DecodeError::Newer { found: *found }),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::fmt::Debug;

    use openraft::EntryPayload;
    use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
    use proptest::prelude::*;

    use super::*;
    use crate::raft::testing::Adder;
    use crate::raft::types::{
        AppendResponse, Batch, Entry, LeaderId, LogId, Membership, Peer, SnapshotMeta, StoredMembership,
        TypeConfig, Vote,
    };

    fn id(index: u64) -> LogId {
        LogId::new(LeaderId { term: 3, node_id: u64::MAX }, index)
    }

    /// Checks that a value round-trips, and returns its encoding as one line of text.
    fn line<T: Encodable + Debug>(value: &T) -> String {
        let bytes = encode(value);
        assert_eq!(format!("{:?}", decode::<T>(&bytes).unwrap()), format!("{value:?}"));
        // The debug output omits the commands.
        assert_eq!(encode(&decode::<T>(&bytes).unwrap()), bytes);
        format!("{}\n", bytes.escape_ascii())
    }

    #[test]
    fn values_round_trip_and_keep_their_format() {
        let peer = Peer { addr: "10.0.0.1:4650".into(), name: "s1".into() };
        let joint = vec![BTreeSet::from([1]), BTreeSet::from([1, 2])];
        let membership =
            Membership::new(joint, BTreeMap::from([1, 2, 3].map(|id| (id, peer.clone())))).unwrap();
        let batch = Batch::new(vec![Bytes::new(), Bytes::from_static(b"two")]);
        let entries =
            [EntryPayload::Blank, EntryPayload::Normal(batch), EntryPayload::Membership(membership.clone())]
                .map(|payload| Entry { log_id: id(9), payload });
        let vote = Vote::new_committed(4, 5);
        let lines = [
            entries.iter().map(line).collect(),
            line(&vote),
            line(&None::<LogId>),
            line(&Some(id(1))),
            line(&SnapshotMeta {
                last_log_id: Some(id(9)),
                last_membership: StoredMembership::new(Some(id(1)), membership),
            }),
            line(&AppendEntriesRequest::<TypeConfig<Adder>> {
                vote,
                prev_log_id: Some(id(8)),
                entries: entries[..1].to_vec(),
                leader_commit: None,
            }),
            line(&AppendResponse::Success),
            line(&AppendResponse::Conflict),
            line(&AppendResponse::HigherVote(vote)),
            line(&VoteRequest::<TypeConfig<Adder>>::new(vote, None)),
            line(&VoteResponse::<TypeConfig<Adder>>::new(vote, None, true)),
            line(&VoteRequest::<TypeConfig<Adder>> {
                vote,
                last_log_id: None,
                leadership_transfer_from: Some(vote),
            }),
        ];
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/v1/raft.txt");
        assert_eq!(lines.concat(), std::fs::read_to_string(path).unwrap());
    }

    #[test]
    fn newer_version_is_rejected() {
        let error = decode::<Vote>(&[7, 0xc0]).unwrap_err();
        assert_eq!(error.to_string(), "written by a newer minijob: version 7, this binary reads up to 1");
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let bytes = [&[VERSION], &bytes[..]].concat();
            drop(decode::<Entry>(&bytes));
            drop(decode::<Vote>(&bytes));
            drop(decode::<Option<LogId>>(&bytes));
        }
    }
}
