//! A command asks for the releases, counts and secret values that the guides describe, and changes nothing else.

use proto::ids::JobVersion;
use proto::model::DeploymentStatus;

use super::{Event, ensure};
use crate::history::Version;
use crate::job::{Canary, GROUPS, Program, WEB};
use crate::script::Command;
use crate::world::World;

pub fn check(world: &World, event: &Event<'_>) -> Result<(), String> {
    match *event {
        Event::Accepted { command, before, was_stopped } => world
            .shape
            .groups()
            .try_for_each(|group| {
                let (program, counts) = expected(world, command, before, was_stopped, group)?;
                let (current, name) = (world.history.current(), GROUPS[group]);
                let (found, number) = (&current.groups[group], current.number);
                ensure!(found.program == program, "{name} of v{number} is {}, not {program}", found.program);
                ensure!(
                    counts.contains(&found.count),
                    "the count of {name} in v{number} is {}, not one of {counts:?}",
                    found.count
                );
                Ok(())
            })
            .map_err(|violation: String| format!("{violation}, after `{}`", command.text(world.shape))),
        Event::Refused { command, message } => {
            ensure!(may_be_refused(world, command), "`{}` is refused: {message}", command.text(world.shape));
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Returns the program and the possible counts of a group after a command.
fn expected(
    world: &World,
    command: &Command,
    before: &Version,
    was_stopped: bool,
    group: usize,
) -> Result<(Program, Vec<u32>), String> {
    let old = &before.groups[group];
    let with_current_secrets =
        |release| Program { release, secrets: (group == WEB).then_some(world.history.secrets) };
    let renewed = with_current_secrets(old.program.release);
    // During a deployment that changes the count, both values can be called the current count.
    let current_counts = || [before.counts_to_restore(group), vec![old.count]].concat();
    Ok(match command {
        Command::Run(files) => {
            let counts = files[group].count.map_or_else(current_counts, |count| vec![count]);
            (with_current_secrets(files[group].release), counts)
        }
        Command::Scale { group: scaled, count } if *scaled == group => (old.program, vec![*count]),
        Command::Revert(Some(number)) => {
            let target = &world.history.get(JobVersion(*number)).unwrap().groups[group];
            (with_current_secrets(target.program.release), vec![target.count])
        }
        Command::Revert(None) => {
            let target = revert_target(world, before).ok_or("no other release is stable")?;
            (with_current_secrets(target.groups[group].program.release), before.counts_to_restore(group))
        }
        Command::Restart => (renewed, vec![old.count]),
        Command::Start if was_stopped => {
            let is_skipped =
                before.deployment.failure.is_some() && world.history.current().number == before.number;
            (if is_skipped { old.program } else { renewed }, current_counts())
        }
        Command::SetSecrets(_) => {
            let may_be_skipped = was_stopped
                || before.deployment.status == DeploymentStatus::Paused
                || before.deployment.failure.is_some();
            let is_skipped = may_be_skipped && world.history.current().number == before.number;
            (if is_skipped { old.program } else { renewed }, vec![old.count])
        }
        // The promise `rollbacks` covers the version that follows `deployment fail`.
        _ => (old.program, vec![old.count]),
    })
}

/// Returns the newest stable version with other releases. The servers may have removed older versions.
fn revert_target<'w>(world: &'w World, from: &Version) -> Option<&'w Version> {
    world.history.versions.iter().rfind(|version| version.is_stable && !version.has_releases_of(from))
}

fn may_be_refused(world: &World, command: &Command) -> bool {
    let (current, is_stopped) = (world.history.current(), world.history.is_stopped);
    let is_running =
        current.deployment.status == DeploymentStatus::Running && current.deployment.health_gated;
    match command {
        Command::Run(_) => world.shape.canary != Canary::None && !world.all_nodes_are_available(),
        Command::Revert(Some(number)) => world.servers.deployment(JobVersion(*number)).is_none(),
        Command::Revert(None) => {
            revert_target(world, current).is_none_or(|target| !world.servers.is_stable(target.number))
        }
        Command::Scale { .. } | Command::Restart => is_stopped,
        Command::Promote => !current.deployment.awaiting_promotion,
        Command::Pause | Command::Fail => !is_running,
        Command::Resume => !current.is_paused_by_user,
        Command::Stop | Command::Start | Command::SetSecrets(_) => false,
    }
}
