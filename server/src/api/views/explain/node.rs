//! Explains the state of a node.

use proto::model::{Eligibility, Event, Liveness, NeighbourState};
use proto::time::Timestamp;
use proto::view::{Sentence, Story};
use server_core::alerts::conditions::node_lost;
use server_core::state::{Alloc, NodeRecord, State};

use super::MAX_ALLOCS_EXPLAINED;
use super::{in_short, past};

/// Tells the story of a node.
#[must_use]
pub fn of_node(state: &State, record: &NodeRecord, now: Timestamp) -> Story {
    let name = record.identity.name.clone();
    let here: Vec<&Alloc> = record.allocs.iter().filter_map(|id| state.allocs.get(*id)).collect();
    let mut live: Vec<&Alloc> = here.into_iter().filter(|alloc| !alloc.has_ended()).collect();
    live.sort_by_key(|alloc| (alloc.healthy, alloc.name()));
    let trouble = node_lost(state, record, now).map(|trouble| trouble.alert);
    let headline = match (&trouble, record.liveness) {
        (Some(alert), _) => alert.summary.clone(),
        (None, Liveness::Down) => {
            format!("{name} is lost with many others: its work is not replaced at once")
        }
        (None, Liveness::Up) => format!("{name} is up and runs {}", allocations(live.len())),
    };
    let mut present = vec![Sentence::new(Some(record.since), whether_it_takes_work(record))];
    present.extend(
        trouble.iter().flat_map(|alert| &alert.details).map(|line| Sentence::new(None, line.clone())),
    );
    let left_out = live.len().saturating_sub(MAX_ALLOCS_EXPLAINED);
    let told = live.iter().take(MAX_ALLOCS_EXPLAINED);
    present.extend(
        told.map(|alloc| {
            Sentence::new(Some(alloc.created_at), format!("{} {}", alloc.name(), in_short(alloc)))
        }),
    );
    present.extend((left_out > 0).then(|| {
        Sentence::new(None, format!("and {left_out} more; `minijob node status {name}` lists them"))
    }));
    let down = record.neighbours.iter().filter(|one| one.state == NeighbourState::Down);
    present.extend(down.map(|one| {
        Sentence::new(Some(one.since), format!("{} {} is down: {}", one.kind.word(), one.name, one.why))
    }));
    let next = match record.liveness {
        Liveness::Up if record.eligibility == Eligibility::Cordoned && record.drain.is_none() => {
            vec![Sentence::new(None, format!("`minijob node uncordon {name}` lets it take work again"))]
        }
        Liveness::Up => Vec::new(),
        Liveness::Down => vec![Sentence::new(
            None,
            format!(
                "when its agent answers it takes work again; `minijob node purge {name}` forgets it for good"
            ),
        )],
    };
    let events = state.events.of_node(record.identity.id);
    let past = past(state, events, |_: &Event| true);
    Story { name, headline, past, present, next, revision: state.revision }
}

fn allocations(number: usize) -> String {
    match number {
        0 => "nothing".to_owned(),
        1 => "1 allocation".to_owned(),
        more => format!("{more} allocations"),
    }
}

fn whether_it_takes_work(record: &NodeRecord) -> String {
    let NodeRecord { identity, .. } = record;
    let drain = record.drain.as_ref();
    match (record.liveness, drain) {
        (Liveness::Down, _) => format!("its agent at {} does not answer", identity.address),
        (_, Some(drain)) if drain.complete.is_some() => {
            format!("it was drained by {}, and has nothing left", drain.actor)
        }
        (_, Some(drain)) => format!("it is being drained by {}: its work moves to others", drain.actor),
        _ if record.eligibility == Eligibility::Cordoned => {
            "it is cordoned: it keeps what it has and takes nothing new".to_owned()
        }
        _ => format!("its agent at {} answers, and it takes work", identity.address),
    }
}
