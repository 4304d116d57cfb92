//! Builds one notice per node for logs that cannot be read.

use std::collections::{BTreeMap, BTreeSet};

use proto::error::{Error, Kind};
use proto::ids::NodeId;
use proto::model::Liveness;
use proto::time::Timestamp;
use server_core::format;
use server_core::state::{State, list_some};

use super::{LogChunk, notice_chunk};

/// Maximum number of allocations listed in one notice.
const MAX_LISTED: usize = 8;

/// Sources that could not be opened, grouped by node and error.
#[derive(Debug, Default)]
pub(super) struct Unreadable {
    nodes: BTreeMap<(NodeId, String), Affected>,
}

/// The names of unreadable allocations. `missing` is false if all of them have been superseded.
#[derive(Debug, Default)]
struct Affected {
    names: BTreeSet<String>,
    missing: bool,
    /// Whether the cause is a limit, and not the node.
    is_refused: bool,
}

impl Unreadable {
    /// Records that the output of the allocation `name` could not be opened. `superseded` means that a newer
    /// allocation occupies its slot.
    pub(super) fn record(&mut self, node: NodeId, name: String, error: &Error, superseded: bool) {
        let named = self.nodes.entry((node, error.message.clone())).or_default();
        named.names.insert(name);
        named.missing |= !superseded;
        named.is_refused = error.kind == Kind::Refused;
    }

    pub(super) fn into_notices(self, state: &State, now: Timestamp) -> Vec<LogChunk> {
        let down = |node: &NodeId| state.nodes.get(node).filter(|node| node.liveness == Liveness::Down);
        let mut by_reason: BTreeMap<String, Affected> = BTreeMap::new();
        for ((node, reason), named) in self.nodes {
            let reason = down(&node).map_or(reason, |record| {
                let length = format::approx_duration(now.since(record.since));
                format!("node {} has been down for {length}", state.node_name(node))
            });
            let all = by_reason.entry(reason).or_default();
            all.names.extend(named.names);
            all.missing |= named.missing;
            all.is_refused = named.is_refused;
        }
        let notice = |(reason, Affected { names, missing, is_refused })| {
            let until =
                if is_refused { "other log streams have ended" } else { "the node is available again" };
            let names = list_some(&Vec::from_iter(names), MAX_LISTED);
            notice_chunk(format!("{reason}: the output of {names} cannot be read until {until}"), missing)
        };
        by_reason.into_iter().map(notice).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[test]
    fn one_notice_per_node_lists_allocations_and_downtime() {
        let mut world = World::new(3);
        world.lose(1);
        let since = world.state.nodes.get(&NodeId(1)).expect("it").since;
        let mut unreadable = Unreadable::default();
        for (node, index, reason) in
            [(1, 0, "node x is not connected"), (1, 1, "it did not dial"), (2, 2, "busy")]
        {
            let superseded = index != 1;
            let error = Error::unavailable(reason);
            unreadable.record(NodeId(node), format!("web.{index}"), &error, superseded);
        }
        let now = since.plus(std::time::Duration::from_secs(180));
        let name = &world.state.nodes.get(&NodeId(1)).expect("it").identity.name;
        let expected = [
            ("busy: the output of web.2 cannot be read until the node is available again".to_owned(), false),
            (
                format!(
                    "node {name} has been down for 3m 0s: the output of web.0, web.1 cannot be read until the node is available again"
                ),
                true,
            ),
        ];
        let expected = expected.map(|(text, missing)| notice_chunk(text, missing));
        assert_eq!(unreadable.into_notices(&world.state, now), expected);
    }

    #[test]
    fn long_lists_are_truncated() {
        let names: Vec<String> = (10..30).map(|index| format!("w.{index}")).collect();
        let list = list_some(&names, MAX_LISTED);
        assert!(list.ends_with("w.17 and 12 more"), "{list}");
    }
}
