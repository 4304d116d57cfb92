//! After a restore, no copy with a volume starts beside one that the servers do not know. The status says why the job
//! waits, and the command that it names ends the wait.

use proto::view::Health;

use super::{Event, ensure};
use crate::agents::Copy;
use crate::job::{GROUPS, WEB};
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    let writers =
        || world.copies.iter().filter(|it| it.group == WEB && it.started_at.is_some() && !it.has_ended());
    match event {
        Event::StartedAfterRestore(copy) if copy.group == WEB => {
            if let Some(other) = writers().find(|other| other.id != copy.id && other.slot == copy.slot) {
                return Err(format!("a second writer starts: {copy} beside {other}"));
            }
        }
        Event::RestoreSettled { has_stopped_unknown } => {
            let status = world.servers.status();
            let is_unknown = |copy: &&Copy| world.servers.state.allocs.get(copy.id).is_none();
            let text = format!("{} {:?} {:?}", status.summary.message, status.warnings, status.groups);
            let names_remedy = text.contains("minijob node stop-unknown");
            if *has_stopped_unknown {
                ensure!(!names_remedy && !text.contains("the restore"), "the job still waits: {text}");
            } else if let Some(copy) = writers().find(is_unknown) {
                ensure!(names_remedy, "the status does not mention {copy}: {text}");
                let is_wanted = status.groups.get(GROUPS[WEB]).is_some_and(|group| group.desired > 0);
                let is_empty = is_wanted && writers().all(|copy| is_unknown(&copy));
                ensure!(
                    !is_empty || status.summary.health != Health::Healthy,
                    "the job is healthy with {copy}"
                );
            }
        }
        _ => {}
    }
    Ok(())
}
