//! Parses a daemon's flags outside of its own command.

use clap::{Args, Command, FromArgMatches as _};
use proto::error::Error;

use super::origin::ArgOrigins;
use crate::global::Global;

/// Returns the flags `F` of a daemon together with the global options.
pub(super) fn command_with<F: Args>() -> Command {
    Global::augment_args(F::augment_args(Command::new("minijob").no_binary_name(true)))
}

/// Parses `args` and the environment as the daemon would, and also returns the origin of each value.
///
/// # Errors
/// `Kind::Internal` with clap's message for an invalid flag or variable.
pub fn parse_flags<F: Args>(args: &[&str]) -> Result<(F, Global, ArgOrigins), Error> {
    let parse = || {
        let mut command = command_with::<F>();
        let matches = command.try_get_matches_from_mut(args)?;
        let origins = ArgOrigins::from_matches(&command, &matches);
        Ok((F::from_arg_matches(&matches)?, Global::from_arg_matches(&matches)?, origins))
    };
    parse().map_err(|cause: clap::Error| Error::internal(cause.to_string()))
}
