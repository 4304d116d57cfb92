//! `minijob rebalance`: moves allocations to spread copies and load, and reports the progress.

use proto::api::jobs::Rebalance;
use proto::error::Error;
use proto::view::{MoveStatus, MoveView, RebalanceView};

use crate::api_client::{Servers, read, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Progress, Tone, count};

const EXAMPLES: &str = "\
Examples:
  minijob rebalance --dry-run     Show which allocations would move
  minijob rebalance               Move them, and wait until they are healthy
  minijob rebalance web api       Move only allocations of these jobs

Allocations move at the rate set by `migrate` in their job file. Those with
local volumes, batch jobs and system jobs never move.
Ctrl-C stops the progress output, but the moves continue.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Jobs to move [default: the jobs that `minijob status` lists]
    #[arg(value_name = "JOB")]
    pub jobs: Vec<String>,
    /// Show the moves without making them
    #[arg(long)]
    pub dry_run: bool,
    /// Also move services that are interrupted by a move
    #[arg(long)]
    pub allow_downtime: bool,
    /// Do not wait for the moves to finish
    #[arg(short, long, conflicts_with = "dry_run")]
    pub detach: bool,
}

/// # Errors
/// Fails if the server rejects the request, or if a move does not complete.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let request = Rebalance {
        namespace: global.namespace().unwrap_or_default().to_owned(),
        jobs: args.jobs.clone(),
        allow_downtime: args.allow_downtime,
        dry_run: args.dry_run,
    };
    let waits = !args.dry_run && !args.detach;
    let mut progress = Progress::new(global);
    let all = with_servers(global, async |servers| {
        let mut earlier = Vec::new();
        // A plan does not count on the capacity that its own moves free, so another one may follow.
        loop {
            let mut round = servers.send(&request).await?;
            for MoveView { name, from, to, downtime, .. } in &round.moves {
                let verb = if args.dry_run { "would move" } else { "will move" };
                let downtime = if *downtime { ", with downtime" } else { "" };
                progress.text(&format!("{name}: {verb} from {from} to {to}{downtime}"));
            }
            if waits {
                follow(&servers, &mut round, &mut progress).await?;
            }
            let is_last =
                round.moves.is_empty() || round.moves.iter().any(|it| it.status != MoveStatus::Done);
            earlier.append(&mut round.moves);
            if is_last {
                return Ok(RebalanceView { moves: earlier, ..round });
            }
        }
    })?;
    for left in &all.left {
        let text = format!("{}: stays on {}, because {}", left.name, left.node, left.reason);
        progress.toned(Tone::Warn, text);
    }
    progress.write_json(&all)?;
    let moves = count(all.moves.len(), "allocation");
    let failed = all.moves.iter().filter(|it| it.status == MoveStatus::Failed).count();
    if failed > 0 {
        let error = Error::conflict(format!("the rebalance did not complete for {failed} of {moves}"));
        let hint = "run `minijob why JOB` for the cause, and then `minijob rebalance` again";
        return Err(Failure::WithExitCode(error.hint(hint), Exit::FAILED));
    }
    progress.text(&match () {
        () if all.moves.is_empty() => "nothing to move".to_owned(),
        () if args.dry_run => format!("{moves} would move; nothing was changed"),
        () if args.detach => format!("moving {moves}; run the command again to follow the progress"),
        () => format!("moved {moves}"),
    });
    Ok(Exit::SUCCESS)
}

/// Updates the moves and prints each change, until all have ended. The servers limit how long that takes.
async fn follow(
    servers: &Servers,
    round: &mut RebalanceView,
    progress: &mut Progress,
) -> Result<(), Failure> {
    while round.moves.iter().any(|it| it.status.is_pending()) {
        let latest = read::rebalance(servers, round.revision).await?;
        round.revision = latest.revision;
        for known in round.moves.iter_mut().filter(|it| it.status.is_pending()) {
            let found = latest.moves.iter().find(|it| it.alloc == known.alloc).cloned();
            let now = found.unwrap_or_else(|| MoveView {
                status: MoveStatus::Failed,
                message: "the result is unknown, because the job was purged, restored or rebalanced again"
                    .to_owned(),
                ..known.clone()
            });
            let MoveView { name, to, message, .. } = &now;
            match now.status {
                MoveStatus::Planned if !message.is_empty() && *message != known.message => {
                    progress.text(&format!("{name}: {message}"));
                }
                status if status == known.status => {}
                MoveStatus::Planned => {}
                MoveStatus::Moving => progress.text(&format!("{name}: starting on {to}")),
                MoveStatus::Done => progress.toned(Tone::Good, format!("{name}: healthy on {to}")),
                MoveStatus::Failed => {
                    progress.toned(Tone::Bad, format!("{name}: the move to {to} was canceled: {message}"));
                }
            }
            *known = now;
        }
    }
    Ok(())
}
