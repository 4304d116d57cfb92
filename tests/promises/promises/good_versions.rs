//! The deployment of a version that works never fails by itself, whatever happens to the nodes and however long
//! the old copies take to stop.

use super::{Event, ensure};
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    if let Event::Failed = event {
        let failed = world.history.current();
        let cause = &failed.deployment.failure.as_ref().unwrap().message;
        ensure!(!failed.works() || failed.is_failed_by_user, "v{} works, but failed: {cause}", failed.number);
    }
    Ok(())
}
