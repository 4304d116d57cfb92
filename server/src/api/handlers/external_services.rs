//! Lists and explains the systemd units and containers that nodes monitor but minijob does not manage.

use proto::error::Error;
use proto::model::{Event, NeighbourState};
use proto::view::{NeighbourList, NeighbourView, Sentence, Story};
use server_core::state::State;

use super::{Caller, Capability};
use crate::cluster::Cluster;

/// Lists all that nodes look at without running it: what is down first, then by name.
///
/// # Errors
/// Forbidden.
pub fn list_neighbours(cluster: &Cluster, caller: &Caller) -> Result<NeighbourList, Error> {
    caller.need(Capability::Read)?;
    let state = cluster.snapshot();
    let mut items: Vec<NeighbourView> = all(&state).collect();
    items.sort_by(|one, other| {
        let order = |it: &NeighbourView| {
            (it.neighbour.state != NeighbourState::Down, it.neighbour.name.clone(), it.node_name.clone())
        };
        order(one).cmp(&order(other))
    });
    Ok(NeighbourList { items, next: None, revision: state.revision, warnings: Vec::new() })
}

fn all(state: &State) -> impl Iterator<Item = NeighbourView> {
    state.nodes.iter().flat_map(|(id, record)| {
        record.neighbours.iter().map(move |one| NeighbourView {
            node: *id,
            node_name: record.identity.name.clone(),
            neighbour: one.clone(),
        })
    })
}

/// Tells the story of what has this name on any node; none: nothing has it.
pub(super) fn why(state: &State, name: &str) -> Option<Story> {
    let found: Vec<NeighbourView> = all(state).filter(|one| one.neighbour.name == name).collect();
    let first = found.first()?;
    let told = |one: &NeighbourView| {
        let NeighbourView { node_name, neighbour, .. } = one;
        match neighbour.state {
            NeighbourState::Down => neighbour.trouble(node_name),
            state => format!("{name} on {node_name} is {}", state.word()),
        }
    };
    let is_about = |event: &&std::sync::Arc<Event>| event.subject.task.as_deref() == Some(name);
    let mut past: Vec<Sentence> = found
        .iter()
        .flat_map(|one| state.events.of_node(one.node).filter(is_about))
        .map(|event| Sentence::new(Some(event.time), event.message.clone()))
        .collect();
    past.sort_by_key(|sentence| sentence.at);
    let present = found.iter().map(|one| Sentence::new(Some(one.neighbour.since), told(one)));
    let place = match first.neighbour.kind {
        proto::model::NeighbourKind::Container => format!("`docker logs {name}`"),
        proto::model::NeighbourKind::Unit => format!("`journalctl -u {name}`"),
        proto::model::NeighbourKind::Disk => format!("`df -h {name}`"),
        proto::model::NeighbourKind::Certificate => "`journalctl -u minijob-agent`".to_owned(),
    };
    let next = format!("minijob looks at it and does not run it; {place} on {} shows more", first.node_name);
    Some(Story {
        name: name.to_owned(),
        headline: told(first),
        past,
        present: present.collect(),
        next: vec![Sentence::new(None, next)],
        revision: state.revision,
    })
}
