//! Encodes the cluster settings.

use std::time::Duration;

use proto::time::millis;
use proto::wire::v1;

use crate::state::Settings;

pub(super) fn settings_to_wire(settings: &Settings) -> v1::Settings {
    v1::Settings {
        heartbeat_ms: millis(settings.heartbeat),
        node_timeout_ms: millis(settings.node_timeout),
        events_per_subject: settings.events_per_subject as u32,
        ended_allocs_kept: settings.ended_allocs as u64,
        ended_allocs_kept_ms: millis(settings.ended_allocs_for),
        versions_per_job: settings.versions as u32,
        preemption: settings.preemption,
        brake_at: settings.brake_at as u32,
        brake_pause_ms: millis(settings.brake_pause),
        dead_server_timeout_ms: millis(settings.dead_server_timeout),
    }
}

pub(super) fn settings_from_wire(settings: &v1::Settings) -> Settings {
    Settings {
        heartbeat: Duration::from_millis(settings.heartbeat_ms),
        node_timeout: Duration::from_millis(settings.node_timeout_ms),
        events_per_subject: settings.events_per_subject as usize,
        ended_allocs: settings.ended_allocs_kept as usize,
        ended_allocs_for: Duration::from_millis(settings.ended_allocs_kept_ms),
        versions: settings.versions_per_job as usize,
        preemption: settings.preemption,
        brake_at: settings.brake_at as usize,
        brake_pause: Duration::from_millis(settings.brake_pause_ms),
        dead_server_timeout: Duration::from_millis(settings.dead_server_timeout_ms),
    }
}
