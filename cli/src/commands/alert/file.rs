//! The file that says who is told what.

use std::collections::BTreeMap;
use std::path::Path;

use jobspec::alertfile::ALERT_SECRET_BYTES;
use jobspec::alertfile::{self, SecretFrom};
use jobspec::yaml::JOB_FILE_BYTES;
use proto::error::{Error, Kind};
use proto::view::{AlertList, Written};
use proto::wire::v1;

use crate::api_client::read::{Document, understood};
use crate::api_client::{Client, Servers};
use crate::commands::written;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, count};
use crate::runtime;

pub(super) fn apply(path: &Path, check: bool, global: &Global) -> Result<Exit, Failure> {
    let shown = path.display().to_string();
    let text = text_of(path, JOB_FILE_BYTES)?;
    let file = alertfile::read(&shown, &text).map_err(|faults| wrong(&shown, &faults))?;
    if !text.contains("channels") {
        let error = Error::new(Kind::Invalid, format!("{shown} names no `channels`"));
        return Err(error.hint("`channels: {}` says that nobody is to be told").into());
    }
    if check {
        let said = format!("{shown}: ok, {}", count(file.channels.len(), "channel"));
        return Out::new(global).line(&said).map(|()| Exit::DONE);
    }
    let mut secrets = BTreeMap::new();
    for secret in file.secrets() {
        secrets.insert(secret.name.clone(), read(&secret.from, path.parent())?);
    }
    let mut out = Out::new(global);
    let answer = runtime::small(async { Ok(put(&Servers::new(global)?, text, secrets, None).await?) })?;
    let said = match (answer.changed, file.channels.len()) {
        (false, _) => "nothing changed: this is who is told already".to_owned(),
        (true, 0) => "no channels: NOBODY WILL BE TOLD WHEN SOMETHING FAILS".to_owned(),
        (true, channels) => {
            let name = file.channels.keys().next().map_or("", String::as_str);
            format!("{} from now on; `minijob alert test {name}` tries one out", count(channels, "channel"))
        }
    };
    written::show(&mut out, &answer, None, &said)
}

/// Says what is wrong with the text of a file.
pub(super) fn wrong(shown: &str, faults: &jobspec::yaml::Diagnostics) -> Error {
    let details = faults.0.iter().map(ToString::to_string).collect();
    Error::new(Kind::Invalid, format!("{shown}: {}", count(faults.0.len(), "error"))).details(details)
}

pub(super) async fn put(
    servers: &Servers,
    file: String,
    secrets: BTreeMap<String, String>,
    expected_version: Option<u64>,
) -> Result<Written, Error> {
    let request = v1::PutAlertsRequest { request_id: written::request_id(), file, secrets, expected_version };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.put_alerts(request).await }
    };
    written::understood(&servers.ask(call).await?)
}

/// Reads what is secret. Files are relative to the one that names them.
fn read(from: &SecretFrom, base: Option<&Path>) -> Result<String, Error> {
    match from {
        SecretFrom::File(path) => {
            secret_of(&base.map_or_else(|| Path::new(path).to_owned(), |base| base.join(path)))
        }
        SecretFrom::Variable(name) => std::env::var(name).map_err(|_| {
            Error::new(Kind::Invalid, format!("the variable {name} is not set, or no text"))
                .hint("it is read here, where the file is applied, and kept sealed by the servers")
        }),
    }
}

/// Reads a secret from a file, without the line end behind it.
pub(super) fn secret_of(path: &Path) -> Result<String, Error> {
    let text = text_of(path, ALERT_SECRET_BYTES)?;
    let secret = text.trim_end_matches(['\n', '\r']);
    match secret.is_empty() {
        true => Err(Error::new(Kind::Invalid, format!("{} is empty", path.display()))),
        false => Ok(secret.to_owned()),
    }
}

fn text_of(path: &Path, most: usize) -> Result<String, Error> {
    let shown = path.display();
    let text = std::fs::read_to_string(path).map_err(|error| {
        let why = error.to_string();
        let why = why.split(" (os error").next().unwrap_or(&why).to_lowercase();
        Error::new(Kind::Invalid, format!("cannot read {shown}: {why}"))
    })?;
    match text.len() > most {
        true => Err(Error::new(Kind::Invalid, format!("{shown} has {} bytes, at most {most}", text.len()))),
        false => Ok(text),
    }
}

pub(super) fn remove(channel: &str, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let answer = runtime::small(async {
        let servers = Servers::new(global)?;
        let before = present(&servers).await?.view;
        let text = alertfile::without_channel(&before.file, channel)
            .map_err(|faults| wrong("alerts.yml", &faults))?;
        let text = text.ok_or_else(|| {
            let error = Error::new(Kind::NotFound, format!("there is no channel `{channel}`"));
            error.hint("`minijob alert status` lists them")
        })?;
        Ok(put(&servers, text, BTreeMap::new(), Some(before.version)).await?)
    })?;
    written::show(&mut out, &answer, None, &format!("{channel}: removed"))
}

pub(super) async fn present(servers: &Servers) -> Result<Document<AlertList>, Error> {
    let call = |mut client: Client| async move { client.list_alerts(v1::ListAlertsRequest::default()).await };
    understood::<AlertList>(servers.ask(call).await?)
}

pub(super) fn export(global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let list = runtime::small(async { Ok(present(&Servers::new(global)?).await?) })?;
    if out.json {
        out.document(&serde_json::json!({"file": list.view.file, "version": list.view.version}))?;
    } else if list.view.file.trim().is_empty() {
        out.line("# Nobody has said who is told: `minijob alert add` names a channel, docs/alerts.md says the rest.")?;
    } else {
        out.line(list.view.file.trim_end())?;
    }
    Ok(Exit::DONE)
}
