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
        alloc_history_limit: settings.alloc_history_limit as u64,
        alloc_gc_threshold_ms: millis(settings.alloc_gc_threshold),
        job_history_limit: settings.job_history_limit as u32,
        preemption: settings.preemption,
        mass_loss_threshold: settings.mass_loss_threshold as u32,
        reschedule_pause_ms: millis(settings.reschedule_pause),
        dead_server_timeout_ms: millis(settings.dead_server_timeout),
        public_url: settings.public_url.clone(),
    }
}

pub(super) fn settings_from_wire(settings: &v1::Settings) -> Settings {
    Settings {
        heartbeat: Duration::from_millis(settings.heartbeat_ms),
        node_timeout: Duration::from_millis(settings.node_timeout_ms),
        events_per_subject: settings.events_per_subject as usize,
        alloc_history_limit: settings.alloc_history_limit as usize,
        alloc_gc_threshold: Duration::from_millis(settings.alloc_gc_threshold_ms),
        job_history_limit: settings.job_history_limit as usize,
        preemption: settings.preemption,
        mass_loss_threshold: settings.mass_loss_threshold as usize,
        reschedule_pause: Duration::from_millis(settings.reschedule_pause_ms),
        dead_server_timeout: Duration::from_millis(settings.dead_server_timeout_ms),
        public_url: settings.public_url.clone(),
    }
}
