//! Formats durations, names and causes for messages.

use std::borrow::Cow;
use std::time::Duration;

use proto::ids::NodeId;

use crate::state::{DecidingScore, State};

/// The maximum length of a cause in a list, so that it fits in one or two terminal lines.
const LINE_CHARS: usize = 240;

/// Formats a duration with about two significant figures: `25ms`, `0.3s`, `2.3s`, `42s`, `1m 5s`, `2h 5m`,
/// `3d 4h`.
#[must_use]
pub fn approx_duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    let (tenths, seconds) = ((millis + 50) / 100, (millis + 500) / 1000);
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    match seconds {
        _ if millis < 100 => format!("{millis}ms"),
        _ if tenths < 100 && tenths % 10 > 0 => format!("{}.{}s", tenths / 10, tenths % 10),
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{minutes}m {}s", seconds % 60),
        3600..86_400 => format!("{hours}h {}m", minutes % 60),
        _ => format!("{}d {}h", hours / 24, hours % 24),
    }
}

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

/// Describes why a node ranked below the chosen one.
#[must_use]
pub const fn runner_up_reason(score: DecidingScore) -> &'static str {
    match score {
        DecidingScore::Affinity => "lower affinity score",
        DecidingScore::Spread => "worse spread score",
        DecidingScore::Domain => "more allocations of the group in its failure domain",
        DecidingScore::AntiAffinity => "more allocations of the group on the node",
        DecidingScore::BinPack => "worse bin-packing score",
        DecidingScore::Id => "equal score, higher node id",
    }
}

/// Returns the name of a node, or its id when the node is not known.
#[must_use]
pub fn node_name(state: &State, id: NodeId) -> Cow<'_, str> {
    match state.nodes.get(&id) {
        Some(node) => Cow::Borrowed(&node.identity.name),
        None => Cow::Owned(id.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_to_two_figures() {
        let shown: Vec<String> = [0, 25, 250, 1_960, 2345, 3_990, 41_600, 65_000, 7_500_000, 273_600_000]
            .map(Duration::from_millis)
            .map(approx_duration)
            .into();
        assert_eq!(shown, ["0ms", "25ms", "0.3s", "2s", "2.3s", "4s", "42s", "1m 5s", "2h 5m", "3d 4h"]);
    }

    #[test]
    fn one_line_replaces_control_characters_and_truncates() {
        assert_eq!(one_line("no such file\n\tor directory\u{1b}[2J "), "no such file  or directory [2J");
        assert_eq!(one_line(&"x".repeat(1000)).chars().count(), LINE_CHARS + 1);
    }
}
