//! Helpers for commands that change state: idempotency keys and printing of the result.

use bytes::Bytes;
use proto::error::{Error, Kind};
use proto::ids::{JobKey, JobVersion, Revision, random_request_id};
use proto::view::WriteResult;
use proto::wire::v1;

use super::placement::job_placement_lines;
use crate::exit::{Exit, Failure};
use crate::output::Out;

/// Generates a random idempotency key.
pub(super) fn request_id() -> Bytes {
    Bytes::copy_from_slice(&random_request_id().0.to_be_bytes())
}

/// Parses the server's reply to a write.
pub(super) fn parse_reply(reply: &v1::WriteReply) -> Result<WriteResult, Error> {
    let unreadable =
        |cause| Error::new(Kind::Internal, format!("cannot parse the server's response: {cause}"));
    let placement = match reply.placement_json.is_empty() {
        true => None,
        false => Some(serde_json::from_slice(&reply.placement_json).map_err(unreadable)?),
    };
    let (version, revision) = (JobVersion(reply.version), Revision(reply.revision));
    Ok(WriteResult { changed: reply.changed, version, revision, placement, ..WriteResult::default() })
}

/// Prints the result of a write as JSON, or as `summary` followed by the placements of `job`, if there is
/// one.
pub(super) fn show(
    out: &mut Out,
    written: &WriteResult,
    job: Option<&JobKey>,
    summary: &str,
) -> Result<Exit, Failure> {
    if out.json {
        out.write_json(written)?;
        return Ok(Exit::SUCCESS);
    }
    out.line(summary)?;
    if let Some((job, placement)) = job.zip(written.placement.as_ref()).filter(|_| written.changed) {
        for line in job_placement_lines(job, placement) {
            out.toned(line.tone, &line.text)?;
        }
    }
    Ok(Exit::SUCCESS)
}
