//! Conversions between the monitored resources of `status.proto` and the model.

use super::{BadMessage, v1};
use crate::ids::AllocId;
use crate::model::{BlockedStarts, MonitoredKind, MonitoredResource, MonitoredState};
use crate::time::Timestamp;

#[must_use]
pub fn to_wire(resource: &MonitoredResource) -> v1::MonitoredResource {
    use v1::monitored_resource::{Blocks, Kind, State};
    let kind = match resource.kind {
        MonitoredKind::Container => Kind::Container,
        MonitoredKind::Unit => Kind::Unit,
        MonitoredKind::Disk => Kind::Disk,
        MonitoredKind::Certificate => Kind::Certificate,
        MonitoredKind::Agent => Kind::Agent,
    };
    let state = match resource.state {
        MonitoredState::Running => State::Running,
        MonitoredState::Changing => State::Changing,
        MonitoredState::Down => State::Down,
    };
    let blocks = match resource.blocks {
        None => Blocks::Unspecified,
        Some(BlockedStarts::Containers) => Blocks::Containers,
        Some(BlockedStarts::All) => Blocks::All,
    };
    v1::MonitoredResource {
        kind: kind.into(),
        name: resource.name.clone(),
        state: state.into(),
        message: resource.message.clone(),
        since_ms: resource.since.0,
        blocks: blocks.into(),
        allocs: resource.allocs.iter().map(|id| id.0).collect(),
    }
}

/// Decodes a monitored resource.
///
/// # Errors
/// [`BadMessage`] if this version does not know the kind or state.
pub fn from_wire(resource: v1::MonitoredResource) -> Result<MonitoredResource, BadMessage> {
    use v1::monitored_resource::{Blocks, Kind, State};
    Ok(MonitoredResource {
        kind: match resource.kind() {
            Kind::Container => MonitoredKind::Container,
            Kind::Unit => MonitoredKind::Unit,
            Kind::Disk => MonitoredKind::Disk,
            Kind::Certificate => MonitoredKind::Certificate,
            Kind::Agent => MonitoredKind::Agent,
            Kind::Unspecified => return Err(BadMessage { field: "monitored.kind" }),
        },
        state: match resource.state() {
            State::Running => MonitoredState::Running,
            State::Changing => MonitoredState::Changing,
            State::Down => MonitoredState::Down,
            State::Unspecified => return Err(BadMessage { field: "monitored.state" }),
        },
        blocks: match resource.blocks() {
            Blocks::Unspecified => None,
            Blocks::Containers => Some(BlockedStarts::Containers),
            Blocks::All => Some(BlockedStarts::All),
        },
        allocs: resource.allocs.into_iter().map(AllocId).collect(),
        name: resource.name,
        message: resource.message,
        since: Timestamp(resource.since_ms),
    })
}
