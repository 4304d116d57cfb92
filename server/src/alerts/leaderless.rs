//! Notifies operators when the cluster has no leader. No delivery state can be committed then, so each server
//! sends its own notification.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::model::{Action, Alert, AlertKind, Message};
use proto::time::Timestamp;
use server_core::alerts::conditions::new_alert;
use tokio::time::{sleep, timeout};

use super::{Alerting, ConfigCache, cluster_epoch};
use crate::alerts::receivers::{Delivery, deliver};

/// An election takes a second; this is none. Also between two servers that say so, so that the second hears that the first has led meanwhile.
const AFTER: Duration = Duration::from_secs(10);
/// How often a channel is tried that does not take it: the network may be what is broken.
const TRIES: u32 = 30;
/// Between two tries.
const AGAIN: Duration = Duration::from_secs(10);

/// Watches until it is dropped. Every server does.
pub async fn run(alerting: Alerting) {
    let mut leadership = alerting.cluster.leadership();
    loop {
        let is_led = leadership.borrow_and_update().leading || leadership.borrow().leader.is_some();
        if is_led {
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        }
        let since = alerting.cluster.now();
        // The one with the lowest id first.
        let own = alerting.cluster.member().server.0;
        let before = alerting.cluster.raft().members().iter().filter(|status| status.member.id < own).count();
        let patience = AFTER * (1 + u32::try_from(before).unwrap_or(0));
        let led = async { leadership.wait_for(|now| now.leading || now.leader.is_some()).await.is_ok() };
        match timeout(patience, led).await {
            Ok(true) => continue,
            Ok(false) => return,
            Err(_) => {}
        }
        tell(&alerting, Action::Began, since).await;
        if leadership.wait_for(|now| now.leading || now.leader.is_some()).await.is_err() {
            return;
        }
        tell(&alerting, Action::Over, since).await;
    }
}

/// Says it by every channel that a rule wants it to go by. It ends when somebody leads: then there is something else to say.
async fn tell(alerting: &Alerting, action: Action, since: Timestamp) {
    let state = alerting.cluster.snapshot();
    let mut said = ConfigCache::default();
    let file = said.of(alerting, &state);
    let summary = format!(
        "server {} has heard of no leader for 10s: unless it is cut off itself, no server leads; what runs runs on, and nothing can be changed or moved",
        alerting.name
    );
    let mut alert = new_alert(AlertKind::NoLeader, "cluster leader".to_owned(), since, summary);
    alert.next = "minijob server members".to_owned();
    let now = alerting.cluster.now();
    alert.ended = (action == Action::Over).then_some(now);
    let Some(selected) = file.select(&alert) else { return };
    if state.alerts.muted_until(&alert.subject, now).is_some() {
        return;
    }
    let alert = Alert { severity: selected.severity, ..alert };
    let id = format!(
        "{}-leaderless-{}-{}-{}",
        cluster_epoch(&state),
        alerting.cluster.member().server,
        since.0,
        action.word()
    );
    let message = Message { id, action, at: now, quiet: false, alerts: vec![alert], more: 0, dropped: 0 };
    let mut left: Vec<(&String, BTreeSet<String>)> =
        selected.channels.iter().map(|name| (name, BTreeSet::new())).collect();
    for _ in 0..TRIES {
        let mut refused = Vec::new();
        for (name, mut done) in left {
            let Some(channel) = file.channels.get(name) else { continue };
            let (secrets, message) = (&said.secrets, &message);
            let delivery =
                Delivery { file: &file, channel, secrets, message, reference: "", done: &mut done };
            if let Err(why) = deliver(delivery).await {
                tracing::warn!(channel = name, why = why.why, "nobody could be told that no server leads");
                refused.push((name, done));
            }
        }
        left = refused;
        let now = alerting.cluster.leadership().borrow().clone();
        if left.is_empty() || (action == Action::Began && (now.leading || now.leader.is_some())) {
            return;
        }
        sleep(AGAIN).await;
    }
}
