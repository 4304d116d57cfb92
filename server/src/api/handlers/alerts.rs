//! Lists, configures, tests, acknowledges and mutes alerts.

use std::collections::BTreeSet;
use std::time::Duration;

use jobspec::alertfile::{self, Channel, SecretSource};
use proto::api::Capability;
use proto::api::alerts::{
    AcknowledgeAlert, ExportAlerts, ListAlerts, ListChats, MuteAlerts, PutAlerts, TestChannel,
};
use proto::error::Error;
use proto::model::{Action, AlertKind, AlertSubject, Message};
use proto::units::parse_duration;
use proto::view::{AlertList, ChatList, WriteResult};
use server_core::alerts::conditions;
use server_core::state::{AlertChange, Kind};

use super::blocking::run_blocking;
use super::{Call, Caller, Handler, resolve};
use crate::alerts::cluster_epoch;
use crate::alerts::receivers::{Bot, Delivery, DeliveryError, deliver};
use crate::alerts::secrets::{Secrets, open_all, seal_all};
use crate::api::views;

const ALERTS_FILE_BYTES: usize = 64 << 10;
/// Maximum duration of a mute. Use an alert rule to silence something permanently.
const MAX_MUTE: Duration = Duration::from_hours(365 * 24);
const TELEGRAM_API_URL: &str = "https://api.telegram.org";

/// Lists active and resolved alerts, channels and mutes. Only operators get the configuration file.
impl Handler for ListAlerts {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<AlertList, Error> {
        let state = cluster.snapshot();
        let mut list = views::alert_list(&state);
        // The state time of an idle cluster can be a minute old.
        list.mutes.retain(|mute| mute.until > cluster.now());
        if !caller.has(Capability::Operator) {
            list.file.clear();
        }
        if caller.is_scoped() {
            list.items.retain(|alert| views::job_of_alert(alert).is_some_and(|key| caller.can_see(&key)));
            list.mutes.retain(|mute| match &mute.subject {
                AlertSubject::Job(key) => caller.can_see(key),
                _ => true,
            });
            // A receiver's error can quote the notification.
            list.channels.iter_mut().for_each(|channel| channel.message.clear());
        }
        Ok(list)
    }
}

impl Handler for ExportAlerts {
    async fn handle(self, call: Call<'_>) -> Result<AlertList, Error> {
        call.run(ListAlerts {}).await
    }
}

/// Checks that only an admin adds, changes or tests a channel that runs a command on the leader, which holds the
/// cluster key.
fn check_command(caller: &Caller, name: &str, channel: &Channel) -> Result<(), Error> {
    if matches!(channel, Channel::Command(_)) && !caller.has(Capability::Admin) {
        let permission = format!("`admin`: channel `{name}` runs a command, which needs the role admin");
        return Err(caller.refusal(&permission));
    }
    Ok(())
}

/// Checks that only an admin keeps the stored secrets of a changed channel, which may send them somewhere else.
fn check_values_given(caller: &Caller, name: &str, channel: &Channel, given: &Secrets) -> Result<(), Error> {
    let mut stored = channel.secrets().into_iter().filter(|it| !matches!(it.from, SecretSource::Cluster(_)));
    match stored.find(|secret| !given.contains_key(&secret.name)) {
        Some(secret) if !caller.has(Capability::Admin) => Err(caller
            .refusal(&format!("to change channel `{name}` without giving the value of `{}`", secret.name))
            .hint("use `minijob alert apply FILE`, which sends the values, or a token with the role admin")),
        _ => Ok(()),
    }
}

/// Replaces the alert configuration. `secrets` has the values of [`alertfile::Alerting::secrets`] by name.
/// Omitted secrets keep their stored values; in a changed channel, that needs the role admin. Applying the same
/// configuration again changes nothing.
///
/// # Errors
/// `too_large`, `invalid` if the file has errors or a secret is missing, or `conflict` if `expected_version`
/// is not the current version.
impl Handler for PutAlerts {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let Self { file: text, secrets, expected_version: expected } = self;
        if text.len() > ALERTS_FILE_BYTES {
            let message =
                format!("the file has {} bytes, which exceeds the limit of {ALERTS_FILE_BYTES}", text.len());
            return Err(Error::too_large(message));
        }
        let source = text.clone();
        let file =
            run_blocking(call.caller, move || alertfile::read("alerts.yml", &source).map_err(invalid_config))
                .await?;
        let state = call.cluster.snapshot();
        let stored = alertfile::read_stored(&state.alerts.text).unwrap_or_default();
        for (name, channel) in &file.channels {
            let has_new_value = channel.secrets().iter().any(|secret| secrets.contains_key(&secret.name));
            if has_new_value || stored.channels.get(name) != Some(channel) {
                check_command(call.caller, name, channel)?;
                check_values_given(call.caller, name, channel, &secrets)?;
            }
        }
        let secrets = seal_all((call.cluster, &state), &call.context.secret_store, &file, &secrets).await?;
        let channels = file.channels.keys().cloned().collect();
        let put = AlertChange::Put { text, secrets, channels, expected };
        call.write(Kind::ChangeAlerts(Box::new(put))).await
    }
}

fn invalid_config(errors: jobspec::yaml::Diagnostics) -> Error {
    let details = errors.0.iter().map(ToString::to_string).collect();
    Error::invalid("the alert configuration is invalid").details(details)
}

/// Sends a test notification to a channel, bypassing its queue.
///
/// # Errors
/// `refused` with the cause if the delivery fails.
impl Handler for TestChannel {
    async fn handle(self, Call { context, cluster, caller, .. }: Call<'_>) -> Result<WriteResult, Error> {
        let name = self.name.as_str();
        let state = cluster.snapshot();
        let file = alertfile::read_stored(&state.alerts.text).map_err(invalid_config)?;
        let channel = file.channels.get(name).ok_or_else(|| {
            let names: Vec<&str> = file.channels.keys().map(String::as_str).collect();
            let hint = match names.as_slice() {
                [] => "create one with `minijob alert add`".to_owned(),
                names => format!("available channels: {}", names.join(", ")),
            };
            Error::not_found(format!("channel `{name}` not found")).hint(hint)
        })?;
        check_command(caller, name, channel)?;
        let now = cluster.now();
        cluster.audit(caller, "alert test", name).await?;
        let summary = format!("test notification for channel {name}, sent by {}", caller.actor);
        let alert =
            conditions::new_alert(AlertKind::Test, AlertSubject::Channel(name.to_owned()), now, summary);
        let id = format!("{}-test-{}", cluster_epoch(&state), now.0);
        let alerts = vec![alert];
        let message =
            Message { id, action: Action::Test, at: now, quiet: false, alerts, more: 0, dropped: 0 };
        let (secrets, mut done) = (open_all(&context.secret_store, &state), BTreeSet::new());
        let delivery = Delivery {
            file: &file,
            channel,
            secrets: &secrets,
            message: &message,
            public_url: &state.settings.public_url,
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
        Ok(WriteResult { changed: false, revision: state.revision, ..WriteResult::default() })
    }
}

fn delivery_error(target: &str, error: DeliveryError) -> Error {
    let hint = match (error.is_permanent, error.retry_after) {
        (_, Some(after)) => format!("the receiver asks to retry in {} s", after.as_secs()),
        (true, None) => "retrying will not help: fix the reported problem".to_owned(),
        (false, None) => String::new(),
    };
    Error::refused(format!("cannot deliver the notification to {target}: {}", error.error)).hint(hint)
}

/// Lists the Telegram chats in which a bot received messages.
///
/// # Errors
/// `refused` with the cause if the Telegram request fails.
impl Handler for ListChats {
    async fn handle(self, Call { cluster, .. }: Call<'_>) -> Result<ChatList, Error> {
        let api_url = if self.api_url.is_empty() { TELEGRAM_API_URL } else { &self.api_url };
        let to_api_error = |error: DeliveryError| {
            let hint = match error.is_permanent {
                true => "use the token from @BotFather, such as `110201543:AAHd..`",
                false => "check that the servers can reach Telegram, directly or through a proxy",
            };
            Error::refused(format!("cannot query the bot: {}", error.error)).hint(hint)
        };
        let bot = Bot::new(api_url, &self.token, Some(self.proxy.as_str()).filter(|proxy| !proxy.is_empty()))
            .map_err(to_api_error)?;
        let name = bot.name().await.map_err(to_api_error)?;
        let items = bot.chats().await.map_err(to_api_error)?;
        Ok(ChatList { items, next: None, revision: cluster.snapshot().revision, warnings: vec![name] })
    }
}

/// Acknowledges the reported causes of an alert, which stops their reminders and escalation. A later cause is
/// notified as usual.
impl Handler for AcknowledgeAlert {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let alert = self.id;
        let job =
            call.cluster.snapshot().alerts.open.get(&alert).and_then(|known| views::job_of_alert(known));
        if call.caller.is_scoped() && !job.is_some_and(|key| call.caller.can_see(&key)) {
            let permission =
                format!("`mute` for alert {alert}, which is not an open alert of a job in its scope");
            return Err(call.caller.refusal(&permission));
        }
        let change = AlertChange::Acknowledge { alert, by: None };
        call.write(Kind::ChangeAlerts(Box::new(change))).await
    }
}

/// Mutes the alerts of a job, a node, or everything (`*`) for `duration`, or else unmutes them. `node NAME`
/// selects a node even if a job has the same name.
///
/// # Errors
/// `invalid` if `duration` exceeds a year, or if a mute of a node or of everything has a namespace.
impl Handler for MuteAlerts {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let time = self.duration.as_deref().map(parse_duration).transpose();
        let time = time.map_err(|error| Error::invalid(format!("`for`: {error}")))?;
        if time.is_some_and(|time| time > MAX_MUTE) {
            let error = Error::invalid("a mute cannot last longer than a year");
            return Err(error.hint("to silence a job permanently, exclude it with a rule in alerts.yml"));
        }
        let state = call.cluster.snapshot();
        let target = self.target.as_str();
        let key = call.caller.job_key(&self.namespace, target)?;
        let node_name = target.strip_prefix("node ").unwrap_or(target);
        let node = AlertSubject::Node(node_name.to_owned());
        // A purged node may still have a mute.
        let is_muted = || state.alerts.mutes.iter().any(|mute| mute.subject == node);
        let subject = if target == "*" {
            call.caller.require(Capability::Operator)?;
            AlertSubject::All
        } else if state.jobs.get(&key).is_some() && call.caller.can_see(&key) {
            conditions::subject_of_job(&key)
        } else if state.nodes.named(node_name).next().is_some() || (time.is_none() && is_muted()) {
            call.caller.require(Capability::Operator)?;
            node
        } else {
            let found = resolve::job(&state, call.caller, &key);
            let suggest_wildcard = |error: Error| match target {
                "all" => error.hint("use `'*'` to mute all alerts"),
                _ => error,
            };
            conditions::subject_of_job(&found.map_err(suggest_wildcard)?.key)
        };

        if time.is_some() && !self.namespace.is_empty() && !matches!(subject, AlertSubject::Job(_)) {
            let message =
                format!("a mute of `{target}` applies to all namespaces, not only to `{}`", self.namespace);
            return Err(Error::invalid(message).hint("omit the namespace, or mute its jobs by name"));
        }

        let until = time.map(|time| call.cluster.now().plus(time));
        let mute = AlertChange::Mute { subject, until, by: None };
        call.write(Kind::ChangeAlerts(Box::new(mute))).await
    }
}
