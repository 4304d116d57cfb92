//! The promises. Each one is a function that sees every event, and explains the violation if there is one.

mod convergence;
mod exit_codes;
mod good_versions;
mod healthy_minimum;
mod maintenance;
mod pause;
mod promotion;
mod rebalance;
mod requests;
mod rollbacks;
mod single_writer;
mod unavailable_nodes;

use minijob::Report;
use proto::model::Alert;
use proto::view::RebalanceView;

use crate::agents::Copy;
use crate::commands::Following;
use crate::history::Version;
use crate::script::Command;
use crate::world::World;

/// Something that has just happened. The world already shows its effects.
pub enum Event<'a> {
    /// The servers have accepted a command. `before` was the current version.
    Accepted {
        command: &'a Command,
        before: &'a Version,
        was_stopped: bool,
    },
    Refused {
        command: &'a Command,
        message: &'a str,
    },
    /// A command has stopped following its deployment.
    Exited {
        following: &'a Following,
        report: &'a Report,
    },
    /// The deployment of the current version has failed.
    Failed,
    /// The servers have created the current version by themselves.
    RolledBack {
        failed: &'a Version,
    },
    BecameStable,
    /// A drained node has rebooted in time and is in service again. These alerts were sent since the drain began.
    MaintenanceEnded(&'a [Alert]),
    /// A drained node has stayed away for longer than its maintenance timeout.
    MaintenanceTimedOut {
        node: usize,
        sent: &'a [Alert],
    },
    /// The servers have decided to stop a copy.
    StopDecided(&'a Copy),
    /// A rebalance of a healthy job has ended without a fault or another command, and a second one has begun.
    Rebalanced {
        result: &'a RebalanceView,
        second: &'a RebalanceView,
    },
    /// All faults have ended long ago.
    Recovered,
    /// An agent has started a copy after a restore.
    StartedAfterRestore(&'a Copy),
    /// All nodes have reported long ago, and the user may then have stopped the unknown copies.
    RestoreSettled {
        has_stopped_unknown: bool,
    },
}

pub struct Promise {
    pub name: &'static str,
    pub check: fn(&World, &Event<'_>) -> Result<(), String>,
}

pub const ALL: [Promise; 13] = [
    Promise { name: "requests", check: requests::check },
    Promise { name: "exit_codes", check: exit_codes::check },
    Promise { name: "rollbacks", check: rollbacks::check },
    Promise { name: "good_versions", check: good_versions::check },
    Promise { name: "convergence", check: convergence::check },
    Promise { name: "healthy_minimum", check: healthy_minimum::check },
    Promise { name: "promotion", check: promotion::check },
    Promise { name: "quiet_maintenance", check: maintenance::is_quiet },
    Promise { name: "maintenance_timeout", check: maintenance::times_out },
    Promise { name: "rebalance", check: rebalance::check },
    Promise { name: "pause", check: pause::check },
    Promise { name: "unavailable_nodes", check: unavailable_nodes::check },
    Promise { name: "single_writer", check: single_writer::check },
];

/// Returns the formatted message as a violation unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}
use ensure;
