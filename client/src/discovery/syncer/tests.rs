use std::sync::{Arc, Mutex};
use std::time::Duration;

use client_core::registry::{Asks, Entry, Facts, Says};

use super::*;

const NODE: NodeId = NodeId(7);

/// A registry that can be away, and counts what it is asked.
#[derive(Clone, Default)]
struct Fake(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    shown: BTreeMap<String, Shown>,
    is_away: bool,
    refuses: Option<String>,
    asked: usize,
    has_parted: Option<bool>,
}

impl Fake {
    fn answer<T>(
        &self,
        act: impl FnOnce(&mut Inner) -> Result<T, RegistryError>,
    ) -> Result<T, RegistryError> {
        let mut inner = self.0.lock().unwrap();
        inner.asked += 1;
        if inner.is_away { Err(RegistryError::Away("connection refused".into())) } else { act(&mut inner) }
    }

    fn names(&self) -> Vec<String> {
        self.0.lock().unwrap().shown.keys().cloned().collect()
    }

    fn set_away(&self, is_away: bool) {
        self.0.lock().unwrap().is_away = is_away;
    }
}

impl Registry for Fake {
    async fn begin(&mut self, _host: Option<&str>) -> Result<BTreeMap<String, Shown>, RegistryError> {
        self.answer(|inner| Ok(inner.shown.clone()))
    }
    async fn renew(&mut self) -> Result<(), RegistryError> {
        self.answer(|_| Ok(()))
    }
    async fn perform(&mut self, step: &Step) -> Result<(), RegistryError> {
        self.answer(|inner| {
            if inner.refuses.as_deref() == Some(step.id()) {
                return Err(RegistryError::Refused("permission denied".into()));
            }
            step.clone().note(&mut inner.shown);
            Ok(())
        })
    }
    async fn part(&mut self, is_empty: bool) -> Result<(), RegistryError> {
        self.answer(|inner| {
            inner.has_parted = Some(is_empty);
            Ok(())
        })
    }
}

fn entry(id: &str) -> Entry {
    let facts = Facts { name: "web".into(), checks: vec!["tcp".into()], ..Facts::default() };
    Entry { id: id.into(), facts, says: vec![Says::Passing], asks: Asks::Agent, only_in: Vec::new() }
}

struct Rig {
    fake: Fake,
    board: Arc<DesiredServices>,
    stop: CancellationToken,
    running: tokio::task::JoinHandle<()>,
}

impl Rig {
    fn new(fake: Fake) -> Self {
        let (board, stop) = (Arc::new(DesiredServices::default()), CancellationToken::new());
        let clock = Clock::Runtime { start: Instant::now() };
        let (own, told, ends) = (fake.clone(), board.clone(), stop.clone());
        let running = tokio::spawn(async move { run(own, "fake", NODE, &told, clock, ends).await });
        Self { fake, board, stop, running }
    }

    async fn pass(&self, seconds: u64) {
        sleep(Duration::from_secs(seconds)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_steady_costs_a_request_every_few_seconds() {
    let rig = Rig::new(Fake::default());
    for id in 0..200 {
        rig.board.put(AllocId(id), vec![entry(&id.to_string())]);
    }
    rig.pass(10).await;
    assert_eq!(rig.fake.names().len(), 200);
    let before = rig.fake.0.lock().unwrap().asked;
    rig.pass(600).await;
    let asked = rig.fake.0.lock().unwrap().asked - before;
    assert!((100..=200).contains(&asked), "{asked} in ten minutes");
}

#[tokio::test(start_paused = true)]
async fn a_try_that_is_over_at_once_was_never_shown() {
    let rig = Rig::new(Fake::default());
    rig.pass(1).await;
    let before = rig.fake.0.lock().unwrap().asked;
    rig.board.put(AllocId(1), vec![entry("a")]);
    sleep(SYNC_DEBOUNCE / 2).await;
    rig.board.put(AllocId(1), vec![]);
    rig.pass(1).await;
    assert_eq!(rig.fake.0.lock().unwrap().asked, before);
}

#[tokio::test(start_paused = true)]
async fn a_registry_that_was_away_shows_the_truth_ten_seconds_after_its_return() {
    let rig = Rig::new(Fake::default());
    rig.board.put(AllocId(1), vec![entry("a")]);
    rig.pass(1).await;
    rig.fake.set_away(true);
    rig.board.put(AllocId(1), vec![]);
    rig.board.put(AllocId(2), vec![entry("b")]);
    rig.pass(120).await;
    assert!(matches!(&*rig.board.status().borrow(), Status::Away { why, .. } if why == "connection refused"));
    let began = Instant::now();
    let version = rig.board.put(AllocId(2), vec![entry("b")]);
    rig.board.withdrawn(version).await;
    assert!(began.elapsed().is_zero(), "no task waits for a registry that is known to be away");
    rig.fake.set_away(false);
    rig.pass(10).await;
    assert_eq!((rig.fake.names(), &*rig.board.status().borrow()), (vec!["b".to_owned()], &Status::Up));
}

#[tokio::test(start_paused = true)]
async fn an_end_is_known_when_nobody_is_sent_there_any_more() {
    let rig = Rig::new(Fake::default());
    rig.board.put(AllocId(1), vec![entry("a")]);
    rig.pass(1).await;
    let version = rig.board.put(AllocId(1), vec![]);
    let began = Instant::now();
    rig.board.withdrawn(version).await;
    assert_eq!(rig.fake.names(), [""; 0]);
    assert!(began.elapsed() < DEREGISTER_TIMEOUT / 10, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn one_service_that_is_refused_keeps_no_other_one_out() {
    let fake = Fake::default();
    fake.0.lock().unwrap().refuses = Some("a".into());
    let rig = Rig::new(fake);
    rig.board.put(AllocId(1), vec![entry("a"), entry("b")]);
    rig.pass(5).await;
    assert_eq!(rig.fake.names(), ["b"]);
    let status = rig.board.status().borrow().clone();
    assert_eq!(status, Status::Refuses { registry: "fake", why: "it refuses a: permission denied".into() });
    rig.fake.0.lock().unwrap().refuses = None;
    rig.pass(FULL_SYNC_INTERVAL.as_secs() + 1).await;
    assert_eq!((rig.fake.names().len(), &*rig.board.status().borrow()), (2, &Status::Up));
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_ends_leaves_what_runs_on() {
    let rig = Rig::new(Fake::default());
    rig.board.put(AllocId(1), vec![entry("a")]);
    rig.pass(1).await;
    rig.stop.cancel();
    rig.running.await.unwrap();
    assert_eq!(rig.fake.names(), ["a"]);
    assert_eq!(rig.fake.0.lock().unwrap().has_parted, Some(false));
}
