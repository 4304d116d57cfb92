//! Handles the acknowledge and mute buttons under Telegram notifications, for the configured users.

use std::time::Duration;

use jobspec::alertfile::{Channel, Telegram};
use proto::error::Kind as ErrorKind;
use proto::ids::Revision;
use server_core::state::AlertChange;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{ConfigCache, Notifier};
use crate::alerts::receivers::{Bot, CallbackQuery};
use crate::alerts::secrets::Secrets;

/// Interval between checks for configuration changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Duration of a mute by button. Must match the button's label.
const MUTE_DURATION: Duration = Duration::from_hours(2);

pub(super) async fn run(alerting: Notifier) {
    let (mut config, mut revision) = (ConfigCache::default(), None::<Revision>);
    let mut bots = JoinSet::new();
    loop {
        let state = alerting.store.snapshot();
        let file = config.get(&alerting, &state);
        if revision != Some(state.alerts.config_revision) {
            revision = Some(state.alerts.config_revision);
            bots.abort_all();
            for channel in file.channels.values() {
                if let Channel::Telegram(telegram) = channel
                    && !telegram.users.is_empty()
                {
                    bots.spawn(listen(alerting.clone(), telegram.clone(), config.secrets.as_ref().clone()));
                }
            }
        }
        while bots.try_join_next().is_some() {}
        sleep(POLL_INTERVAL).await;
    }
}

async fn listen(alerting: Notifier, telegram: Telegram, secrets: Secrets) {
    let Some(token) = secrets.get(&telegram.token.name) else { return };
    let Ok(bot) = Bot::new(&telegram.api_url, token, telegram.proxy.as_deref()) else { return };
    let mut offset = 0;
    loop {
        let updates = match bot.updates(offset).await {
            Ok(updates) => updates,
            Err(error) => {
                tracing::debug!(error = error.error, "cannot poll Telegram for button presses");
                sleep(error.retry_after.unwrap_or(RETRY_INTERVAL)).await;
                continue;
            }
        };
        for update in updates {
            offset = offset.max(update.update_id + 1);
            if let Some(query) = &update.callback_query
                && let Some(text) = handle_button(&alerting, &telegram, query).await
            {
                let _ = bot.answer(query, &text).await;
            }
        }
    }
}

/// Applies a button press and returns the reply for the user.
async fn handle_button(alerting: &Notifier, telegram: &Telegram, query: &CallbackQuery) -> Option<String> {
    let (action, number) = query.data.as_deref()?.split_once(' ')?;
    let alert: u64 = number.parse().ok()?;
    if !telegram.users.contains(&query.from.id) {
        return Some(format!("Permission denied: add {} to `users` of this channel", query.from.id));
    }
    let state = alerting.store.snapshot();
    let by = Some(format!("{} (telegram)", query.from.name()));
    let (change, done) = match action {
        "ack" => (AlertChange::Acknowledge { alert, by }, format!("Alert {alert} is acknowledged")),
        "mute" => {
            let subject = state.alerts.find(alert)?.subject.clone();
            let until = Some(alerting.store.now().plus(MUTE_DURATION));
            (AlertChange::Mute { subject: subject.clone(), until, by }, format!("Muted {subject} for 2h"))
        }
        _ => return None,
    };
    // A user can choose any name, so the audit log gets the ID.
    let actor = format!("telegram user {}", query.from.id);
    match alerting.store.write(&actor, change).await {
        Ok(_) => Some(done),
        Err(error) if matches!(error.kind, ErrorKind::Unavailable | ErrorKind::NotLeader) => {
            Some("The change could not be saved. Press the button again".to_owned())
        }
        Err(error) => Some(error.message),
    }
}
