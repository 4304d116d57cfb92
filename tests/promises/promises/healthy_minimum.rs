//! A deployment keeps `count` copies healthy if it starts first, and one fewer if it stops first. A lower count in
//! a new version applies only after the deployment has succeeded.

use proto::model::StopReason;

use super::{Event, ensure};
use crate::agents::{Link, Phase};
use crate::job::{GROUPS, Layout};
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    let Event::StopDecided(copy) = event else { return Ok(()) };
    if copy.phase != Phase::Healthy || world.nodes[copy.node].link == Link::Down || copy.is_canary {
        return Ok(());
    }
    let current = world.history.current();
    let group = &current.groups[copy.group];
    let earlier = *group.earlier_counts.iter().min().unwrap();
    let count = if current.can_be_rolled_back() { earlier } else { group.count.min(earlier) };
    match copy.stop_reason {
        Some(StopReason::ScaledDown) => {
            let remaining =
                world.copies.iter().filter(|it| it.group == copy.group && it.stop_reason.is_none());
            // The servers may keep a slot that has no copy at the moment, and remove a higher one.
            let is_surplus = copy.slot >= count || remaining.count() >= count as usize;
            ensure!(is_surplus, "{copy} is scaled down, but the group must keep {count} copies");
        }
        Some(StopReason::Replaced | StopReason::Restarted) => {
            let (healthy, minimum) = (world.healthy(copy.group), minimum(world, copy.group, count));
            let name = GROUPS[copy.group];
            ensure!(
                healthy >= minimum,
                "{name} keeps {healthy} healthy copies, not {minimum}, after the stop of {copy}"
            );
        }
        _ => {}
    }
    Ok(())
}

fn minimum(world: &World, group: usize, count: u32) -> u32 {
    let stop_first = count.saturating_sub(1);
    let is_degraded = !world.all_nodes_are_available();
    match world.shape.layout_of(group) {
        Layout::DynamicPort if !is_degraded => count,
        _ if !is_degraded => stop_first,
        // While copies are missing, `deployment resume` accepts the downtime.
        _ if world.history.current().is_resumed_by_user => 0,
        // The copies may need a quorum.
        Layout::Volume => stop_first,
        Layout::DynamicPort | Layout::StaticPort | Layout::Distinct => stop_first.min(1),
    }
}
