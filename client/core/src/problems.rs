//! The problems that the agent has detected, and the node conditions that they are reported as.
//!
//! A problem has a name, and belongs either to the node or to one allocation. Problems with the same name are
//! reported as one condition, so that many allocations with the same problem cause one alert.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::ids::AllocId;
use proto::model::{BlockedStarts, MonitoredKind, MonitoredResource, MonitoredState};
use proto::time::{BootTime, Timestamp};

/// How long a problem must last before it is reported, unless it sets another delay. A restart of Consul or
/// Docker usually takes less.
pub const DEFAULT_DELAY: Duration = Duration::from_secs(15);

/// How long a one-time problem, such as lost output, is reported after its last occurrence.
pub const ONE_TIME_DURATION: Duration = Duration::from_mins(10);

/// Maximum number of conditions in a report. Conditions that block starts come first, then those of the node.
const MAX_CONDITIONS: usize = 64;

const MAX_MESSAGE_CHARS: usize = 400;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    kind: MonitoredKind,
    message: String,
    blocks: Option<BlockedStarts>,
    allocs: BTreeSet<AllocId>,
    delay: Duration,
    is_one_time: bool,
    is_expected: bool,
}

impl Problem {
    /// Creates a problem that is reported after [`DEFAULT_DELAY`] and until it is cleared. The message says
    /// what fails and why. It must not contain changing numbers, because every change is a Raft write.
    #[must_use]
    pub fn new(message: impl AsRef<str>) -> Self {
        let printable = |c: char| if c.is_control() { ' ' } else { c };
        let message = message.as_ref().trim().chars().take(MAX_MESSAGE_CHARS).map(printable).collect();
        Self {
            kind: MonitoredKind::Agent,
            message,
            blocks: None,
            allocs: BTreeSet::new(),
            delay: DEFAULT_DELAY,
            is_one_time: false,
            is_expected: false,
        }
    }

    /// Creates a problem that nothing clears. It is reported at once and for [`ONE_TIME_DURATION`].
    #[must_use]
    pub fn one_time(message: impl AsRef<str>) -> Self {
        Self { is_one_time: true, ..Self::new(message).after(Duration::ZERO) }
    }

    /// Creates a problem for a state that is normal unless it lasts longer than `limit`.
    #[must_use]
    pub fn overdue(message: impl AsRef<str>, limit: Duration) -> Self {
        Self { is_expected: true, ..Self::new(message).after(limit) }
    }

    /// Returns whether the state is normal at first, so that it needs no log line.
    #[must_use]
    pub const fn is_expected(&self) -> bool {
        self.is_expected
    }

    /// Reports the problem once it has lasted for `delay`.
    #[must_use]
    pub fn after(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Reports the problem as a condition of this kind, which selects its alert.
    #[must_use]
    pub fn of_kind(self, kind: MonitoredKind) -> Self {
        Self { kind, ..self }
    }

    /// Keeps new work of this kind off the node while the problem is reported.
    #[must_use]
    pub fn blocking(self, starts: BlockedStarts) -> Self {
        Self { blocks: Some(starts), ..self }
    }

    /// Shows the problem in the status of the jobs of these allocations.
    #[must_use]
    pub fn affecting(self, allocs: impl IntoIterator<Item = AllocId>) -> Self {
        Self { allocs: allocs.into_iter().collect(), ..self }
    }

    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }
}

/// The name of a problem, and the allocation and task that it belongs to. The task may be empty.
pub type Key = (String, Option<AllocId>, String);

#[derive(Clone, Debug)]
struct Entry {
    problem: Problem,
    since: Timestamp,
    report_at: BootTime,
    expires_at: Option<BootTime>,
}

#[derive(Clone, Debug, Default)]
pub struct Problems(BTreeMap<Key, Entry>);

impl Problems {
    /// Records a problem, and returns whether it is new. A known problem takes the new description, and keeps
    /// its start time and the part of its delay that has passed.
    pub fn raise(&mut self, key: Key, problem: Problem, now: BootTime, wall: Timestamp) -> bool {
        let due = now.plus(problem.delay);
        let (since, report_at) =
            self.0.get(&key).map_or((wall, due), |known| (known.since, known.report_at.min(due)));
        let expires_at = problem.is_one_time.then(|| now.plus(ONE_TIME_DURATION));
        self.0.insert(key, Entry { problem, since, report_at, expires_at }).is_none()
    }

    pub fn clear(&mut self, key: &Key) -> Option<Problem> {
        self.0.remove(key).map(|entry| entry.problem)
    }

    /// Removes the problems of an allocation, except one-time problems, which expire.
    pub fn forget(&mut self, alloc: AllocId) {
        self.0.retain(|(_, owner, _), entry| *owner != Some(alloc) || entry.expires_at.is_some());
    }

    /// Removes expired problems. Returns the conditions to report, and when they change next.
    pub fn report(&mut self, now: BootTime) -> (Vec<MonitoredResource>, Option<BootTime>) {
        self.0.retain(|_, entry| entry.expires_at.is_none_or(|at| at > now));
        let mut conditions: Vec<MonitoredResource> = Vec::new();
        for ((name, owner, _), entry) in self.0.iter().filter(|(_, entry)| entry.report_at <= now) {
            let Entry { problem, since, .. } = entry;
            let mut condition = conditions.pop_if(|last| last.name == *name).unwrap_or_else(|| {
                let (kind, state) = (problem.kind, MonitoredState::Down);
                MonitoredResource::new(kind, name.clone(), state, problem.message.clone(), *since)
            });
            condition.since = condition.since.min(*since);
            condition.blocks = condition.blocks.max(problem.blocks);
            condition.allocs.extend(problem.allocs.iter().chain(owner));
            conditions.push(condition);
        }
        let of_node: BTreeSet<&String> =
            self.0.keys().filter(|key| key.1.is_none()).map(|key| &key.0).collect();
        conditions.sort_by_key(|it| std::cmp::Reverse((it.blocks, of_node.contains(&it.name))));
        summarize_excess(&mut conditions);
        for condition in &mut conditions {
            condition.allocs.sort_unstable();
            condition.allocs.dedup();
        }
        let deadlines =
            self.0.values().flat_map(|entry| entry.expires_at.into_iter().chain([entry.report_at]));
        (conditions, deadlines.filter(|at| *at > now).min())
    }
}

/// Replaces the conditions beyond [`MAX_CONDITIONS`] with one that names the limit and has all of their allocations.
fn summarize_excess(conditions: &mut Vec<MonitoredResource>) {
    if conditions.len() <= MAX_CONDITIONS {
        return;
    }
    let omitted = conditions.split_off(MAX_CONDITIONS - 1);
    let since = omitted.iter().map(|it| it.since).min().unwrap_or_default();
    let message =
        format!("the limit of {MAX_CONDITIONS} conditions is reached; the agent's log has the others");
    let name = "limit on conditions".to_owned();
    let mut summary =
        MonitoredResource::new(MonitoredKind::Agent, name, MonitoredState::Down, message, since);
    summary.allocs = omitted.into_iter().flat_map(|it| it.allocs).collect();
    conditions.push(summary);
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootTime = BootTime(1000);
    const WALL: Timestamp = Timestamp(5);

    fn key(name: &str, alloc: Option<u64>) -> Key {
        (name.to_owned(), alloc.map(AllocId), String::new())
    }

    #[test]
    fn problem_is_reported_only_after_its_delay() {
        let (mut problems, due) = (Problems::default(), START.plus(DEFAULT_DELAY));
        assert!(problems.raise(key("consul", None), Problem::new("refused"), START, WALL));
        assert_eq!(problems.report(START), (Vec::new(), Some(due)));
        assert!(!problems.raise(key("consul", None), Problem::new("denied\n"), BootTime(2000), Timestamp(9)));
        let (conditions, next) = problems.report(due);
        assert_eq!((conditions[0].message.as_str(), conditions[0].since, next), ("denied", WALL, None));
        assert!(problems.clear(&key("consul", None)).is_some());
        problems.raise(key("consul", None), Problem::new("refused"), due, WALL);
        assert_eq!(problems.report(due).0, [], "the delay starts again");
    }

    #[test]
    fn allocations_with_the_same_problem_share_one_condition() {
        let mut problems = Problems::default();
        for alloc in [1, 2] {
            problems.raise(
                key("template", Some(alloc)),
                Problem::new("x").after(Duration::ZERO),
                START,
                WALL,
            );
        }
        let allocs = |problems: &mut Problems| -> Vec<_> {
            problems.report(START).0.into_iter().map(|condition| condition.allocs).collect()
        };
        assert_eq!(allocs(&mut problems), [[AllocId(1), AllocId(2)]]);
        problems.forget(AllocId(1));
        assert_eq!(allocs(&mut problems), [[AllocId(2)]]);
    }

    #[test]
    fn one_time_problem_outlasts_its_allocation_and_expires() {
        let (mut problems, end) = (Problems::default(), START.plus(ONE_TIME_DURATION));
        problems.raise(key("logs", Some(1)), Problem::one_time("output was lost"), START, WALL);
        problems.forget(AllocId(1));
        let (conditions, next) = problems.report(START);
        assert_eq!((conditions.len(), next), (1, Some(end)));
        assert_eq!(problems.report(end), (Vec::new(), None));
    }

    #[test]
    fn report_is_bounded_and_keeps_blocking_conditions() {
        let mut problems = Problems::default();
        for index in 0..2 * MAX_CONDITIONS {
            problems.raise(key(&format!("a{index}"), None), Problem::one_time("x"), START, WALL);
        }
        problems.raise(key("z", None), Problem::one_time("x").blocking(BlockedStarts::All), START, WALL);
        let (conditions, _) = problems.report(START);
        assert_eq!((conditions.len(), conditions[0].name.as_str()), (MAX_CONDITIONS, "z"));
    }

    #[test]
    fn many_conditions_of_one_job_hide_no_other_problem() {
        let mut problems = Problems::default();
        for index in 0..2 * MAX_CONDITIONS {
            problems.raise(key(&format!("a{index}"), Some(1)), Problem::one_time("x"), START, WALL);
        }
        problems.raise(key("of another job", Some(2)), Problem::one_time("x"), START, WALL);
        problems.raise(key("of the node", None), Problem::one_time("x"), START, WALL);
        let (conditions, _) = problems.report(START);
        let last = &conditions[MAX_CONDITIONS - 1];
        assert_eq!((conditions[0].name.as_str(), last.name.as_str()), ("of the node", "limit on conditions"));
        assert_eq!(last.allocs, [AllocId(1), AllocId(2)]);
    }
}
