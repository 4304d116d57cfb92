//! Adds node names and version differences to stored events.

use proto::model::{Event, EventKind};
use server_core::job_diff::changed_keys;
use server_core::state::State;

/// Shows a fact with the name that its node has now; the state keeps the id alone. A node that is forgotten has none. A new version of a job is told
/// with what it changes, for as long as it and the one before are kept.
#[must_use]
pub fn event(state: &State, event: &Event) -> Event {
    let mut shown = event.clone();
    let node = event.subject.node.and_then(|id| state.nodes.get(&id));
    shown.subject.node_name = node.map(|node| node.identity.name.clone());
    if let Some(changed) = changed(state, event) {
        shown.message = format!("{}: {changed}", shown.message);
    }
    shown
}

/// Returns what a version changes that a fact speaks of.
fn changed(state: &State, event: &Event) -> Option<String> {
    let is_version = matches!(event.kind, EventKind::JobUpdated | EventKind::JobSubmitted);
    let record = state.jobs.get(&event.subject.job_key()?).filter(|_| is_version)?;
    let at = record.versions.iter().position(|version| version.revision == event.revision)?;
    let (before, after) = (record.versions.get(at.checked_sub(1)?)?, &record.versions[at]);
    let says_it_not = event.message.ends_with(&format!("to version {}", after.version));
    (says_it_not && before.version.next() == after.version).then(|| changed_keys(&before.job, &after.job))
}

#[cfg(test)]
mod tests {
    use proto::ids::JobKey;

    use super::*;
    use crate::testing::{World, job};

    #[test]
    fn a_new_version_is_told_with_what_it_changes() {
        let mut world = World::new(1);
        (1..=3).for_each(|count| world.put(&job("web", count)));
        let key = JobKey::new("default", "web");
        let told: Vec<String> =
            world.state.events_of_job(&key).map(|one| event(&world.state, one).message).collect();
        let expected = [
            "job `web` was submitted",
            "job `web` was changed to version 2: groups.web.count",
            "job `web` was changed to version 3: groups.web.count",
        ];
        assert_eq!(told, expected);
    }
}
