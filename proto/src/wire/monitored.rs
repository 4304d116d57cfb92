//! Conversions between the monitored resources of `status.proto` and the model.

use super::{BadMessage, v1};
use crate::model::{MonitoredKind, MonitoredResource, MonitoredState};
use crate::time::Timestamp;

#[must_use]
pub fn to_wire(resource: &MonitoredResource) -> v1::MonitoredResource {
    use v1::monitored_resource::{Kind, State};
    let kind = match resource.kind {
        MonitoredKind::Container => Kind::Container,
        MonitoredKind::Unit => Kind::Unit,
        MonitoredKind::Disk => Kind::Disk,
        MonitoredKind::Certificate => Kind::Certificate,
    };
    let state = match resource.state {
        MonitoredState::Running => State::Running,
        MonitoredState::Changing => State::Changing,
        MonitoredState::Down => State::Down,
    };
    v1::MonitoredResource {
        kind: kind.into(),
        name: resource.name.clone(),
        state: state.into(),
        message: resource.message.clone(),
        since_ms: resource.since.0,
    }
}

/// Decodes a monitored resource.
///
/// # Errors
/// [`BadMessage`] if this version does not know the kind or state.
pub fn from_wire(resource: v1::MonitoredResource) -> Result<MonitoredResource, BadMessage> {
    use v1::monitored_resource::{Kind, State};
    Ok(MonitoredResource {
        kind: match resource.kind() {
            Kind::Container => MonitoredKind::Container,
            Kind::Unit => MonitoredKind::Unit,
            Kind::Disk => MonitoredKind::Disk,
            Kind::Certificate => MonitoredKind::Certificate,
            Kind::Unspecified => return Err(BadMessage { field: "monitored.kind" }),
        },
        state: match resource.state() {
            State::Running => MonitoredState::Running,
            State::Changing => MonitoredState::Changing,
            State::Down => MonitoredState::Down,
            State::Unspecified => return Err(BadMessage { field: "monitored.state" }),
        },
        name: resource.name,
        message: resource.message,
        since: Timestamp(resource.since_ms),
    })
}
