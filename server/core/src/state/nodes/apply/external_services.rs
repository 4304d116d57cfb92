//! Stores the external services and conditions of a node, and records an event when one goes down or
//! recovers.

use proto::ids::{Generation, NodeId};
use proto::model::{EventKind, MonitoredKind, MonitoredResource, MonitoredState, Reason, Severity, Subject};

use crate::state::admission::is_raised_by_servers;
use crate::state::history::events::EventDraft;
use crate::state::{Changes, Outcome, State};

/// Maximum number of external services and conditions that a node may report.
pub const MAX_MONITORED_PER_NODE: usize = 200;

impl State {
    /// Replaces the monitored resources of a node. A report from a superseded session is ignored.
    pub(in crate::state) fn put_monitored(
        &mut self,
        node: NodeId,
        generation: Generation,
        mut resources: Vec<MonitoredResource>,
        changes: &mut Changes,
    ) -> Outcome {
        resources.truncate(MAX_MONITORED_PER_NODE);
        let record = self.nodes.get(&node).filter(|record| record.generation == generation);
        let Some(record) = record else { return Outcome::Done };
        resources.retain(|resource| !is_raised_by_servers(resource));
        resources.extend(record.monitored.iter().filter(|resource| is_raised_by_servers(resource)).cloned());
        self.replace_monitored(node, resources, changes)
    }

    /// A task near its memory limit concerns its job, and not the other jobs of the node.
    fn subject_of_resource(&self, node: NodeId, resource: &MonitoredResource) -> Subject {
        let mut allocs = resource.allocs.iter().filter_map(|id| self.allocs.get(*id));
        match allocs.find(|alloc| alloc.node == node && resource.kind == MonitoredKind::Memory) {
            Some(alloc) => crate::state::allocs::apply::plans::subject_of(alloc),
            None => Subject { task: Some(resource.name.clone()), ..Subject::node(node) },
        }
    }

    /// Stores the monitored resources of a node, and records an event for each that went down or recovered.
    pub(in crate::state) fn replace_monitored(
        &mut self,
        node: NodeId,
        resources: Vec<MonitoredResource>,
        changes: &mut Changes,
    ) -> Outcome {
        let Some(record) = self.nodes.get(&node).cloned() else { return Outcome::Done };
        let is_down = |resource: &MonitoredResource| resource.state == MonitoredState::Down;
        let previous = |resource: &MonitoredResource| {
            record.monitored.iter().find(|other| (other.kind, &other.name) == (resource.kind, &resource.name))
        };
        let host = &record.identity.name;
        let recovery = |state: &Self, resource: &MonitoredResource| {
            let subject = state.subject_of_resource(node, resource);
            EventDraft::info(EventKind::MonitoredUp, subject, resource.recovery_message(host))
        };
        for resource in &resources {
            let was_down = previous(resource).is_some_and(is_down);
            if is_down(resource) && !was_down {
                let is_memory = resource.kind == MonitoredKind::Memory;
                let severity = if is_memory { Severity::Warning } else { Severity::Critical };
                let subject = self.subject_of_resource(node, resource);
                let draft = EventDraft::info(EventKind::MonitoredDown, subject, resource.down_message(host));
                self.record(changes, draft.severity(severity).reason(Reason::Down));
                self.record_data_loss(node, &resource.name);
            } else if resource.state == MonitoredState::Running && was_down {
                self.record(changes, recovery(self, resource));
            }
        }
        let is_reported = |resource: &MonitoredResource| {
            resources.iter().any(|other| (other.kind, &other.name) == (resource.kind, &resource.name))
        };
        for resource in record.monitored.iter().filter(|it| it.kind.is_node_condition() && !is_reported(it)) {
            self.record(changes, recovery(self, resource));
        }
        // A resource that is restarting stays down until it runs, so a restart loop does not produce an event
        // for every exit.
        let merged = resources.into_iter().map(|resource| {
            match previous(&resource).filter(|before| is_down(before)) {
                Some(before) if resource.state == MonitoredState::Changing => before.clone(),
                _ => resource,
            }
        });
        let merged: Vec<MonitoredResource> = merged.collect();
        let blocked = |all: &[MonitoredResource]| all.iter().filter_map(|resource| resource.blocks).max();
        if blocked(&merged) < blocked(&record.monitored) {
            self.mark_node_available(node, changes);
        } else if blocked(&merged) > blocked(&record.monitored) {
            // The scheduler moves the allocations that have not started yet.
            let allocs = self.allocs_on(&record);
            changes.jobs.extend(allocs.filter(|it| it.is_active()).map(|alloc| alloc.job.as_ref().clone()));
        }
        if let Some(mut record) = self.nodes.get_mut(&node) {
            record.monitored = merged.into();
        }
        changes.nodes.node(node);
        Outcome::Done
    }
}

#[cfg(test)]
mod tests {
    use proto::model::MonitoredKind;
    use proto::time::Timestamp;

    use super::*;
    use crate::state::Kind;
    use crate::testing::World;

    fn unit(state: MonitoredState) -> MonitoredResource {
        let reason = if state == MonitoredState::Down { "exited with 1" } else { "" };
        let (kind, name) = (MonitoredKind::Unit, "nginx.service".to_owned());
        MonitoredResource::new(kind, name, state, reason.into(), Timestamp(1))
    }

    #[test]
    fn unit_failure_and_recovery_each_record_one_event() {
        let mut world = World::new(1);
        let mut report = |state| {
            let node = world.node(0);
            let generation = world.state.nodes.get(&node).expect("the node exists").generation;
            let applied = world.apply(Kind::PutMonitored { node, generation, resources: vec![unit(state)] });
            applied.changes.events.iter().map(|event| event.message.clone()).collect::<Vec<_>>()
        };
        assert_eq!(report(MonitoredState::Running), Vec::<String>::new());
        assert_eq!(report(MonitoredState::Down), ["unit nginx.service on n0 is down: exited with 1"]);
        assert_eq!(report(MonitoredState::Down), Vec::<String>::new());
        assert_eq!(report(MonitoredState::Changing), Vec::<String>::new());
        assert_eq!(report(MonitoredState::Down), Vec::<String>::new(), "the unit has not run in between");
        assert_eq!(report(MonitoredState::Running), ["unit nginx.service on n0 is running again"]);
    }

    #[test]
    fn report_from_old_session_is_ignored() {
        let mut world = World::new(1);
        let kind = Kind::PutMonitored {
            node: world.node(0),
            generation: Generation(0),
            resources: vec![unit(MonitoredState::Down)],
        };
        assert!(world.apply(kind).changes.events.is_empty());
        assert!(world.state.nodes.get(&world.node(0)).expect("the node exists").monitored.is_empty());
    }
}
