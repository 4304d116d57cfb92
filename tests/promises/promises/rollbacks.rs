//! A failed deployment ends with the releases, counts and secret values from before it, unless it has run on a
//! writable volume or the user turned rollbacks off. The promise `convergence` checks that they really run.

use proto::model::DeploymentStatus;
use proto::view::AllocView;

use super::{Event, ensure};
use crate::history::Version;
use crate::job::{GROUPS, Layout, WEB};
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    match event {
        Event::RolledBack { failed } => check_rollback(world, failed),
        Event::Failed => check_failure(world, world.history.current()),
        Event::BecameStable => {
            let current = world.history.current();
            for group in current.groups.iter().filter(|group| group.count > 0) {
                ensure!(group.program.works(), "v{} is stable with {}", current.number, group.program);
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

fn protects_data(world: &World) -> bool {
    world.shape.layout == Layout::Volume && world.shape.auto_revert.is_none()
}

fn check_failure(world: &World, failed: &Version) -> Result<(), String> {
    // The servers cannot know whether an agent has already started an allocation that is no longer on hold.
    let may_have_started =
        |alloc: &AllocView| alloc.group == GROUPS[WEB] && alloc.version == failed.number && !alloc.held;
    let may_have_changed_data =
        world.history.may_have_changed_data || world.servers.status().allocs.iter().any(may_have_started);
    // Without a health gate, the version has replaced no working copy that a rollback could restore.
    let may_halt = !failed.deployment.health_gated
        || world.shape.auto_revert == Some(false)
        || (protects_data(world) && may_have_changed_data)
        || failed.deployment.rollback_of.is_some()
        || world.history.last_stable().is_none_or(|stable| stable.has_programs_of(failed));
    ensure!(
        may_halt || failed.deployment.status == DeploymentStatus::RolledBack,
        "v{} is not rolled back: {}",
        failed.number,
        failed.deployment.message
    );
    Ok(())
}

fn check_rollback(world: &World, failed: &Version) -> Result<(), String> {
    let (rollback, number) = (world.history.current(), failed.number);
    ensure!(rollback.deployment.rollback_of == Some(number), "nobody asked for v{}", rollback.number);
    if !failed.is_failed_by_user {
        ensure!(
            world.shape.auto_revert != Some(false),
            "v{number} is rolled back despite `auto_revert: false`"
        );
        ensure!(
            !(protects_data(world) && failed.has_run_new_release),
            "v{number} is rolled back after it has run on a volume"
        );
    }
    let stable = world.history.last_stable().unwrap();
    for (group, restored) in rollback.groups.iter().enumerate() {
        let (name, program) = (GROUPS[group], stable.groups[group].program);
        ensure!(
            restored.program == program,
            "the rollback of v{number} gives {name} {}, not {program}",
            restored.program
        );
        let counts = &failed.groups[group].earlier_counts;
        ensure!(
            counts.contains(&restored.count),
            "the rollback of v{number} gives {name} the count {}, not one of {counts:?}",
            restored.count
        );
    }
    Ok(())
}
