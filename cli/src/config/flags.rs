//! Parses a daemon's flags outside of its own command.

use clap::{Args, Command, FromArgMatches as _};
use proto::error::{Error, Kind};

use super::origin::Given;
use crate::global::Global;

/// Returns the flags `F` of a daemon together with the global options.
pub(super) fn grammar<F: Args>() -> Command {
    Global::augment_args(F::augment_args(Command::new("minijob").no_binary_name(true)))
}

/// Parses `args` and the environment as the daemon would, and also returns the origin of each value.
///
/// # Errors
/// [`Kind::Internal`] with clap's message for an invalid flag or variable.
pub fn parse_flags<F: Args>(args: &[&str]) -> Result<(F, Global, Given), Error> {
    let parse = || {
        let mut grammar = grammar::<F>();
        let matches = grammar.try_get_matches_from_mut(args)?;
        Ok((
            F::from_arg_matches(&matches)?,
            Global::from_arg_matches(&matches)?,
            Given::of(&grammar, &matches),
        ))
    };
    parse().map_err(|cause: clap::Error| Error::new(Kind::Internal, cause.to_string()))
}
