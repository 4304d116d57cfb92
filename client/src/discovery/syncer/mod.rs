//! Keeps one registry in sync with the desired services. It remembers the registry's last known contents, so
//! unchanged services cost only a keep-alive.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use client_core::registry::diff::{Plan, Shown, Step, difference};
use client_core::registry::{Asks, Entry};
use client_core::restart;
use proto::ids::{AllocId, NodeId};
use proto::time::BootTime;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::desired::{DEREGISTER_TIMEOUT, DesiredServices};
use super::{REGISTRY_RETRY_FIRST, REGISTRY_RETRY_MAX, Registry, RegistryError, Status};
use crate::clock::Clock;

/// Changes are batched for this long, so a task that exits immediately is never registered.
const SYNC_DEBOUNCE: Duration = Duration::from_millis(10);

/// How often the registry's contents are compared with the desired services, to detect changes made by
/// others.
const FULL_SYNC_INTERVAL: Duration = Duration::from_secs(30);

/// How often the agent renews its liveness in the registry.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(4);

/// Makes a registry show what is on the board, until `stop`.
pub(super) async fn run(
    mut registry: impl Registry,
    name: &'static str,
    node: NodeId,
    board: &DesiredServices,
    clock: Clock,
    stop: CancellationToken,
) {
    board.follow(name);
    let mut past = Past::default();
    let follow = async {
        loop {
            let Err(trouble) = follow(&mut registry, name, board, clock, &mut past).await;
            past.failures += 1;
            // What worked and broke is asked again before anybody is told: it may have been started anew.
            if past.failures > 1
                && board.note_status(name, Status::Away { registry: name, why: trouble.to_string() })
            {
                tracing::warn!(registry = name, error = %trouble, "a registry does not show what it should; tasks run on");
            }
            sleep(pause(node, past.failures)).await;
        }
    };
    if stop.run_until_cancelled(follow).await.is_none() {
        // Who starts the next agent should not wait for this, and the next agent makes up for it.
        let _ = timeout(DEREGISTER_TIMEOUT, registry.part(board.is_empty())).await;
    }
}

/// Pauses grow, and differ from node to node: a Consul that many machines have in common must not be asked by all at once.
fn pause(node: NodeId, failures: u32) -> Duration {
    let longest = REGISTRY_RETRY_FIRST.saturating_mul(1 << failures.min(10)).min(REGISTRY_RETRY_MAX);
    let share = (restart::seed(AllocId(node.0), "registry", failures) % 1024) as f64 / 1024.0;
    longest / 2 + longest.mul_f64(share / 2.0)
}

/// What outlives a connection.
#[derive(Default)]
struct Past {
    /// Tries in a row that ended badly.
    failures: u32,
    /// What containers of others were announced as: some say ids of their own, by which nobody could tell later that they were ours to remove.
    claimed: BTreeSet<String>,
}

/// What is known of the registry since it was asked last.
struct Known {
    /// As [`DesiredServices::host`] was.
    host: Option<Arc<str>>,
    shown: BTreeMap<String, Shown>,
    /// What it refused, and why; not tried again before it is compared anew.
    refused: BTreeMap<String, String>,
    compare_at: Instant,
    renew_at: Instant,
}

/// Follows the board until something goes wrong. Forgets earlier failures when the registry shows all that it should.
async fn follow(
    registry: &mut impl Registry,
    name: &'static str,
    board: &DesiredServices,
    clock: Clock,
    past: &mut Past,
) -> Result<Infallible, RegistryError> {
    let mut version = board.version();
    let mut known = look(registry, board, &mut past.claimed).await?;
    loop {
        if Instant::now() >= known.compare_at || known.host != board.host() {
            known = look(registry, board, &mut past.claimed).await?;
        }
        version.mark_unchanged();
        let (number, wanted) = board.wanted(name);
        claim(&wanted, &mut known.shown, &mut past.claimed);
        let Plan { steps, wake_at } = difference(&wanted, &known.shown, clock.boot());
        let steps: Vec<Step> =
            steps.into_iter().filter(|step| !known.refused.contains_key(step.id())).collect();
        let was_busy = !steps.is_empty();
        for step in steps {
            if !matches!(step, Step::Remove(_)) {
                board.note_withdrawn(name, number);
            }
            renew_if_due(registry, &mut known).await?;
            perform(registry, &mut known, step).await?;
            // What has changed meanwhile may be more urgent: an end.
            if version.has_changed().unwrap_or(false) {
                break;
            }
        }
        if version.has_changed().unwrap_or(false) {
            continue;
        }
        board.note_withdrawn(name, number);
        if !was_busy {
            past.failures = 0;
            note_rest(name, board, &known.refused);
            rest(&mut version, known.renew_at.min(known.compare_at), wake_at, clock).await;
            renew_if_due(registry, &mut known).await?;
        }
    }
}

/// Says how the registry is when nothing is left to do.
fn note_rest(name: &'static str, board: &DesiredServices, refused: &BTreeMap<String, String>) {
    let status = match refused.first_key_value() {
        Some((id, why)) => Status::Refuses { registry: name, why: format!("it refuses {id}: {why}") },
        None => Status::Up,
    };
    if board.note_status(name, status.clone()) && status == Status::Up {
        tracing::info!(registry = name, "the registry shows what it should");
    }
}

async fn look(
    registry: &mut impl Registry,
    board: &DesiredServices,
    claimed: &mut BTreeSet<String>,
) -> Result<Known, RegistryError> {
    let host = board.host();
    let mut shown = registry.begin(host.as_deref()).await?;
    claimed.retain(|id| shown.get_mut(id).map(|there| there.is_ours = true).is_some());
    let now = Instant::now();
    let (compare_at, renew_at) = (now + FULL_SYNC_INTERVAL, now + KEEPALIVE_INTERVAL);
    Ok(Known { host, shown, refused: BTreeMap::new(), compare_at, renew_at })
}

/// Notes that what is announced of others' containers is ours to remove, also where Registrator has put it in.
fn claim(
    wanted: &BTreeMap<String, Arc<Entry>>,
    shown: &mut BTreeMap<String, Shown>,
    claimed: &mut BTreeSet<String>,
) {
    for (id, _) in wanted.iter().filter(|(_, entry)| entry.asks != Asks::Agent) {
        if claimed.insert(id.clone())
            && let Some(there) = shown.get_mut(id)
        {
            there.is_ours = true;
        }
    }
}

async fn renew_if_due(registry: &mut impl Registry, known: &mut Known) -> Result<(), RegistryError> {
    if Instant::now() >= known.renew_at {
        registry.renew().await?;
        known.renew_at = Instant::now() + KEEPALIVE_INTERVAL;
    }
    Ok(())
}

async fn perform(registry: &mut impl Registry, known: &mut Known, step: Step) -> Result<(), RegistryError> {
    match registry.perform(&step).await {
        Ok(()) => step.note(&mut known.shown),
        // One service that it will not have keeps no other one out.
        Err(RegistryError::Refused(why)) if matches!(step, Step::Put(..)) => {
            tracing::warn!(service = step.id(), why, "the registry refuses a service");
            known.refused.insert(step.id().to_owned(), why);
        }
        // It knows less than we thought.
        Err(trouble) => return Err(trouble),
    }
    Ok(())
}

/// Waits for a reason to look again: the board has changed, and has had a moment to change further, or it is time.
async fn rest(
    version: &mut tokio::sync::watch::Receiver<u64>,
    until: Instant,
    wake_at: Option<BootTime>,
    clock: Clock,
) {
    let wake = async {
        match wake_at {
            Some(at) => clock.sleep_until(at).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        Ok(()) = version.changed() => sleep(SYNC_DEBOUNCE).await,
        () = sleep_until(until) => {}
        () = wake => {}
    }
}

#[cfg(test)]
mod tests;
