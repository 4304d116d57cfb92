//! Encodes the cached outcomes of writes.

use prost::Message as _;
use proto::error::Kind as ErrorKind;
use proto::ids::{JobVersion, Revision};
use proto::wire::v1;

use super::{RecordError, require};
use crate::state::{Outcome, Rejection};

/// Encodes an outcome for the idempotency cache. Outcomes that only internal commands produce are stored as
/// `Done`.
#[must_use]
pub fn encode_outcome(outcome: &Outcome) -> Vec<u8> {
    use v1::write_result::Kind;
    let kind = match outcome {
        Outcome::Written { changed, version, revision } => Some(Kind::Success(v1::WriteSuccess {
            changed: *changed,
            version: version.0,
            revision: revision.0,
        })),
        Outcome::Run { id, is_new } => Some(Kind::Run(v1::WriteRun { id: *id, is_new: *is_new })),
        Outcome::Rejected(rejection) => Some(Kind::Error(v1::WriteError {
            kind: rejection.kind.as_str().to_owned(),
            message: rejection.message.clone(),
            hint: rejection.hint.clone(),
        })),
        _ => None,
    };
    v1::WriteResult { kind }.encode_to_vec()
}

/// Decodes a cached outcome.
///
/// # Errors
/// Returns [`RecordError`] if the bytes are not a valid outcome.
pub fn decode_outcome(bytes: &[u8]) -> Result<Outcome, RecordError> {
    use v1::write_result::Kind;
    Ok(match v1::WriteResult::decode(bytes)?.kind {
        Some(Kind::Success(written)) => Outcome::Written {
            changed: written.changed,
            version: JobVersion(written.version),
            revision: Revision(written.revision),
        },
        Some(Kind::Error(rejection)) => Outcome::Rejected(Rejection {
            kind: require(ErrorKind::from_name(&rejection.kind), "kind")?,
            message: rejection.message,
            hint: rejection.hint,
        }),
        Some(Kind::Run(run)) => Outcome::Run { id: run.id, is_new: run.is_new },
        None => Outcome::Done,
    })
}
