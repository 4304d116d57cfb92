//! `minijob secret set`: stores values and follows the deployments of the jobs that use them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::{Path, PathBuf};

use proto::api::secrets::{ListSecrets, SetSecrets};
use proto::error::Error;
use proto::ids::JobKey;
use proto::view::{SECRET_BYTES, WriteResult};

use crate::api_client::Servers;
use crate::commands::prompt::read_hidden;
use crate::commands::run::{FollowArgs, Submitted};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Stderr, count};

const EXAMPLES: &str = "\
Examples:
  minijob secret set db-password                 Type the value
  minijob secret set --generate db-password      Create a random password
  printf %s \"$TOKEN\" | minijob secret set token  Read it from standard input
  minijob secret set tls-key --from-file tls.key
  minijob secret set crt=@tls.crt key=@tls.key   Set two files in one step
  minijob secret set --no-rollback db-password   Replace a leaked value

Each running service that uses the secret is deployed. If a deployment fails,
that job stays on the previous value and the command exits with 1. Setting the
same value again retries such jobs. Batch jobs get the value at their next start.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Secret name, or NAME=@FILE to read the value from a file
    #[arg(required = true, value_name = "SECRET")]
    pub secrets: Vec<String>,
    /// Read the value from this file instead of standard input
    #[arg(long, value_name = "FILE")]
    pub from_file: Option<PathBuf>,
    /// Create new secrets with random values; fail if one of them exists
    #[arg(long, conflicts_with_all = ["from_file", "no_rollback"])]
    pub generate: bool,
    /// Destroy the older values, and do not roll back a job whose deployment fails
    #[arg(long)]
    pub no_rollback: bool,
    #[command(flatten)]
    pub follow: FollowArgs,
}

pub(super) async fn main(servers: &Servers, args: &Args, global: &Global) -> Result<Exit, Failure> {
    let stderr = Stderr::new(global);
    let sources = sources(args, global)?;
    let namespace = sources.first().map(|(id, _)| id.namespace.clone()).unwrap_or_default();
    let mut values = BTreeMap::new();
    for (id, file) in sources {
        let value =
            if args.generate { proto::token::random().into_bytes() } else { read_value(&id, file, stderr)? };
        values.insert(id.name, value);
    }
    if args.generate {
        check_new(servers, &namespace, &values).await?;
    }

    store(servers, SetSecrets::from_bytes(namespace, &values, args.no_rollback), &args.follow, global).await
}

/// Sends the values, and follows the jobs that they deploy.
pub(super) async fn store(
    servers: &Servers,
    request: SetSecrets,
    follow: &FollowArgs,
    global: &Global,
) -> Result<Exit, Failure> {
    let results = servers.send(&request).await?;
    let stderr = Stderr::new(global);
    let mut out = Out::new(global);
    let (mut deployments, mut skipped) = (BTreeMap::new(), BTreeMap::new());
    let mut prerequisites = BTreeMap::new();
    for set in &results {
        let key = |name: &String| JobKey::new(&set.namespace, name);
        if out.json {
            out.write_json(set)?;
        } else {
            let unchanged = if set.changed { "" } else { "nothing changed, " };
            let deploying = match set.deployments.len() {
                0 => String::new(),
                jobs => format!("; deploying {}", count(jobs, "job")),
            };
            out.line(&format!("secret {}: {unchanged}version {}{deploying}", key(&set.name), set.version))?;
        }
        deployments.extend(set.deployments.iter().map(|(job, version)| (key(job), (*version, set.revision))));
        for (job, version) in &set.prerequisites {
            let written = WriteResult {
                changed: set.changed,
                version: *version,
                revision: set.revision,
                ..WriteResult::default()
            };
            prerequisites
                .insert(key(job), Submitted { is_prerequisite: true, ..Submitted::new(key(job), written) });
        }
        skipped.extend(set.skipped.iter().map(|(job, reason)| (key(job), reason)));
    }
    for (job, reason) in &skipped {
        stderr.error(&Error::refused(format!("{job}: still uses an older value: {reason}")));
    }
    let submitted = deployments.into_iter().map(|(key, (version, revision))| {
        let written = WriteResult { changed: true, version, revision, ..WriteResult::default() };
        Submitted::new(key, written)
    });
    let submitted: Vec<_> = prerequisites.into_values().chain(submitted).collect();
    let exit = follow.follow_all(servers, &submitted, global).await?;
    Ok(if exit == Exit::SUCCESS && !skipped.is_empty() { Exit::FAILED } else { exit })
}

/// Fails if one of the secrets exists. A database keeps the password with which it was created, and a backup
/// keeps its key, so a repeated `--generate` must not replace them.
async fn check_new(
    servers: &Servers,
    namespace: &str,
    values: &BTreeMap<String, Vec<u8>>,
) -> Result<(), Error> {
    let secrets = servers.send(&ListSecrets { namespace: namespace.to_owned() }).await?.items;
    let names = secrets.iter().map(|secret| secret.name.as_str());
    let existing: Vec<&str> = names.filter(|name| values.contains_key(*name)).collect();
    if existing.is_empty() {
        return Ok(());
    }

    let message = format!("no secret was set, because --generate would replace {}", existing.join(", "));
    Err(Error::refused(message).hint("name only new secrets, or replace a value without --generate"))
}

/// Returns the file of each secret, or `None` if its value comes from standard input. The order is that of the
/// arguments, in which a user expects to type the values.
fn sources<'a>(args: &'a Args, global: &Global) -> Result<Vec<(JobKey, Option<&'a Path>)>, Error> {
    let invalid = |message: &str, hint: &str| Err(Error::invalid(message).hint(hint));
    let each_file = "name a file for each secret, as in `minijob secret set crt=@tls.crt key=@tls.key`";
    if args.from_file.is_some() && (args.secrets.len() > 1 || args.secrets.iter().any(|it| it.contains('=')))
    {
        return invalid("--from-file sets the value of a single secret that has no other file", each_file);
    }
    if args.generate && args.secrets.iter().any(|it| it.contains('=')) {
        return invalid("--generate takes only names", "set the other secrets with a second command");
    }

    let mut sources: Vec<(JobKey, _)> = Vec::new();
    for argument in &args.secrets {
        let (name, file) = match argument.split_once('=').map(|(name, rest)| (name, rest.strip_prefix('@'))) {
            None => (argument.as_str(), args.from_file.as_deref()),
            Some((name, Some(file))) => (name, Some(Path::new(file))),
            Some((name, None)) => {
                let message = format!(
                    "the value of `{name}` cannot be an argument, because other users can see arguments"
                );
                let hint = format!("type it after `minijob secret set {name}`, or write `{name}=@FILE`");
                return invalid(&message, &hint);
            }
        };
        let key = global.secret_key(name);
        if sources.iter().any(|(earlier, _)| *earlier == key) {
            return invalid(&format!("secret `{name}` is named twice"), "name each secret once");
        }
        sources.push((key, file));
    }
    if sources.windows(2).any(|pair| pair[0].0.namespace != pair[1].0.namespace) {
        return invalid("the secrets are in different namespaces", "run one command for each namespace");
    }
    let without_file = sources.iter().filter(|(_, file)| file.is_none()).count();
    if without_file > 1 && !args.generate && !io::stdin().is_terminal() {
        return invalid("standard input can hold the value of only one secret", each_file);
    }
    Ok(sources)
}

fn read_value(id: &JobKey, file: Option<&Path>, stderr: Stderr) -> Result<Vec<u8>, Error> {
    let value = match file {
        Some(path) => File::open(path).and_then(read_limited),
        None if io::stdin().is_terminal() => read_hidden(&format!("the value of secret {id}"), stderr)
            .map_err(|error| io::Error::other(format!("{error}; see --from-file"))),
        None => read_limited(io::stdin()),
    };
    let source = file.map_or("standard input".into(), Path::to_string_lossy);
    let value =
        value.map_err(|cause| Error::invalid(format!("cannot read the value from {source}: {cause}")))?;
    warning(&value).into_iter().for_each(|text| stderr.notice(text));
    Ok(value)
}

/// Reads one byte more than the servers accept, so that they refuse a longer value.
fn read_limited(from: impl Read) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    from.take(SECRET_BYTES as u64 + 1).read_to_end(&mut value).map(|_| value)
}

fn warning(value: &[u8]) -> Option<&'static str> {
    match value {
        [] => None,
        [line @ .., b'\n'] if !line.contains(&b'\n') => {
            Some("warning: the value ends with a newline, which is part of the secret; `printf %s` adds none")
        }
        _ => (value.len() < 4).then_some("warning: a value of fewer than 4 bytes is not masked in logs"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_in_the_order_of_the_arguments() {
        let (args, global, _) = crate::config::parse_flags::<Args>(&["user=@u", "password=@p"]).unwrap();
        let names = sources(&args, &global).unwrap().into_iter().map(|(key, _)| key.name);
        assert_eq!(Vec::from_iter(names), ["user", "password"]);
    }
}
