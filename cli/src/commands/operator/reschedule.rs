//! `minijob operator reschedule`: ends the reschedule pause that follows the loss of many nodes at once.

use proto::api::nodes::ResumeRescheduling;

use crate::api_client;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

const EXAMPLES: &str = "\
When a third of the nodes, across several failure domains, become unreachable at
once, the cause is usually a network partition. Rescheduling is then paused for
a minute and continues one node at a time. `minijob status` shows the pause.
The settings mass_loss_threshold and reschedule_pause control it.

Examples:
  minijob operator reschedule resume  Reschedule all lost allocations now
  minijob operator settings set reschedule_pause=10m";

#[derive(Debug, clap::Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum RescheduleCommand {
    /// End the pause and reschedule all lost allocations now
    Resume,
}

pub(super) fn main(command: &RescheduleCommand, global: &Global) -> Result<Exit, Failure> {
    let RescheduleCommand::Resume = command;
    let result = api_client::send(global, &ResumeRescheduling {})?;
    let summary = match result.changed {
        true => "rescheduling resumed; replacing the lost allocations",
        false => "nothing changed: rescheduling is not paused",
    };
    Out::new(global).report(&result, summary)
}
