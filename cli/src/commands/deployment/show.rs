//! Prints deployments, for `deployment list`, `deployment status` and `status JOB`.

use std::time::Duration;

use proto::ids::JobKey;
use proto::model::DeploymentStatus;
use proto::time::Timestamp;
use proto::view::{DeploymentView, JobStatus};

use crate::exit::Failure;
use crate::output::{Cell, FAILURE_TAIL_LINES, Out, Table, Tone, ago, cells, format_duration, last_lines};

/// Returns the colored label of a deployment's state.
pub(in crate::commands) fn state(status: DeploymentStatus) -> Cell {
    let tone = match status {
        DeploymentStatus::Running => Tone::Plain,
        DeploymentStatus::Paused => Tone::Warn,
        DeploymentStatus::Successful => Tone::Good,
        DeploymentStatus::Failed | DeploymentStatus::RolledBack => Tone::Bad,
        DeploymentStatus::Superseded => Tone::Dim,
    };
    Cell::toned(tone, status.as_str())
}

/// Returns the job's current deployment if it has failed, or else the one that it rolls back.
pub(in crate::commands) fn latest_failure(job: &JobStatus) -> Option<&DeploymentView> {
    Some(&job.deployment).filter(|current| current.failure.is_some()).or(job.rolled_back.as_ref())
}

pub(super) fn list(out: &mut Out, deployments: &[DeploymentView], now: Timestamp) -> Result<(), Failure> {
    if deployments.is_empty() {
        return out.line("no deployments; submit a job with `minijob run FILE`");
    }
    let rows = deployments.iter().map(|deployment| {
        let job = Cell::strong(JobKey::new(&deployment.namespace, &deployment.job));
        let cause =
            deployment.failure.as_ref().map_or_else(String::new, |cause| format!(": {}", cause.message));
        let message = format!("{}{cause}", deployment.message);
        cells![job, deployment.version, state(deployment.status), ago(now, deployment.started_at), message]
    });
    out.table(&["JOB", "VERSION", "STATUS", "STARTED", "MESSAGE"], rows)
}

pub(super) fn status(out: &mut Out, deployment: &DeploymentView, now: Timestamp) -> Result<(), Failure> {
    let key = out.paint.text(Tone::Strong, &JobKey::new(&deployment.namespace, &deployment.job).to_string());
    out.line(&format!("{key}  {}: {}", state(deployment.status).painted(out.paint), deployment.message))?;
    let mut facts = vec![format!("version {}", deployment.version)];
    facts.extend(deployment.rollback_of.map(|failed| format!("rollback of version {failed}")));
    facts.push(format!("started {}", ago(now, deployment.started_at)));
    facts.extend(deployment.ended_at.map(|at| format!("ended {}", ago(now, at))));
    let fallback = deployment.fallback.filter(|_| deployment.status.is_active());
    facts.extend(fallback.map(|version| format!("falls back to version {version}")));
    out.line(&facts.join(", "))?;
    if !deployment.groups.is_empty() {
        out.section(&groups(out, deployment).render())?;
    }
    details(out, deployment)
}

fn groups(out: &Out, deployment: &DeploymentView) -> Table {
    let mut table = Table::new(out, &["GROUP", "DESIRED", "UPDATED", "CANARIES", "DOWNTIME"]);
    for (name, group) in &deployment.groups {
        let canaries = match group.canaries {
            0 => String::new(),
            canaries => format!("{} of {canaries} healthy", group.healthy_canaries),
        };
        let time = format_duration(Duration::from_millis(group.downtime_ms));
        let downtime = match (group.down, group.downtime_ms) {
            (true, _) => Cell::toned(Tone::Bad, format!("{time}, still down")),
            (false, 0) => "none".into(),
            (false, _) => Cell::toned(Tone::Warn, time),
        };
        table.row(cells![name, group.desired, group.updated, canaries, downtime]);
    }
    table
}

/// Prints the cause and the last output of a deployment's failure, and its notes. Prints nothing if it has
/// neither.
pub(in crate::commands) fn details(out: &mut Out, deployment: &DeploymentView) -> Result<(), Failure> {
    if deployment.failure.is_some() || !deployment.notes.is_empty() {
        out.line("")?;
    }
    if let Some(failure) = &deployment.failure {
        out.toned(Tone::Bad, &format!("v{} failed: {}", deployment.version, failure.message))?;
        let output = last_lines(&failure.tail, FAILURE_TAIL_LINES);
        output.iter().try_for_each(|line| out.line(&format!("  | {line}")))?;
    }
    deployment.notes.iter().try_for_each(|note| out.line(note))
}
