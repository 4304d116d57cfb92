//! Parses the command line.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use proto::error::{Error, Kind};

use crate::commands::{Cli, Command};
use crate::config::{Given, Origin};
use crate::global::Global;
use crate::output::Stderr;
use crate::usage;

/// Reads the command line; answers `--help` and wrong usage by itself.
///
/// # Errors
/// The exit code, when there is nothing left to do.
pub fn parse() -> Result<Cli, ExitCode> {
    let given: Vec<OsString> = std::env::args_os().collect();
    read(&given).map_err(|error| {
        let json = given.iter().any(|arg| arg == "--json");
        if json && error.use_stderr() {
            let text = error.render().to_string();
            let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
            let message = lines.next().unwrap_or_default().trim_start_matches("error: ").to_owned();
            let refused = Error::new(Kind::Invalid, message).details(lines.map(str::to_owned).collect());
            Stderr::json().error(&refused);
            return ExitCode::from(Kind::Invalid.exit_code());
        }
        // A closed pipe (`minijob --help | head -1`) is no failure.
        let _ = error.print();
        ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(Kind::Invalid.exit_code()))
    })
}

/// Applies the grammar to a command line, the program's name first.
///
/// # Errors
/// Wrong usage; also `--help` and `--version`, which are answers.
fn read(given: &[OsString]) -> Result<Cli, clap::Error> {
    let mut grammar = Cli::command().color(usage::color_choice(given));
    let matches = grammar.try_get_matches_from_mut(given).map_err(|error| usage::explained(error, given))?;
    let mut args = Cli::from_arg_matches(&matches)?;
    // The daemons say where each of their values came from, which the parsed values do not know.
    let given = origins(&grammar, &matches);
    prefer_context_flag(&mut args.global, &given);
    match &mut args.command {
        Command::Server(server) => server.flags.given = given,
        Command::Agent(agent) => agent.flags.given = given,
        _ => {}
    }
    Ok(args)
}

/// Returns what a command line says of the cluster that is meant, be it unfinished.
#[must_use]
pub fn cluster_meant(typed: &[OsString]) -> Option<Global> {
    let mut grammar = Cli::command().ignore_errors(true);
    let matches = grammar.try_get_matches_from_mut(typed).ok()?;
    let mut global = Global::from_arg_matches(&matches).ok()?;
    prefer_context_flag(&mut global, &origins(&grammar, &matches));
    Some(global)
}

/// Returns where each value of the chosen command came from.
fn origins(grammar: &clap::Command, matches: &ArgMatches) -> Given {
    let chosen = matches.subcommand().and_then(|(name, own)| Some((grammar.find_subcommand(name)?, own)));
    chosen.map(|(command, own)| Given::of(command, own)).unwrap_or_default()
}

/// With `--context`, ignores the environment variables that would override that context.
fn prefer_context_flag(global: &mut Global, given: &Given) {
    let is_flag = |name| matches!(given.origin(name), Some(Origin::Flag(_)));
    if is_flag("context") {
        global.addr.take_if(|_| !is_flag("addr"));
        global.token.take_if(|_| !is_flag("token"));
        global.ca_file.take_if(|_| !is_flag("ca_file"));
        global.namespace.take_if(|_| !is_flag("namespace"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grammar_holds_together() {
        Cli::command().debug_assert();
    }
}
