//! Applies, edits and exports the alert configuration file.

use std::collections::BTreeMap;
use std::path::Path;

use jobspec::alertfile::{self, ALERT_SECRET_BYTES, Alerting, Secret, SecretSource};
use jobspec::yaml::JOB_FILE_BYTES;
use proto::api::alerts::{ExportAlerts, PutAlerts};
use proto::error::{Error, io_message};

use crate::api_client::{self, with_servers};
use crate::config::invalid_file;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, count};

/// Reads and validates an alert file. Also returns its text. With `env`, templates can read the environment.
pub(crate) fn read(path: &Path, env: Option<fn(&str) -> String>) -> Result<(String, Alerting), Error> {
    let (name, text) = (path.display().to_string(), read_limited(path, JOB_FILE_BYTES)?);
    let file = alertfile::read_with_env(&name, &text, env).map_err(|errors| invalid_file(&name, &errors))?;
    Ok((text, file))
}

/// Reads the secrets of the alert file at `path` from files and the environment. Skips the cluster's secrets.
pub(crate) fn read_secrets(file: &Alerting, path: &Path) -> Result<BTreeMap<String, String>, Error> {
    let read = |secret: &Secret| {
        Some(resolve_secret(&secret.from, path.parent())?.map(|value| (secret.name.clone(), value)))
    };
    file.secrets().into_iter().filter_map(read).collect()
}

pub(super) fn apply(path: &Path, check: bool, global: &Global) -> Result<Exit, Failure> {
    let display_path = path.display().to_string();
    let (text, file) = read(path, None)?;
    if !text.contains("channels") {
        let error = Error::invalid(format!("{display_path} has no `channels` key"));
        return Err(error.hint("use `channels: {}` to disable all notifications").into());
    }
    if check {
        let summary = format!("{display_path}: ok, {}", count(file.channels.len(), "channel"));
        let report =
            serde_json::json!({"file": display_path, "valid": true, "channels": file.channels.len()});
        return Out::new(global).report(&report, &summary);
    }
    let secrets = read_secrets(&file, path)?;
    let result = api_client::send(global, &PutAlerts { file: text, secrets, expected_version: None })?;
    let summary = match (result.changed, file.channels.len()) {
        (false, _) => "nothing changed: the alert configuration is up to date".to_owned(),
        (true, 0) => "warning: no alert channel is configured; add one with `minijob alert add`".to_owned(),
        (true, channels) => {
            let name = file.channels.keys().next().map_or("", String::as_str);
            let channels = count(channels, "channel");
            format!("{channels} configured; run `minijob alert test {name}` to send a test notification")
        }
    };
    Out::new(global).report(&result, &summary)
}

/// Reads a secret from a file or an environment variable. Relative paths are resolved against `base`.
/// Returns `None` for a secret that the servers already have.
fn resolve_secret(from: &SecretSource, base: Option<&Path>) -> Option<Result<String, Error>> {
    Some(match from {
        SecretSource::Cluster(_) => return None,
        SecretSource::File(path) => {
            read_secret(&base.map_or_else(|| Path::new(path).to_owned(), |base| base.join(path)))
        }
        SecretSource::Variable(name) => std::env::var(name).map_err(|_| {
            Error::invalid(format!("environment variable {name} is not set or is not valid UTF-8"))
                .hint("set it in the environment of this command; the value is read now")
        }),
    })
}

/// Reads a secret from a file and strips trailing newlines. Fails if the result is empty.
pub(super) fn read_secret(path: &Path) -> Result<String, Error> {
    let text = read_limited(path, ALERT_SECRET_BYTES)?;
    let secret = text.trim_end_matches(['\n', '\r']);
    match secret.is_empty() {
        true => Err(Error::invalid(format!("{} is empty", path.display()))),
        false => Ok(secret.to_owned()),
    }
}

fn read_limited(path: &Path, max_bytes: usize) -> Result<String, Error> {
    let display_path = path.display();
    let text = std::fs::read_to_string(path).map_err(|error| {
        let reason = io_message(&error).to_lowercase();
        Error::invalid(format!("cannot read {display_path}: {reason}"))
    })?;
    if text.len() > max_bytes {
        let message = format!("{display_path} is too large: {} bytes, the limit is {max_bytes}", text.len());
        return Err(Error::invalid(message));
    }
    Ok(text)
}

pub(super) fn remove(channel: &str, global: &Global) -> Result<Exit, Failure> {
    let result = with_servers(global, async |servers| {
        let before = servers.send(&ExportAlerts {}).await?;
        let text = alertfile::without_channel(&before.file, channel)
            .map_err(|diagnostics| invalid_file("alerts.yml", &diagnostics))?;
        let text = text.ok_or_else(|| {
            let error = Error::not_found(format!("channel `{channel}` not found"));
            error.hint("run `minijob alert status` to list the channels")
        })?;
        let expected_version = Some(before.version);
        Ok(servers.send(&PutAlerts { file: text, secrets: BTreeMap::new(), expected_version }).await?)
    })?;
    Out::new(global).report(&result, &format!("{channel}: removed"))
}

pub(super) fn export(global: &Global) -> Result<Exit, Failure> {
    let export = api_client::send(global, &ExportAlerts {})?;
    let text = match export.file.trim_end() {
        "" => {
            "# Alerting is not configured. Add a channel with `minijob alert add`, or see docs/reference/alert-file.md."
        }
        text => text,
    };
    let document = serde_json::json!({"file": export.file, "version": export.version});
    Out::new(global).print(&document, |out| out.verbatim(text))
}
