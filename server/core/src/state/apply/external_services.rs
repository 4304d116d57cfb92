//! Stores the external services and conditions of a node, and records an event when one goes down or
//! recovers.

use proto::ids::{Generation, NodeId};
use proto::model::{EventKind, Neighbour, NeighbourState, Severity, Subject};

use crate::state::events::Fact;
use crate::state::{Changes, Outcome, State};

/// Maximum number of external services and conditions that a node may report.
pub const NEIGHBOURS_PER_NODE: usize = 200;

impl State {
    /// Puts all that a session says in the place of what was known of its node. What another session has said since holds.
    pub(super) fn put_neighbours(
        &mut self,
        node: NodeId,
        generation: Generation,
        mut all: Vec<Neighbour>,
        changes: &mut Changes,
    ) -> Outcome {
        all.truncate(NEIGHBOURS_PER_NODE);
        let Some(record) = self.nodes.get(&node).filter(|record| record.generation == generation).cloned()
        else {
            return Outcome::Done;
        };
        let is_down = |one: &Neighbour| one.state == NeighbourState::Down;
        let was = |one: &Neighbour| {
            record.neighbours.iter().find(|it| (it.kind, &it.name) == (one.kind, &one.name))
        };
        let host = &record.identity.name;
        let subject = |one: &Neighbour| Subject { task: Some(one.name.clone()), ..Subject::node(node) };
        for one in &all {
            let was_down = was(one).is_some_and(is_down);
            let fact = match one.state {
                NeighbourState::Down if !was_down => {
                    Fact::info(EventKind::NeighbourDown, subject(one), one.trouble(host))
                        .severity(Severity::Critical)
                        .reason("down")
                }
                NeighbourState::Running if was_down => {
                    Fact::info(EventKind::NeighbourUp, subject(one), one.relief(host))
                }
                _ => continue,
            };
            self.record(changes, fact);
        }
        let is_there = |one: &Neighbour| all.iter().any(|it| (it.kind, &it.name) == (one.kind, &one.name));
        for one in record.neighbours.iter().filter(|one| one.kind.is_silent_when_well() && !is_there(one)) {
            self.record(changes, Fact::info(EventKind::NeighbourUp, subject(one), one.relief(host)));
        }
        // One that is on its way was down until it runs: it is not well in between, and its next end is no news.
        let settled = all.into_iter().map(|one| match was(&one).filter(|before| is_down(before)) {
            Some(before) if one.state == NeighbourState::Changing => before.clone(),
            _ => one,
        });
        let settled: Vec<Neighbour> = settled.collect();
        if let Some(mut record) = self.nodes.get_mut(&node) {
            record.neighbours = settled.into();
        }
        changes.nodes.node(node);
        Outcome::Done
    }
}

#[cfg(test)]
mod tests {
    use proto::model::NeighbourKind;
    use proto::time::Timestamp;

    use super::*;
    use crate::state::Kind;
    use crate::testing::World;

    fn unit(state: NeighbourState) -> Neighbour {
        let why = if state == NeighbourState::Down { "exited with 1" } else { "" };
        let (kind, name) = (NeighbourKind::Unit, "nginx.service".to_owned());
        Neighbour { kind, name, state, why: why.into(), since: Timestamp(1) }
    }

    #[test]
    fn a_unit_that_goes_down_is_told_of_once_and_again_when_it_runs() {
        let mut world = World::new(1);
        let mut say = |state| {
            let node = world.node(0);
            let generation = world.state.nodes.get(&node).expect("it").generation;
            let applied = world.apply(Kind::PutNeighbours { node, generation, all: vec![unit(state)] });
            applied.changes.events.iter().map(|event| event.message.clone()).collect::<Vec<_>>()
        };
        assert_eq!(say(NeighbourState::Running), Vec::<String>::new());
        assert_eq!(say(NeighbourState::Down), ["unit nginx.service on n0 is down: exited with 1"]);
        assert_eq!(say(NeighbourState::Down), Vec::<String>::new());
        assert_eq!(say(NeighbourState::Changing), Vec::<String>::new());
        assert_eq!(say(NeighbourState::Down), Vec::<String>::new(), "it has not run in between");
        assert_eq!(say(NeighbourState::Running), ["unit nginx.service on n0 runs again"]);
    }

    #[test]
    fn what_an_older_session_says_is_not_taken() {
        let mut world = World::new(1);
        let kind = Kind::PutNeighbours {
            node: world.node(0),
            generation: Generation(0),
            all: vec![unit(NeighbourState::Down)],
        };
        assert!(world.apply(kind).changes.events.is_empty());
        assert!(world.state.nodes.get(&world.node(0)).expect("it").neighbours.is_empty());
    }
}
