//! No copy of any group is replaced before the canaries are promoted.

use proto::model::StopReason;

use super::{Event, ensure};
use crate::agents::Phase;
use crate::job::{Canary, WEB};
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    let Event::StopDecided(copy) = event else { return Ok(()) };
    if copy.stop_reason != Some(StopReason::Replaced) || copy.phase != Phase::Healthy || copy.is_canary {
        return Ok(());
    }
    let current = world.history.current();
    let shows_canaries = current.deployment.groups.values().any(|group| group.canaries > 0);
    // A group that is being scaled to 0 has nothing to promote, even if it inherits a canary.
    let has_canary = current.has_canary && current.groups[WEB].count > 0;
    let needs_user = world.shape.canary == Canary::Manual && has_canary && !current.is_promoted_by_user;
    ensure!(
        !(current.deployment.status.is_active() && (shows_canaries || needs_user)),
        "{copy} is replaced before the promotion of v{}",
        current.number
    );
    Ok(())
}
