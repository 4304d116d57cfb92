//! Adds node names and version differences to stored events.

use proto::model::{Event, Reason};
use server_core::job_diff::changed_keys;
use server_core::state::State;

/// Returns an event with its node's current name filled in, unless the node has been purged. For a new job
/// version, appends the changed keys if both it and the previous version are still retained.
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

/// Returns the job file keys changed by the version that `event` reports.
fn changed(state: &State, event: &Event) -> Option<String> {
    let is_version = event.reason == Reason::SpecChanged;
    let record = state.jobs.get(&event.subject.job_key()?).filter(|_| is_version)?;
    let at = record.versions.iter().position(|version| version.revision == event.revision)?;
    let (before, after) = (record.versions.get(at.checked_sub(1)?)?, &record.versions[at]);
    (before.version.next() == after.version).then(|| changed_keys(&before.job, &after.job))
}

#[cfg(test)]
mod tests {
    use proto::ids::JobKey;

    use super::*;
    use crate::testing::{World, job};

    #[test]
    fn version_event_lists_changed_keys() {
        let mut world = World::new(1);
        (1..=3).for_each(|count| world.put(&job("web", count)));
        let key = JobKey::new("default", "web");
        let messages: Vec<String> =
            world.state.events_of_job(&key).map(|one| event(&world.state, one).message).collect();
        let expected = [
            "job `web` was submitted",
            "job `web` was updated to version 2: groups.web.count",
            "job `web` was updated to version 3: groups.web.count",
        ];
        assert_eq!(messages, expected);
    }
}
