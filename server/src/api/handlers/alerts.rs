//! Lists, configures, tests, acknowledges and mutes alerts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jobspec::alertfile::{self, ALERT_SECRET_BYTES, Alerting};
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{JobKey, RequestId, Revision};
use proto::model::{Action, AlertKind, Message};
use proto::view::{AlertList, ChatList, ChatView, WriteResult};
use server_core::alerts::conditions;
use server_core::state::{AlertChange, Kind, State};

use super::jobs::write_result;
use super::{Caller, Capability, resolve};
use crate::alerts::receivers::{Bot, Delivery, DeliveryError, deliver};
use crate::alerts::secrets::{SecretStore, Secrets};
use crate::api::views;
use crate::cluster::Cluster;

/// Maximum size of the alert configuration file.
const ALERTS_FILE_BYTES: usize = 64 << 10;
/// Maximum duration of a mute. Use an alert rule to silence something permanently.
const MAX_MUTE: Duration = Duration::from_secs(365 * 24 * 3600);
/// The default URL of the Telegram Bot API.
const TELEGRAM_API_URL: &str = "https://api.telegram.org";

/// Lists active and resolved alerts, channels and mutes. Only operators get the configuration file.
///
/// # Errors
/// `forbidden` without the `read` capability.
pub fn list_alerts(cluster: &Cluster, caller: &Caller) -> Result<AlertList, Error> {
    caller.require(Capability::Read)?;
    let state = cluster.snapshot();
    let sees =
        |namespace: &Option<String>| namespace.as_ref().is_none_or(|namespace| caller.can_access(namespace));
    let mut list = views::alert_list(&state);
    // The state time of an idle cluster can be a minute old.
    list.mutes.retain(|mute| mute.until > cluster.now());
    list.items.retain(|alert| sees(&alert.namespace));
    if caller.require(Capability::Operator).is_err() {
        list.file.clear();
    }
    if let Some(namespace) = &caller.namespace {
        // The details of a node alert may name jobs of other namespaces.
        let others = list.items.iter_mut().filter(|alert| alert.namespace.is_none());
        others.for_each(|alert| alert.details.clear());
        let own = format!("job {namespace}/");
        list.mutes.retain(|mute| mute.subject.starts_with(&own) || !mute.subject.starts_with("job "));
    }
    Ok(list)
}

/// Replaces the alert configuration. `secrets` has the values of [`alertfile::Alerting::secrets`] by name.
/// Omitted secrets keep their stored values. Applying the same configuration again changes nothing.
///
/// # Errors
/// `forbidden`, `too_large`, `invalid` if the file has errors or a secret is missing, `conflict` if
/// `expected` is not the current version, or any write error.
pub async fn put_alerts(
    cluster: &Cluster,
    secret_store: &SecretStore,
    caller: &Caller,
    request: RequestId,
    (text, secrets): (String, Secrets),
    expected: Option<u64>,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Operator)?;
    if text.len() > ALERTS_FILE_BYTES {
        let message =
            format!("the file has {} bytes, which exceeds the limit of {ALERTS_FILE_BYTES}", text.len());
        return Err(Error::new(ErrorKind::TooLarge, message));
    }
    let file = parse_config(&text)?;
    let secrets = seal_secrets(&cluster.snapshot(), secret_store, &file, secrets)?;
    let channels = file.channels.keys().cloned().collect();
    let put = AlertChange::Put { text, secrets, channels, expected };
    write_result(cluster.write(&caller.actor, request, Kind::ChangeAlerts(Box::new(put))).await?)
}

fn parse_config(text: &str) -> Result<Alerting, Error> {
    alertfile::read("alerts.yml", text).map_err(|errors| {
        let details = errors.0.iter().map(ToString::to_string).collect();
        Error::new(ErrorKind::Invalid, "the alert configuration is invalid").details(details)
    })
}

/// Encrypts new and changed secrets, and reuses the stored ciphertext of unchanged ones.
fn seal_secrets(
    state: &State,
    secret_store: &SecretStore,
    file: &Alerting,
    given: Secrets,
) -> Result<BTreeMap<String, String>, Error> {
    let stored = &state.alerts.secrets;
    let (mut kept, mut new) = (BTreeMap::new(), Secrets::new());
    for name in file.secrets().into_iter().map(|secret| &secret.name) {
        let before = stored.get(name);
        match given.get(name) {
            Some(text) if text.len() > ALERT_SECRET_BYTES || text.trim().is_empty() => {
                let message =
                    format!("the secret `{name}` is empty, or longer than {ALERT_SECRET_BYTES} bytes");
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            Some(text) if name.ends_with(".url") && !text.trim().starts_with("http") => {
                let error = Error::new(ErrorKind::Invalid, format!("the secret `{name}` is not a URL"));
                return Err(error.hint("the URL must start with `https://` or `http://`"));
            }
            Some(text) => {
                match before.filter(|before| secret_store.open(state, name, before).as_ref() == Ok(text)) {
                    Some(before) => drop(kept.insert(name.clone(), before.clone())),
                    None => drop(new.insert(name.clone(), text.clone())),
                }
            }
            None => {
                let before = before.ok_or_else(|| {
                    Error::new(ErrorKind::Invalid, format!("the secret `{name}` is missing"))
                        .hint("use `minijob alert apply FILE`, which reads the secrets that the file refers to and sends them")
                })?;
                kept.insert(name.clone(), before.clone());
            }
        }
    }
    let sealed = secret_store.seal(state, &new).map_err(|reason| {
        Error::new(ErrorKind::Unavailable, format!("cannot store secrets yet: {reason}"))
            .hint("try again in a moment")
    })?;
    kept.extend(sealed);
    Ok(kept)
}

/// Sends a test notification to a channel, bypassing its queue.
///
/// # Errors
/// `forbidden`, `not_found`, or `refused` with the cause if the delivery fails.
pub async fn test_channel(
    cluster: &Cluster,
    secret_store: &SecretStore,
    caller: &Caller,
    name: &str,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Operator)?;
    let state = cluster.snapshot();
    let file = parse_config(&state.alerts.text)?;
    let channel = file.channels.get(name).ok_or_else(|| {
        let error = Error::new(ErrorKind::NotFound, format!("channel `{name}` not found"));
        match file.channels.is_empty() {
            true => error.hint("create one with `minijob alert add`"),
            false => error.hint(format!(
                "available channels: {}",
                file.channels.keys().cloned().collect::<Vec<_>>().join(", ")
            )),
        }
    })?;
    let now = cluster.now();
    let summary = format!("test notification for channel {name}, sent by {}", caller.actor);
    let alert = conditions::new_alert(AlertKind::Test, format!("channel {name}"), now, summary);
    let epoch = state.cluster_epoch.map(|id| id.to_string()).unwrap_or_default();
    let id = format!("{epoch}-test-{}", now.0);
    let message =
        Message { id, action: Action::Test, at: now, quiet: false, alerts: vec![alert], more: 0, dropped: 0 };
    let (secrets, mut done) = (secret_store.open_all(&state), BTreeSet::new());
    let delivery = Delivery {
        file: &file,
        channel,
        secrets: &secrets,
        message: &message,
        reference: "",
        done: &mut done,
    };
    let delivered = deliver(delivery).await;
    // Record the result, so that the channel's status reflects the test.
    let channel = name.to_owned();
    let change = match &delivered {
        Ok(_) => AlertChange::Delivered { channel, message: String::new(), reference: String::new() },
        Err(error) => AlertChange::Failing { channel, message: error.error.clone() },
    };
    cluster.propose(Kind::ChangeAlerts(Box::new(change))).await?;
    delivered.map_err(|error| delivery_error(&format!("channel {name}"), error))?;
    Ok(WriteResult { changed: false, revision: Revision(state.revision.0), ..WriteResult::default() })
}

fn delivery_error(target: &str, error: DeliveryError) -> Error {
    let hint = match (error.is_permanent, error.retry_after) {
        (_, Some(after)) => format!("the receiver asks to retry in {} s", after.as_secs()),
        (true, None) => "retrying will not help: fix the reported problem".to_owned(),
        (false, None) => String::new(),
    };
    Error::new(ErrorKind::Refused, format!("cannot deliver the notification to {target}: {}", error.error))
        .hint(hint)
}

/// Lists the Telegram chats in which a bot received messages.
///
/// # Errors
/// `forbidden`, or `refused` with the cause if the Telegram request fails.
pub async fn list_chats(
    cluster: &Cluster,
    caller: &Caller,
    token: &str,
    api_url: &str,
    proxy: &str,
) -> Result<ChatList, Error> {
    caller.require(Capability::Operator)?;
    let api_url = if api_url.is_empty() { TELEGRAM_API_URL } else { api_url };
    let to_api_error = |error: DeliveryError| {
        let error = Error::new(ErrorKind::Refused, format!("cannot query the bot: {}", error.error));
        error.hint("use the token from @BotFather, such as `110201543:AAHd..`")
    };
    let bot =
        Bot::new(api_url, token, Some(proxy).filter(|proxy| !proxy.is_empty())).map_err(to_api_error)?;
    let name = bot.name().await.map_err(to_api_error)?;
    let chats = bot.chats().await.map_err(to_api_error)?;
    let items = chats.into_iter().map(|chat| ChatView { id: chat.id, name: chat.name }).collect();
    Ok(ChatList { items, next: None, revision: cluster.snapshot().revision, warnings: vec![name] })
}

/// Acknowledges the reported causes of an alert, which stops their reminders and escalation. A later cause is
/// notified as usual.
///
/// # Errors
/// `forbidden`, `not_found`, or any write error.
pub async fn acknowledge_alert(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    alert: u64,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Submit)?;
    let state = cluster.snapshot();
    match state.alerts.open.get(&alert).map(|known| &known.namespace) {
        Some(Some(namespace)) if !caller.can_access(namespace) => {
            return Err(Error::new(ErrorKind::NotFound, format!("alert {alert} not found")));
        }
        // Only operators may acknowledge cluster-wide alerts.
        Some(None) => caller.require(Capability::Operator)?,
        _ => {}
    }
    let change = AlertChange::Acknowledge { alert, by: None };
    write_result(cluster.write(&caller.actor, request, Kind::ChangeAlerts(Box::new(change))).await?)
}

/// Mutes the alerts of a job, a node, or everything (`*`) for `time`. `None` removes the mute.
///
/// # Errors
/// `forbidden`, `not_found`, `invalid` if `time` exceeds a year, or any write error.
pub async fn mute_alerts(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    (namespace, target): (&str, &str),
    time: Option<Duration>,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Submit)?;
    if time.is_some_and(|time| time > MAX_MUTE) {
        let error = Error::new(ErrorKind::Invalid, "a mute cannot last longer than a year");
        return Err(error.hint("to silence a job permanently, exclude it with a rule in alerts.yml"));
    }
    let state = cluster.snapshot();
    let key = JobKey::new(caller.namespace(namespace)?, target);
    let node = format!("node {target}");
    // A purged node may still have a mute.
    let is_muted = || state.alerts.mutes.iter().any(|mute| mute.subject == node);
    let subject = if target == "*" {
        caller.require(Capability::Operator)?;
        target.to_owned()
    } else if state.jobs.get(&key).is_some() {
        conditions::subject_of_job(&key)
    } else if state.nodes.named(target).next().is_some() || (time.is_none() && is_muted()) {
        caller.require(Capability::Operator)?;
        node
    } else {
        let found = resolve::job(&state, caller, &key);
        let suggest_wildcard = |error: Error| match target {
            "all" => error.hint("use `'*'` to mute all alerts"),
            _ => error,
        };
        conditions::subject_of_job(&found.map_err(suggest_wildcard)?.key)
    };
    let until = time.map(|time| cluster.now().plus(time));
    let mute = AlertChange::Mute { subject, until, by: None };
    write_result(cluster.write(&caller.actor, request, Kind::ChangeAlerts(Box::new(mute))).await?)
}
