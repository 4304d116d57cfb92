//! Prints the outcomes of jobs as text and JSON, and returns the command's exit code.

use proto::error::Error;
use proto::ids::JobKey;

use super::exit_code::task_exit_code;
use super::json::json_output;
use super::next_steps::next_steps;
use super::report::Report;
use super::submitted::Submitted;
use crate::exit::{Exit, Failure};
use crate::output::{Progress, count};

/// Prints each job's outcome and returns the exit code. With `pass_code`, a failure returns the task's exit
/// code.
pub(super) fn finish(reports: &[Report], pass_code: bool, progress: &mut Progress) -> Result<Exit, Failure> {
    for report in reports {
        report.print_success(progress);
        progress.write_json(&report.to_json())?;
    }
    for error in reports.iter().filter_map(Report::error) {
        progress.stderr.error(&error);
    }

    if let [only] = reports
        && only.is_success()
    {
        next_steps(only).iter().for_each(|next| progress.text(next));
    }

    if reports.iter().all(Report::is_success) {
        return Ok(Exit::SUCCESS);
    }
    if pass_code && let Some(code) = task_exit_code(reports) {
        return Ok(Exit(code));
    }
    Ok(Exit::FAILED)
}

/// Reports the jobs that had no outcome yet when a prerequisite failed.
pub(super) fn without_report(
    submitted: &[Submitted],
    reports: &[Report],
    progress: &mut Progress,
) -> Result<(), Failure> {
    for Submitted { key, written, .. } in submitted {
        if reports.iter().all(|report| report.key != *key) {
            progress.live(&key.to_string(), &[]);
            progress
                .text(&format!("{key}: submitted, but not finished; check it with `minijob status {key}`"));
            progress.write_json(&json_output(key, written, "left"))?;
        }
    }
    Ok(())
}

/// Reports a failed job that is about to be rolled back.
pub(super) fn before_rollback(report: &Report, progress: &mut Progress) -> Result<(), Failure> {
    progress.write_json(&report.to_json())?;

    let key = &report.key;
    if let Some(error) = report.error() {
        let hint =
            format!("run `minijob logs --all {key}` for its output and `minijob why {key}` for details");
        progress.stderr.error(&error.hint(hint));
    }
    Ok(())
}

/// Reports jobs that were submitted with `--detach`.
pub(super) fn detached(submitted: &[Submitted], progress: &mut Progress) -> Result<Exit, Failure> {
    for submission in submitted {
        progress.write_json(&json_output(&submission.key, &submission.written, "submitted"))?;
    }
    Ok(Exit::SUCCESS)
}

/// Prints the JSON line of a job for which there is no [`proto::view::WriteResult`] to show.
pub(super) fn bare_outcome(key: &JobKey, outcome: &str, progress: &mut Progress) {
    let line = serde_json::json!({ "namespace": key.namespace, "name": key.name, "outcome": outcome });
    // A write error must not keep the command from finishing or from reporting its own error.
    progress.write_json(&line).ok();
}

/// Prints a JSON line with `outcome` for each job that an error has left unprocessed. The first of `keys` is
/// the job whose request failed. It gets the outcome `unknown` if the request may have been applied.
pub(super) fn unfinished(keys: &[JobKey], error: &Error, outcome: &str, progress: &mut Progress) {
    for (index, key) in keys.iter().enumerate() {
        let is_unknown = index == 0 && error.outcome_unknown;
        bare_outcome(key, if is_unknown { "unknown" } else { outcome }, progress);
    }
}

/// Reports that Ctrl-C ended the wait and that the jobs keep running.
pub(super) fn interrupted(submitted: &[Submitted], progress: &mut Progress) -> Result<Exit, Failure> {
    for submission in submitted {
        progress.live(&submission.key.to_string(), &[]);
        progress.write_json(&json_output(&submission.key, &submission.written, "left"))?;
    }

    match submitted {
        [submission] => progress.text(&format!(
            "{0}: detached; the job keeps running. Check it with `minijob status {0}`",
            submission.key
        )),
        _ => progress.text(&format!("detached from {}; they keep running", count(submitted.len(), "job"))),
    }
    Ok(Exit::INTERRUPTED)
}
