//! Lists, configures, tests, acknowledges and mutes alerts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jobspec::alertfile::{self, ALERT_SECRET_BYTES, Alerting};
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{JobKey, RequestId, Revision};
use proto::model::{Action, AlertKind, Message};
use proto::view::{AlertList, ChatList, ChatView, Written};
use server_core::alerts::conditions;
use server_core::state::{AlertChange, Kind, State};

use super::jobs::written;
use super::{Caller, Capability, resolve};
use crate::alerts::receivers::{Bot, Delivery, DeliveryError, deliver};
use crate::alerts::secrets::{SecretStore, Secrets};
use crate::api::views;
use crate::cluster::Cluster;

/// Maximum size of the alert configuration file.
const ALERTS_FILE_BYTES: usize = 64 << 10;
/// The longest time in which nobody is told of something: longer is for ever, which is what a rule is for.
const MUTE_MOST: Duration = Duration::from_secs(365 * 24 * 3600);
/// Where a bot is asked unless somebody says otherwise.
const TELEGRAM: &str = "https://api.telegram.org";

/// Shows what lasts, what is over, and who is told.
///
/// # Errors
/// Forbidden.
pub fn list_alerts(cluster: &Cluster, caller: &Caller) -> Result<AlertList, Error> {
    caller.need(Capability::Read)?;
    let state = cluster.snapshot();
    let sees = |namespace: &Option<String>| namespace.as_ref().is_none_or(|namespace| caller.sees(namespace));
    let mut list = views::alert_list(&state);
    list.items.retain(|alert| sees(&alert.namespace));
    if caller.need(Capability::Operator).is_err() {
        list.file.clear();
    }
    if let Some(namespace) = &caller.namespace {
        // What became of a machine's work names that of others.
        let others = list.items.iter_mut().filter(|alert| alert.namespace.is_none());
        others.for_each(|alert| alert.details.clear());
        let own = format!("job {namespace}/");
        list.mutes.retain(|mute| mute.subject.starts_with(&own) || !mute.subject.starts_with("job "));
    }
    Ok(list)
}

/// Says who is told from now on. `secrets` are the texts of [`alertfile::Alerting::secrets`] by name; what is not among them stays as it was. The same again changes
/// nothing.
///
/// # Errors
/// Forbidden; `invalid` with all that is wrong with the file, and for a secret that nobody knows; `conflict` when `expected` is not the present version;
/// too large; those of a write.
pub async fn put_alerts(
    cluster: &Cluster,
    vault: &SecretStore,
    caller: &Caller,
    request: RequestId,
    (text, secrets): (String, Secrets),
    expected: Option<u64>,
) -> Result<Written, Error> {
    caller.need(Capability::Operator)?;
    if text.len() > ALERTS_FILE_BYTES {
        let message = format!("the file has {} bytes, at most {ALERTS_FILE_BYTES}", text.len());
        return Err(Error::new(ErrorKind::TooLarge, message));
    }
    let file = read(&text)?;
    let secrets = sealed(&cluster.snapshot(), vault, &file, secrets)?;
    let channels = file.channels.keys().cloned().collect();
    let put = AlertChange::Put { text, secrets, channels, expected };
    written(cluster.write(&caller.actor, request, Kind::ChangeAlerts(Box::new(put))).await?)
}

fn read(text: &str) -> Result<Alerting, Error> {
    alertfile::read("alerts.yml", text).map_err(|faults| {
        let details = faults.0.iter().map(ToString::to_string).collect();
        Error::new(ErrorKind::Invalid, "the file that says who is told is not right").details(details)
    })
}

/// Seals what is new, and keeps what is as it was.
fn sealed(
    state: &State,
    vault: &SecretStore,
    file: &Alerting,
    given: Secrets,
) -> Result<BTreeMap<String, String>, Error> {
    let known = &state.alerts.secrets;
    let (mut kept, mut new) = (BTreeMap::new(), Secrets::new());
    for name in file.secrets().into_iter().map(|secret| &secret.name) {
        let before = known.get(name);
        match given.get(name) {
            Some(text) if text.len() > ALERT_SECRET_BYTES || text.trim().is_empty() => {
                let message =
                    format!("the secret `{name}` is empty, or longer than {ALERT_SECRET_BYTES} bytes");
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            Some(text) if name.ends_with(".url") && !text.trim().starts_with("http") => {
                let error = Error::new(ErrorKind::Invalid, format!("the secret `{name}` is no address"));
                return Err(error.hint("it begins with `https://` or `http://`"));
            }
            Some(text) => {
                match before.filter(|before| vault.open(state, name, before).as_ref() == Ok(text)) {
                    Some(before) => drop(kept.insert(name.clone(), before.clone())),
                    None => drop(new.insert(name.clone(), text.clone())),
                }
            }
            None => {
                let before = before.ok_or_else(|| {
                    Error::new(ErrorKind::Invalid, format!("the secret `{name}` is not given"))
                        .hint("`minijob alert apply FILE` reads it where the file says, and sends it")
                })?;
                kept.insert(name.clone(), before.clone());
            }
        }
    }
    let sealed = vault.seal(state, &new).map_err(|why| {
        Error::new(ErrorKind::Unavailable, format!("no secret can be kept yet: {why}"))
            .hint("try again in a moment")
    })?;
    kept.extend(sealed);
    Ok(kept)
}

/// Sends a message by a channel, past all that waits there.
///
/// # Errors
/// Forbidden; not found; `refused` with why the channel did not take it.
pub async fn test_channel(
    cluster: &Cluster,
    vault: &SecretStore,
    caller: &Caller,
    name: &str,
) -> Result<Written, Error> {
    caller.need(Capability::Operator)?;
    let state = cluster.snapshot();
    let file = read(&state.alerts.text)?;
    let channel = file.channels.get(name).ok_or_else(|| {
        let error = Error::new(ErrorKind::NotFound, format!("there is no channel `{name}`"));
        match file.channels.is_empty() {
            true => error.hint("`minijob alert add` makes one"),
            false => error
                .hint(format!("there are: {}", file.channels.keys().cloned().collect::<Vec<_>>().join(", "))),
        }
    })?;
    let now = cluster.now();
    let summary = format!("{} tries out channel {name}: messages arrive", caller.actor);
    let alert = conditions::new_alert(AlertKind::Test, format!("channel {name}"), now, summary);
    let life = state.incarnation.map(|id| id.to_string()).unwrap_or_default();
    let id = format!("{life}-test-{}", now.0);
    let message =
        Message { id, action: Action::Test, at: now, quiet: false, alerts: vec![alert], more: 0, dropped: 0 };
    let (secrets, mut done) = (vault.open_all(&state), BTreeSet::new());
    let delivery = Delivery {
        file: &file,
        channel,
        secrets: &secrets,
        message: &message,
        reference: "",
        done: &mut done,
    };
    let taken = deliver(delivery).await;
    // Who looks at the channel sees the same.
    let channel = name.to_owned();
    let change = match &taken {
        Ok(_) => AlertChange::Taken { channel, message: String::new(), reference: String::new() },
        Err(refused) => AlertChange::Failing { channel, why: refused.why.clone() },
    };
    cluster.propose(Kind::ChangeAlerts(Box::new(change))).await?;
    taken.map_err(|refused| unreached(&format!("channel {name}"), refused))?;
    Ok(Written { changed: false, revision: Revision(state.revision.0), ..Written::default() })
}

fn unreached(who: &str, refused: DeliveryError) -> Error {
    let hint = match (refused.is_permanent, refused.retry_after) {
        (_, Some(after)) => format!("it wants to be asked again in {} s", after.as_secs()),
        (true, None) => "asking again changes nothing: mend what it says".to_owned(),
        (false, None) => String::new(),
    };
    Error::new(ErrorKind::Refused, format!("{who} did not take the message: {}", refused.why)).hint(hint)
}

/// Asks a bot who wrote to it.
///
/// # Errors
/// Forbidden; `refused` with why it cannot be asked.
pub async fn list_chats(
    cluster: &Cluster,
    caller: &Caller,
    token: &str,
    api_url: &str,
    proxy: &str,
) -> Result<ChatList, Error> {
    caller.need(Capability::Operator)?;
    let api_url = if api_url.is_empty() { TELEGRAM } else { api_url };
    let said = |refused: DeliveryError| {
        let error = Error::new(ErrorKind::Refused, format!("the bot cannot be asked: {}", refused.why));
        error.hint("the token is what @BotFather has said, such as `110201543:AAHd..`")
    };
    let bot = Bot::new(api_url, token, Some(proxy).filter(|proxy| !proxy.is_empty())).map_err(said)?;
    let name = bot.name().await.map_err(said)?;
    let chats = bot.chats().await.map_err(said)?;
    let items = chats.into_iter().map(|chat| ChatView { id: chat.id, name: chat.name }).collect();
    Ok(ChatList { items, next: None, revision: cluster.snapshot().revision, warnings: vec![name] })
}

/// Says that somebody knows of an alert: nobody is reminded of it, and nobody else is told. A second time changes nothing.
///
/// # Errors
/// Forbidden; not found; those of a write.
pub async fn acknowledge_alert(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    alert: u64,
) -> Result<Written, Error> {
    caller.need(Capability::Submit)?;
    let state = cluster.snapshot();
    match state.alerts.open.get(&alert).map(|known| &known.namespace) {
        Some(Some(namespace)) if !caller.sees(namespace) => {
            return Err(Error::new(ErrorKind::NotFound, format!("there is no alert {alert}")));
        }
        // What concerns the whole cluster is for those who look after it.
        Some(None) => caller.need(Capability::Operator)?,
        _ => {}
    }
    let known = AlertChange::Acknowledge { alert, by: None };
    written(cluster.write(&caller.actor, request, Kind::ChangeAlerts(Box::new(known))).await?)
}

/// Has nobody told of a job or a node for a time; of `*`: of anything. None: they are told again.
///
/// # Errors
/// Forbidden; not found; `invalid` for a time that is too long; those of a write.
pub async fn mute_alerts(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    (namespace, target): (&str, &str),
    time: Option<Duration>,
) -> Result<Written, Error> {
    caller.need(Capability::Submit)?;
    if time.is_some_and(|time| time > MUTE_MOST) {
        let error = Error::new(ErrorKind::Invalid, "a year is the longest time in which nobody is told");
        return Err(error.hint("a rule in alerts.yml can leave a job out for ever"));
    }
    let state = cluster.snapshot();
    let key = JobKey::new(caller.namespace(namespace)?, target);
    let node = format!("node {target}");
    // One that is forgotten may still be muted.
    let is_muted = || state.alerts.mutes.iter().any(|mute| mute.subject == node);
    let subject = if target == "*" {
        caller.need(Capability::Operator)?;
        target.to_owned()
    } else if state.jobs.get(&key).is_some() {
        conditions::subject_of_job(&key)
    } else if state.nodes.named(target).next().is_some() || (time.is_none() && is_muted()) {
        caller.need(Capability::Operator)?;
        node
    } else {
        let found = resolve::job(&state, caller, &key);
        let is_everything_meant = |error: Error| match target {
            "all" => error.hint("everything is `'*'`"),
            _ => error,
        };
        conditions::subject_of_job(&found.map_err(is_everything_meant)?.key)
    };
    let until = time.map(|time| cluster.now().plus(time));
    let mute = AlertChange::Mute { subject, until, by: None };
    written(cluster.write(&caller.actor, request, Kind::ChangeAlerts(Box::new(mute))).await?)
}
