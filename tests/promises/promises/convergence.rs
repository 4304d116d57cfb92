//! Once the faults end, the job reaches what the user last asked for, or the rollback of it.

use proto::model::DeploymentStatus;
use proto::view::Health;

use super::{Event, ensure};
use crate::agents::Phase;
use crate::job::GROUPS;
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    let Event::Recovered = event else { return Ok(()) };
    ensure!(
        !world.servers.has_busy_loop,
        "the scheduler ran in a busy loop, with a wake-up time in the past"
    );
    if let Some(following) = world.following.first() {
        return Err(format!("`{}` never exits", following.command.text(world.shape)));
    }
    if world.history.is_stopped {
        ensure!(world.copies.is_empty(), "the job is stopped, but has {}", world.copies[0]);
        return Ok(());
    }
    let current = world.history.current();
    let deployment = &current.deployment;
    // A deployment that has halted waits for the user. The promise `rollbacks` checks that it may halt.
    if deployment.failure.is_some() {
        return Ok(());
    }
    ensure!(
        !(deployment.health_gated && deployment.status.is_active()),
        "the deployment never ends: {} {:?}",
        deployment.message,
        deployment.notes
    );
    // A bad version stays if there was no healthy copy to protect.
    if !current.works() {
        return Ok(());
    }
    for copy in &world.copies {
        let is_wanted = copy.program == current.groups[copy.group].program && !copy.is_canary;
        ensure!(
            is_wanted && copy.phase == Phase::Healthy,
            "v{} is current, but {copy} remains",
            current.number
        );
    }
    for (group, wanted) in current.groups.iter().enumerate() {
        let healthy = world.healthy(group);
        ensure!(healthy == wanted.count, "{} has {healthy} copies, not {}", GROUPS[group], wanted.count);
    }
    let summary = world.servers.status().summary;
    ensure!(summary.health == Health::Healthy, "the job is {:?}: {}", summary.health, summary.message);
    ensure!(
        deployment.status == DeploymentStatus::Successful || current.is_stable,
        "v{} runs, but its deployment is {:?}",
        current.number,
        deployment.status
    );
    Ok(())
}
