//! Notifies operators when the cluster has no leader. No delivery state can be committed then, so each server
//! sends its own notification.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use proto::model::{Action, Alert, AlertKind, AlertSubject, Message};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};
use server_core::alerts::conditions::new_alert;
use server_core::membership::leadership_transfer::accepts_writes;
use server_core::membership::recovery::RECOVERY_ADVICE;
use tokio::time::{sleep, timeout};

use super::{Alerting, ConfigCache, cluster_epoch};
use crate::alerts::receivers::{Delivery, DeliveryError, deliver};
use crate::raft::Leadership;

/// Time without a leader before the first server sends an alert; an election takes about a second. Each
/// further server waits this much longer than the previous one.
const LEADERLESS_DELAY: Duration = Duration::from_secs(10);
/// Maximum delivery attempts per channel after a leader has been elected.
const MAX_ATTEMPTS: u32 = 30;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Name of the file in the data directory that holds the open incident.
const FILE: &str = "no-leader-alert.json";

/// A period without a leader. It is saved once a channel has been notified, so that the resolution is also sent
/// after a restart of the server or a recovery.
#[derive(Deserialize, Serialize)]
struct Incident {
    since_ms: u64,
    /// The prefix of the message ids.
    prefix: String,
    /// The channels that have accepted the alert.
    notified: BTreeSet<String>,
}

impl Incident {
    fn path(alerting: &Alerting) -> Option<PathBuf> {
        Some(alerting.membership.as_ref()?.data_dir().join(FILE))
    }

    fn load(alerting: &Alerting) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(Self::path(alerting)?).ok()?).ok()
    }

    fn save(&self, alerting: &Alerting) {
        if let (Some(path), Ok(bytes)) = (Self::path(alerting), serde_json::to_vec(self))
            && let Err(error) = proto::fs::write_atomic(&path, &bytes, 0o600)
        {
            tracing::warn!(%error, "cannot save the no-leader alert; a restart would lose its resolution");
        }
    }

    /// Sends the notifications that are still due, and then removes the saved incident.
    async fn report(self, alerting: &Alerting) {
        notify(alerting, self).await;
        if let Some(path) = Self::path(alerting) {
            // The file is missing if no channel was notified.
            std::fs::remove_file(path).ok();
        }
    }
}

/// Sends an alert when the cluster has no leader, and another when it has one again. Runs on every server
/// until canceled.
pub async fn run(alerting: Alerting) {
    if let Some(incident) = Incident::load(&alerting) {
        incident.report(&alerting).await;
    }
    let mut leadership = alerting.cluster.leadership();
    while leadership.wait_for(|now| !now.has_leader()).await.is_ok() {
        let since = alerting.cluster.now();
        // Servers send their alerts in the order of their ids.
        let own = alerting.cluster.member().server.0;
        let rank = alerting.cluster.raft().members().iter().filter(|status| status.member.id < own).count();
        let delay = LEADERLESS_DELAY * (1 + u32::try_from(rank).unwrap_or(0));
        let elected = async { leadership.wait_for(Leadership::has_leader).await.is_ok() };
        match timeout(delay, elected).await {
            Ok(true) => continue,
            Ok(false) => return,
            Err(_) => {}
        }
        let (epoch, server) = (cluster_epoch(&alerting.cluster.snapshot()), alerting.cluster.member().server);
        let prefix = format!("{epoch}-leaderless-{server}-{}", since.0);
        Incident { since_ms: since.0, prefix, notified: BTreeSet::new() }.report(&alerting).await;
    }
}

/// Sends the no-leader alert to the channels that the rules select, and its resolution once a leader is elected.
/// A channel gets the resolution only after it has received the alert, however late that is.
async fn notify(alerting: &Alerting, mut incident: Incident) {
    let (state, since) = (alerting.cluster.snapshot(), Timestamp(incident.since_ms));
    let mut config = ConfigCache::default();
    let file = config.get(&alerting.notifier(), &state);
    // A recovery would discard writes, and would not free any space.
    let advice = match alerting.membership.as_ref().filter(|_| !accepts_writes(alerting.cluster.free_disk()))
    {
        Some(membership) => format!(
            "the disk of {} on this server is full, so free space there and on the other servers",
            membership.data_dir().display()
        ),
        None => RECOVERY_ADVICE.to_owned(),
    };
    let summary = format!(
        "server {} has had no leader for at least 10s: either it is partitioned from the other servers, or the cluster has no leader. Without a leader, tasks keep running, but changes and rescheduling are not possible; {advice}",
        alerting.name
    );
    let mut alert = new_alert(AlertKind::NoLeader, AlertSubject::Leader, since, summary);
    alert.next = "minijob server members".to_owned();
    let Some(selected) = file.select(&alert) else { return };
    alert.severity = selected.severity;
    let mut leadership = alerting.cluster.leadership();
    let mut has_leader_within =
        async move |time: Duration| timeout(time, leadership.wait_for(Leadership::has_leader)).await.is_ok();
    while state.alerts.muted_until(&alert.subject, alerting.cluster.now()).is_some() {
        if has_leader_within(RETRY_INTERVAL).await {
            return;
        }
    }
    let (prefix, public_url) = (incident.prefix.clone(), &state.settings.public_url);
    let message = |action: Action, ended: Option<Timestamp>| {
        let (id, alerts) = (format!("{prefix}-{}", action.as_str()), vec![Alert { ended, ..alert.clone() }]);
        Message { id, action, at: alerting.cluster.now(), quiet: false, alerts, more: 0, dropped: 0 }
    };
    let firing = message(Action::Firing, None);
    let queue = |channel| Queue {
        delivered: incident.notified.contains(&channel).into(),
        channel,
        done: BTreeSet::new(),
    };
    let mut queues: Vec<Queue> = selected.channels.into_iter().map(queue).collect();
    loop {
        send(&config, public_url, &mut queues, &[&firing]).await;
        let notified = queues.iter().filter(|queue| queue.delivered > 0).map(|queue| queue.channel.clone());
        let notified: BTreeSet<String> = notified.collect();
        if notified != incident.notified {
            incident.notified = notified;
            incident.save(alerting);
        }
        if has_leader_within(RETRY_INTERVAL).await {
            break;
        }
    }
    let resolved = message(Action::Resolved, Some(alerting.cluster.now()));
    for _ in 0..MAX_ATTEMPTS {
        // Stop retrying if the leader is lost again, so that the new alert is not delayed.
        if send(&config, public_url, &mut queues, &[&firing, &resolved]).await
            || !has_leader_within(Duration::ZERO).await
        {
            return;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

struct Queue {
    channel: String,
    /// The number of messages that the channel has accepted.
    delivered: usize,
    /// The recipients that have accepted the next message.
    done: BTreeSet<String>,
}

/// Delivers to each channel, in order, the messages that it has not accepted yet. Returns whether none is left.
async fn send(config: &ConfigCache, public_url: &str, queues: &mut [Queue], messages: &[&Message]) -> bool {
    let (file, secrets) = (&*config.file, &*config.secrets);
    for queue in queues.iter_mut() {
        while let Some((message, channel)) =
            messages.get(queue.delivered).zip(file.channels.get(&queue.channel))
        {
            let done = &mut queue.done;
            let delivery = Delivery { file, channel, secrets, message, public_url, reference: "", done };
            if let Err(DeliveryError { error, .. }) = deliver(delivery).await {
                tracing::warn!(channel = queue.channel, error, "cannot deliver the no-leader alert");
                break;
            }
            (queue.delivered, queue.done) = (queue.delivered + 1, BTreeSet::new());
        }
    }
    queues.iter().all(|queue| queue.delivered == messages.len())
}
