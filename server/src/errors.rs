//! Helpers for creating and formatting errors.

use proto::error::Error;
use server_core::state::Outcome;

pub(crate) fn stopping() -> Error {
    Error::unavailable("the server is stopping")
}

pub(crate) fn reject_as_error(outcome: Outcome) -> Result<Outcome, Error> {
    match outcome {
        Outcome::Rejected(rejection) => Err(rejection.into()),
        outcome => Ok(outcome),
    }
}

/// Formats an error with its whole chain of causes.
pub(crate) fn causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
