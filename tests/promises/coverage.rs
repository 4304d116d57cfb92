//! The situations that the seeds must reach. Without them, a promise could hold only because nothing tests it.

use minijob::{FollowResult, Outcome};
use proto::model::{DeploymentStatus, StopReason};

use crate::agents::Link;
use crate::job::{Canary, Layout, WEB, Worker};
use crate::promises::Event;
use crate::script::Command;
use crate::world::World;

type Situation = (&'static str, fn(&World, &Event<'_>) -> bool);

pub const SITUATIONS: [Situation; 15] = [
    (
        "a rebalance moves several copies",
        |_, event| matches!(event, Event::Rebalanced { result, .. } if result.moves.len() > 1),
    ),
    ("a deployment cancels a rebalance", |world, event| {
        matches!(event, Event::Accepted { command: Command::Run(_), .. })
            && world.moves().moves.iter().any(|it| it.message.contains("new version"))
    }),
    ("a rollback restores a higher count", |world, event| {
        matches!(event, Event::RolledBack { failed }
            if failed.groups[WEB].count < world.history.current().groups[WEB].count)
    }),
    ("a rollback restores secret values", |world, event| {
        matches!(event, Event::RolledBack { failed }
            if failed.groups[WEB].program.secrets != world.history.current().groups[WEB].program.secrets)
    }),
    ("a deployment fails on a volume and pauses", |world, event| {
        matches!(event, Event::Failed)
            && world.history.current().deployment.status == DeploymentStatus::Paused
    }),
    (
        "scale during a deployment",
        |_, event| matches!(event, Event::Accepted { command: Command::Scale { .. }, before, .. } if before.can_be_rolled_back()),
    ),
    (
        "revert during a deployment",
        |_, event| matches!(event, Event::Accepted { command: Command::Revert(None), before, .. } if before.can_be_rolled_back()),
    ),
    (
        "secret set during a deployment",
        |_, event| matches!(event, Event::Accepted { command: Command::SetSecrets(_), before, .. } if before.can_be_rolled_back()),
    ),
    (
        "a paused deployment is resumed",
        |_, event| matches!(event, Event::Accepted { command: Command::Resume, before, .. } if before.is_paused_by_user),
    ),
    ("a job with two groups is promoted", |world, event| {
        matches!(event, Event::Accepted { command: Command::Promote, .. })
            && world.shape.worker != Worker::None
    }),
    ("a deployment with auto_promote succeeds", |world, event| {
        succeeds(world, event) && world.shape.canary == Canary::AutoPromote
    }),
    ("a stop-first deployment with slow stops succeeds", |world, event| {
        succeeds(world, event) && world.shape.stops_slowly && world.shape.layout == Layout::Volume
    }),
    ("a deployment succeeds without a copy whose node is down", |world, event| {
        succeeds(world, event) && world.healthy(WEB) < world.history.current().groups[WEB].count
    }),
    ("a deployment pauses for a node", |world, event| {
        let current = world.history.current();
        matches!(event, Event::Exited { report, .. } if matches!(report.result, FollowResult::Finished(Outcome::Halted(_))))
            && current.deployment.failure.is_none()
            && world.nodes.iter().any(|node| node.link == Link::Down)
            && !current.is_paused_by_user
    }),
    ("a drain moves a copy during a deployment", |world, event| {
        matches!(event, Event::StopDecided(copy) if world.nodes[copy.node].is_cordoned
            && matches!(copy.stop_reason, Some(StopReason::Drained | StopReason::Replaced)))
            && world.history.current().can_be_rolled_back()
    }),
];

fn succeeds(world: &World, event: &Event<'_>) -> bool {
    matches!(event, Event::BecameStable) && world.history.current().deployment.health_gated
}
