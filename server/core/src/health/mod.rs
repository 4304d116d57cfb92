//! Job health: the status of a job, the cause of a problem and the time when it began.

mod checks;
mod counts;
mod exit_series;
mod reschedule;

pub use checks::failing_check;
pub use counts::{GroupCounts, group_counts, is_current, live};
pub(crate) use exit_series::exit_series;
pub use reschedule::{NextAttempt, RescheduleInfo, after_failure, shortage, waiting};

use std::collections::BTreeMap;
use std::time::Duration;

use proto::model::{EndReason, HealthInterval, TaskEnd, TaskPhase, TaskStatus};
use proto::time::Timestamp;
use proto::view::Health;

use crate::format::node_name;
use crate::format::one_line;
use crate::state::{Alloc, JobRecord, Slot, State};

/// Maximum length of the cause that is stored with a health interval.
const HEALTH_WHY_CHARS: usize = 200;

/// Causes that one line names; the rest are counted.
const CAUSES_SHOWN: usize = 2;

/// What is to be said of a job in one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobHealth {
    /// The word.
    pub health: Health,
    /// Since when it is not as it should be.
    pub down_since: Option<Timestamp>,
    /// The cause, or empty.
    pub why: String,
    /// The same without advice, for a list of many.
    pub in_short: String,
}

/// One thing that is not as it should be.
struct Cause {
    health: Health,
    since: Option<Timestamp>,
    text: String,
    /// What comes next: never cut, because it may be a command to type.
    next: String,
    /// The same without advice.
    next_in_short: String,
}

/// Judges a job by the worst of its groups. `tallies` are those of the same state; `now` may be later than what it knows.
///
/// Failing: a slot failed and nothing runs in its place, a task's checks fail, its container engine does not answer, or it is between two
/// tries or not yet believed after one that ended badly. After a crash it is believed again when it has run longer than all lives of the
/// series, or as long as the restart policy starts over after. What a rolling change waits for is less: the state's own `healthy`. Waiting:
/// no place. Pending: the rest of what is wanted and not healthy. A job that a person stopped is `stopped` from that moment, whatever still
/// ends.
#[must_use]
pub fn job_health(
    state: &State,
    record: &JobRecord,
    tallies: &BTreeMap<&str, GroupCounts>,
    now: Timestamp,
) -> JobHealth {
    if record.stopped {
        let left = record.filled.values().map(imbl::OrdMap::len).sum::<usize>();
        let why = if left == 0 { String::new() } else { format!("{left} still stopping") };
        return JobHealth { health: Health::Stopped, down_since: None, in_short: why.clone(), why };
    }
    let mut causes = failures(state, record, now.max(state.now));
    causes.extend(waits(state, record));
    causes.extend(delays(state, record, tallies));
    let Some(worst) = causes.iter().map(|cause| cause.health).min() else {
        let complete = record.current().job.has_an_end() && tallies.values().all(GroupCounts::is_complete);
        let health = if complete { Health::Complete } else { Health::Healthy };
        return JobHealth { health, down_since: None, why: String::new(), in_short: String::new() };
    };
    let down_since = causes.iter().filter_map(|cause| cause.since).min();
    causes.retain(|cause| cause.health == worst);
    let why = said(&causes, |cause| &cause.next);
    JobHealth { health: worst, down_since, why, in_short: said(&causes, |cause| &cause.next_in_short) }
}

/// Returns the job's current health as an entry for its uptime history.
#[must_use]
pub fn health_interval(state: &State, record: &JobRecord, now: Timestamp) -> HealthInterval {
    let current = job_health(state, record, &group_counts(state, record), now);
    let since = current.down_since.filter(|_| current.health.is_down()).unwrap_or(now).min(now);
    let why = current.in_short.chars().take(HEALTH_WHY_CHARS).collect();
    HealthInterval { health: current.health, since, why, times: 1, breaks_ms: 0 }
}

fn said(causes: &[Cause], next_of: impl Fn(&Cause) -> &str) -> String {
    // What comes next is said once where it is the same for all.
    let next = causes.first().map_or("", &next_of);
    let common = if causes.iter().all(|cause| next_of(cause) == next) { next } else { "" };
    let mut shown: Vec<String> = causes
        .iter()
        .take(CAUSES_SHOWN)
        .map(|cause| {
            format!("{}{}", one_line(&cause.text), if common.is_empty() { next_of(cause) } else { "" })
        })
        .collect();
    if causes.len() > CAUSES_SHOWN {
        shown.push(format!("and {} more", causes.len() - CAUSES_SHOWN));
    }
    shown.join("; ") + common
}

/// Slots that failed and are empty, then tasks whose checks fail, then those that fail again and again.
fn failures(state: &State, record: &JobRecord, now: Timestamp) -> Vec<Cause> {
    let version = record.current();
    let empty = record.groups.iter().flat_map(|(name, group)| {
        let spec = version.job.groups.get(name);
        let prospect = RescheduleInfo::of(state, record, name);
        let told = move |(index, slot): (&u32, &Slot)| {
            let next = prospect.as_ref().map(|told| told.next(*index, slot));
            failed_slot(state, record, name, *index, slot, next.as_ref())
        };
        // A replacement that failed leaves no gap where what it was to replace runs on.
        let wanted = move |(index, _): &(&u32, &Slot)| {
            spec.is_some_and(|spec| spec.has_slot(**index)) && record.filler_of(name, **index).is_none()
        };
        group.failed.iter().filter(wanted).map(told)
    });
    let active = || live(state, record).filter(|alloc| alloc.is_active());
    // One cause for each: what its checks say follows from its engine, and another try from its checks.
    let down = |alloc: &Alloc| without_engine(state, record, alloc).or_else(|| unhealthy(state, alloc));
    let looping = active().filter(|alloc| down(alloc).is_none());
    let looping = looping.filter_map(|alloc| crash_loop(state, record, alloc, now));
    empty.chain(active().filter_map(down)).chain(looping).collect()
}

/// Explains an allocation that runs and of which a task's checks fail.
fn unhealthy(state: &State, alloc: &Alloc) -> Option<Cause> {
    let (task, checked) = failing_check(alloc).filter(|(_, checked)| checked.fails())?;
    let (name, node) = (alloc.name(), node_name(state, alloc.node));
    let text = format!("{name} on {node}: task {} is unhealthy: {}", task.name, checked.why);
    let next = String::new();
    Some(Cause {
        health: Health::Failing,
        since: Some(checked.since),
        text,
        next_in_short: next.clone(),
        next,
    })
}

/// Explains containers of which nobody knows how they are: their engine does not answer.
fn without_engine(state: &State, record: &JobRecord, alloc: &Alloc) -> Option<Cause> {
    let group = record.version(alloc.version)?.job.groups.get(&*alloc.group)?;
    let node = state.nodes.get(&alloc.node).filter(|_| group.has_containers() && !alloc.lost)?;
    let why = node.identity.attributes.get("docker.away")?;
    let (name, node) = (alloc.name(), &node.identity.name);
    let text = format!("{name} on {node}: the container engine there does not answer: {why}");
    let (next, next_in_short) = (String::new(), String::new());
    Some(Cause { health: Health::Failing, since: None, text, next, next_in_short })
}

fn failed_slot(
    state: &State,
    record: &JobRecord,
    group: &str,
    index: u32,
    slot: &Slot,
    next: Option<&NextAttempt>,
) -> Cause {
    let last = state.allocs.get(slot.last);
    let tasks = last.into_iter().flat_map(|alloc| alloc.tasks.iter());
    // The first in time explains: what it takes down with it may end badly too.
    let why = tasks
        .filter_map(|task| Some((task, ended_badly(record, group, task)?)))
        .min_by_key(|(_, end)| end.at);
    let culprit = why.map(|(task, _)| task);
    let why = why.map_or(String::new(), |(task, end)| format!(": task {}: {}", task.name, end.reason));
    let node = node_name(state, slot.node);
    let task = culprit.map(|task| task.name.as_str());
    let since = exit_series(record, group, index, task).map_or(slot.failed_at, |series| series.since);
    let text = format!("{}.{group}.{index} failed on {node}{why}", record.key.name);
    let (next, next_in_short) = next.map(|next| (next.with_time(), next.in_short())).unwrap_or_default();
    let (next, next_in_short) = (format!("; {next}"), format!("; {next_in_short}"));
    Cause { health: Health::Failing, since: Some(since), text, next, next_in_short }
}

/// Explains an allocation of which a task ended badly and is tried again, until what runs now is believed.
fn crash_loop(state: &State, record: &JobRecord, alloc: &Alloc, now: Timestamp) -> Option<Cause> {
    let (task, end) = doubted(state, record, alloc, now)?;
    let of = task.window_tries.map_or(String::new(), |tries| format!(" of {tries}"));
    let next = match task.phase {
        // Its end is that of the allocation before it.
        _ if !alloc.tasks.iter().any(|own| std::ptr::eq(own, task)) => String::new(),
        TaskPhase::Backoff(until) => format!("; try {}{of} at {until}", task.window_try),
        TaskPhase::Ended => String::new(),
        _ => format!("; try {}{of}", task.window_try),
    };
    let series = exit_series(record, &alloc.group, alloc.index, Some(&task.name));
    let how = match series.as_ref().and_then(|series| series.count(now)) {
        Some(count) => format!(" crashes again and again: {count}, last: {}", end.reason),
        None => format!(": {}", end.reason),
    };
    let text = format!("{} on {}: task {}{how}", alloc.name(), node_name(state, alloc.node), task.name);
    let since = series.map_or(end.at, |series| series.since);
    Some(Cause { health: Health::Failing, since: Some(since), text, next_in_short: next.clone(), next })
}

/// Returns the task that makes an allocation doubtful, and how it ended last: its own, or that of the allocation it replaces.
fn doubted<'s>(
    state: &'s State,
    record: &JobRecord,
    alloc: &'s Alloc,
    now: Timestamp,
) -> Option<(&'s TaskStatus, &'s TaskEnd)> {
    let ran = alloc.running_since.map_or(Duration::ZERO, |since| now.since(since));
    let too_short = |task: &TaskStatus, least: usize| {
        let series = exit_series(record, &alloc.group, alloc.index, Some(&task.name));
        let series = series.filter(|series| series.ends.len() >= least);
        series.and_then(|series| series.believed_after()).is_some_and(|believed| ran < believed)
    };
    let own = alloc.tasks.iter().find_map(|task| {
        let end = ended_badly(record, &alloc.group, task)?;
        let down = match task.phase {
            TaskPhase::Backoff(_) => true,
            // A hook that ended well has done its work: of what is over for good only a failure is told.
            TaskPhase::Ended => !end.reason.is_success(),
            TaskPhase::Starting | TaskPhase::Running => {
                (!alloc.healthy && task.window_try > 1) || too_short(task, 1)
            }
            TaskPhase::Waiting | TaskPhase::Stopping => false,
        };
        down.then_some((task, end))
    });
    let before = alloc.previous.filter(|_| alloc.replacements > 0).and_then(|id| state.allocs.get(id));
    let inherited = || {
        let tasks = before.into_iter().flat_map(|before| before.tasks.iter());
        let ends = tasks.filter_map(|task| Some((task, ended_badly(record, &alloc.group, task)?)));
        ends.into_iter().find(|(task, _)| too_short(task, 2))
    };
    own.or_else(inherited)
}

/// Returns how a task last ended, if that is not what it was meant to do: a service is not meant to end at all.
fn ended_badly<'t>(record: &JobRecord, group: &str, task: &'t TaskStatus) -> Option<&'t TaskEnd> {
    let service = record.current().job.groups.get(group).is_some_and(|group| !group.kind.has_an_end());
    task.last_end.as_ref().filter(|end| match end.reason {
        EndReason::Exit(0) => service,
        EndReason::Stopped => false,
        _ => true,
    })
}

fn waits<'s>(state: &'s State, record: &'s JobRecord) -> impl Iterator<Item = Cause> + 's {
    let waiting = record.groups.iter().filter_map(|(name, group)| {
        let since = group.wait.as_ref()?.since;
        Some((name, RescheduleInfo::of(state, record, name)?.waiting()?, since))
    });
    waiting.map(|(name, waits, since)| {
        let text = match waits.count {
            0 => format!("{name} has no node to run on: {}", waits.why),
            count => format!("{} of {name} cannot be placed: {}", allocations(count), waits.why),
        };
        Cause {
            health: Health::Waiting,
            since: Some(since),
            text,
            next: String::new(),
            next_in_short: String::new(),
        }
    })
}

/// What is on its way: one cause per group that is not complete and not healthy yet, whatever else is wrong with it.
fn delays(state: &State, record: &JobRecord, tallies: &BTreeMap<&str, GroupCounts>) -> Vec<Cause> {
    let unsettled = tallies.iter().filter(|(_, tally)| !tally.is_healthy());
    unsettled.map(|(name, tally)| delay(state, record, name, tally)).collect()
}

fn delay(state: &State, record: &JobRecord, group: &str, tally: &GroupCounts) -> Cause {
    let of_group: Vec<&Alloc> = live(state, record).filter(|alloc| *alloc.group == *group).collect();
    let starting = tally.current - tally.current_healthy;
    let unplaced = tally.wanted.saturating_sub(tally.complete + tally.current);
    let older = of_group.iter().filter(|alloc| alloc.is_active() && !is_current(record, alloc)).count();
    let lost: Vec<&&Alloc> = of_group.iter().filter(|alloc| alloc.lost).collect();
    let mut parts = Vec::new();
    if unplaced > 0 {
        parts.push(format!("{unplaced} of {} not placed yet", tally.wanted));
    }
    if starting > 0 {
        parts.push(format!("{starting} of {} not healthy yet", tally.wanted));
    }
    if older > 0 {
        parts.push(format!("{older} of an older version"));
    }
    if let Some(alloc) = lost.first() {
        parts.push(format!("{} lost with node {}", lost.len(), node_name(state, alloc.node)));
    }
    let since = of_group.iter().filter_map(|alloc| outage(state, record, alloc)).min();
    // What has just started is not well for a moment; after that there is a reason.
    let why = of_group
        .iter()
        .filter(|alloc| alloc.is_active() && is_current(record, alloc))
        .find_map(|alloc| failing_check(alloc));
    let why = why.map_or(String::new(), |(task, checked)| format!(": task {}: {}", task.name, checked.why));
    let text = format!("{group}: {}{why}", parts.join(", "));
    Cause { health: Health::Pending, since, text, next: String::new(), next_in_short: String::new() }
}

/// Returns since when the slot of a live allocation has been without healthy work, where it once had some.
fn outage(state: &State, record: &JobRecord, alloc: &Alloc) -> Option<Timestamp> {
    if alloc.lost {
        return alloc.lost_at;
    }
    if !alloc.is_active() || alloc.healthy {
        return None;
    }
    let before = alloc.previous.and_then(|id| state.allocs.get(id));
    let lost_at = before.filter(|before| before.lost).and_then(|before| before.lost_at);
    let failing = || exit_series(record, &alloc.group, alloc.index, None).map(|series| series.since);
    lost_at.or_else(|| (alloc.replacements > 0).then(failing).flatten())
}

fn allocations(count: u32) -> String {
    if count == 1 { "1 allocation".to_owned() } else { format!("{count} allocations") }
}
