//! Accepts commands that users know from Nomad, Docker and Kubernetes, or suggests the closest one.

use std::ffi::OsString;

use clap::error::{Error, ErrorKind};

use crate::commands::Cli;
use crate::usage::{next_positional, with_tip};

/// Command words and the words that replace them. The first match wins.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("ps", "status"),
    ("list", "status"),
    ("jobs", "status"),
    ("deploy", "run"),
    ("apply", "run"),
    ("rollback", "revert"),
    ("job list", "status"),
    ("job inspect", "export"),
    ("job rollback", "revert"),
    ("job deployments", "deployment list"),
    ("job promote", "deployment promote"),
    ("job", ""),
    ("deployments", "deployment list"),
    ("nodes", "node"),
    ("node list", "node status"),
    ("alloc list", "alloc"),
    ("alloc ls", "alloc"),
    ("alloc status", "status"),
    ("alloc logs", "logs"),
    ("alloc exec", "exec"),
    ("alloc restart", "restart"),
    ("alloc signal", "signal"),
    ("ingress list", "ingress status"),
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
pub fn translate(argv: Vec<OsString>) -> Vec<OsString> {
    translate_detach(translate_tail(translate_command(translate_ls(argv))))
}

/// Removes `-d` from the commands that do not wait anyway.
fn translate_detach(mut argv: Vec<OsString>) -> Vec<OsString> {
    let words = crate::usage::words(&argv);
    let command = next_positional(&words, 1).map(|at| words[at]);
    if matches!(command, Some("stop" | "scale")) && !words.contains(&"--wait") {
        argv.retain(|word| word != "-d" && word != "--detach");
    }
    argv
}

/// Replaces the subcommand `ls` by `list`. A job may still have the name `ls`.
fn translate_ls(mut argv: Vec<OsString>) -> Vec<OsString> {
    let words = crate::usage::words(&argv);
    let Some(at) = words.iter().position(|word| *word == "ls") else { return argv };

    let positions = std::iter::successors(next_positional(&words, 1), |at| next_positional(&words, at + 1));
    let path: Vec<&str> = positions.take_while(|other| *other <= at).map(|other| words[other]).collect();
    let [parents @ .., "ls"] = &path[..] else { return argv };

    let root = Cli::tree();
    let parent = parents.iter().try_fold(&root, |command, name| command.find_subcommand(name));
    if parents == ["job"] || parent.is_some_and(clap::Command::has_subcommands) {
        argv[at] = "list".into();
    }
    argv
}

/// Reads `-n 100` as a number of lines, as Docker and `journalctl` do. With any other value, it is the namespace, as in kubectl.
fn translate_tail(mut argv: Vec<OsString>) -> Vec<OsString> {
    let words = crate::usage::words(&argv);
    let Some(start) = next_positional(&words, 1) else { return argv };
    let flag = match words[start] {
        "logs" => "--tail",
        "events" | "audit" | "runs" => "--limit",
        _ => return argv,
    };

    let found = (start..words.len()).find_map(|at| {
        // Other short flags may precede it, as in `-fn100`.
        let (flags, attached) =
            words[at].strip_prefix('-').filter(|it| !it.starts_with(['-', 'c']))?.split_once('n')?;
        let (value, last) = if attached.is_empty() { (*words.get(at + 1)?, at + 1) } else { (attached, at) };
        let lines: i64 = value.trim_start_matches('=').parse().ok()?;

        let others = (!flags.is_empty()).then(|| format!("-{flags}"));
        Some((at..=last, others.into_iter().chain([format!("{flag}={lines}")])))
    });
    if let Some((range, replacement)) = found {
        argv.splice(range, replacement.map(OsString::from));
    }
    argv
}

fn translate_command(mut argv: Vec<OsString>) -> Vec<OsString> {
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
            ("-n prod ls", "-n prod status"),
            ("job ls", "status"),
            ("events -n 5", "events --limit=5"),
            ("node ls", "node status"),
            ("secret -n prod ls", "secret -n prod list"),
            ("operator member ls", "operator member list"),
            ("secret rm ls", "secret rm ls"),
            ("exec web -- ls", "exec web -- ls"),
            ("logs -n prod -n 5 web", "logs -n prod --tail=5 web"),
            ("alloc logs -fn5 web", "logs -f --tail=5 web"),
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
