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

/// Time without a leader before the first server sends an alert; an election takes about a second. Each
/// further server waits this much longer than the previous one.
const LEADERLESS_DELAY: Duration = Duration::from_secs(10);
/// Maximum delivery attempts per channel. The network itself may be down.
const MAX_ATTEMPTS: u32 = 30;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Sends an alert when the cluster has no leader, and another when it has one again. Runs on every server
/// until canceled.
pub async fn run(alerting: Alerting) {
    let mut leadership = alerting.cluster.leadership();
    loop {
        let has_leader = leadership.borrow_and_update().is_leader || leadership.borrow().leader.is_some();
        if has_leader {
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        }
        let since = alerting.cluster.now();
        // Servers send their alerts in the order of their ids.
        let own = alerting.cluster.member().server.0;
        let rank = alerting.cluster.raft().members().iter().filter(|status| status.member.id < own).count();
        let delay = LEADERLESS_DELAY * (1 + u32::try_from(rank).unwrap_or(0));
        let elected =
            async { leadership.wait_for(|now| now.is_leader || now.leader.is_some()).await.is_ok() };
        match timeout(delay, elected).await {
            Ok(true) => continue,
            Ok(false) => return,
            Err(_) => {}
        }
        notify(&alerting, Action::Firing, since).await;
        if leadership.wait_for(|now| now.is_leader || now.leader.is_some()).await.is_err() {
            return;
        }
        notify(&alerting, Action::Resolved, since).await;
    }
}

/// Sends the no-leader alert or its resolution to the channels that the rules select. Retries of the alert
/// stop once a leader is elected.
async fn notify(alerting: &Alerting, action: Action, since: Timestamp) {
    let state = alerting.cluster.snapshot();
    let mut config = ConfigCache::default();
    let file = config.get(alerting, &state);
    let summary = format!(
        "server {} has had no leader for at least 10s: either it is partitioned from the other servers, or the cluster has no leader. Without a leader, tasks keep running, but changes and rescheduling are not possible",
        alerting.name
    );
    let mut alert = new_alert(AlertKind::NoLeader, "cluster leader".to_owned(), since, summary);
    alert.next = "minijob server members".to_owned();
    let now = alerting.cluster.now();
    alert.ended = (action == Action::Resolved).then_some(now);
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
        action.as_str()
    );
    let message = Message { id, action, at: now, quiet: false, alerts: vec![alert], more: 0, dropped: 0 };
    let mut pending: Vec<(&String, BTreeSet<String>)> =
        selected.channels.iter().map(|name| (name, BTreeSet::new())).collect();
    for _ in 0..MAX_ATTEMPTS {
        let mut failed = Vec::new();
        for (name, mut done) in pending {
            let Some(channel) = file.channels.get(name) else { continue };
            let (secrets, message) = (&config.secrets, &message);
            let delivery =
                Delivery { file: &file, channel, secrets, message, reference: "", done: &mut done };
            if let Err(error) = deliver(delivery).await {
                tracing::warn!(channel = name, error = error.error, "cannot deliver the no-leader alert");
                failed.push((name, done));
            }
        }
        pending = failed;
        let now = alerting.cluster.leadership().borrow().clone();
        if pending.is_empty() || (action == Action::Firing && (now.is_leader || now.leader.is_some())) {
            return;
        }
        sleep(RETRY_INTERVAL).await;
    }
}
