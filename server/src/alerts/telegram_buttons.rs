//! Handles the acknowledge and mute buttons under Telegram notifications, for the configured users.

use std::time::Duration;

use jobspec::alertfile::{Channel, Telegram};
use proto::ids::Revision;
use server_core::state::{AlertChange, Kind, Outcome};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Alerting, ConfigCache};
use crate::alerts::receivers::{Bot, Update};
use crate::alerts::secrets::Secrets;

/// How often it is looked whether there are other bots.
const LOOK: Duration = Duration::from_secs(1);
/// The pause after a failure.
const AGAIN: Duration = Duration::from_secs(5);
/// For how long the button mutes; its text says so.
const MUTE: Duration = Duration::from_secs(2 * 3600);

pub(super) async fn run(alerting: Alerting) {
    let (mut said, mut put) = (ConfigCache::default(), None::<Revision>);
    let mut bots = JoinSet::new();
    loop {
        let state = alerting.cluster.snapshot();
        let file = said.of(&alerting, &state);
        if put != Some(state.alerts.put) {
            put = Some(state.alerts.put);
            bots.abort_all();
            for channel in file.channels.values() {
                if let Channel::Telegram(telegram) = channel
                    && !telegram.users.is_empty()
                {
                    bots.spawn(listen(alerting.clone(), telegram.clone(), said.secrets.as_ref().clone()));
                }
            }
        }
        while bots.try_join_next().is_some() {}
        sleep(LOOK).await;
    }
}

async fn listen(alerting: Alerting, telegram: Telegram, secrets: Secrets) {
    let Some(token) = secrets.get(&telegram.token.name) else { return };
    let Ok(bot) = Bot::new(&telegram.api_url, token, telegram.proxy.as_deref()) else { return };
    let mut offset = 0;
    loop {
        let updates = match bot.updates(offset).await {
            Ok(updates) => updates,
            Err(refused) => {
                tracing::debug!(why = refused.why, "nobody knows whether a button was pressed");
                sleep(refused.retry_after.unwrap_or(AGAIN)).await;
                continue;
            }
        };
        for update in updates {
            offset = offset.max(update.update_id + 1);
            if let Some(text) = answer(&alerting, &telegram, &update).await
                && let Some(pressed) = &update.callback_query
            {
                let _ = bot.answer(pressed, &text).await;
            }
        }
    }
}

/// Does what a button says, and returns what to tell who has pressed it.
async fn answer(alerting: &Alerting, telegram: &Telegram, update: &Update) -> Option<String> {
    let pressed = update.callback_query.as_ref()?;
    let (what, number) = pressed.data.as_deref()?.split_once(' ')?;
    let alert: u64 = number.parse().ok()?;
    if !telegram.users.contains(&pressed.from.id) {
        return Some(format!("You may not: add {} to `users` of this channel", pressed.from.id));
    }
    let state = alerting.cluster.snapshot();
    let by = Some(format!("{} (telegram)", pressed.from.name()));
    let (change, done) = match what {
        "ack" => (AlertChange::Acknowledge { alert, by }, format!("Alert {alert} is acknowledged")),
        "mute" => {
            let known = state
                .alerts
                .open
                .get(&alert)
                .or_else(|| state.alerts.ended.iter().find(|one| one.id == alert))?;
            let subject = known.subject.clone();
            let until = Some(alerting.cluster.now().plus(MUTE));
            (
                AlertChange::Mute { subject: subject.clone(), until, by },
                format!("Nothing about {subject} for 2h"),
            )
        }
        _ => return None,
    };
    match alerting.cluster.propose(Kind::ChangeAlerts(Box::new(change))).await {
        Ok(Outcome::Refused(refusal)) => Some(refusal.message),
        Ok(_) => Some(done),
        Err(_) => Some("The servers did not take it: press again".to_owned()),
    }
}
