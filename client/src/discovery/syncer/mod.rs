//! Keeps one registry in sync with the desired services. It remembers the registry's last known contents, so
//! unchanged services cost only a keep-alive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client_core::registry::diff::{Plan, Registered, Step, difference};
use client_core::registry::outcome::Registration;
use client_core::registry::{Checker, Entry, ServiceInfo};
use client_core::restart;
use proto::ids::{AllocId, NodeId};
use proto::time::BootTime;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::desired::DesiredServices;
use super::{REGISTRY_RETRY_FIRST, REGISTRY_RETRY_MAX, Registry, RegistryError, Result, Status};
use crate::clock::Clock;
use crate::node::problems::Problem;

/// Changes are batched for this long, so a task that exits immediately is never registered.
const SYNC_DEBOUNCE: Duration = Duration::from_millis(10);

/// How long steps continue before a newer change interrupts them, so that a flapping job cannot starve the others.
const MIN_PASS_TIME: Duration = Duration::from_millis(50);

/// How often the registry's contents are compared with the desired services, to detect changes made by
/// others.
const FULL_SYNC_INTERVAL: Duration = Duration::from_secs(30);

/// How long the last requests may delay the agent's exit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps a registry in sync with the desired services until `stop` is canceled.
pub(super) async fn run(
    mut registry: impl Registry,
    name: &'static str,
    node: NodeId,
    services: &DesiredServices,
    clock: Clock,
    stop: CancellationToken,
) {
    services.add_registry(name);
    let mut state = SyncState::default();
    let sync_loop = async {
        loop {
            let Err(error) = sync_until_error(&mut registry, name, services, clock, &mut state).await;
            state.failures += 1;
            // Retry once before reporting a failure, because the registry may just have restarted.
            if state.failures > 1 {
                services.set_status(name, Status::Unavailable { registry: name, message: error.to_string() });
            }
            sleep(backoff(node, state.failures)).await;
        }
    };
    if stop.run_until_cancelled(sync_loop).await.is_none() {
        // After a failure, the services expire, or the next agent repairs the difference.
        let closed = timeout(CLOSE_TIMEOUT, registry.close(services.is_empty())).await;
        let status = match closed.unwrap_or_else(|_| Err(RegistryError::Unavailable("timed out".into()))) {
            Ok(()) => Status::Up,
            Err(error) => Status::Unavailable { registry: name, message: error.to_string() },
        };
        services.set_status(name, status);
    }
}

/// Returns an exponential backoff with per-node jitter, so that nodes do not retry a shared Consul all at
/// once.
fn backoff(node: NodeId, failures: u32) -> Duration {
    let longest = REGISTRY_RETRY_FIRST.saturating_mul(1 << failures.min(10)).min(REGISTRY_RETRY_MAX);
    let share = (restart::seed(AllocId(node.0), "registry", failures) % 1024) as f64 / 1024.0;
    longest / 2 + longest.mul_f64(share / 2.0)
}

/// State that is kept across reconnects.
#[derive(Default)]
struct SyncState {
    failures: u32,
    /// IDs under which unmanaged containers were registered. A custom ID does not identify its owner, so it
    /// must be remembered for deregistration.
    claimed: BTreeSet<String>,
}

/// The registry's known contents since the last full sync.
struct RegistryCache {
    /// The value of [`DesiredServices::host`] at the last full sync.
    host: Option<Arc<str>>,
    registered: BTreeMap<String, Registered>,
    /// The rejected writes, by service ID. The same write is not retried before the next full sync.
    rejected: BTreeMap<String, Rejection>,
    full_sync_at: Instant,
    renew_at: Instant,
}

struct Rejection {
    /// The service that could not be registered, or `None` if it could not be deregistered.
    service: Option<ServiceInfo>,
    message: String,
}

impl RegistryCache {
    /// Returns the state of a desired service, or `None` if it has not been sent yet.
    fn outcome(&self, entry: &Entry) -> Option<Registration> {
        if let Some(rejection) = self.rejected.get(&entry.id) {
            return Some(Registration::Refused(rejection.message.clone()));
        }
        let found = self.registered.get(&entry.id).filter(|found| found.service == entry.service)?;
        let passes = found.passes.iter().all(|passes| *passes == Some(true));
        Some(if passes { Registration::Done } else { Registration::Pending })
    }
}

/// Syncs changes until a request fails. Resets the failure count whenever the registry is in sync.
async fn sync_until_error(
    registry: &mut impl Registry,
    name: &'static str,
    services: &DesiredServices,
    clock: Clock,
    state: &mut SyncState,
) -> Result<!> {
    let mut version = services.version();
    let mut cache = fetch_registry(registry, services, &mut state.claimed).await?;
    loop {
        if Instant::now() >= cache.full_sync_at || cache.host != services.host() {
            cache = fetch_registry(registry, services, &mut state.claimed).await?;
        }
        version.mark_unchanged();
        let (synced_version, desired) = services.snapshot(name);
        claim(&desired, &mut cache.registered, &mut state.claimed);
        cache.rejected.retain(|id, old| old.service.as_ref() == desired.get(id).map(|entry| &entry.service));
        let Plan { steps, wake_at } = difference(&desired, &cache.registered, clock.boot());
        let steps: Vec<Step> =
            steps.into_iter().filter(|step| !cache.rejected.contains_key(step.id())).collect();
        let was_busy = !steps.is_empty();
        let began_at = Instant::now();
        for step in steps {
            if !matches!(step, Step::Remove(_)) {
                services.set_deregistered(name, synced_version);
            }
            renew_if_due(registry, &mut cache).await?;
            apply(registry, &mut cache, step).await?;
            // A newer change may be more urgent, such as a deregistration.
            if version.has_changed().unwrap_or(false) && began_at.elapsed() >= MIN_PASS_TIME {
                break;
            }
        }
        services.set_outcomes(name, |id| cache.outcome(desired.get(id)?));
        if version.has_changed().unwrap_or(false) {
            continue;
        }
        services.set_deregistered(name, synced_version);
        if !was_busy {
            state.failures = 0;
            publish_status(name, services, &desired, &cache.rejected);
            wait_for_change(&mut version, cache.renew_at.min(cache.full_sync_at), wake_at, clock).await;
            renew_if_due(registry, &mut cache).await?;
        }
    }
}

/// Publishes the registry's status once no steps are pending.
fn publish_status(
    name: &'static str,
    services: &DesiredServices,
    desired: &BTreeMap<String, Arc<Entry>>,
    rejected: &BTreeMap<String, Rejection>,
) {
    // A task reports its own rejected service through its health.
    let has_task = |id: &str| {
        services.affects_health && desired.get(id).is_some_and(|entry| entry.checker == Checker::Agent)
    };
    let problem =
        rejected.iter().find(|(id, _)| !has_task(id)).map(|(id, Rejection { service, message })| {
            let action = if service.is_some() { "register" } else { "deregister" };
            Problem::new(format!("cannot {action} service {id}: {message}")).after(Duration::ZERO)
        });
    services.conditions.set(&format!("services in {name}"), problem);
    let status = match rejected.first_key_value() {
        Some((id, Rejection { message, .. })) => {
            Status::Rejected { registry: name, message: format!("rejected service {id}: {message}") }
        }
        None => Status::Up,
    };
    if services.set_status(name, status.clone()) && status == Status::Up {
        tracing::info!(registry = name, "registry is in sync");
    }
}

async fn fetch_registry(
    registry: &mut impl Registry,
    services: &DesiredServices,
    claimed: &mut BTreeSet<String>,
) -> Result<RegistryCache> {
    let host = services.host();
    let mut registered = registry.fetch(host.as_deref()).await?;
    claimed.retain(|id| registered.get_mut(id).map(|existing| existing.is_ours = true).is_some());
    let now = Instant::now();
    let (full_sync_at, renew_at) = (now + FULL_SYNC_INTERVAL, now + registry.renew_interval());
    Ok(RegistryCache { host, registered, rejected: BTreeMap::new(), full_sync_at, renew_at })
}

/// Marks the desired services of unmanaged containers as ours to deregister, even if Registrator registered
/// them.
fn claim(
    desired: &BTreeMap<String, Arc<Entry>>,
    registered: &mut BTreeMap<String, Registered>,
    claimed: &mut BTreeSet<String>,
) {
    for (id, _) in desired.iter().filter(|(_, entry)| entry.checker != Checker::Agent) {
        if claimed.insert(id.clone())
            && let Some(existing) = registered.get_mut(id)
        {
            existing.is_ours = true;
        }
    }
}

async fn renew_if_due(registry: &mut impl Registry, cache: &mut RegistryCache) -> Result<()> {
    if Instant::now() >= cache.renew_at {
        registry.renew().await?;
        cache.renew_at = Instant::now() + registry.renew_interval();
    }
    Ok(())
}

async fn apply(registry: &mut impl Registry, cache: &mut RegistryCache, step: Step) -> Result<()> {
    match registry.apply(&step).await {
        Ok(()) => step.apply(&mut cache.registered),
        // One rejected service must not block the others.
        Err(RegistryError::Rejected(message)) if !matches!(step, Step::UpdateCheck { .. }) => {
            tracing::warn!(service = step.id(), error = message, "registry rejected a service");
            let service = if let Step::Put(entry, _) = &step { Some(entry.service.clone()) } else { None };
            cache.rejected.insert(step.id().to_owned(), Rejection { service, message });
        }
        // The cached contents are out of date, so start over with a full sync.
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Waits for a debounced change to the desired services, or until `until` or `wake_at`.
async fn wait_for_change(
    version: &mut tokio::sync::watch::Receiver<u64>,
    until: Instant,
    wake_at: Option<BootTime>,
    clock: Clock,
) {
    tokio::select! {
        Ok(()) = version.changed() => sleep(SYNC_DEBOUNCE).await,
        () = sleep_until(until) => {}
        () = clock.sleep_until_some(wake_at) => {}
    }
}

#[cfg(test)]
mod tests;
