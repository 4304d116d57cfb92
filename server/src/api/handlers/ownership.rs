//! Applies the rules of [`server_core::ownership`] to submissions and plans.

use proto::error::Error;
use proto::model::Job;
use server_core::ownership;
use server_core::state::images::carry_over;
use server_core::state::passwords::unredact;
use server_core::state::{State, keep_counts};

/// Checks a job whose images are pinned. Returns warnings for the user.
pub(super) fn check(state: &State, job: &mut Job) -> Result<Vec<String>, Error> {
    ownership::check(state, job, |job| is_unchanged(state, job))
}

/// Checks a job from the text of a job file, which states no origin. The job keeps its stored origin, so that an edit
/// does not remove it from its job set.
pub(super) fn check_file(state: &State, job: &mut Job, replace: bool) -> Result<(), Error> {
    if !replace {
        job.origin = Some(Box::default());
        let hint = "give this job another name; to update the existing job and use its data, set `replace`";
        check(state, job).map_err(|error| error.hint(hint))?;
    }

    job.origin = state.jobs.get(&job.key).and_then(|record| record.origin.as_deref().cloned()).map(Box::new);
    if let Some(origin) = &mut job.origin {
        origin.claim.replace = true;
    }
    Ok(())
}

/// Completes the job as a submission would, and compares it with the current version.
fn is_unchanged(state: &State, job: &Job) -> bool {
    let Some(record) = state.jobs.get(&job.key) else { return false };
    let current = &*record.current().job;
    let Ok(mut job) = unredact(job.clone(), Some(current)) else { return false };

    carry_over(Some(current), &mut job);
    keep_counts(&mut job, Some(record));
    state.secrets.pin(&mut job).is_ok() && job == *current
}
