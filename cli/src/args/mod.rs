//! Parses the command line.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use proto::error::{Error, Kind};

use crate::commands::{Cli, Command};
use crate::config::{ArgOrigins, Origin};
use crate::flags::Flags;
use crate::global::Global;
use crate::output::Stderr;
use crate::{habits, help, usage};

/// Parses the process's arguments, printing help or a usage error if needed.
///
/// # Errors
/// Returns the exit code after printing help, the version or a usage error.
pub fn parse() -> Result<Cli, ExitCode> {
    let argv: Vec<OsString> = std::env::args_os().collect();
    let argv = habits::translate(argv);
    parse_from(&argv).map_err(|error| {
        if matches!(
            error.kind(),
            ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        ) {
            help::print(&argv, error.use_stderr());
            return ExitCode::from(if error.use_stderr() { Kind::Invalid.exit_code() } else { 0 });
        }
        let error = habits::suggest(error, &argv);
        let json = argv.iter().any(|arg| arg == "--json");
        if json && error.use_stderr() {
            let text = error.render().to_string();
            let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
            let message = lines.next().unwrap_or_default().trim_start_matches("error: ").to_owned();
            let usage_error = Error::invalid(message).details(lines.map(str::to_owned).collect());
            Stderr::json().error(&usage_error);
            return ExitCode::from(Kind::Invalid.exit_code());
        }
        // A closed pipe is not a failure.
        let _ = error.print();
        ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(Kind::Invalid.exit_code()))
    })
}

/// Parses a command line whose first element is the program name.
///
/// # Errors
/// Fails on invalid usage. clap also reports `--help` and `--version` as errors.
fn parse_from(argv: &[OsString]) -> Result<Cli, clap::Error> {
    let mut cli = Cli::command().color(usage::color_choice(argv));
    let matches = cli.try_get_matches_from_mut(argv).map_err(|error| usage::improve_error(error, argv))?;
    let mut args = Cli::from_arg_matches(&matches)?;
    let flags = Flags::new(&cli, &matches);
    args.flags = flags.clone();
    // The daemons report the source of each setting, which the parsed values do not record.
    let sources = origins(&cli, &matches);
    prefer_context_flag(&mut args.global, &sources);
    match &mut args.command {
        #[cfg(feature = "daemons")]
        Command::Server(server) => server.flags.origins = sources,
        #[cfg(feature = "daemons")]
        Command::Agent(agent) => agent.flags.origins = sources,
        Command::Run(run) => run.reading.flags = flags,
        Command::Plan(plan) => plan.reading.flags = flags,
        Command::Validate(validate) => validate.reading.flags = flags,
        Command::Convert(convert) => convert.reading.flags = flags,
        #[cfg(feature = "daemons")]
        Command::Dev(dev) => dev.reading.flags = flags,
        #[cfg(feature = "daemons")]
        Command::Supervise(supervise) => supervise.reading.flags = flags,
        _ => {}
    }
    Ok(args)
}

/// Extracts the global options from a possibly incomplete command line, for shell completion.
#[must_use]
pub fn parse_partial_globals(argv: &[OsString]) -> Option<Global> {
    let mut cli = Cli::command().ignore_errors(true);
    let matches = cli.try_get_matches_from_mut(argv).ok()?;
    let mut global = Global::from_arg_matches(&matches).ok()?;
    prefer_context_flag(&mut global, &origins(&cli, &matches));
    Some(global)
}

/// Returns the source (flag or environment variable) of each argument of the selected subcommand.
fn origins(cli: &clap::Command, matches: &ArgMatches) -> ArgOrigins {
    let subcommand =
        matches.subcommand().and_then(|(name, sub_matches)| Some((cli.find_subcommand(name)?, sub_matches)));
    subcommand
        .map(|(command, sub_matches)| ArgOrigins::from_matches(command, sub_matches))
        .unwrap_or_default()
}

/// With `--context`, ignores the environment variables that would override that context.
fn prefer_context_flag(global: &mut Global, sources: &ArgOrigins) {
    let is_flag = |name| matches!(sources.origin(name), Some(Origin::Flag(_)));
    if is_flag("context") {
        global.addr.take_if(|_| !is_flag("addr"));
        global.token.take_if(|_| !is_flag("token"));
        global.ca_file.take_if(|_| !is_flag("ca_file"));
        global.namespace.take_if(|_| !is_flag("namespace"));
    }
}

#[cfg(test)]
mod tests;
