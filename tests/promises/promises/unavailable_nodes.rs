//! A node that is down holds up a deployment only for the reasons that the guide lists. A command that succeeds
//! without some copies says so.

use minijob::{FollowResult, Outcome};

use super::{Event, ensure};
use crate::agents::Link;
use crate::commands::describe;
use crate::job::{Layout, WEB};
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    let Event::Exited { report, .. } = event else { return Ok(()) };
    let (current, shown) = (world.history.current(), &report.last.as_ref().unwrap().deployment);
    let (healthy, count) = (world.healthy(WEB), current.groups[WEB].count);
    match report.result {
        FollowResult::Finished(Outcome::Healthy)
            if shown.health_gated && shown.groups.contains_key("web") =>
        {
            ensure!(
                healthy >= count || !shown.notes.is_empty(),
                "no note mentions the missing copies, and the command {}",
                describe(report)
            );
        }
        FollowResult::Finished(Outcome::Halted(_)) | FollowResult::TimedOut => {
            let is_users_choice = current.is_paused_by_user || current.is_failed_by_user;
            let kept = current.groups[WEB].earlier_counts.iter().copied().fold(count, u32::max);
            // The command updates nothing, and only asks for additional copies that need the node.
            let has_grown = current.groups[WEB].earlier_counts.iter().all(|earlier| *earlier < count);
            let only_adds_copies = !shown.health_gated && (has_grown || world.history.starts_from_nothing);
            let has_reason = only_adds_copies
                || (world.shape.layout == Layout::Volume && healthy < kept)
                || world.nodes.iter().any(|node| node.is_cordoned)
                || healthy <= 1;
            let is_node_down = world.nodes.iter().any(|node| node.link == Link::Down);
            ensure!(
                !is_node_down || !current.works() || is_users_choice || has_reason,
                "the reachable copies could be updated, but the command {}",
                describe(report)
            );
        }
        FollowResult::Finished(_) => {}
    }
    Ok(())
}
