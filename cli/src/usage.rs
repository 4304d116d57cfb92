//! Improves clap's usage errors with tips that are specific to minijob.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ColorChoice, Command, CommandFactory, Error};

use crate::commands::Cli;
use crate::output::shell_quote;

/// Boolean flags of `exec` that may appear between the allocation and the command.
const EXEC_FLAGS: [&str; 6] = ["-i", "-t", "-it", "-ti", "--interactive", "--tty"];
/// Flags that take their value from the next argument.
const FLAGS_WITH_VALUE: [&str; 10] =
    ["--addr", "--context", "-c", "--token", "--ca-file", "--namespace", "-n", "--color", "-u", "--user"];

/// Corrects the usage line of a clap error and adds a tip where one applies.
#[must_use]
pub fn improve_error(error: Error, args: &[OsString]) -> Error {
    if !error.use_stderr() {
        return error;
    }
    let mut error = without_env_vars(error, args);
    if let Some(tip) = integer_tip(&error) {
        return with_tip(without_source(&error), tip);
    }
    if error.kind() == ErrorKind::UnknownArgument {
        // Drop clap's suggestion to write `-- -x`, because no name in minijob starts with a dash.
        error.remove(ContextKind::Suggested);
    }
    match tip(&error, args) {
        Some(tip) => with_tip(error, tip),
        None => error,
    }
}

/// Replaces the tips of an error with one tip.
pub fn with_tip(mut error: Error, tip: String) -> Error {
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

/// Parses the arguments again without environment variables, because clap's usage line shows flags set by a
/// variable as required. Keeps the original error if a variable caused it.
fn without_env_vars(error: Error, args: &[OsString]) -> Error {
    fn strip_env(command: Command) -> Command {
        command.mut_args(|arg| arg.env(None)).mut_subcommands(strip_env)
    }
    let mut root = Cli::command().color(color_choice(args));
    root.build();
    match strip_env(root).try_get_matches_from(args) {
        Err(again) if again.kind() == error.kind() => again,
        _ => error,
    }
}

/// Returns a tip that describes the valid numbers, if the error is about an integer argument.
fn integer_tip(error: &Error) -> Option<String> {
    if error.kind() != ErrorKind::ValueValidation {
        return None;
    }
    let cause = std::error::Error::source(error)?;
    if let Some(cause) = cause.downcast_ref::<std::num::ParseIntError>() {
        let is_overflow =
            matches!(cause.kind(), std::num::IntErrorKind::PosOverflow | std::num::IntErrorKind::NegOverflow);
        let tip = if is_overflow { "write a smaller number" } else { "write a whole number: 0, 1, 2 .." };
        return Some(tip.to_owned());
    }
    let cause = cause.to_string();
    let (given, range) = cause.split_once(" is not in ")?;
    let (min, max) = range.split_once("..")?;
    let max = max.trim_start_matches('=');
    let is_type_max = |max| max == u64::from(u32::MAX) || max == i64::MAX.unsigned_abs() || max == u64::MAX;
    match (given.parse::<i128>(), max.parse::<u64>()) {
        (Ok(given), Ok(max)) if is_type_max(max) && given > i128::from(max) => {
            Some("write a smaller number".to_owned())
        }
        (_, Ok(max)) if !is_type_max(max) => Some(format!("write a whole number between {min} and {max}")),
        _ => Some(format!("write a whole number of at least {min}")),
    }
}

/// Returns the same error without its source, whose text is `invalid digit found in string`.
fn without_source(error: &Error) -> Error {
    let mut new = Error::new(error.kind()).with_cmd(&Cli::command());
    for (kind, value) in error.context() {
        new.insert(kind, value.clone());
    }
    new
}

fn tip(error: &Error, args: &[OsString]) -> Option<String> {
    if matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::MissingRequiredArgument)
        && let Some(line) = suggest_exec_line(args)
    {
        return Some(format!("put the command after `--`: {line}"));
    }
    let ContextValue::String(argument) = error.get(ContextKind::InvalidArg)? else { return None };
    let is_number = error.kind() == ErrorKind::UnknownArgument && argument.parse::<f64>().is_ok();
    is_number.then(|| "negative numbers are not allowed here".to_owned())
}

/// Suggests the corrected command line for `exec ALLOC ls -l`, which lacks the `--`. Returns `None` for other
/// commands and if there is no obvious correction.
fn suggest_exec_line(args: &[OsString]) -> Option<String> {
    let words: Vec<&str> = args.iter().map(|word| word.to_str()).collect::<Option<_>>()?;
    let mut at = next_positional(&words, 1).filter(|at| words[*at] == "exec")?;
    at = next_positional(&words, at + 1)?;
    if words.contains(&"--") {
        return None;
    }
    let mut cut = at + 1;
    while words.get(cut).is_some_and(|word| EXEC_FLAGS.contains(word)) {
        cut += 1;
    }
    let command = words.get(cut..).filter(|command| !command.is_empty())?;
    Some(format!("minijob {} -- {}", shell_quote(&words[1..cut]), shell_quote(command)))
}

/// Returns the arguments as strings. One that is not UTF-8 becomes an empty string.
pub fn words(args: &[OsString]) -> Vec<&str> {
    args.iter().map(|arg| arg.to_str().unwrap_or_default()).collect()
}

/// Returns the index of the next positional argument, starting at `from`.
pub fn next_positional(words: &[&str], from: usize) -> Option<usize> {
    let mut at = from;
    while let Some(word) = words.get(at) {
        at += match word {
            valued if FLAGS_WITH_VALUE.contains(valued) => 2,
            flag if flag.starts_with('-') => 1,
            _ => return Some(at),
        };
    }
    None
}

/// Reads `--color` before clap parses the arguments, so that usage errors and help respect it.
#[must_use]
pub fn color_choice(args: &[OsString]) -> ColorChoice {
    let texts: Vec<&str> = args.iter().filter_map(|arg| arg.to_str()).collect();
    let inline = texts.iter().find_map(|text| text.strip_prefix("--color="));
    let apart = texts.windows(2).find(|pair| pair[0] == "--color").map(|pair| pair[1]);
    inline.or(apart).and_then(|word| word.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_text(words: &[&str]) -> String {
        let given: Vec<OsString> = ["minijob"].iter().chain(words).map(OsString::from).collect();
        let Err(error) = Cli::command().try_get_matches_from(&given) else { panic!("{words:?} is valid") };
        improve_error(error, &given).to_string()
    }

    #[test]
    fn invalid_number_gets_a_tip() {
        for words in
            [&["scale", "web", "abc"][..], &["run", "--count", "x", "--", "ls"], &["revert", "web", "1.5"]]
        {
            let output = error_text(words);
            assert!(output.contains("tip: write a whole number"), "{output}");
            assert!(!output.contains("invalid digit"), "{output}");
        }
        assert!(error_text(&["events", "--limit", "0"]).contains("tip: write a whole number of at least 1"));
        assert!(error_text(&["scale", "web", "99999999999"]).contains("tip: write a smaller number"));
        assert!(error_text(&["scale", "web", "-1"]).contains("tip: negative numbers are not allowed here"));
    }

    #[test]
    fn unknown_flag_is_not_suggested_as_a_value() {
        for words in [&["status", "--nonsense"][..], &["logs", "-x"], &["run", "--message", "-x", "web.yml"]]
        {
            let output = error_text(words);
            assert!(!output.contains("as a value"), "{output}");
        }
        assert!(
            error_text(&["status", "--namespac", "x"]).contains("similar argument exists: '--namespace'")
        );
    }

    #[test]
    fn exec_without_dashes_suggests_the_corrected_line() {
        for (words, line) in [
            (&["exec", "web", "ls"][..], "minijob exec web -- ls"),
            (&["exec", "web", "ls", "-l", "a b"], "minijob exec web -- ls -l 'a b'"),
            (
                &["--addr", "h:1", "exec", "-u", "me", "web", "-it", "sh"],
                "minijob --addr h:1 exec -u me web -it -- sh",
            ),
        ] {
            let output = error_text(words);
            assert!(output.contains(&format!("tip: put the command after `--`: {line}\n")), "{output}");
        }
        assert!(!error_text(&["exec", "web"]).contains("tip:"));
        assert!(!error_text(&["exec", "--nonsense", "web", "--", "ls"]).contains("put the command after"));
    }
}
