//! Converts between openraft's types and minijob's formats.

use std::collections::BTreeMap;

use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};

use super::{DecodeError, Encodable, formats};
use crate::raft::fsm::Fsm;
use crate::raft::types::{
    AppendResponse, Batch, Entry, LeaderId, LogId, Membership, Payload, Peer, SnapshotMeta, StoredMembership,
    TypeConfig, Vote,
};

impl<T: Encodable> Encodable for Option<T> {
    type Format = Option<T::Format>;

    fn to_format(&self) -> Self::Format {
        self.as_ref().map(T::to_format)
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        format.map(T::from_format).transpose()
    }
}

impl<T: Encodable> Encodable for Vec<T> {
    type Format = Vec<T::Format>;

    fn to_format(&self) -> Self::Format {
        self.iter().map(T::to_format).collect()
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        format.into_iter().map(T::from_format).collect()
    }
}

impl Encodable for LeaderId {
    type Format = formats::LeaderId;

    fn to_format(&self) -> Self::Format {
        formats::LeaderId { term: self.term, node_id: self.node_id }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(Self { term: format.term, node_id: format.node_id })
    }
}

impl Encodable for LogId {
    type Format = formats::LogId;

    fn to_format(&self) -> Self::Format {
        formats::LogId { leader_id: self.leader_id.to_format(), index: self.index }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(Self { leader_id: LeaderId::from_format(format.leader_id)?, index: format.index })
    }
}

impl Encodable for Vote {
    type Format = formats::Vote;

    fn to_format(&self) -> Self::Format {
        formats::Vote { leader_id: self.leader_id.to_format(), committed: self.committed }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(Self { leader_id: LeaderId::from_format(format.leader_id)?, committed: format.committed })
    }
}

impl Encodable for Entry {
    type Format = formats::Entry;

    fn to_format(&self) -> Self::Format {
        formats::Entry { log_id: self.log_id.to_format(), payload: self.payload.to_format() }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(Self {
            log_id: LogId::from_format(format.log_id)?,
            payload: Payload::from_format(format.payload)?,
        })
    }
}

impl Encodable for Payload {
    type Format = formats::Payload;

    fn to_format(&self) -> Self::Format {
        match self {
            EntryPayload::Blank => formats::Payload::Blank,
            EntryPayload::Normal(batch) => formats::Payload::Normal { commands: batch.commands.clone() },
            EntryPayload::Membership(membership) => formats::Payload::Membership(membership.to_format()),
        }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(match format {
            formats::Payload::Blank => EntryPayload::Blank,
            formats::Payload::Normal { commands } => EntryPayload::Normal(Batch::new(commands)),
            formats::Payload::Membership(membership) => {
                EntryPayload::Membership(Membership::from_format(membership)?)
            }
        })
    }
}

impl Encodable for Membership {
    type Format = formats::Membership;

    fn to_format(&self) -> Self::Format {
        let nodes = self
            .nodes()
            .map(|(id, peer)| (*id, formats::Peer { addr: peer.addr.clone(), name: peer.name.clone() }));
        formats::Membership { configs: self.get_joint_config().clone(), nodes: nodes.collect() }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        let nodes: BTreeMap<u64, Peer> = format
            .nodes
            .into_iter()
            .map(|(id, peer)| (id, Peer { addr: peer.addr, name: peer.name }))
            .collect();
        Self::new(format.configs, nodes).map_err(|_| DecodeError::VoterWithoutAddress)
    }
}

impl Encodable for StoredMembership {
    type Format = formats::StoredMembership;

    fn to_format(&self) -> Self::Format {
        formats::StoredMembership {
            log_id: self.log_id().to_format(),
            membership: self.membership().to_format(),
        }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(Self::new(Option::from_format(format.log_id)?, Membership::from_format(format.membership)?))
    }
}

impl Encodable for SnapshotMeta {
    type Format = formats::SnapshotMeta;

    fn to_format(&self) -> Self::Format {
        formats::SnapshotMeta {
            last_log_id: self.last_log_id.to_format(),
            last_membership: self.last_membership.to_format(),
        }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(Self {
            last_log_id: Option::from_format(format.last_log_id)?,
            last_membership: StoredMembership::from_format(format.last_membership)?,
        })
    }
}

impl<M: Fsm> Encodable for AppendEntriesRequest<TypeConfig<M>> {
    type Format = formats::AppendRequest;

    fn to_format(&self) -> Self::Format {
        formats::AppendRequest {
            vote: self.vote.to_format(),
            prev_log_id: self.prev_log_id.to_format(),
            entries: self.entries.to_format(),
            leader_commit: self.leader_commit.to_format(),
        }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(Self {
            vote: Vote::from_format(format.vote)?,
            prev_log_id: Option::from_format(format.prev_log_id)?,
            entries: Vec::from_format(format.entries)?,
            leader_commit: Option::from_format(format.leader_commit)?,
        })
    }
}

impl Encodable for AppendResponse {
    type Format = formats::AppendResponse;

    fn to_format(&self) -> Self::Format {
        match self {
            Self::Success => formats::AppendResponse::Success,
            Self::Conflict => formats::AppendResponse::Conflict,
            Self::HigherVote(vote) => formats::AppendResponse::HigherVote(vote.to_format()),
        }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(match format {
            formats::AppendResponse::Success => Self::Success,
            formats::AppendResponse::Conflict => Self::Conflict,
            formats::AppendResponse::HigherVote(vote) => Self::HigherVote(Vote::from_format(vote)?),
        })
    }
}

impl<M: Fsm> Encodable for VoteRequest<TypeConfig<M>> {
    type Format = formats::VoteRequest;

    fn to_format(&self) -> Self::Format {
        formats::VoteRequest {
            vote: self.vote.to_format(),
            last_log_id: self.last_log_id.to_format(),
            transfer_from: self.leadership_transfer_from.to_format(),
        }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(Self {
            vote: Vote::from_format(format.vote)?,
            last_log_id: Option::from_format(format.last_log_id)?,
            leadership_transfer_from: Option::from_format(format.transfer_from)?,
        })
    }
}

impl<M: Fsm> Encodable for VoteResponse<TypeConfig<M>> {
    type Format = formats::VoteResponse;

    fn to_format(&self) -> Self::Format {
        formats::VoteResponse {
            vote: self.vote.to_format(),
            vote_granted: self.vote_granted,
            last_log_id: self.last_log_id.to_format(),
        }
    }

    fn from_format(format: Self::Format) -> Result<Self, DecodeError> {
        Ok(Self {
            vote: Vote::from_format(format.vote)?,
            vote_granted: format.vote_granted,
            last_log_id: Option::from_format(format.last_log_id)?,
        })
    }
}
