//! Formats durations, names and causes for messages.

use proto::ids::NodeId;

pub use crate::duration::approx_duration;
use crate::state::{DecidingScore, JobRecord, State};

/// The maximum length of a cause in a list, so that it fits in one or two terminal lines.
const LINE_CHARS: usize = 240;

/// Converts a string to a single line. Control characters become spaces, and long strings are truncated with
/// an ellipsis.
#[must_use]
pub fn one_line(text: &str) -> String {
    let mut chars = text.trim().chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut line: String = chars.by_ref().take(LINE_CHARS).collect();
    if chars.next().is_some() {
        line.push('…');
    }
    line
}

#[must_use]
pub const fn runner_up_reason(score: DecidingScore) -> &'static str {
    match score {
        DecidingScore::StartFailure => "the group recently failed to start there",
        DecidingScore::Affinity => "lower affinity score",
        DecidingScore::Spread => "worse spread score",
        DecidingScore::Domain => "more allocations of the group in its failure domain",
        DecidingScore::AntiAffinity => "more allocations of the group on the node",
        DecidingScore::Load => "higher load",
        DecidingScore::BinPack => "worse bin-packing score",
        DecidingScore::Id => "equal score, higher node id",
    }
}

/// Names the node of a colocated job, and says whether the job can leave it. Returns `None` if it has no node.
#[must_use]
pub fn colocation(state: &State, record: &JobRecord) -> Option<String> {
    let mut data: Vec<(&str, NodeId)> = record.colocated_data().collect();
    data.dedup();
    if let Some((_, node)) = data.first() {
        let groups = data.iter().map(|(group, _)| *group).collect::<Vec<_>>().join(", ");
        let node = state.node_name(*node);
        return Some(format!(
            "the job stays on {node} and does not fail over: the volumes of {groups} are there"
        ));
    }
    let node = state.node_name(record.node.filter(|_| !record.stopped)?);
    let pin = record.current().job.groups.values().find_map(|group| group.placement.node.as_ref());
    Some(match pin {
        _ if state.is_moving(record) => format!("the job moves to {node} when its allocations have stopped"),
        Some(pin) if *pin == node => {
            format!("the job stays on {node} and does not fail over: `node` pins it there")
        }
        Some(pin) => format!("the job is on {node} and does not fail over: `node` pins it to {pin}"),
        None => format!("the job is colocated on {node} and fails over as a whole"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_replaces_control_characters_and_truncates() {
        assert_eq!(one_line("no such file\n\tor directory\u{1b}[2J "), "no such file  or directory [2J");
        assert_eq!(one_line(&"x".repeat(1000)).chars().count(), LINE_CHARS + 1);
    }
}
