//! Moves the state time to the leader's wall clock. `docs/design/time.md` explains the rules.
//!
//! The functions here destructure the stored structs without `..`, so a new field does not compile until it
//! is listed. If the field holds a time, pass it to the visitor as a timer or as a record.

use std::sync::Arc;
use std::time::Duration;

use proto::model::{Alert, EventKind, Message, Subject, TaskPhase, TaskStatus};
use proto::time::Timestamp;

use crate::duration::approx_duration;
use crate::state::dedup::CachedResult;
use crate::state::history::events::EventDraft;
use crate::state::table::for_each_value;
use crate::state::{
    Alerts, Alloc, Changes, Clock, Credentials, DedupCache, Deployment, Drain, Epochs, GroupState, JobRecord,
    MovedRecords, NodeRecord, Outbox, Outcome, State, VersionRecord,
};

/// A shorter forward step is usually a restart of the servers, and gets no event.
const LONG_STEP_MS: i64 = 10 * 60 * 1000;
/// A shorter backward step is usually the skew between two leaders, and gets no event.
const BACKWARD_STEP_MS: i64 = 5000;

/// How a clock step treats a stored time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    /// A deadline, or the time from which one counts. It moves with every step.
    Timer,
    /// When something happened. It moves only so that no record is in the future, or to undo that.
    Record,
}
use Use::{Record, Timer};

type Visitor<'v> = &'v mut dyn FnMut(Use, &mut Timestamp);

impl State {
    /// Returns the state time without the clock steps. Commands carry this time, and it never decreases.
    #[must_use]
    pub const fn steady_time(&self) -> Timestamp {
        self.now.shifted(self.clock.offset_ms.saturating_neg())
    }

    /// Returns the age of a recorded time, for retention. The age restarts after a long forward step, because
    /// that time may not have passed.
    #[must_use]
    pub fn age_of(&self, recorded: Timestamp, now: Timestamp) -> Duration {
        now.since(recorded.max(self.clock.jumped_at))
    }

    pub(in crate::state) fn step_clock(&mut self, to: Timestamp, changes: &mut Changes) -> Outcome {
        let by_ms = to.offset_from(self.now);
        self.step_schedules(to);
        self.move_time_to(to);
        changes.jobs.extend(self.jobs.keys().cloned());
        let (direction, cause) = match by_ms {
            LONG_STEP_MS.. => ("forward", "a clock was changed or is wrong, or no server was running"),
            _ if by_ms <= -BACKWARD_STEP_MS => ("back", "a clock was changed or is wrong"),
            _ => return Outcome::Done,
        };
        let amount = approx_duration(Duration::from_millis(by_ms.unsigned_abs()));
        let message = format!(
            "the cluster's time moved {direction} by {amount} to follow the leader's clock: {cause}; deadlines \
             keep their remaining time"
        );
        self.record(changes, EventDraft::warning(EventKind::ClockStepped, Subject::default(), message));
        Outcome::Done
    }

    /// Sets the state time. Timers keep their remaining time. Records keep their order, and none stays in the
    /// future.
    pub(in crate::state) fn move_time_to(&mut self, to: Timestamp) {
        let by_ms = to.offset_from(self.now);
        let moved = self.records_to_move(to, by_ms);
        let mut shift = |kind, time: &mut Timestamp| match (kind, moved) {
            (Timer, _) => *time = time.shifted(by_ms),
            (Record, Some(MovedRecords { after, by_ms })) if *time > after => {
                *time = time.shifted(by_ms).clamp(after, to);
            }
            (Record, _) => {}
        };
        self.visit_times(&mut shift);
        if moved.is_some() {
            self.visit_event_times(&mut shift);
        }
        if by_ms.abs() >= LONG_STEP_MS {
            self.clock.moved_back = moved.filter(|_| by_ms < 0).unwrap_or_default();
        }
        (self.now, self.clock.offset_ms) = (to, self.clock.offset_ms.saturating_add(by_ms));
        if by_ms >= LONG_STEP_MS {
            self.clock.jumped_at = to;
        }
    }

    /// Decides which records a step to `to` moves. It is unknown whether the clock was wrong before a backward
    /// step or is wrong after it, so a long one loses no information and is undone by the opposite step.
    fn records_to_move(&mut self, to: Timestamp, by_ms: i64) -> Option<MovedRecords> {
        if by_ms >= 0 {
            let MovedRecords { after, by_ms: back_ms } = self.clock.moved_back;
            let is_opposite = back_ms < 0 && by_ms.abs_diff(-back_ms) <= back_ms.unsigned_abs() / 10;
            return is_opposite.then_some(MovedRecords { after: after.min(to), by_ms: by_ms.min(-back_ms) });
        }
        let (mut last_past, mut first_future) = (Timestamp(0), self.now);
        let mut note = |kind, time: &mut Timestamp| match kind {
            Record if *time <= to => last_past = last_past.max(*time),
            Record => first_future = first_future.min(*time),
            Timer => {}
        };
        self.visit_times(&mut note);
        self.visit_event_times(&mut note);
        let would_overlap =
            by_ms <= -LONG_STEP_MS && first_future.shifted(by_ms + BACKWARD_STEP_MS) < last_past;
        Some(MovedRecords { after: if would_overlap { Timestamp(0) } else { last_past }, by_ms })
    }

    /// Visits the times of the events. A visit copies them, so it is skipped if no record moves.
    fn visit_event_times(&mut self, visit: Visitor<'_>) {
        self.events.for_each_time(&mut |time| visit(Record, time));
        for key in self.jobs.keys().cloned().collect::<Vec<_>>() {
            if let Some(job) = self.jobs.get_mut(&key) {
                job.events.for_each_time(&mut |time| visit(Record, time));
            }
        }
    }

    /// Visits all other stored times, except `now`. Revocations are skipped, because they refer to the dates
    /// in certificates. Audit entries are never changed.
    #[rustfmt::skip]
    fn visit_times(&mut self, visit: Visitor<'_>) {
        let Self {
            reschedule_pause, jobs, nodes, allocs, stabilizing, alerts, dedup, staging, secrets, ingress,
            epochs: Epochs { restored, current: _, previous: _, ancestors: _, stable_id: _ },
            clock: Clock { jumped_at, offset_ms: _, moved_back: _, steps: _ },
            credentials: Credentials {
                tokens, join_tokens, authority: _, enrolled_agents: _, revoked: _, operator_token: _, logouts: _,
            },
            revision: _, next_id: _, now: _, cluster_version: _, leader_epoch: _, last_plan_seq: _, settings: _,
            events: _, job_uids: _, job_indexes: _, addresses: _, audit: _, volumes: _,
        } = self;
        visit(Record, jumped_at);
        for_each_value(&mut ingress.certificates, |certificate| {
            certificate.failure.iter_mut().for_each(|failure| visit(Timer, &mut failure.retry_at));
        });
        restored.iter_mut().for_each(|restored| visit(Timer, &mut restored.at));
        reschedule_pause.iter_mut().for_each(|pause| visit(Timer, &mut Arc::make_mut(pause).since));
        staging.iter_mut().for_each(|staging| visit(Timer, &mut staging.updated_at));
        for key in jobs.keys().cloned().collect::<Vec<_>>() {
            jobs.get_mut(&key).into_iter().for_each(|job| visit_job(job, visit));
        }
        for id in nodes.iter().map(|(id, _)| *id).collect::<Vec<_>>() {
            nodes.get_mut(&id).into_iter().for_each(|mut node| visit_node(&mut node, visit));
        }
        for id in allocs.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            allocs.get_mut(id).into_iter().for_each(|alloc| visit_alloc(alloc, visit));
        }
        for (mut since, id) in std::mem::take(stabilizing) {
            visit(Timer, &mut since);
            stabilizing.insert((since, id));
        }
        for_each_value(tokens, |token| visit(Record, &mut Arc::make_mut(token).created_at));
        for_each_value(join_tokens, |token| visit(Timer, &mut token.expires_at));
        visit_alerts(alerts, visit);
        for_each_value(&mut secrets.all, |secret| {
            Arc::make_mut(secret).versions.iter_mut().for_each(|version| visit(Record, &mut version.at));
        });
        visit_dedup(dedup, visit);
    }
}

#[rustfmt::skip]
fn visit_job(job: &mut JobRecord, visit: Visitor<'_>) {
    let JobRecord {
        created_at, versions, groups, health, runs, exits, rebalance, oom_series,
        key: _, stopped: _, purge: _, created: _, modified: _, live: _, terminal: _, filled: _, replacements: _,
        lost: _, volumes: _, events: _, completion_recorded: _, steps_valid_from: _, failed_version: _, node: _,
        origin: _, last_alert_before_start: _,
    } = job;
    visit(Record, created_at);
    versions.iter_mut().for_each(|version| visit_version(Arc::make_mut(version), visit));
    groups.values_mut().for_each(|group| visit_group(group, visit));
    Arc::make_mut(health).iter_mut().for_each(|interval| visit(Record, &mut interval.since));
    visit_runs(runs, visit);
    oom_series.iter_mut().flat_map(|it| [&mut it.since, &mut it.last_at]).for_each(|time| visit(Record, time));
    rebalance.progress_at.iter_mut().for_each(|time| visit(Timer, time));
    for_each_value(exits, |history| Arc::make_mut(history).for_each_time(&mut |time| visit(Record, time)));
}

/// Scheduled times and the cursor are wall-clock times, which `schedules.rs` adapts to a step.
#[rustfmt::skip]
fn visit_runs(runs: &mut crate::state::Runs, visit: Visitor<'_>) {
    let crate::state::Runs {
        open, ended, last_result, last_success_at, problems, last_id: _, totals: _, cursor: _, last_id_before_cursor: _,
    } = runs;
    problems.for_each_time(&mut |time| visit(Record, time));
    last_success_at.iter_mut().for_each(|time| visit(Record, time));
    open.values_mut().filter_map(|open| open.retry_at.as_mut()).for_each(|time| visit(Timer, time));
    for run in open.values_mut().map(|open| &mut open.run).chain(ended).chain(last_result) {
        let proto::model::Run { created_at, started_at, ended_at, .. } = Arc::make_mut(run);
        let duration_ms = started_at.zip(*ended_at).map(|(start, end)| end.offset_from(start));
        started_at.iter_mut().chain(&mut *ended_at).chain([created_at]).for_each(|time| visit(Record, time));
        // A backward step can move both times to the same value.
        *started_at = ended_at.zip(duration_ms).map(|(end, ms)| end.shifted(-ms)).or(*started_at);
    }
}

#[rustfmt::skip]
fn visit_version(record: &mut VersionRecord, visit: Visitor<'_>) {
    let VersionRecord {
        at, deployment, version: _, job: _, actor: _, message: _, revision: _, spec_version: _, at_once: _,
    } = record;
    let Deployment {
        groups, resumed_at, progress_at, ended_at,
        phase: _, fallback: _, rollback_of: _, skips_steps: _, has_written_data: _, previous_counts: _,
        ignores_missing: _,
    } = deployment;
    visit(Record, at);
    ended_at.iter_mut().for_each(|time| visit(Record, time));
    visit(Timer, resumed_at);
    visit(Timer, progress_at);
    groups.values_mut().filter_map(|group| group.down_since.as_mut()).for_each(|time| visit(Timer, time));
}

fn visit_group(group: &mut GroupState, visit: Visitor<'_>) {
    let GroupState { failed, wait, halts, disruption, roles, done: _, restarts: _, node_slots: _ } = group;
    for_each_value(failed, |slot| {
        visit(Record, &mut slot.failed_at);
        slot.due.iter_mut().for_each(|time| visit(Timer, time));
    });
    wait.iter_mut().for_each(|wait| visit(Record, &mut wait.since));
    disruption.iter_mut().for_each(|disruption| visit(Record, &mut disruption.at));
    if let Some(roles) = roles {
        roles.fault.iter_mut().for_each(|(_, since)| visit(Timer, since));
        roles.failover.iter_mut().for_each(|failover| visit(Timer, &mut failover.at));
    }
    for halt in halts {
        visit(Record, &mut halt.since);
        halt.retry_at.iter_mut().for_each(|time| visit(Timer, time));
    }
}

#[rustfmt::skip]
fn visit_node(node: &mut NodeRecord, visit: Visitor<'_>) {
    let NodeRecord {
        since, registered_at, drain, maintenance_until, interruption, monitored,
        identity: _, generation: _, liveness: _, eligibility: _, alloc_count: _, used: _, ports: _, allocs: _,
        orphans: _, orphans_to_stop: _, inherited: _, usage_at_register: _, registered: _, losses: _,
    } = node;
    visit(Record, since);
    visit(Record, registered_at);
    interruption.iter_mut().for_each(|it| visit(Timer, &mut Arc::make_mut(it).at));
    maintenance_until.iter_mut().for_each(|time| visit(Timer, time));
    Arc::make_mut(monitored).iter_mut().for_each(|resource| visit(Record, &mut resource.since));
    if let Some(Drain {
        started_at, deadline, completed_at, actor: _, message: _, was_cordoned: _, until_return: _, overdue: _, is_forced: _,
        maintenance_timeout: _,
    }) = drain
    {
        visit(Record, started_at);
        completed_at.iter_mut().for_each(|time| visit(Record, time));
        deadline.iter_mut().for_each(|time| visit(Timer, time));
    }
}

#[rustfmt::skip]
fn visit_alloc(alloc: &mut Alloc, visit: Visitor<'_>) {
    let Alloc {
        tasks, lost_at, running_since, passing_since, awaited_since, first_crash_at, first_ran_at, created_at, ended_at,
        observation,
        id: _, job: _, version: _, spec_version: _, group: _, index: _, node: _, role: _, desired: _, state: _,
        reported: _, lost: _, healthy: _, holds_resources: _, resources: _, ports: _, created: _, modified: _,
        reason: _, previous: _, replacements: _, fence: _, run: _, replication_role: _,
    } = alloc;
    lost_at.iter_mut().chain(passing_since).chain([awaited_since]).for_each(|time| visit(Timer, time));
    first_crash_at.iter_mut().chain(first_ran_at).for_each(|time| visit(Timer, time));
    observation.iter_mut().for_each(|observation| visit(Record, &mut observation.since));
    running_since.iter_mut().chain(ended_at).chain([created_at]).for_each(|time| visit(Record, time));
    for task in Arc::make_mut(tasks) {
        if let TaskPhase::Backoff(until) = &mut task.phase {
            visit(Timer, until);
        }
        task.started_at.iter_mut().for_each(|time| visit(Record, time));
        task.last_exit.iter_mut().for_each(|exit| visit(Record, &mut exit.at));
        task.health.iter_mut().for_each(|health| visit(Record, &mut health.since));
    }
}

#[rustfmt::skip]
fn visit_alerts(alerts: &mut Alerts, visit: Visitor<'_>) {
    let Alerts {
        open, resolved, mutes, channels, text: _, config_revision: _, secrets: _, last_alert_id: _, last_message: _,
    } = alerts;
    for_each_value(open, |alert| visit_alert(Arc::make_mut(alert), visit));
    resolved.iter_mut().for_each(|alert| visit_alert(Arc::make_mut(alert), visit));
    Arc::make_mut(mutes).iter_mut().for_each(|mute| visit(Timer, &mut mute.until));
    for_each_value(channels, |outbox| {
        let Outbox { queue, recent_times, recent_first_times, delivered_at, failing, dropped: _ } = outbox;
        for message in queue {
            let Message { at, alerts, .. } = Arc::make_mut(message);
            visit(Record, at);
            alerts.iter_mut().for_each(|alert| visit_alert(alert, visit));
        }
        recent_times.iter_mut().chain(recent_first_times).for_each(|time| visit(Timer, time));
        delivered_at.iter_mut().for_each(|time| visit(Record, time));
        failing.iter_mut().for_each(|(since, _)| visit(Record, since));
    });
}

#[rustfmt::skip]
fn visit_alert(alert: &mut Alert, visit: Visitor<'_>) {
    let Alert {
        since, first_notified_at, last_notified_at, acknowledged, ended, causes,
        id: _, subject: _, kind: _, severity: _, namespace: _, job: _, alloc: _, task: _, node: _, summary: _,
        details: _, reason: _, tail: _, next: _, notification_count: _, channels: _, escalated: _,
        updates: _, notified_severity: _, url: _,
    } = alert;
    // Reminders and escalation count from the notifications while the alert is open.
    let notified = if ended.is_some() { Record } else { Timer };
    first_notified_at.iter_mut().chain(last_notified_at).for_each(|time| visit(notified, time));
    ended.iter_mut().chain([since]).for_each(|time| visit(Record, time));
    for cause in causes.values_mut() {
        cause.ended.iter_mut().chain([&mut cause.since]).for_each(|time| visit(Record, time));
    }
    acknowledged.iter_mut().for_each(|acknowledgment| visit(Record, &mut acknowledgment.at));
}

fn visit_dedup(dedup: &mut DedupCache, visit: Visitor<'_>) {
    for (id, cached) in std::mem::take(dedup).iter() {
        let mut at = cached.at;
        visit(Timer, &mut at);
        dedup.insert(*id, CachedResult { at, ..cached.clone() });
    }
}

/// Keeps the times that earlier reports gave for a task's start, exit and check result. The leader converts
/// them from the node's clock, so a repeated report can have other values.
pub(in crate::state) fn keep_known_times(before: &Alloc, task: &mut TaskStatus) {
    let Some(known) = before.tasks.iter().find(|known| known.name == task.name) else { return };
    let exits = |task: &TaskStatus| {
        let is_active = matches!(task.phase, TaskPhase::Starting | TaskPhase::Running | TaskPhase::Stopping);
        task.attempt.saturating_sub(u32::from(is_active))
    };
    if exits(known) == exits(task)
        && let (Some(known), Some(exit)) = (&known.last_exit, &mut task.last_exit)
        && (&known.reason, known.ran) == (&exit.reason, exit.ran)
    {
        exit.at = known.at;
    }
    if known.attempt != task.attempt || known.phase != TaskPhase::Running {
        return;
    }
    task.started_at = known.started_at.or(task.started_at);
    if let (Some(known), Some(health)) = (&known.health, &mut task.health)
        && known.status == health.status
    {
        health.since = known.since;
    }
}
