//! Converts between gRPC messages and openraft's types. Payloads use the same encoding as on disk (`codec`).

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use proto::wire::v1;
use server_core::membership::election::LogPosition;

use crate::raft::codec::{self, DecodeError};
use crate::raft::fsm::Fsm;
use crate::raft::types::{LogId, TypeConfig};

/// Converts a log id to the position type that the election rules use.
pub(crate) fn log_position(id: LogId) -> LogPosition {
    LogPosition { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

pub(crate) fn encode_append_request<M: Fsm>(
    route: v1::Route,
    request: &AppendEntriesRequest<TypeConfig<M>>,
) -> v1::AppendRequest {
    v1::AppendRequest {
        route: Some(route),
        vote: codec::encode_vote(&request.vote),
        previous: codec::encode_mark(request.prev_log_id),
        committed: codec::encode_mark(request.leader_commit),
        entries: request.entries.iter().map(codec::encode_entry::<M>).collect(),
    }
}

pub(crate) fn decode_append_request<M: Fsm>(
    request: v1::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig<M>>, DecodeError> {
    Ok(AppendEntriesRequest {
        vote: codec::decode_vote(&request.vote)?,
        prev_log_id: codec::decode_mark(&request.previous)?,
        leader_commit: codec::decode_mark(&request.committed)?,
        entries: request.entries.into_iter().map(codec::decode_entry::<M>).collect::<Result<_, _>>()?,
    })
}

pub(crate) fn encode_append_response(response: &AppendEntriesResponse<u64>) -> v1::AppendResponse {
    use v1::RaftAppendResult as Is;
    let (result, vote) = match response {
        // A follower never returns `PartialSuccess`, so the wire format has no value for it.
        AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_) => {
            (Is::Success, Bytes::new())
        }
        AppendEntriesResponse::Conflict => (Is::Conflict, Bytes::new()),
        AppendEntriesResponse::HigherVote(vote) => (Is::HigherVote, codec::encode_vote(vote)),
    };
    v1::AppendResponse { result: result.into(), vote }
}

pub(crate) fn decode_append_response(
    response: &v1::AppendResponse,
) -> Result<AppendEntriesResponse<u64>, DecodeError> {
    match response.result() {
        v1::RaftAppendResult::Success => Ok(AppendEntriesResponse::Success),
        v1::RaftAppendResult::Conflict => Ok(AppendEntriesResponse::Conflict),
        v1::RaftAppendResult::HigherVote => {
            Ok(AppendEntriesResponse::HigherVote(codec::decode_vote(&response.vote)?))
        }
        v1::RaftAppendResult::Unspecified => Err(DecodeError::Missing("result")),
    }
}

pub(crate) fn encode_vote_request(route: v1::Route, request: &VoteRequest<u64>) -> v1::VoteRequest {
    v1::VoteRequest {
        route: Some(route),
        vote: codec::encode_vote(&request.vote),
        last_log: codec::encode_mark(request.last_log_id),
    }
}

pub(crate) fn decode_vote_request(request: &v1::VoteRequest) -> Result<VoteRequest<u64>, DecodeError> {
    let last_log = codec::decode_mark(&request.last_log)?;
    Ok(VoteRequest::new(codec::decode_vote(&request.vote)?, last_log))
}

pub(crate) fn encode_vote_response(response: &VoteResponse<u64>) -> v1::VoteResponse {
    v1::VoteResponse {
        vote: codec::encode_vote(&response.vote),
        granted: response.vote_granted,
        last_log: codec::encode_mark(response.last_log_id),
    }
}

pub(crate) fn decode_vote_response(response: &v1::VoteResponse) -> Result<VoteResponse<u64>, DecodeError> {
    let last_log = codec::decode_mark(&response.last_log)?;
    Ok(VoteResponse::new(codec::decode_vote(&response.vote)?, last_log, response.granted))
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, EntryPayload};

    use super::*;
    use crate::raft::testing::{Adder, add};
    use crate::raft::types::{Batch, Entry, Vote};

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term, 5), index)
    }

    #[test]
    fn messages_round_trip() {
        let entry = Entry::<Adder> {
            log_id: id(2, 8),
            payload: EntryPayload::Normal(Batch::new(vec![add(1), Bytes::new()])),
        };
        let request = AppendEntriesRequest::<TypeConfig<Adder>> {
            vote: Vote::new_committed(2, 5),
            prev_log_id: Some(id(2, 7)),
            entries: vec![entry],
            leader_commit: None,
        };
        let back =
            decode_append_request::<Adder>(encode_append_request(v1::Route::default(), &request)).unwrap();
        assert_eq!((back.vote, back.prev_log_id, back.leader_commit), (request.vote, Some(id(2, 7)), None));
        assert_eq!(back.entries, request.entries);
        let answers = [
            AppendEntriesResponse::Success,
            AppendEntriesResponse::Conflict,
            AppendEntriesResponse::HigherVote(Vote::new(3, 6)),
        ];
        for response in answers {
            assert_eq!(decode_append_response(&encode_append_response(&response)).unwrap(), response);
        }
        let request = VoteRequest::new(Vote::new(4, 6), Some(id(2, 8)));
        assert_eq!(
            decode_vote_request(&encode_vote_request(v1::Route::default(), &request)).unwrap(),
            request
        );
        let response = VoteResponse::new(Vote::new(4, 6), None, true);
        assert_eq!(decode_vote_response(&encode_vote_response(&response)).unwrap(), response);
    }

    #[test]
    fn empty_messages_fail_to_decode() {
        assert!(decode_append_response(&v1::AppendResponse::default()).is_err());
        assert!(decode_vote_request(&v1::VoteRequest::default()).is_err());
    }
}
