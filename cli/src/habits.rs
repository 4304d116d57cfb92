//! Accepts commands that users know from Nomad, Docker and Kubernetes, or suggests the closest one.

use std::ffi::OsString;

use clap::error::{Error, ErrorKind};

use crate::usage::{next_positional, with_tip};

/// Command words and the words that replace them. The first match wins.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("ps", "status"),
    ("ls", "status"),
    ("list", "status"),
    ("jobs", "status"),
    ("deploy", "run"),
    ("apply", "run"),
    ("rollback", "revert"),
    ("job list", "status"),
    ("job ls", "status"),
    ("job inspect", "export"),
    ("job rollback", "revert"),
    ("job deployments", "deployment list"),
    ("job promote", "deployment promote"),
    ("job", ""),
    ("deployments", "deployment list"),
    ("nodes", "node"),
    ("node list", "node status"),
    ("node ls", "node status"),
    ("alloc list", "alloc"),
    ("alloc logs", "logs"),
    ("alloc exec", "exec"),
    ("alloc restart", "restart"),
    ("alloc signal", "signal"),
    ("alerts", "alert"),
    ("members", "server members"),
    ("server list", "server members"),
];

/// Commands that have no exact equivalent, with a tip.
const TIPS: &[(&[&str], &str)] = &[
    (&["rm", "delete", "remove"], "remove a job with `minijob stop --purge JOB`"),
    (&["kill"], "use `minijob stop JOB`, or `minijob signal` to send a signal"),
    (&["inspect", "describe", "get"], "use `minijob status JOB`, `minijob why JOB` or `minijob export JOB`"),
    (&["stats"], "`minijob top` shows CPU and memory usage"),
    (&["backup", "snapshot"], "back up the cluster with `minijob operator snapshot save FILE`"),
    (&["compose", "stack"], "`minijob run docker-compose.yml` runs a compose file"),
];

/// Replaces a familiar command by its equivalent. Other command lines are returned unchanged.
#[must_use]
pub fn translate(mut argv: Vec<OsString>) -> Vec<OsString> {
    let words = crate::usage::words(&argv);
    let Some(at) = next_positional(&words, 1) else { return argv };
    let at = if words[at] == "help" { at + 1 } else { at };
    let matches = |habit: &str| words[at..].starts_with(&habit.split(' ').collect::<Vec<_>>());
    if let Some((habit, command)) = EQUIVALENTS.iter().find(|(habit, _)| matches(habit)) {
        argv.splice(at..at + habit.split(' ').count(), command.split_whitespace().map(OsString::from));
    }
    argv
}

/// Adds a tip to the error for an unknown command, if there is one for it.
#[must_use]
pub fn suggest(mut error: Error, argv: &[OsString]) -> Error {
    let words = crate::usage::words(argv);
    let command = next_positional(&words, 1).filter(|_| error.kind() == ErrorKind::InvalidSubcommand);
    match command.and_then(|at| TIPS.iter().find(|(habits, _)| habits.contains(&words[at]))) {
        Some((_, tip)) => {
            error.remove(clap::error::ContextKind::SuggestedSubcommand);
            with_tip(error, (*tip).to_owned())
        }
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::commands::Cli;

    fn argv(line: &str) -> Vec<OsString> {
        format!("minijob {line}").split(' ').map(OsString::from).collect()
    }

    #[test]
    fn familiar_commands_are_translated() {
        for (typed, meant) in [
            ("ps", "status"),
            ("--addr h:1 job status web", "--addr h:1 status web"),
            ("node list --json", "node status --json"),
            ("rollback web 3", "revert web 3"),
            ("help ps", "help status"),
            ("status job", "status job"),
            ("--namespace job status", "--namespace job status"),
            ("--ca-file ca.pem ps", "--ca-file ca.pem status"),
            ("run -- ps", "run -- ps"),
        ] {
            assert_eq!(translate(argv(typed)), argv(meant));
        }
    }

    #[test]
    fn no_habit_hides_a_real_command() {
        let cli = Cli::tree();
        let exists = |path: &str| {
            path.split_whitespace().try_fold(&cli, |at, name| at.find_subcommand(name)).is_some()
        };
        assert!(EQUIVALENTS.iter().all(|(habit, command)| !exists(habit) && exists(command)));
        assert!(TIPS.iter().flat_map(|(habits, _)| *habits).all(|habit| !exists(habit)));
    }

    #[test]
    fn command_without_an_equivalent_gets_a_tip() {
        let argv = argv("rm web");
        let error = Cli::command().try_get_matches_from(&argv).unwrap_err();
        assert!(suggest(error, &argv).to_string().contains("minijob stop --purge JOB"));
    }
}
