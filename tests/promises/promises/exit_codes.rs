//! A command that exits with 0 has had the effect that it names, and one that fails says what state it left.

use minijob::{FollowResult, Outcome, Report};
use proto::model::DeploymentStatus;

use super::{Event, ensure};
use crate::agents::Phase;
use crate::commands::{Following, describe};
use crate::history::Version;
use crate::job::{Canary, GROUPS, WEB};
use crate::script::Command;
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    let Event::Exited { following, report } = event else { return Ok(()) };
    check_report(world, following, report).map_err(|violation| {
        format!("{violation}, but `{}` {}", following.command.text(world.shape), describe(report))
    })
}

fn check_report(world: &World, following: &Following, report: &Report) -> Result<(), String> {
    let (current, goal) = (world.history.current(), world.history.get(report.written.version).unwrap());
    let is_undisturbed = world.all_nodes_are_available() && world.disturbed_at < following.started_at;
    let FollowResult::Finished(outcome) = &report.result else {
        ensure!(goal.deployment.failure.is_none(), "the deployment failed long ago");
        ensure!(!(goal.works() && is_undisturbed), "the version works and all nodes are available");
        return Ok(());
    };
    match outcome {
        Outcome::Healthy => {
            ensure!(current.number == goal.number, "v{} is current", current.number);
            ensure!(!world.history.is_stopped, "the job is stopped");
            check_runs(world, goal, is_undisturbed)?;
            if following.command == Command::Restart && is_undisturbed {
                for copy in world.shape.groups().flat_map(|group| world.active(group)) {
                    let is_surplus = world.healthy(copy.group) > goal.groups[copy.group].count;
                    ensure!(
                        is_surplus || copy.started_at >= Some(following.started_at),
                        "{copy} was not restarted"
                    );
                }
            }
        }
        Outcome::AwaitingPromotion => {
            ensure!(world.shape.canary == Canary::Manual, "the job needs no promotion");
            // A copy that a superseded deployment has already updated can take the place of a canary.
            let is_ready = world
                .active(WEB)
                .any(|copy| copy.phase == Phase::Healthy && copy.program == goal.groups[WEB].program);
            let is_empty = current.groups[WEB].count == 0 && !describe(report).contains("healthy");
            ensure!(is_ready || is_empty, "no canary is healthy");
        }
        Outcome::RolledBack { rollback, .. } if rollback.status == DeploymentStatus::Successful => {
            check_runs(world, current, is_undisturbed)?;
        }
        Outcome::RolledBack { .. } => {}
        Outcome::Halted(_) | Outcome::Failed(_) => {
            let is_users_choice = goal.is_paused_by_user || goal.is_failed_by_user;
            ensure!(
                is_users_choice || !goal.works() || !is_undisturbed,
                "the version works and all nodes are available"
            );
        }
        Outcome::Stopped => {
            ensure!(world.history.is_stopped, "the job is not stopped");
        }
        Outcome::Superseded(_) => {
            ensure!(current.number > goal.number, "there is no newer version");
        }
        other => return Err(format!("a service cannot end as {other:?}")),
    }
    Ok(())
}

/// Checks that the reachable copies run a version, and that the groups which it deploys are healthy.
fn check_runs(world: &World, version: &Version, is_undisturbed: bool) -> Result<(), String> {
    for (group, wanted) in version.groups.iter().enumerate() {
        // If the version lowers the count, the surplus copies stop only after its success.
        let is_lowered = wanted.earlier_counts.iter().any(|count| *count > wanted.count);
        let updated = world.active(group).filter(|copy| copy.program == wanted.program).count() as u32;
        let has_surplus = is_lowered && (updated >= wanted.count || !is_undisturbed);
        for copy in world.active(group).filter(|copy| !copy.may_be_outdated && !has_surplus) {
            ensure!(copy.program == wanted.program, "{copy} does not run v{}", version.number);
        }
        let name = GROUPS[group];
        if version.deployment.health_gated && !version.deployment.groups.contains_key(name) {
            continue;
        }
        let needed = if is_undisturbed { wanted.count } else { wanted.count.min(1) };
        let healthy = world.healthy(group);
        ensure!(healthy >= needed, "{name} has {healthy} of {} healthy copies", wanted.count);
    }
    Ok(())
}
