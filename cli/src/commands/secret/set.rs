//! `minijob secret set`: stores a value and follows the deployments of the jobs that use it.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::PathBuf;

use proto::api::secrets::SetSecret;
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::view::{SECRET_BYTES, WriteResult};
use rustix::termios::{QueueSelector, tcflush};

use crate::api_client::Servers;
use crate::commands::run::{FollowArgs, Submitted};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::terminal::RawMode;
use crate::output::{Out, Stderr, count};

const EXAMPLES: &str = "\
Examples:
  minijob secret set db-password                 Type the value
  printf %s \"$TOKEN\" | minijob secret set token  Read it from standard input
  minijob secret set tls-key --from-file tls.key
  minijob secret set --no-rollback db-password   Replace a leaked value

Each running service that uses the secret is deployed. If a deployment fails,
that job stays on the previous value and the command exits with 1. Setting the
same value again retries such jobs. Batch jobs get the value at their next start.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Secret name
    pub secret: String,
    /// Read the value from this file instead of standard input
    #[arg(long, value_name = "FILE")]
    pub from_file: Option<PathBuf>,
    /// Destroy the older values, and do not roll back a job whose deployment fails
    #[arg(long)]
    pub no_rollback: bool,
    #[command(flatten)]
    pub follow: FollowArgs,
}

pub(super) async fn main(servers: &Servers, args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (id, stderr) = (global.key(&args.secret), Stderr::new(global));
    let value = match &args.from_file {
        Some(path) => File::open(path).and_then(read_limited),
        None if io::stdin().is_terminal() => prompt(&id, stderr),
        None => read_limited(io::stdin()),
    };
    let source = args.from_file.as_ref().map_or("standard input".into(), |path| path.to_string_lossy());
    let value = value.map_err(|cause| {
        Error::new(Kind::Invalid, format!("cannot read the value from {source}: {cause}"))
    })?;
    warning(&value).into_iter().for_each(|text| stderr.notice(text));
    let request = SetSecret::from_bytes(id.namespace, id.name, &value, args.no_rollback);
    let document = servers.fetch(&request).await?;
    let (set, mut out) = (document.view, Out::new(global));
    let key = |name: &String| JobKey::new(&set.namespace, name);
    if out.json {
        out.write_raw_json(&document.raw)?;
    } else {
        let unchanged = if set.changed { "" } else { "nothing changed, " };
        let deploying = match set.deployments.len() {
            0 => String::new(),
            jobs => format!("; deploying {}", count(jobs, "job")),
        };
        out.line(&format!("secret {}: {unchanged}version {}{deploying}", key(&set.name), set.version))?;
    }
    for (job, reason) in &set.skipped {
        stderr
            .error(&Error::new(Kind::Refused, format!("{}: still uses an older value: {reason}", key(job))));
    }
    let submitted = set.deployments.iter().map(|(job, version)| {
        let written = WriteResult {
            changed: true,
            version: *version,
            revision: set.revision,
            ..WriteResult::default()
        };
        Submitted { key: key(job), written }
    });
    let exit = args.follow.follow_all(servers, &submitted.collect::<Vec<_>>(), global).await?;
    Ok(if exit == Exit::SUCCESS && !set.skipped.is_empty() { Exit::FAILED } else { exit })
}

/// Reads one byte more than the servers accept, so that they refuse a longer value.
fn read_limited(from: impl Read) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    from.take(SECRET_BYTES as u64 + 1).read_to_end(&mut value).map(|_| value)
}

/// Reads one line from the terminal without echo.
fn prompt(id: &JobKey, stderr: Stderr) -> io::Result<Vec<u8>> {
    stderr.notice(&format!("type the value of secret {id} and press Enter; the input is not shown"));
    let (_raw, mut value, mut keys) = (RawMode::enter()?, Vec::new(), vec![0; SECRET_BYTES]);
    loop {
        let length = io::stdin().read(&mut keys)?;
        for (at, key) in keys[..length].iter().enumerate() {
            match key {
                b'\r' | b'\n' if keys[at..length].trim_ascii().is_empty() => return Ok(value),
                // Backspace removes a whole UTF-8 character.
                0x08 | 0x7f => while value.pop().is_some_and(|byte: u8| byte & 0xc0 == 0x80) {},
                b'\t' | 0x20.. => value.push(*key),
                _ => {
                    // The shell would run the remaining lines of a paste.
                    tcflush(io::stdin(), QueueSelector::IFlush)?;
                    return Err(io::Error::other(
                        "the input was canceled or has several lines; see --from-file",
                    ));
                }
            }
        }
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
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
