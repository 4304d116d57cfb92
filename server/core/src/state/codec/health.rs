//! Encodes the health history of jobs.

use proto::model::{Health, HealthInterval};
use proto::time::Timestamp;
use proto::wire::{BadMessage, v1};

pub(super) fn to_wire(interval: &HealthInterval) -> v1::HealthInterval {
    use v1::health_interval::Health as Wire;
    let health = match interval.health {
        Health::Failing => Wire::Failing,
        Health::Waiting => Wire::Waiting,
        Health::Pending => Wire::Pending,
        Health::Healthy => Wire::Healthy,
        Health::Complete => Wire::Complete,
        Health::Stopped => Wire::Stopped,
    };
    v1::HealthInterval {
        health: health.into(),
        since_ms: interval.since.0,
        message: interval.message.clone(),
        times: interval.times,
        breaks_ms: interval.breaks_ms,
    }
}

pub(super) fn from_wire(interval: v1::HealthInterval) -> Result<HealthInterval, BadMessage> {
    use v1::health_interval::Health as Wire;
    let health = match interval.health() {
        Wire::Failing => Health::Failing,
        Wire::Waiting => Health::Waiting,
        Wire::Pending => Health::Pending,
        Wire::Healthy => Health::Healthy,
        Wire::Complete => Health::Complete,
        Wire::Stopped => Health::Stopped,
        Wire::Unspecified => return Err(BadMessage { field: "interval.health" }),
    };
    Ok(HealthInterval {
        health,
        since: Timestamp(interval.since_ms),
        message: interval.message,
        times: interval.times,
        breaks_ms: interval.breaks_ms,
    })
}
