//! A deployment that the user has paused replaces no more copies.

use proto::model::StopReason;

use super::{Event, ensure};
use crate::agents::Phase;
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    if let Event::StopDecided(copy) = event {
        let is_replaced = copy.stop_reason == Some(StopReason::Replaced) && copy.phase == Phase::Healthy;
        let current = world.history.current();
        ensure!(
            !(is_replaced && current.is_paused_by_user),
            "{copy} is replaced while v{} is paused",
            current.number
        );
    }
    Ok(())
}
