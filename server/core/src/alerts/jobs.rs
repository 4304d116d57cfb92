//! The alert condition of a job: one cause for each distinct failure, and one for each group that is down.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::NodeId;
use proto::ingress::CopyState;
use proto::model::{Alert, AlertKind, AlertSubject, DEFAULT_NAMESPACE, Health, Liveness, Reason, Severity};
use proto::names::group_name;
use proto::time::Timestamp;

use super::conditions::{
    Condition, MAX_CAUSES, ObservedCause, SubjectStatus, is_in_mass_loss, new_alert, subject_of_job,
    subject_of_loss,
};
use super::interruptions::{docker_outage, explanation};
use super::maintenance::planned_until;
use crate::format::one_line;
use crate::health::{
    self, GroupCounts, JobProblem, describe_problem, group_counts, is_past_loss, job_health, job_problems,
};
use crate::state::DisruptionKind::{Drained, Missing, NodeLost, Other, Preempted, Requested};
use crate::state::{Alloc, JobRecord, RunProblem, State, truncate_tail};

/// How long a group may be without a healthy allocation while it is restarted or moved, before that is reported
/// as `job_down`. The failure or the lost node that began the outage is reported at once.
const DOWN_GRACE: Duration = Duration::from_secs(30);
const SETTLING_TIME: Duration = Duration::from_secs(5);
/// How long the loss of a node that has announced its shutdown stands in for `job_down` and `quorum_at_risk`.
pub const REBOOT_GRACE: Duration = Duration::from_secs(300);
/// How long a resolved problem of a run waits for an alert. No alert records it if no rule matches it.
const UNREPORTED_RETENTION: Duration = Duration::from_mins(30);

#[must_use]
pub fn evaluate_job(state: &State, record: &JobRecord, now: Timestamp) -> SubjectStatus {
    let counts = group_counts(state, record);
    let health = job_health(state, record, &counts, now);
    let job = Evaluation { state, record, now };
    if record.current().job.has_runs() && !record.stopped {
        return job.run_status(&job_problems(state, record, &counts, now));
    }
    match health.health {
        Health::Failing | Health::Waiting | Health::Unknown | Health::Pending => {}
        Health::Healthy => return SubjectStatus::Resolved(Reason::None),
        Health::Complete => return SubjectStatus::Resolved(Reason::Complete),
        Health::Stopped => return SubjectStatus::Resolved(Reason::Stopped),
    }
    let mut found = job_problems(state, record, &counts, now);
    for problem in found.iter_mut().filter(|problem| job.is_stranded(problem)) {
        problem.kind = AlertKind::TaskFailed;
    }

    // The node's alert reports the interruption of a batch task that is retried.
    found.retain(|problem| problem.kind != AlertKind::NodeRestarted);
    // An election is reported only when it is overdue.
    found.retain(|problem| !problem.is_role_fault() || problem.health == Health::Failing);
    // The `oom` alert reports killed workers.
    found.retain(|problem| !problem.id.ends_with(health::KILLED_WORKERS));
    let of_groups = counts.iter().flat_map(|(name, counts)| {
        let of_group: Vec<&JobProblem> = found.iter().filter(|cause| cause.group == *name).collect();
        job.group_causes(name, counts, &of_group)
    });
    let mut causes: Vec<ObservedCause> = of_groups.collect();
    let rank = |alert: &Alert| (alert.kind == AlertKind::JobDown, alert.kind, alert.since);
    causes.sort_by_key(|cause| Reverse(rank(&cause.alert)));
    causes.truncate(MAX_CAUSES);
    let failures = causes.iter().filter(|cause| cause.alert.kind != AlertKind::JobDown);
    let Some(worst) = failures.chain(&causes).next() else { return SubjectStatus::Unknown };
    let alert = Alert { since: health.down_since.unwrap_or(now).min(now), ..worst.alert.clone() };
    let spec = &record.current().job;
    let is_final = alert.kind == AlertKind::RetriesExhausted && spec.is_batch();
    let job_alerts = spec.alerts.clone();

    let settled_at = counts.keys().filter_map(|name| job.settled_at(name)).max();
    let settled_at = settled_at.filter(|_| health.health != Health::Failing);
    let faults = found.iter().filter(|problem| problem.health != Health::Pending);
    let awaits_peers_until = faults.map(|problem| job.awaits_peers_until(problem)).min().flatten();
    let not_before = settled_at.max(awaits_peers_until).filter(|at| *at > now);
    SubjectStatus::Firing(Box::new(Condition { alert, causes, job_alerts, is_final, not_before }))
}

struct Evaluation<'s> {
    state: &'s State,
    record: &'s JobRecord,
    now: Timestamp,
}

impl Evaluation<'_> {
    /// Returns the status of a job with runs, given the problems that affect its health.
    fn run_status(&self, found: &[JobProblem]) -> SubjectStatus {
        let is_due = |problem: &&RunProblem| {
            let is_recent = |at| self.state.age_of(at, self.now) < UNREPORTED_RETENTION;
            problem.resolved_at.is_none_or(|at| problem.is_unreported() && is_recent(at))
        };
        let mut causes: Vec<ObservedCause> =
            self.record.runs.problems.iter().filter(is_due).map(|problem| self.run_cause(problem)).collect();
        for found in found.iter().filter(|it| !it.kind.is_run_result()) {
            let mut cause = ObservedCause { grace: Some(Duration::ZERO), ..self.cause(found) };
            if found.kind == AlertKind::ScheduleHeld {
                cause.alert.summary.push_str(&found.next);
            } else if found.kind == AlertKind::Unplaceable {
                cause.planned_until = planned_until(self.state, self.record, &found.group, false, self.now);
            }
            if causes.len() < MAX_CAUSES && causes.iter().all(|other| other.id != cause.id) {
                causes.push(cause);
            }
        }
        let Some(worst) = causes.iter().max_by_key(|cause| (cause.ended.is_none(), cause.alert.kind)) else {
            return SubjectStatus::Resolved(Reason::None);
        };
        let (alert, spec) = (worst.alert.clone(), &self.record.current().job);
        // Without a schedule, no later run may come.
        let is_final = alert.kind == AlertKind::RunFailed && spec.schedule.is_none();
        let job_alerts = spec.alerts.clone();
        SubjectStatus::Firing(Box::new(Condition { alert, causes, job_alerts, is_final, not_before: None }))
    }

    /// Returns whether an interrupted sysbatch task cannot be retried, because its node takes no allocations.
    fn is_stranded(&self, problem: &JobProblem) -> bool {
        let Some(alloc) = problem.alloc.and_then(|id| self.state.allocs.get(id)) else { return false };

        problem.kind == AlertKind::NodeRestarted
            && self
                .record
                .spec(&alloc.group)
                .is_some_and(|spec| spec.kind.is_batch() && spec.kind.is_per_node())
            && self.state.nodes.get(&alloc.node).is_some_and(|node| !node.is_schedulable())
    }

    fn cause(&self, problem: &JobProblem) -> ObservedCause {
        let caused_by = explanation(self.state, self.record, problem, self.now)
            .or_else(|| docker_outage(self.state, problem))
            .or_else(|| super::links::explanation(self.state, problem));
        ObservedCause { caused_by, ..ObservedCause::new(self.describe(problem), &problem.id) }
    }

    fn run_cause(&self, problem: &RunProblem) -> ObservedCause {
        let (key, run) = (&self.record.key, &problem.run);
        let later = if problem.resolved_at.is_some() { "; a run has succeeded since" } else { "" };
        // A delayed cause keeps only its summary, so that has the parameters too.
        let separate = || format!("{} ({})", health::describe_run(run), run.show_parameters(60));
        let text = match problem.separate_failures() {
            None => describe_problem(problem),
            Some(0 | 1) => separate(),
            Some(count) => format!("{}; {count} failures since the last notification", separate()),
        };
        let summary = format!("{key}: {text}{later}");
        let details = [
            run.scheduled_at.map(|at| format!("scheduled for {at}")),
            run.requested_by.as_ref().map(|by| format!("requested by {by}")),
            (!run.parameters.is_empty()).then(|| format!("parameters: {}", run.show_parameters(500))),
        ];
        let alert = Alert {
            namespace: Some(key.namespace.clone()),
            job: Some(key.name.clone()),
            task: run.task.clone(),
            node: run.node_name.clone(),
            details: details.into_iter().flatten().collect(),
            reason: run.reason,
            tail: truncate_tail(&run.tail).to_owned(),
            next: format!("minijob runs {key}"),
            ..new_alert(problem.kind, subject_of_job(key), problem.since.min(self.now), summary)
        };
        let (id, grace, ended) = (problem.cause_id(), Some(Duration::ZERO), problem.resolved_at);
        ObservedCause { id, alert, grace, is_outage: true, caused_by: None, ended, planned_until: None }
    }

    /// Returns the distinct causes of one group. `found` has the most important problem first.
    fn group_causes(&self, name: &str, counts: &GroupCounts, found: &[&JobProblem]) -> Vec<ObservedCause> {
        let current = self.record.current();
        let Some(first) = found.first() else { return Vec::new() };
        let spec = current.job.groups.get(name);
        let deadline = spec.map_or(Duration::ZERO, |spec| spec.update.healthy_deadline);
        // A copy passes some time before the leader marks it as healthy. One in a crash loop passes too.
        let is_recovering = |alloc: &Alloc| alloc.is_passing() && first.health == Health::Pending;
        let is_serving = |alloc: &Alloc| alloc.healthy || alloc.has_unknown_health() || is_recovering(alloc);
        let is_only_cut_off = |alloc: &Alloc| *alloc.group == *name && alloc.is_seen_as(CopyState::Reachable);
        let is_down = spec.is_some_and(|spec| !spec.kind.is_batch())
            && counts.desired > counts.complete
            && !self.state.active_allocs(self.record, name).any(is_serving)
            && !self.state.live_allocs(self.record).any(is_only_cut_off);
        // A deployment has a deadline and an alert of its own.
        let is_deploying = current.deployment.is_timed();
        let is_overdue = first.health == Health::Pending
            && !is_deploying
            && !is_down
            && counts.healthy + counts.complete < counts.desired;
        let mut seen = BTreeSet::new();
        let distinct = found.iter().filter(|it| seen.insert((it.kind, &it.id)));
        let cause_of = |found: &&JobProblem| {
            let cause = || self.cause(found);
            match found.health {
                Health::Failing => Some(ObservedCause {
                    is_outage: is_down || found.kind == AlertKind::RouteFailing || found.is_role_fault(),
                    ..cause()
                }),
                Health::Waiting => {
                    let mut cause = ObservedCause { grace: Some(Duration::ZERO), ..cause() };
                    cause.caused_by = self.loss_behind_wait(name).or(cause.caused_by);
                    Some(cause)
                }
                // The cause is usually a node condition, which has its own alert.
                Health::Unknown => Some(ObservedCause { grace: Some(deadline), ..cause() }),
                _ => is_overdue.then(|| {
                    let mut cause = ObservedCause { grace: Some(deadline), ..cause() };
                    cause.alert.since = self.short_since(name);
                    cause
                }),
            }
        };
        let mut causes: Vec<ObservedCause> = distinct.filter_map(cause_of).collect();
        if is_down {
            causes.extend(self.outage(name, counts, found, deadline));
        }

        for cause in causes.iter_mut().filter(|cause| cause.alert.kind != AlertKind::DataMissing) {
            let is_failing = first.health == Health::Failing && cause.alert.kind != AlertKind::Unplaceable;
            cause.planned_until = planned_until(self.state, self.record, name, is_failing, self.now);
        }
        causes
    }

    /// Returns the latest time at which a group can have begun to lack healthy allocations. It comes from the state,
    /// so that a new leader does not wait from the beginning.
    fn short_since(&self, name: &str) -> Timestamp {
        let unhealthy = self.state.active_allocs(self.record, name).filter(|alloc| !alloc.healthy);
        let Some(awaited) = unhealthy.map(|alloc| alloc.awaited_since).max() else { return self.now };
        let disruption = self.record.group(name).and_then(|group| group.disruption);
        disruption.map_or(awaited, |it| it.at.max(awaited)).min(self.now)
    }

    /// Returns the cause for a group without a healthy allocation. `deadline` is the time that a requested start
    /// or restart may take.
    fn outage(
        &self,
        name: &str,
        counts: &GroupCounts,
        found: &[&JobProblem],
        deadline: Duration,
    ) -> Option<ObservedCause> {
        let first = found.first()?;
        let disruption = self.record.group(name).and_then(|group| group.disruption);
        let is_rebooting =
            |id| self.state.nodes.get(&id).is_some_and(|node| node.identity.is_shutting_down());
        let recent_time = |kind| match kind {
            NodeLost(id) if is_rebooting(id) => REBOOT_GRACE,
            // Only a replacement that misses its deadline is a second problem.
            NodeLost(id) if self.is_listed_by_loss(id, name) => {
                if first.health == Health::Waiting {
                    Duration::MAX
                } else {
                    deadline
                }
            }
            _ => DOWN_GRACE,
        };
        let recent = disruption.filter(|it| self.now.since(it.at) < recent_time(it.kind)).map(|it| it.kind);
        let lost_node = match recent {
            Some(NodeLost(node) | Missing(node)) if first.health != Health::Failing => {
                self.state.nodes.get(&node).filter(|node| node.liveness == Liveness::Down)
            }
            _ => None,
        };
        let is_critical = |cause: &&JobProblem| {
            cause.health == Health::Failing && cause.kind.severity() == Severity::Critical
        };
        let has_run = counts.current + counts.outdated > 0;
        let grace = match (first.health, disruption.map(|it| it.kind)) {
            (Health::Failing, _) if counts.desired > 1 || found.iter().any(is_critical) => Duration::ZERO,
            (Health::Failing, _) => DOWN_GRACE,
            // The job has not run since it was started, and `unplaceable` says why.
            (Health::Waiting, None) if !has_run => return None,
            _ if lost_node.is_some() => Duration::ZERO,
            (_, Some(Preempted | Missing(_))) if recent.is_some() => Duration::ZERO,
            (_, Some(Requested) | None) => deadline,
            (_, Some(NodeLost(_) | Missing(_) | Preempted | Drained | Other)) => DOWN_GRACE,
        };
        let cause = self.describe(first);
        let key = &self.record.key;
        // A copy whose checks time out keeps its traffic, and may still serve it.
        let is_slow =
            self.state.active_allocs(self.record, name).any(|it| it.hangs() && !it.fails_requests());
        let condition = if is_slow { "is slow or hangs" } else { "is down" };
        let summary = format!(
            "{}{} {condition}, 0 of {} healthy: {}{}",
            self.namespace_prefix(),
            group_name(&key.name, name),
            counts.desired,
            one_line(&first.text),
            first.next_summary
        );
        let alert = Alert { kind: AlertKind::JobDown, since: self.short_since(name), summary, ..cause };
        let caused_by = lost_node.map(|node| subject_of_loss(self.state, node));
        let caused_by = caused_by.or_else(|| explanation(self.state, self.record, first, self.now));
        let cause = ObservedCause::new(alert, name);
        Some(ObservedCause { grace: Some(grace), is_outage: true, caused_by, ..cause })
    }

    /// Returns when the state of a group has caught up with its recovery. Until then, an allocation that passes again is not
    /// healthy yet, and the scheduler may not have seen that its node is back.
    fn settled_at(&self, group: &str) -> Option<Timestamp> {
        let recovered_at = |alloc: &Alloc| {
            let returned_at =
                self.state.nodes.get(&alloc.node).map(|node| node.since).filter(|at| *at > alloc.created_at);
            returned_at.max(alloc.passing_since.filter(|_| !alloc.healthy))
        };
        let latest = self.state.active_allocs(self.record, group).filter_map(recovered_at).max();
        latest.map(|at| at.plus(SETTLING_TIME))
    }

    /// Returns when a check that has never passed would have failed, had its allocation started with the last one of its
    /// group. A member of a quorum cannot pass while the others pull their image. The limit is `healthy_deadline`.
    fn awaits_peers_until(&self, problem: &JobProblem) -> Option<Timestamp> {
        let alloc = self.state.allocs.get(problem.alloc?)?;
        let started_at = alloc.first_ran_at?;
        let was_healthy = alloc.awaited_since > started_at;
        if was_healthy || !problem.id.ends_with(health::HEALTH_CHECK) {
            return None;
        }

        let deadline = alloc.awaited_since.plus(self.record.spec_of(alloc)?.update.healthy_deadline);
        let peers = self.state.active_allocs(self.record, &alloc.group).filter(|peer| !peer.is_held());
        let last_start = peers.map(|peer| peer.first_ran_at.unwrap_or(deadline)).max()?;
        Some(problem.since?.min(self.now).plus(last_start.since(started_at)).min(deadline))
    }

    /// Returns whether the notification of a lost node names a group as down.
    fn is_listed_by_loss(&self, node: NodeId, group: &str) -> bool {
        let Some(node) = self.state.nodes.get(&node) else { return false };
        let is_muted = self.state.alerts.muted_until(&subject_of_loss(self.state, node), self.now).is_some();
        let is_listed = |alloc: &Alloc| {
            alloc.lost && !alloc.is_terminal() && *alloc.job == *self.record.key && *alloc.group == *group
        };
        !is_muted && !is_in_mass_loss(self.state, node) && self.state.allocs_on(node).any(is_listed)
    }

    /// Returns the subject of a node loss if the allocations that a group cannot place are all lost ones.
    fn loss_behind_wait(&self, group: &str) -> Option<AlertSubject> {
        let (state, record) = (self.state, self.record);
        let wait = record.group(group)?.wait.as_ref()?;
        let slots = record.lost.iter().filter(|(name, ..)| **name == *group);
        let empty = slots.filter(|(_, index, _)| record.occupant_of(group, *index).is_none());
        let lost = empty.filter_map(|(_, _, id)| state.allocs.get(*id));
        let lost: Vec<&Alloc> = lost.filter(|alloc| !is_past_loss(state, record, alloc)).collect();
        let node = state.nodes.get(&lost.iter().max_by_key(|alloc| alloc.lost_at)?.node)?;
        (node.liveness == Liveness::Down && wait.count as usize <= lost.len())
            .then(|| subject_of_loss(state, node))
    }

    fn namespace_prefix(&self) -> String {
        let namespace = &self.record.key.namespace;
        if namespace == DEFAULT_NAMESPACE { String::new() } else { format!("{namespace}/") }
    }

    /// Describes one problem, with the output of the exit that it is about.
    fn describe(&self, cause: &JobProblem) -> Alert {
        let (key, text) = (&self.record.key, one_line(&cause.text));
        // The text of a failure starts with the name of an allocation, which includes the job's name.
        let (summary, since) = match cause.health {
            Health::Failing => {
                (format!("{}{text}{}", self.namespace_prefix(), cause.next_summary), cause.since)
            }
            Health::Waiting | Health::Unknown => (format!("{key}: {text}"), cause.since),
            _ => (format!("{key} has not become healthy: {text}"), None),
        };
        let mut alert =
            new_alert(cause.kind, subject_of_job(key), since.unwrap_or(self.now).min(self.now), summary);
        (alert.namespace, alert.job) = (Some(key.namespace.clone()), Some(key.name.clone()));
        alert.next = format!("minijob why {key}");
        alert.task.clone_from(&cause.task);
        if let Some(alloc) = cause.alloc.and_then(|id| self.state.allocs.get(id)) {
            alert.alloc = Some(alloc.name());
            alert.node = Some(self.state.node_name(alloc.node));
        }
        let mut tasks =
            cause.exited.and_then(|id| self.state.allocs.get(id)).into_iter().flat_map(|it| it.tasks.iter());
        let task = tasks.find(|task| Some(&task.name) == cause.task.as_ref());
        if let Some(exit) = task.and_then(|task| task.last_exit.as_ref()) {
            alert.reason = Reason::from(&exit.reason);
            truncate_tail(&exit.tail).clone_into(&mut alert.tail);
        }
        alert
    }
}
