//! `minijob operator snapshot bucket`, and the restore from a bucket.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use proto::api::jobs::ListVolumes;
use proto::api::secrets::{RemoveBucket, RestoreFromBucket, SetBucket};
use proto::error::Error;
use proto::ids::JobKey;
use proto::model::Liveness;
use proto::time::now;
use proto::view::{BucketSnapshot, NodeView};
use server_core::state::RESTORE_GRACE_PERIOD;

use super::restore;
use crate::api_client::{self, read, with_servers};
use crate::commands::prompt::read_password;
use crate::commands::volume::lost_data_advice;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Progress, Stderr, ago, count};

/// The time for a new host to take the name of an old one, once that counts as lost.
const TAKEOVER_TIME: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const EXAMPLES: &str = "\
Examples:
  minijob operator snapshot bucket https://s3.example.com/backups/cluster
  minijob operator snapshot bucket --off

The command asks for the access key, unless AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
are set. The leader uploads a snapshot after each change and every hour, encrypted with
the cluster key.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Endpoint, bucket and prefix
    #[arg(required_unless_present = "off", conflicts_with = "off")]
    url: Option<String>,
    /// Stop uploading snapshots; the bucket keeps those that it has
    #[arg(long)]
    off: bool,
}

pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let Some(url) = args.url.clone() else {
        let result = api_client::send(global, &RemoveBucket {})?;
        let summary = if result.changed { "snapshots are no longer uploaded" } else { "no bucket was set" };
        return Out::new(global).report(&result, summary);
    };

    let (key_id, secret_key) = access_key(global)?;
    let first = api_client::send(global, &SetBucket { url, key_id, secret_key })?;
    let summary = format!(
        "uploaded {first}\nfurther snapshots follow after each change and every hour; a restore needs the cluster key, \
         or `secrets.key` of a server without one"
    );
    Out::new(global).report(&serde_json::json!({ "url": first }), &summary)
}

fn access_key(global: &Global) -> Result<(String, String), Error> {
    let read = |variable: &str, subject: &str| match std::env::var(variable) {
        Ok(value) if !value.is_empty() => Ok(value),
        _ if std::io::stdin().is_terminal() => read_password(subject, Stderr::new(global)),
        _ => Err(Error::invalid(format!("{subject} is missing"))
            .hint(format!("set {variable}, or use a terminal"))),
    };
    Ok((
        read("AWS_ACCESS_KEY_ID", "the bucket's access key ID")?,
        read("AWS_SECRET_ACCESS_KEY", "the secret access key")?,
    ))
}

/// Has the leader restore a snapshot from a bucket, waits for the nodes, and names the slots that lack their data.
pub(super) fn restore(
    args: &restore::Args,
    url: &str,
    old_keys: Vec<String>,
    global: &Global,
) -> Result<Exit, Failure> {
    if args.discard_secrets {
        return Err(Error::invalid(
            "--discard-secrets needs a file, because a snapshot in a bucket needs its key",
        )
        .into());
    }
    let (key_id, secret_key) = access_key(global)?;
    let request = RestoreFromBucket {
        url: url.to_owned(),
        key_id,
        secret_key,
        old_keys,
        force: args.force,
        dry_run: true,
    };
    let found = api_client::send(global, &request)?;

    let mut progress = Progress::new(global);
    progress.text(&format!(
        "the bucket has {}; to restore another one, add its name to the URL",
        count(found.available.len(), "snapshot")
    ));
    restore::confirm(args, &found.url, &content(&found), found.taken_at)?;

    let before = nodes(global)?;
    let restored =
        api_client::send(global, &RestoreFromBucket { url: found.url, dry_run: false, ..request })?;
    let taken = ago(now(), restored.taken_at);
    progress
        .text(&format!("restored the snapshot taken {taken}: {}; waiting for the nodes", content(&restored)));

    let after = wait_for_nodes(&before, global)?;
    let is_down = |id| after.iter().any(|node| node.id == id && node.liveness != Liveness::Up);
    let volumes = api_client::send(global, &ListVolumes { namespace: String::new(), sizes: false })?.items;
    let lost = volumes.iter().filter(|volume| volume.is_bound() && is_down(volume.node));
    let mut slots =
        Vec::from_iter(lost.map(|volume| JobKey::new(&volume.namespace, &volume.name).to_string()));
    slots.dedup();
    for line in lost_data_advice(&slots) {
        progress.text(&line);
    }
    restore::warn_about_differences(global)?;

    let up: Vec<&str> =
        after.iter().filter(|node| !is_down(node.id)).map(|node| node.name.as_str()).collect();
    Out::new(global)
        .report(&restored, &format!("the cluster is restored, with {} up", count(up.len(), "node")))
}

fn content(snapshot: &BucketSnapshot) -> String {
    format!("{}, {}", count(snapshot.jobs as usize, "job"), count(snapshot.nodes as usize, "node"))
}

/// Opens a new connection each time, because the servers adopt the CA of the snapshot.
fn nodes(global: &Global) -> Result<Vec<NodeView>, Failure> {
    with_servers(global, async |servers| Ok(read::nodes(&servers, None).await?.view.items))
}

/// Waits until the nodes that were up have registered again, and the others count as lost.
fn wait_for_nodes(before: &[NodeView], global: &Global) -> Result<Vec<NodeView>, Failure> {
    let deadline = Instant::now() + RESTORE_GRACE_PERIOD + TAKEOVER_TIME;
    let is_up = |node: &&NodeView| node.liveness == Liveness::Up;
    loop {
        let problem = match nodes(global) {
            Ok(after) => {
                let is_back = |old: &NodeView| after.iter().filter(is_up).any(|node| node.id == old.id);
                let mut pending = before.iter().filter(is_up).filter(|old| !is_back(old));
                let pending = pending.next().or(after.iter().filter(is_up).find(|node| node.awaits_report));
                let Some(node) = pending else { return Ok(after) };
                format!("node {} has not registered again", node.name)
            }
            Err(Failure::Rejected(error)) => error.message,
            Err(failure) => return Err(failure),
        };

        if Instant::now() >= deadline {
            let error = Error::refused(format!("the state was restored, but {problem}"));
            return Err(error.hint("run `sudo minijob doctor` on a server").into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
