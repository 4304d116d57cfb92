//! Alert conditions of nodes, external services, notification channels and scheduled backups.

use std::sync::atomic::Ordering;

use proto::model::AlertKind;
use proto::time::Timestamp;
use proto::units::show_duration;
use server_core::alerts::conditions::{Condition, new_alert};

use crate::backup::scheduled::Scheduled;

/// Returns whether the snapshots come that this server is to write while it leads.
pub(super) fn of_snapshots(name: &str, snapshots: Option<&Scheduled>, now: Timestamp) -> Option<Condition> {
    let scheduled = snapshots.filter(|scheduled| {
        let last = Timestamp(scheduled.counts.last_ms.load(Ordering::Relaxed));
        scheduled.counts.failed.load(Ordering::Relaxed) > 0 && now.since(last) > scheduled.schedule.every * 2
    })?;
    let (to, time) = (scheduled.to.display(), show_duration(scheduled.schedule.every * 2));
    let summary =
        format!("server {name} has written no snapshot to {to} for more than {time}: its log says why");
    Some(new_alert(AlertKind::SnapshotOverdue, format!("snapshots {name}"), now, summary).into())
}
