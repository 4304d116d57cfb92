//! Prints the result of a command that changes the state.

use proto::ids::JobKey;
use proto::view::WriteResult;

use super::placement::job_placement_lines;
use crate::exit::{Exit, Failure};
use crate::output::Out;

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
