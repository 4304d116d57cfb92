//! Encodes stop reasons.

use proto::model::StopReason;
use proto::wire::{BadMessage, v1};

pub(super) fn stop_to_wire(reason: StopReason) -> v1::StopReason {
    match reason {
        StopReason::JobStopped => v1::StopReason::JobStopped,
        StopReason::ScaledDown => v1::StopReason::ScaledDown,
        StopReason::Replaced => v1::StopReason::Replaced,
        StopReason::OriginalReturned => v1::StopReason::OriginalReturned,
        StopReason::NodeLost => v1::StopReason::NodeLost,
        StopReason::Restarted => v1::StopReason::Restarted,
        StopReason::NodeUnsuitable => v1::StopReason::NodeUnsuitable,
        StopReason::Preempted => v1::StopReason::Preempted,
        StopReason::Drained => v1::StopReason::Drained,
        StopReason::Abandoned => v1::StopReason::Abandoned,
        StopReason::TemplateChanged => v1::StopReason::TemplateChanged,
    }
}

/// Decodes a stop reason. Fails if this version does not know the value.
pub(super) fn stop_from_wire(reason: i32) -> Result<StopReason, BadMessage> {
    Ok(match v1::StopReason::try_from(reason) {
        Ok(v1::StopReason::JobStopped) => StopReason::JobStopped,
        Ok(v1::StopReason::ScaledDown) => StopReason::ScaledDown,
        Ok(v1::StopReason::Replaced) => StopReason::Replaced,
        Ok(v1::StopReason::OriginalReturned) => StopReason::OriginalReturned,
        Ok(v1::StopReason::NodeLost) => StopReason::NodeLost,
        Ok(v1::StopReason::Restarted) => StopReason::Restarted,
        Ok(v1::StopReason::NodeUnsuitable) => StopReason::NodeUnsuitable,
        Ok(v1::StopReason::Preempted) => StopReason::Preempted,
        Ok(v1::StopReason::Drained) => StopReason::Drained,
        Ok(v1::StopReason::Abandoned) => StopReason::Abandoned,
        Ok(v1::StopReason::TemplateChanged) => StopReason::TemplateChanged,
        _ => return Err(BadMessage { field: "stop_reason" }),
    })
}
