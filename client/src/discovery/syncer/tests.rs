use std::sync::{Arc, Mutex};
use std::time::Duration;

use client_core::registry::{CheckHealth, Checker, Entry, ServiceInfo, TASK};

use super::*;
use crate::discovery::desired::DEREGISTER_TIMEOUT;

const NODE: NodeId = NodeId(7);

/// A fake registry that counts requests and can be made unavailable.
#[derive(Clone, Default)]
struct FakeRegistry(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    registered: BTreeMap<String, Registered>,
    is_unavailable: bool,
    rejected_id: Option<String>,
    requests: usize,
    closed_empty: Option<bool>,
}

impl FakeRegistry {
    fn respond<T>(
        &self,
        act: impl FnOnce(&mut Inner) -> Result<T, RegistryError>,
    ) -> Result<T, RegistryError> {
        let mut inner = self.0.lock().unwrap();
        inner.requests += 1;
        if inner.is_unavailable {
            Err(RegistryError::Unavailable("connection refused".into()))
        } else {
            act(&mut inner)
        }
    }

    fn names(&self) -> Vec<String> {
        self.0.lock().unwrap().registered.keys().cloned().collect()
    }

    fn set_unavailable(&self, is_unavailable: bool) {
        self.0.lock().unwrap().is_unavailable = is_unavailable;
    }
}

impl Registry for FakeRegistry {
    async fn fetch(&mut self, _host: Option<&str>) -> Result<BTreeMap<String, Registered>, RegistryError> {
        self.respond(|inner| Ok(inner.registered.clone()))
    }
    async fn renew(&mut self) -> Result<(), RegistryError> {
        self.respond(|_| Ok(()))
    }
    async fn apply(&mut self, step: &Step) -> Result<(), RegistryError> {
        self.respond(|inner| {
            if inner.rejected_id.as_deref() == Some(step.id()) {
                return Err(RegistryError::Rejected("permission denied".into()));
            }
            step.clone().apply(&mut inner.registered);
            Ok(())
        })
    }
    async fn close(&mut self, is_empty: bool) -> Result<(), RegistryError> {
        self.respond(|inner| {
            inner.closed_empty = Some(is_empty);
            Ok(())
        })
    }
}

fn entry(id: &str) -> Entry {
    let service = ServiceInfo { name: "web".into(), checks: vec!["tcp".into()], ..ServiceInfo::default() };
    Entry {
        id: id.into(),
        service,
        health: vec![CheckHealth::Passing],
        checker: Checker::Agent,
        only_in: Vec::new(),
    }
}

struct Fixture {
    fake: FakeRegistry,
    services: Arc<DesiredServices>,
    stop: CancellationToken,
    running: tokio::task::JoinHandle<()>,
}

impl Fixture {
    fn new(fake: FakeRegistry) -> Self {
        let (services, stop) = (Arc::new(DesiredServices::default()), CancellationToken::new());
        let clock = Clock::Runtime { start: Instant::now() };
        let (registry, desired, cancel) = (fake.clone(), services.clone(), stop.clone());
        let running = tokio::spawn(async move { run(registry, "fake", NODE, &desired, clock, cancel).await });
        Self { fake, services, stop, running }
    }

    async fn advance(&self, seconds: u64) {
        sleep(Duration::from_secs(seconds)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn steady_state_costs_one_request_every_few_seconds() {
    let fixture = Fixture::new(FakeRegistry::default());
    for id in 0..200 {
        fixture.services.put(AllocId(id), vec![entry(&id.to_string())]);
    }
    fixture.advance(10).await;
    assert_eq!(fixture.fake.names().len(), 200);
    let before = fixture.fake.0.lock().unwrap().requests;
    fixture.advance(600).await;
    let requests = fixture.fake.0.lock().unwrap().requests - before;
    assert!((100..=200).contains(&requests), "{requests} in ten minutes");
}

#[tokio::test(start_paused = true)]
async fn short_lived_attempt_is_never_registered() {
    let fixture = Fixture::new(FakeRegistry::default());
    fixture.advance(1).await;
    let before = fixture.fake.0.lock().unwrap().requests;
    fixture.services.put(AllocId(1), vec![entry("a")]);
    sleep(SYNC_DEBOUNCE / 2).await;
    fixture.services.put(AllocId(1), vec![]);
    fixture.advance(1).await;
    assert_eq!(fixture.fake.0.lock().unwrap().requests, before);
}

#[tokio::test(start_paused = true)]
async fn registry_is_in_sync_ten_seconds_after_recovery() {
    let fixture = Fixture::new(FakeRegistry::default());
    fixture.services.put(AllocId(1), vec![entry("a")]);
    fixture.advance(1).await;
    fixture.fake.set_unavailable(true);
    fixture.services.put(AllocId(1), vec![]);
    fixture.services.put(AllocId(2), vec![entry("b")]);
    fixture.advance(120).await;
    assert!(
        matches!(&*fixture.services.status().borrow(), Status::Unavailable { message, .. } if message == "connection refused")
    );
    let started_at = Instant::now();
    let version = fixture.services.put(AllocId(2), vec![entry("b")]);
    fixture.services.wait_deregistered(version).await;
    assert!(started_at.elapsed().is_zero(), "a stop does not wait for an unavailable registry");
    fixture.fake.set_unavailable(false);
    fixture.advance(10).await;
    assert_eq!(
        (fixture.fake.names(), &*fixture.services.status().borrow()),
        (vec!["b".to_owned()], &Status::Up)
    );
}

#[tokio::test(start_paused = true)]
async fn wait_deregistered_returns_once_service_is_removed() {
    let fixture = Fixture::new(FakeRegistry::default());
    fixture.services.put(AllocId(1), vec![entry("a")]);
    fixture.advance(1).await;
    let version = fixture.services.put(AllocId(1), vec![]);
    let started_at = Instant::now();
    fixture.services.wait_deregistered(version).await;
    assert_eq!(fixture.fake.names(), [""; 0]);
    assert!(started_at.elapsed() < DEREGISTER_TIMEOUT / 10, "{:?}", started_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn rejected_service_does_not_block_others() {
    let fake = FakeRegistry::default();
    fake.0.lock().unwrap().rejected_id = Some("a".into());
    let fixture = Fixture::new(fake);
    fixture.services.put(AllocId(1), vec![entry("a"), entry("b")]);
    fixture.advance(5).await;
    assert_eq!(fixture.fake.names(), ["b"]);
    let status = fixture.services.status().borrow().clone();
    assert_eq!(
        status,
        Status::Rejected { registry: "fake", message: "rejected service a: permission denied".into() }
    );
    fixture.fake.0.lock().unwrap().rejected_id = None;
    fixture.advance(FULL_SYNC_INTERVAL.as_secs() + 1).await;
    assert_eq!((fixture.fake.names().len(), &*fixture.services.status().borrow()), (2, &Status::Up));
}

#[tokio::test(start_paused = true)]
async fn services_stay_registered_when_agent_stops() {
    let fixture = Fixture::new(FakeRegistry::default());
    fixture.services.put(AllocId(1), vec![entry("a")]);
    fixture.advance(1).await;
    fixture.stop.cancel();
    fixture.running.await.unwrap();
    assert_eq!(fixture.fake.names(), ["a"]);
    assert_eq!(fixture.fake.0.lock().unwrap().closed_empty, Some(false));
}

#[tokio::test(start_paused = true)]
async fn registration_of_a_task_follows_the_registry() {
    let fixture = Fixture::new(FakeRegistry::default());
    let put = |alloc, id: &str, address: &str| {
        let mut entry = entry(id);
        entry.service.meta.insert(TASK.into(), "web".into());
        entry.service.address = address.into();
        fixture.services.put(AllocId(alloc), vec![entry]);
    };
    let registration = |alloc| fixture.services.registration(AllocId(alloc), "web");
    fixture.fake.0.lock().unwrap().rejected_id = Some("a".into());
    put(1, "a", "0.0.0.0");
    fixture.advance(1).await;
    assert_eq!(
        registration(1),
        Registration::Refused("fake refuses to register service web: permission denied".into())
    );
    fixture.fake.0.lock().unwrap().rejected_id = None;
    put(1, "a", "10.0.0.1");
    fixture.advance(1).await;
    assert_eq!(
        registration(1),
        Registration::Done,
        "a corrected service does not wait for the next full sync"
    );

    fixture.fake.set_unavailable(true);
    put(2, "b", "10.0.0.1");
    fixture.advance(60).await;
    assert_eq!(registration(1), Registration::Done);
    assert_eq!(
        registration(2),
        Registration::Delayed("cannot register service web in fake: connection refused".into())
    );
}
