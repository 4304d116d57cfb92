//! `minijob operator key`: generates and rotates the shared key that authenticates cluster members.

use std::path::{Path, PathBuf};

use proto::api::cluster::GetKeys;
use proto::error::Error;
use proto::key::{ClusterKey, KeyError};
use proto::view::KeyStatus;

use crate::api_client;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Tone, cells};

const EXAMPLES: &str = "\
Examples:
  minijob operator key /etc/minijob/cluster.key
  minijob operator key - | ssh b 'umask 077; cat > /etc/minijob/cluster.key'

All servers need the same key file. An existing file is never overwritten.

To rotate the key:
  1. Add a new key to the file: minijob operator key rotate ./cluster.key
  2. Copy the file to every server and run `systemctl reload minijob-server`
     there.
  3. Wait until `minijob operator key status` shows that all servers have the
     new key and that the CA is sealed with it.
  4. Remove the old key: minijob operator key retire ./cluster.key
  5. Copy the file and reload the servers again.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    /// Key file to create, readable only by its owner, or `-` for standard output
    #[arg(value_name = "FILE", required = true)]
    pub file: Option<String>,
    #[command(subcommand)]
    pub command: Option<KeyCommand>,
}

/// Operations on an existing key.
#[derive(Debug, clap::Subcommand)]
pub enum KeyCommand {
    /// Add a new key to a key file, keeping the old one valid
    Rotate {
        /// Key file
        file: PathBuf,
    },
    /// Remove the old key once all servers have the new one
    Retire {
        /// Key file
        file: PathBuf,
        /// Retire even if some servers are unreachable or lack the new key, which locks them out
        #[arg(long)]
        force: bool,
    },
    /// Show each server's keys and the key that seals the CA
    Status,
}

/// # Errors
/// `Kind::Refused` if the file already exists or cannot be written, or if a rotation step is out of order.
/// Also fails if the server rejects the request.
pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match (&args.command, &args.file) {
        (Some(KeyCommand::Rotate { file }), _) => rotate(file, global),
        (Some(KeyCommand::Retire { file, force }), _) => retire(file, *force, global),
        (Some(KeyCommand::Status), _) => status(global),
        (None, Some(file)) => generate(file, global),
        (None, None) => Err(Error::invalid("the path of the new key file is required").into()),
    }
}

fn generate(file: &str, global: &Global) -> Result<Exit, Failure> {
    let key = ClusterKey::generate().map_err(refused)?;
    if file == "-" {
        return Out::new(global).value("key", &key.reveal()).map(|()| Exit::SUCCESS);
    }
    key.write_new(Path::new(file)).map_err(refused)?;
    let summary =
        format!("Wrote a new cluster key to {file}. Copy it to every server and pass it with --key-file.");
    report(global, true, file, &summary)
}

fn rotate(file: &Path, global: &Global) -> Result<Exit, Failure> {
    let keys = ClusterKey::read_all(file).map_err(refused)?;
    let display_path = file.display().to_string();
    let [old] = keys.as_slice() else {
        let message = format!("{display_path} has two keys: a rotation is already in progress");
        let hint = format!("finish it first with `minijob operator key retire {display_path}`");
        return Err(Error::refused(message).hint(hint).into());
    };
    let new = ClusterKey::generate().map_err(refused)?;
    ClusterKey::replace(&[new, old.clone()], file).map_err(refused)?;
    let summary = format!(
        "Added a new key to {display_path}. Copy the file to every server and run `systemctl reload minijob-server` there. \
         When `minijob operator key status` shows that the CA is sealed with the new key, run \
         `minijob operator key retire {display_path}`."
    );
    report(global, true, &display_path, &summary)
}

fn retire(file: &Path, force: bool, global: &Global) -> Result<Exit, Failure> {
    let keys = ClusterKey::read_all(file).map_err(refused)?;
    let display_path = file.display().to_string();
    let [new, _] = keys.as_slice() else {
        let summary = format!("{display_path}: nothing changed, the file has only one key");
        return report(global, false, &display_path, &summary);
    };
    if !force {
        let status = api_client::fetch(global, &GetKeys {})?;
        check_can_retire(&format!("{:016x}", new.fingerprint()), &status.view)?;
    }
    ClusterKey::replace(std::slice::from_ref(new), file).map_err(refused)?;
    let summary = format!(
        "Removed the old key from {display_path}. Copy the file to every server again and run `systemctl reload minijob-server` there. \
         The old key is then rejected. To replace the admin token too, run `minijob operator token rotate`."
    );
    report(global, true, &display_path, &summary)
}

/// Fails unless every server has the new key and the CA is sealed with it.
fn check_can_retire(new: &str, status: &KeyStatus) -> Result<(), Error> {
    let lacks = status.servers.iter().filter(|server| !server.keys.iter().any(|key| key == new));
    let lacks: Vec<&str> = lacks.map(|server| server.name.as_str()).collect();
    if !lacks.is_empty() {
        let message = format!("these servers are unreachable or lack the new key: {}", lacks.join(", "));
        let hint = "copy the key file to them and run `systemctl reload minijob-server`, remove permanently lost servers with \
                    `minijob operator raft remove`, or pass --force to lock them out";
        return Err(Error::refused(message).hint(hint));
    }
    if status.sealed_with.as_deref() != Some(new) {
        let message = "the cluster's CA is not sealed with the new key yet";
        return Err(
            Error::refused(message).hint("try again in a moment; if this persists, check the leader's log")
        );
    }
    Ok(())
}

fn status(global: &Global) -> Result<Exit, Failure> {
    api_client::fetch(global, &GetKeys {})?.print(global, |out, status| {
        let rows = status.servers.iter().map(|server| {
            let key = |number: usize| server.keys.get(number).map_or("", String::as_str);
            let newest = match server.reachable {
                true => key(0).into(),
                false => Cell::toned(Tone::Bad, "unreachable"),
            };
            cells![Cell::strong(&server.name), newest, key(1)]
        });
        out.table(&["SERVER", "KEY", "OLD KEY"], rows)?;
        match &status.sealed_with {
            Some(key) => out.line(&format!("the cluster's CA is sealed with {key}")),
            None => {
                out.toned(Tone::Bad, "the cluster's CA is sealed with a key that the leader does not have")
            }
        }
    })
}

fn refused(error: KeyError) -> Error {
    Error::refused(error.to_string())
}

fn report(global: &Global, changed: bool, file: &str, summary: &str) -> Result<Exit, Failure> {
    Out::new(global).report(&serde_json::json!({ "changed": changed, "file": file }), summary)
}

#[cfg(test)]
mod tests {
    use proto::error::Kind;

    use proto::view::KeyHolder;

    use super::*;

    fn status(sealed_with: &str, servers: &[&[&str]]) -> KeyStatus {
        let holder = |(number, keys): (usize, &&[&str])| KeyHolder {
            name: format!("s{number}"),
            keys: keys.iter().map(|key| (*key).to_owned()).collect(),
            reachable: !keys.is_empty(),
        };
        let servers = servers.iter().enumerate().map(holder).collect();
        KeyStatus { sealed_with: Some(sealed_with.to_owned()), servers }
    }

    #[test]
    fn old_key_cannot_be_retired_while_needed() {
        assert_eq!(check_can_retire("new", &status("new", &[&["new", "old"], &["new"]])), Ok(()));
        for (wrong, names) in [
            (status("new", &[&["new", "old"], &["old"]]), "s1"),
            (status("new", &[&["new", "old"], &[]]), "s1"),
            (status("old", &[&["new", "old"]]), "not sealed"),
        ] {
            let refused = check_can_retire("new", &wrong).expect_err("too early");
            assert!(refused.kind == Kind::Refused && refused.message.contains(names), "{refused:?}");
        }
    }
}
