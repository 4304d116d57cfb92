//! The alert condition for scheduled backups.

use std::sync::atomic::Ordering;

use proto::model::AlertKind;
use proto::time::Timestamp;
use proto::units::show_duration;
use server_core::alerts::conditions::{Condition, new_alert};

use crate::backup::scheduled::ScheduledBackups;

/// Returns a condition if scheduled backups have failed and none has succeeded for two intervals.
pub(super) fn snapshot_overdue(
    name: &str,
    snapshots: Option<&ScheduledBackups>,
    now: Timestamp,
) -> Option<Condition> {
    let scheduled = snapshots.filter(|scheduled| {
        let last = Timestamp(scheduled.counts.last_ms.load(Ordering::Relaxed));
        // The last backup is dated in the future if the clock was set back since.
        let age = now.since(last).max(last.since(now));
        scheduled.counts.failed.load(Ordering::Relaxed) > 0 && age > scheduled.schedule.every * 2
    })?;
    let (to, time) = (scheduled.to.display(), show_duration(scheduled.schedule.every * 2));
    let summary = format!(
        "server {name} has not written a snapshot to {to} for more than {time}; see the server log for the cause"
    );
    Some(new_alert(AlertKind::SnapshotOverdue, format!("snapshots {name}"), now, summary).into())
}
