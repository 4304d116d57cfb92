//! A rebalance stops a copy only when its successor is healthy, and never one with a volume. It always ends. In an
//! undisturbed cluster it spreads the copies evenly, and a second one moves nothing.

use proto::model::StopReason;
use proto::view::MoveStatus;

use super::{Event, ensure};
use crate::agents::Phase;
use crate::job::{GROUPS, Layout};
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    match event {
        Event::StopDecided(old) if old.stop_reason == Some(StopReason::Rebalanced) => {
            ensure!(
                world.shape.layout_of(old.group) != Layout::Volume,
                "{old} is moved away from its volume"
            );
            let has_successor =
                world.active(old.group).any(|it| it.slot == old.slot && it.phase == Phase::Healthy);
            ensure!(
                has_successor || old.phase != Phase::Healthy,
                "{old} is stopped without a healthy successor"
            );
        }
        Event::Rebalanced { result, second } => {
            for it in &result.moves {
                ensure!(
                    it.status == MoveStatus::Done,
                    "the move of {} is {:?}: {}",
                    it.name,
                    it.status,
                    it.message
                );
            }
            ensure!(second.moves.is_empty(), "a second rebalance moves {:?}", second.moves);
            for group in world.shape.groups().filter(|group| world.shape.layout_of(*group) != Layout::Volume)
            {
                let on = |node| world.active(group).filter(|copy| copy.node == node).count();
                let counts: Vec<usize> = (0..world.nodes.len()).map(on).collect();
                let is_even = counts.iter().all(|a| counts.iter().all(|b| a.abs_diff(*b) <= 1));
                ensure!(is_even, "the nodes have {counts:?} copies of {}", GROUPS[group]);
            }
        }
        Event::Recovered => {
            let pending = world.moves().moves.into_iter().find(|it| it.status.is_pending());
            ensure!(pending.is_none(), "a move never ends: {pending:?}");
        }
        _ => {}
    }
    Ok(())
}
