//! Removes servers that have been unreachable for longer than `dead_server_timeout`. Runs on the leader.

use std::time::Duration;

use futures::future::join_all;
use proto::error::Kind;
use proto::time::millis;
use proto::units::show_duration;
use server_core::membership::autopilot::{Seen, Silences};
use tokio::time::{Instant, sleep};

use super::{Membership, join};
use crate::raft::Member;

/// A small fraction of the shortest `dead_server_timeout`.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Looks again and again while this server leads, each time that it begins to as if everybody had just been there.
pub(super) async fn run(membership: &Membership) {
    let mut leadership = membership.shared.cluster.leadership();
    while leadership.wait_for(|now| now.leading).await.is_ok() {
        let term = leadership.borrow().term;
        let (mut silences, mut last) = (Silences::default(), Instant::now());
        while leadership.borrow().leading && leadership.borrow().term == term {
            look(membership, &mut silences, &mut last).await;
            sleep(CHECK_INTERVAL).await;
        }
    }
}

async fn look(membership: &Membership, silences: &mut Silences, last: &mut Instant) {
    let cluster = &membership.shared.cluster;
    let (own, members) = (membership.shared.config.own.id, cluster.raft().members());
    if members.len() < 2 {
        return;
    }
    let seen = members.iter().map(async |status| {
        let id = status.member.id;
        let answers = id == own || is_there(membership, &status.member).await;
        Seen { id, votes: status.votes, answers }
    });
    let seen = join_all(seen).await;
    let passed = last.elapsed();
    *last = Instant::now();
    silences.note(&seen, passed, CHECK_INTERVAL * 2);
    let timeout = cluster.snapshot().settings.dead_server_timeout;
    let Some(gone) = silences.gone(&seen, timeout) else { return };
    let name =
        members.iter().find(|status| status.member.id == gone).map(|status| status.member.name.clone());
    match join::remove(membership, gone).await {
        Ok(()) => tracing::warn!(
            server = name,
            silent_ms = millis(timeout),
            "a server that did not answer for {} is removed from the cluster; to have it back, empty its data directory and start it",
            show_duration(timeout)
        ),
        Err(error) => tracing::debug!(server = name, why = error.message, "it is not removed yet"),
    }
}

/// Whether a server answers, be it that it refuses: its key file may be an old one.
async fn is_there(membership: &Membership, member: &Member) -> bool {
    match membership.greet(&member.addr).await {
        Ok(met) => met.server.id == member.id,
        Err(error) => error.kind != Kind::Unavailable,
    }
}
