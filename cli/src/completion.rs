//! Dynamic shell completion of commands, flags, and the names of jobs, allocations and nodes.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::{Arg, Command, CommandFactory as _};
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::CompleteEnv;
use proto::model::DEFAULT_NAMESPACE;
use proto::view::JobSummary;
use tokio::time::timeout;

use crate::api_client::{Servers, read};
use crate::args::cluster_meant;
use crate::commands::Cli;
use crate::commands::completion::COMPLETE_ENV;
use crate::config::contexts;
use crate::exit::Failure;
use crate::global::Global;
use crate::runtime;

/// Nobody who types waits longer for names.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Of so many jobs at most are the allocations asked for.
const JOBS_LOOKED_INTO: usize = 8;

/// Prints completions and exits, if a shell has requested them.
pub fn complete_if_requested() {
    if std::env::var_os(COMPLETE_ENV).is_some() {
        CompleteEnv::with_factory(|| with_names(Cli::command())).var(COMPLETE_ENV).complete();
    }
}

/// Has names of servers offered for every argument whose placeholder says that it takes one.
fn with_names(command: Command) -> Command {
    let offer = |arg: Arg| match Named::by(&arg) {
        Some(named) => arg.add(ArgValueCompleter::new(move |typed: &OsStr| named.offer(typed))),
        None => arg,
    };
    command.mut_args(offer).mut_subcommands(with_names)
}

/// What an argument may name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Named {
    job: bool,
    alloc: bool,
    node: bool,
}

impl Named {
    fn by(arg: &Arg) -> Option<Self> {
        let placeholder = arg.get_value_names()?.join(" ");
        let says = |word| placeholder.split(|letter: char| !letter.is_alphabetic()).any(|it| it == word);
        let named = Self { job: says("JOB"), alloc: says("ALLOC"), node: says("NODE") };
        (named.job || named.alloc || named.node).then_some(named)
    }

    /// Returns the names that begin like what is typed. Servers that do not answer at once offer none.
    fn offer(self, typed: &OsStr) -> Vec<CompletionCandidate> {
        let line: Vec<OsString> = std::env::args_os().skip_while(|word| word != "--").skip(1).collect();
        let meant = cluster_meant(&line).and_then(|global| contexts::settle(&global).ok());
        let (Some(global), Some(typed)) = (meant, typed.to_str()) else { return Vec::new() };
        let asked = async { Ok(timeout(LOOKUP_TIMEOUT, self.known(&global, typed)).await) };
        let Ok(Ok(Ok(mut names))) = runtime::small(asked) else { return Vec::new() };
        names.retain(|name| name.starts_with(typed));
        names.sort_unstable();
        names.into_iter().map(CompletionCandidate::new).collect()
    }

    async fn known(self, global: &Global, typed: &str) -> Result<Vec<String>, Failure> {
        let servers = Servers::new(global)?;
        let mut names = Vec::new();
        if self.node {
            names.extend(read::nodes(&servers, None).await?.view.items.into_iter().map(|node| node.name));
        }
        if !self.job && !self.alloc {
            return Ok(names);
        }
        let home = global.namespace().unwrap_or(DEFAULT_NAMESPACE);
        let shown = |namespace: &str, name: &str| match namespace {
            _ if namespace == home => name.to_owned(),
            _ => format!("{namespace}/{name}"),
        };
        let jobs = read::jobs(&servers, "").await?.view.items;
        // Where a job will do its allocations are offered when somebody has begun to name one.
        if self.alloc && (!self.job || typed.contains('.')) {
            let may_be_meant = |job: &&JobSummary| {
                let name = shown(&job.namespace, &job.name);
                name.starts_with(typed) || typed.starts_with(&format!("{name}."))
            };
            for job in jobs.iter().filter(may_be_meant).take(JOBS_LOOKED_INTO) {
                let status = read::job_status(&servers, &job.namespace, &job.name, None).await?.view;
                let live = status.allocs.iter().filter(|alloc| alloc.ended_at.is_none());
                names.extend(live.map(|alloc| shown(&alloc.namespace, &alloc.name)));
            }
        }
        if self.job {
            names.extend(jobs.iter().map(|job| shown(&job.namespace, &job.name)));
        }
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_offered() {
        let line = ["minijob", ""].map(OsString::from).to_vec();
        let offered = clap_complete::engine::complete(&mut with_names(Cli::command()), line, 1, None);
        let offered: Vec<_> =
            offered.expect("it is a line").iter().map(|one| one.get_value().to_owned()).collect();
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            assert!(offered.iter().any(|one| one == command.get_name()), "{}", command.get_name());
        }
    }

    #[test]
    fn what_takes_a_name_says_so() {
        let named = |words: &[&str]| {
            let mut command = Cli::command();
            command.build();
            let command = words[..words.len() - 1].iter().fold(&command, |command, word| {
                command.find_subcommand(word).unwrap_or_else(|| panic!("no command {word}"))
            });
            let last = words.last().copied().expect("an argument");
            let arg = command.get_arguments().find(|arg| arg.get_id() == last);
            Named::by(arg.unwrap_or_else(|| panic!("no argument {last}")))
        };
        let some = |job, alloc, node| Some(Named { job, alloc, node });
        assert_eq!(named(&["stop", "jobs"]), some(true, false, false));
        assert_eq!(named(&["history", "job"]), some(true, false, false));
        assert_eq!(named(&["status", "target"]), some(true, true, false));
        assert_eq!(named(&["exec", "alloc"]), some(false, true, false));
        assert_eq!(named(&["node", "drain", "node"]), some(false, false, true));
        assert_eq!(named(&["why", "target"]), some(true, true, true));
        assert_eq!(named(&["alert", "mute", "target"]), some(true, false, true));
        assert_eq!(named(&["run", "files"]), None);
    }
}
