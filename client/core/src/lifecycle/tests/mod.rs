use std::time::Duration;

use proptest::prelude::*;
use proto::ids::AllocId;
use proto::model::{ExitReason, JobType, OnExhausted, Restart, RestartOn};
use proto::time::Timestamp;

use super::*;
use crate::task_machine::{self, AttemptExit, Effect, TaskPolicy};

mod reboot;

const MAIN: Lifecycle = Lifecycle::Main;
const PRESTART: Lifecycle = Lifecycle::Prestart { sidecar: false };
const PRESTART_SIDECAR: Lifecycle = Lifecycle::Prestart { sidecar: true };
const POSTSTART: Lifecycle = Lifecycle::Poststart { sidecar: false };
const POSTSTART_SIDECAR: Lifecycle = Lifecycle::Poststart { sidecar: true };
const POSTSTOP: Lifecycle = Lifecycle::Poststop;

/// The state of an attempt in the fake driver.
#[derive(Clone, Debug, PartialEq, Eq)]
enum FakeAttempt {
    Running { stopping: bool },
    Ended(ExitReason),
}

/// Simulates one allocation with an instant driver and an agent that can crash. Every start and stop is
/// checked against the order in the module documentation.
struct Simulation {
    kind: JobType,
    group: Group,
    states: BTreeMap<String, TaskState>,
    flags: AllocLifecycle,
    /// The persisted state.
    saved: (BTreeMap<String, TaskState>, AllocLifecycle),
    attempts: BTreeMap<(String, u32), FakeAttempt>,
    /// Tasks in the order in which the driver started them.
    starts: Vec<String>,
    started_ms: BTreeMap<String, u64>,
    wake_at: Option<BootTime>,
    now_ms: u64,
}

impl Simulation {
    fn new(kind: JobType, tasks: &[(&str, Lifecycle)]) -> Self {
        let task = |lifecycle| Task { lifecycle, ..Task::new("/bin/true") };
        let tasks = tasks.iter().map(|(name, lifecycle)| ((*name).to_owned(), task(*lifecycle)));
        let mut group = Group::new(kind, tasks);
        group.restart = Restart { jitter_percent: 0, ..Restart::SERVICE };
        Self::from_group(kind, group)
    }

    fn from_group(kind: JobType, group: Group) -> Self {
        let states: BTreeMap<_, _> =
            group.tasks.keys().map(|name| (name.clone(), TaskState::default())).collect();
        Self {
            kind,
            group,
            saved: (states.clone(), AllocLifecycle::default()),
            states,
            flags: AllocLifecycle::default(),
            attempts: BTreeMap::new(),
            starts: Vec::new(),
            started_ms: BTreeMap::new(),
            wake_at: None,
            now_ms: 1_000,
        }
    }

    fn now(&self) -> Now {
        Now { boot: BootTime(self.now_ms), wall: Timestamp(1_000_000 + self.now_ms) }
    }

    /// Starts the allocation, or recovers it after an agent crash.
    fn start(&mut self) {
        let mut events: Vec<(String, TaskEvent)> =
            self.states.iter().filter_map(|(name, state)| self.recovery_event(name, state)).collect();
        events.sort_by_key(|(_, event)| !comes_first(event));
        self.handle(events);
    }

    fn recovery_event(&self, name: &str, state: &TaskState) -> Option<(String, TaskEvent)> {
        let attempt = state.attempt;
        let event = match (state.phase, self.attempts.get(&(name.to_owned(), attempt))) {
            (Phase::Waiting | Phase::Ended(_), _) => return None,
            (Phase::Backoff(_), _) | (_, None) => TaskEvent::Unknown { attempt },
            (_, Some(FakeAttempt::Running { .. })) => {
                TaskEvent::Started { attempt, pid: 9, at: self.now().wall }
            }
            (_, Some(FakeAttempt::Ended(reason))) => self.ended(attempt, reason.clone()),
        };
        Some((name.to_owned(), event))
    }

    fn ended(&self, attempt: u32, reason: ExitReason) -> TaskEvent {
        let (at, ran) = (self.now().wall, Duration::from_millis(5));
        TaskEvent::Exited(AttemptExit {
            attempt,
            reason,
            at,
            ran,
            tail: String::new(),
            oom_kills: Default::default(),
        })
    }

    /// Simulates an agent crash and restart. Only the persisted state survives.
    fn kill(&mut self) {
        (self.states, self.flags) = self.saved.clone();
        self.start();
    }

    /// Simulates a reboot as the agent's record does. Only attempts that had exited are still known.
    fn reboot(&mut self) {
        self.now_ms += 60_000;
        self.attempts.retain(|_, attempt| matches!(attempt, FakeAttempt::Ended(_)));
        self.saved.1 = self.saved.1.after_reboot(self.now().boot);
        let now = self.now().boot;
        self.saved.0.values_mut().for_each(|state| state.record_reboot(now));
        self.starts.clear();
        self.kill();
    }

    fn save(&mut self) {
        self.saved = (self.states.clone(), self.flags);
    }

    fn handle(&mut self, events: Vec<(String, TaskEvent)>) {
        let mut events = std::collections::VecDeque::from(events);
        loop {
            if events.front().is_some_and(|(_, event)| comes_first(event)) {
                let (task, event) = events.pop_front().expect("the queue is not empty");
                self.step(&task, event);
                continue;
            }
            let decision = decide(&self.group, &self.states, self.flags, self.now());
            (self.flags, self.wake_at) = (decision.flags, decision.wake_at);
            if decision.commands.is_empty() && events.is_empty() {
                let again = decide(&self.group, &self.states, self.flags, self.now());
                assert_eq!((again.flags, again.commands), (self.flags, Vec::new()), "decide is idempotent");
                return self.save();
            }
            let due = if decision.commands.is_empty() {
                events.pop_front().into_iter().collect()
            } else {
                decision.commands
            };
            for (task, event) in due {
                if let Some(follow_up) = self.step(&task, event) {
                    events.push_front((task, follow_up));
                }
            }
        }
    }

    fn step(&mut self, task: &str, event: TaskEvent) -> Option<TaskEvent> {
        let timed_out = self.flags.timed_out;
        let rules = TaskPolicy::for_task(AllocId(5), task, self.kind, &self.group, timed_out)
            .expect("the task exists");
        let state = self.states[task].clone();
        let (next, effects) = task_machine::step(state, event, rules, self.now());
        self.states.insert(task.to_owned(), next);
        effects.into_iter().fold(None, |follow_up, effect| self.perform(task, effect).or(follow_up))
    }

    fn perform(&mut self, task: &str, effect: Effect) -> Option<TaskEvent> {
        match effect {
            Effect::Save => self.save(),
            Effect::Start(attempt) => {
                if !self.attempts.contains_key(&(task.to_owned(), attempt)) {
                    self.check_start(task);
                    self.attempts
                        .insert((task.to_owned(), attempt), FakeAttempt::Running { stopping: false });
                    self.starts.push(task.to_owned());
                }
                return Some(TaskEvent::Started { attempt, pid: 9, at: self.now().wall });
            }
            Effect::Stop(attempt) => {
                self.check_stop(task);
                match self.attempts.get_mut(&(task.to_owned(), attempt)) {
                    None => return Some(TaskEvent::Unknown { attempt }),
                    Some(FakeAttempt::Running { stopping }) => *stopping = true,
                    Some(FakeAttempt::Ended(_)) => {}
                }
            }
            Effect::Forget(attempt) => {
                self.attempts.remove(&(task.to_owned(), attempt));
            }
            Effect::Timer(_) | Effect::Report => {}
        }
        None
    }

    fn lifecycle(&self, task: &str) -> Lifecycle {
        self.group.tasks[task].lifecycle
    }

    fn runs(&self, of: impl Fn(Lifecycle) -> bool) -> bool {
        self.attempts.iter().any(|((task, _), attempt)| {
            matches!(attempt, FakeAttempt::Running { .. }) && of(self.lifecycle(task))
        })
    }

    fn check_start(&mut self, task: &str) {
        let before = self.started_ms.insert(task.to_owned(), self.now_ms);
        assert!(before.is_none_or(|before| self.now_ms >= before + 100), "{task} restarts too quickly");
        let lifecycle = self.lifecycle(task);
        if lifecycle == POSTSTOP {
            assert!(!self.runs(|item| item != POSTSTOP), "{task} starts while other tasks are running");
            return;
        }
        assert!(!self.flags.stop_requested, "{task} starts after a stop was requested");
        assert!(!self.flags.timed_out, "{task} starts after the timeout");
        for (name, state) in &self.states {
            match (lifecycle, self.lifecycle(name)) {
                (MAIN, PRESTART) => assert_eq!(state.phase, Phase::Ended(Outcome::Complete), "{name}"),
                (MAIN, PRESTART_SIDECAR) | (POSTSTART | POSTSTART_SIDECAR, MAIN) => {
                    assert!(state.has_started(), "{task} starts before {name}");
                }
                _ => {}
            }
        }
    }

    fn check_stop(&self, task: &str) {
        if self.lifecycle(task).is_sidecar() {
            let work = |item: Lifecycle| item != POSTSTOP && !item.is_sidecar();
            assert!(!self.runs(work), "sidecar {task} is stopped before the main tasks and hooks have ended");
        }
    }

    /// Advances the clock. Stopping attempts exit and backoff timers fire.
    fn advance(&mut self, ms: u64) {
        self.now_ms += ms;
        let stopping: Vec<(String, u32)> = self
            .attempts
            .iter()
            .filter(|(_, attempt)| **attempt == FakeAttempt::Running { stopping: true })
            .map(|(id, _)| id.clone())
            .collect();
        for (task, attempt) in stopping {
            self.end(&task, attempt, ExitReason::Stopped);
        }
        let waits = |(name, state): (&String, &TaskState)| {
            matches!(state.phase, Phase::Backoff(_)).then(|| (name.clone(), TaskEvent::Timer))
        };
        let timers = self.states.iter().filter_map(waits).collect();
        self.handle(timers);
    }

    fn end(&mut self, task: &str, attempt: u32, reason: ExitReason) {
        self.attempts.insert((task.to_owned(), attempt), FakeAttempt::Ended(reason.clone()));
        let event = self.ended(attempt, reason);
        self.handle(vec![(task.to_owned(), event)]);
    }

    /// Makes the task's running attempt, if any, exit with `code`.
    fn exit(&mut self, task: &str, code: i32) {
        let attempt = self.states[task].attempt;
        if matches!(self.attempts.get(&(task.to_owned(), attempt)), Some(FakeAttempt::Running { .. })) {
            self.end(task, attempt, ExitReason::Exit(code));
        }
    }

    fn stop(&mut self) {
        self.flags.stop_requested = true;
        self.handle(Vec::new());
    }

    fn phase(&self, task: &str) -> Phase {
        self.states[task].phase
    }

    fn outcome(&self, task: &str) -> Option<Outcome> {
        match self.phase(task) {
            Phase::Ended(outcome) => Some(outcome),
            _ => None,
        }
    }

    fn reason(&self, task: &str) -> Option<ExitReason> {
        self.states[task].last_exit.as_ref().map(|end| end.reason.clone())
    }
}

fn shop() -> Simulation {
    let mut sim = Simulation::new(
        JobType::Batch,
        &[
            ("clean", POSTSTOP),
            ("migrate", PRESTART),
            ("notify", POSTSTART),
            ("proxy", PRESTART_SIDECAR),
            ("shipper", POSTSTART_SIDECAR),
            ("work", MAIN),
        ],
    );
    sim.start();
    sim
}

#[test]
fn prestart_finishes_before_main_starts_and_poststart_follows() {
    let mut sim = shop();
    assert_eq!(sim.starts, ["migrate", "proxy"]);
    sim.exit("migrate", 0);
    assert_eq!(sim.starts, ["migrate", "proxy", "work", "notify", "shipper"]);
    sim.exit("notify", 0);
    assert_eq!(sim.outcome("notify"), Some(Outcome::Complete), "a hook runs once");
}

#[test]
fn sidecars_stop_after_main_tasks_then_poststop_runs() {
    let mut sim = shop();
    sim.exit("migrate", 0);
    sim.exit("notify", 0);
    sim.exit("work", 0);
    assert_eq!((sim.phase("proxy"), sim.phase("shipper")), (Phase::Stopping, Phase::Stopping));
    assert_eq!(sim.phase("clean"), Phase::Waiting);
    sim.advance(10);
    assert_eq!(sim.starts.last().map(String::as_str), Some("clean"));
    sim.exit("clean", 0);
    assert!(has_ended(&sim.states));
}

#[test]
fn prestart_that_exhausts_retries_fails_the_allocation() {
    let mut sim = shop();
    for _ in 0..4 {
        assert_eq!(sim.phase("work"), Phase::Waiting);
        sim.exit("migrate", 1);
        sim.advance(30_000);
    }
    assert_eq!(sim.outcome("migrate"), Some(Outcome::Failed));
    assert_eq!(sim.outcome("work"), Some(Outcome::Stopped), "it never started");
    sim.advance(10);
    assert_eq!(sim.phase("clean"), Phase::Running, "poststop runs even then");
}

#[test]
fn a_stop_ends_main_tasks_first_then_sidecars_then_runs_poststop() {
    let mut sim = shop();
    sim.exit("migrate", 0);
    sim.stop();
    assert_eq!((sim.phase("work"), sim.phase("proxy")), (Phase::Stopping, Phase::Running));
    sim.advance(10);
    assert_eq!((sim.outcome("work"), sim.phase("proxy")), (Some(Outcome::Stopped), Phase::Stopping));
    assert_eq!(sim.phase("clean"), Phase::Waiting);
    sim.advance(10);
    assert_eq!(sim.phase("clean"), Phase::Running);
}

#[test]
fn poststop_is_restarted_only_under_its_own_policy() {
    for (own, outcome) in [(None, Some(Outcome::Failed)), (Some(Restart::SERVICE), None)] {
        let mut sim = Simulation::new(JobType::Service, &[("clean", POSTSTOP), ("web", MAIN)]);
        sim.group.tasks.get_mut("clean").expect("the task exists").restart = own;
        sim.start();
        sim.stop();
        sim.advance(10);
        sim.exit("clean", 1);
        assert_eq!(sim.outcome("clean"), outcome);
    }
}

#[test]
fn stop_before_first_start_starts_nothing() {
    let mut sim = Simulation::new(JobType::Service, &[("clean", POSTSTOP), ("web", MAIN)]);
    sim.flags.stop_requested = true;
    sim.start();
    assert!(sim.starts.is_empty() && has_ended(&sim.states));
}

#[test]
fn hanging_poststop_is_stopped_at_its_deadline() {
    let mut sim = Simulation::new(JobType::Service, &[("clean", POSTSTOP), ("web", MAIN)]);
    sim.start();
    sim.stop();
    sim.advance(10);
    let until = sim.now_ms - 10 + (POSTSTOP_MAX + Task::DEFAULT_STOP_TIMEOUT).as_millis() as u64;
    let until = sim.wake_at.map_or(until, |at| at.0);
    sim.kill();
    assert_eq!(sim.wake_at, Some(BootTime(until)), "an agent crash does not extend the deadline");
    sim.advance(until - sim.now_ms);
    assert_eq!(sim.phase("clean"), Phase::Stopping);
    sim.advance(10);
    assert!(has_ended(&sim.states));
}

#[test]
fn critical_task_exit_stops_its_siblings() {
    let mut sim = Simulation::new(JobType::Batch, &[("a", MAIN), ("b", MAIN)]);
    sim.group.tasks.get_mut("a").expect("the task exists").critical = true;
    sim.start();
    sim.exit("a", 3);
    assert_eq!(sim.phase("b"), Phase::Running, "a task in backoff has not ended");
    sim.advance(30_000);
    sim.exit("a", 0);
    assert_eq!(sim.phase("b"), Phase::Stopping);
}

#[test]
fn completed_main_task_leaves_siblings_running() {
    let mut sim = Simulation::new(JobType::Batch, &[("a", MAIN), ("b", MAIN)]);
    sim.start();
    sim.exit("a", 0);
    assert_eq!((sim.outcome("a"), sim.phase("b")), (Some(Outcome::Complete), Phase::Running));
}

#[test]
fn sidecar_restarts_in_a_batch_job() {
    let mut sim = Simulation::new(JobType::Batch, &[("proxy", PRESTART_SIDECAR), ("work", MAIN)]);
    sim.start();
    sim.exit("proxy", 0);
    assert!(matches!(sim.phase("proxy"), Phase::Backoff(_)));
    sim.advance(2_000);
    assert_eq!((sim.phase("proxy"), sim.phase("work")), (Phase::Running, Phase::Running));
}

#[test]
fn exceeding_max_run_fails_with_timeout() {
    for killed in [false, true] {
        let mut sim = Simulation::new(JobType::Batch, &[("proxy", PRESTART_SIDECAR), ("work", MAIN)]);
        sim.group.max_run = Some(Duration::from_secs(60));
        sim.start();
        sim.advance(20_000);
        if killed {
            sim.kill();
        }
        assert_eq!(sim.wake_at, Some(BootTime(61_000)));
        sim.exit("work", 1);
        sim.advance(39_000);
        assert_eq!(sim.phase("work"), Phase::Running, "a restart does not reset max_run");
        sim.advance(1_000);
        assert_eq!(sim.phase("work"), Phase::Stopping);
        if killed {
            sim.kill();
        }
        sim.advance(10);
        assert_eq!(sim.outcome("work"), Some(Outcome::Failed));
        assert_eq!(sim.reason("work"), Some(ExitReason::Timeout));
        sim.advance(10);
        assert_eq!(sim.outcome("proxy"), Some(Outcome::Stopped));
    }
}

#[test]
fn restart_on_selects_which_exits_restart() {
    let ended = |on, code| {
        let mut sim = Simulation::new(JobType::Service, &[("web", MAIN)]);
        sim.group.restart.on = on;
        sim.start();
        sim.exit("web", code);
        sim.outcome("web")
    };
    assert_eq!((ended(RestartOn::Any, 0), ended(RestartOn::Any, 1)), (None, None));
    assert_eq!((ended(RestartOn::Failure, 0), ended(RestartOn::Failure, 1)), (Some(Outcome::Complete), None));
    assert_eq!(ended(RestartOn::Never, 0), Some(Outcome::Complete));
    assert_eq!(ended(RestartOn::Never, 1), Some(Outcome::Failed));
}

/// A random event applied to the simulation.
#[derive(Clone, Debug)]
enum Op {
    Exit(prop::sample::Index, i32),
    Advance(u64),
    Kill,
    Stop,
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let item = prop_oneof![
        6 => (any::<prop::sample::Index>(), prop_oneof![2 => Just(0), 1 => Just(1)])
            .prop_map(|(task, code)| Op::Exit(task, code)),
        4 => prop_oneof![0u64..300, 0u64..60_000].prop_map(Op::Advance),
        2 => Just(Op::Kill),
        1 => Just(Op::Stop),
    ];
    proptest::collection::vec(item, 0..50)
}

fn groups() -> impl Strategy<Value = (JobType, Group)> {
    let hook = prop_oneof![
        Just(MAIN),
        Just(PRESTART),
        Just(PRESTART_SIDECAR),
        Just(POSTSTART),
        Just(POSTSTART_SIDECAR),
        Just(POSTSTOP),
    ];
    let on = prop_oneof![Just(RestartOn::Any), Just(RestartOn::Failure), Just(RestartOn::Never)];
    let tasks = proptest::collection::vec((hook, prop::bool::weighted(0.2)), 0..6);
    let max_run = proptest::option::of((1u64..120_000).prop_map(Duration::from_millis));
    (any::<bool>(), tasks, on, proptest::option::of(0u32..4), max_run).prop_map(
        |(batch, tasks, on, attempts, max_run)| {
            let kind = if batch { JobType::Batch } else { JobType::Service };
            let task = |(at, (lifecycle, critical)): (usize, (Lifecycle, bool))| {
                (format!("t{at}"), Task { lifecycle, critical, ..Task::new("/bin/true") })
            };
            let tasks = tasks.into_iter().chain([(MAIN, false)]).enumerate().map(task);
            let restart = Restart { on, attempts, delay: Duration::from_millis(100), ..Restart::SERVICE };
            (kind, Group { max_run, restart, ..Group::new(kind, tasks) })
        },
    )
}

proptest! {
    #[test]
    fn order_always_holds_and_stop_ends_all_tasks((kind, group) in groups(), script in ops()) {
        let mut sim = Simulation::from_group(kind, group);
        sim.start();
        let names: Vec<String> = sim.group.tasks.keys().cloned().collect();
        for item in script {
            match item {
                Op::Exit(task, code) => sim.exit(&names[task.index(names.len())].clone(), code),
                Op::Advance(ms) => sim.advance(ms),
                Op::Kill => sim.kill(),
                Op::Stop => sim.stop(),
            }
        }
        sim.stop();
        for _ in 0..8 {
            sim.advance(10);
        }
        sim.advance((POSTSTOP_MAX + Task::DEFAULT_STOP_TIMEOUT).as_millis() as u64);
        sim.advance(10);
        prop_assert!(has_ended(&sim.states), "{:?}", sim.states);
        prop_assert!(sim.attempts.is_empty(), "an exit was lost: {:?}", sim.attempts);
        let poststop_ran = |name: &String, task: &Task| task.lifecycle != POSTSTOP || sim.starts.contains(name);
        prop_assert!(sim.starts.is_empty() || sim.group.tasks.iter().all(|(name, task)| poststop_ran(name, task)), "poststop did not run");
    }

    #[test]
    fn allocation_never_hangs_without_a_timer((kind, group) in groups(), script in ops()) {
        let mut sim = Simulation::from_group(kind, group);
        sim.start();
        let names: Vec<String> = sim.group.tasks.keys().cloned().collect();
        for item in script {
            match item {
                Op::Exit(task, code) => sim.exit(&names[task.index(names.len())].clone(), code),
                Op::Advance(ms) => sim.advance(ms),
                Op::Kill | Op::Stop => sim.kill(),
            }
            let runs = sim.runs(|_| true);
            let waits = sim.states.values().any(|state| matches!(state.phase, Phase::Backoff(_)));
            prop_assert!(runs || waits || has_ended(&sim.states), "{:?}", sim.states);
        }
    }
}

/// Builds a group with task dependencies, given as `NAME: [(DEPENDENCY, CONDITION)]`.
fn with_dependencies(tasks: &[(&str, &[(&str, Condition)])]) -> Simulation {
    let after =
        |(task, condition): &(&str, Condition)| After { task: (*task).to_owned(), condition: *condition };
    let mut sim =
        Simulation::new(JobType::Service, &tasks.iter().map(|(name, _)| (*name, MAIN)).collect::<Vec<_>>());
    for (name, others) in tasks {
        sim.group.tasks.get_mut(*name).expect("the task exists").after = others.iter().map(after).collect();
    }
    sim
}

#[test]
fn task_starts_when_its_dependencies_are_met() {
    let mut sim = with_dependencies(&[
        ("db", &[]),
        ("migrate", &[("db", Condition::Healthy)]),
        ("proxy", &[("db", Condition::Started)]),
        ("web", &[("migrate", Condition::Completed)]),
    ]);
    let once = Restart { on: RestartOn::Never, on_exhausted: OnExhausted::Fail, ..Restart::SERVICE };
    sim.group.tasks.get_mut("migrate").expect("the task exists").restart = Some(once);
    sim.start();
    assert_eq!(sim.starts, ["db", "proxy"]);
    assert_eq!(sim.wake_at, Some(BootTime(1_000 + HEALTHY_AFTER.as_millis() as u64)));
    sim.advance(1_000);
    assert_eq!(sim.starts, ["db", "proxy", "migrate"]);
    sim.exit("migrate", 0);
    assert_eq!(sim.starts.last().map(String::as_str), Some("web"));
    sim.exit("db", 1);
    assert_eq!(sim.phase("web"), Phase::Running, "a started task outlives its dependency");
}

#[test]
fn task_that_fails_alone_does_not_stop_others() {
    let mut sim = with_dependencies(&[("db", &[]), ("job", &[]), ("web", &[("job", Condition::Completed)])]);
    let once = Restart { on: RestartOn::Never, on_exhausted: OnExhausted::Fail, ..Restart::SERVICE };
    sim.group.tasks.get_mut("job").expect("the task exists").restart = Some(once);
    sim.start();
    sim.exit("job", 1);
    assert_eq!(sim.outcome("job"), Some(Outcome::Failed));
    assert_eq!((sim.phase("db"), sim.phase("web")), (Phase::Running, Phase::Waiting));
    sim.stop();
    sim.advance(10);
    assert!(has_ended(&sim.states));
}
