//! Planned work pages nobody, and a node that stays away for longer than the stated time does.

use proto::model::AlertKind;

use super::{Event, ensure};
use crate::world::World;

pub fn is_quiet(_: &World, event: &Event<'_>) -> Result<(), String> {
    let Event::MaintenanceEnded(sent) = event else { return Ok(()) };
    ensure!(sent.is_empty(), "the reboot of a drained node sent a notification: {}", sent[0].summary);
    Ok(())
}

pub fn times_out(_: &World, event: &Event<'_>) -> Result<(), String> {
    let Event::MaintenanceTimedOut { node, sent } = event else { return Ok(()) };
    let name = format!("n{node}");
    ensure!(
        sent.iter().any(|alert| alert.kind == AlertKind::NodeLost && alert.node.as_ref() == Some(&name)),
        "no notification says that {name} has not returned from its maintenance"
    );
    Ok(())
}
