//! Binds slots to the nodes that hold their volumes. Only an operator can move or release a binding.

use proto::error::Kind as ErrorKind;
use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{Desired, EventKind, Severity, Subject};

use super::node_admin::no_node;
use crate::state::events::Fact;
use crate::state::{Changes, JobRecord, Outcome, Refusal, State};

/// Jobs that the refusal to forget a node names.
const JOBS_NAMED: usize = 5;

impl State {
    /// Remembers where the data of a slot is, when what fills it has begun with volumes of its node. Calling it again changes nothing.
    pub(super) fn note_home(&mut self, id: AllocId) {
        let Some(alloc) = self.allocs.get(id).filter(|alloc| self.has_data(alloc)) else { return };
        let Some(record) = self.jobs.get_mut(alloc.job.as_ref()) else { return };
        record.homes.note(&alloc.group, alloc.index, alloc.node);
    }

    /// Notes that the data of slots that nothing fills is on another node, or given up. What nodes have is not touched: only who waits for
    /// it changes.
    pub(super) fn move_data(
        &mut self,
        key: &JobKey,
        (group, index): (Option<&str>, Option<u32>),
        to: Option<NodeId>,
        actor: &str,
        changes: &mut Changes,
    ) -> Outcome {
        let Some(record) = self.jobs.get(key) else {
            return Outcome::Refused(Refusal::new(ErrorKind::NotFound, format!("there is no job `{key}`")));
        };
        if let Some(unknown) = to.filter(|node| self.nodes.get(node).is_none()) {
            return Outcome::Refused(no_node(unknown));
        }
        let is_meant = |(name, slot, _): &(&str, u32, NodeId)| {
            group.is_none_or(|group| group == *name) && index.is_none_or(|index| index == *slot)
        };
        let (filled, free): (Vec<_>, Vec<_>) = record
            .homes
            .iter()
            .filter(is_meant)
            .map(|(name, slot, node)| (name.to_owned(), slot, node))
            .partition(|(name, slot, _)| record.filler_of(name, *slot).is_some());
        // Half of it would be given up, and the rest stay bound, which nobody would notice before it waits.
        if let Some(stopping) = filled.iter().find(|(name, slot, _)| self.ends(key, name, *slot)) {
            let message =
                format!("{}.{}.{} still stops: its data is in use", key.name, stopping.0, stopping.1);
            let hint = format!("again once `minijob status {key}` shows that it has stopped");
            return Outcome::Refused(Refusal::new(ErrorKind::Refused, message).hint(hint));
        }
        if free.is_empty() && !filled.is_empty() {
            let message = format!("what `{key}` has on its nodes is in use: nothing of it waits for data");
            let hint = format!("`minijob stop {key}` first, to let it begin somewhere else");
            return Outcome::Refused(Refusal::new(ErrorKind::Refused, message).hint(hint));
        }
        let moved: Vec<_> = free.into_iter().filter(|(.., node)| Some(*node) != to).collect();
        for (name, slot, from) in &moved {
            if let Some(record) = self.jobs.get_mut(key) {
                match to {
                    Some(node) => record.homes.note(name, *slot, node),
                    None => record.homes.forget(name, *slot),
                }
            }
            let subject = Subject { group: Some(name.clone()), index: Some(*slot), ..Subject::job(key) };
            let (whose, from) = (format!("{}.{name}.{slot}", key.name), self.called(*from));
            let said = match to.map(|node| self.called(node)) {
                Some(node) => format!(
                    "{actor} said that the data of {whose} is on {node}, not on {from}: it begins there"
                ),
                None => format!(
                    "{actor} gave up the data that {whose} has on {from}: it may begin anywhere, without it"
                ),
            };
            self.record(changes, Fact::info(EventKind::DataMoved, subject, said).severity(Severity::Warning));
        }
        if !moved.is_empty() {
            changes.jobs.insert(key.clone());
        }
        self.written(key, !moved.is_empty())
    }

    /// Returns whether what fills a slot is to end, and has not yet.
    fn ends(&self, key: &JobKey, group: &str, index: u32) -> bool {
        let Some(record) = self.jobs.get(key) else { return false };
        let filler = record.filler_of(group, index);
        if record.stopped {
            return filler.is_some();
        }
        filler
            .and_then(|id| self.allocs.get(id))
            .is_some_and(|alloc| matches!(alloc.desired, Desired::Stop(_)))
    }

    /// Returns the name of a node, or its id where it is forgotten.
    pub(super) fn called(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.identity.name.clone())
    }

    /// Refuses to forget a node that has the data of somebody.
    pub(super) fn has_data_of(&self, node: NodeId, name: &str) -> Option<Refusal> {
        let waits = |record: &&JobRecord| {
            let here = |(group, index, home): (&str, u32, NodeId)| {
                home == node && record.home_of(group, index) == Some(node)
            };
            record.homes.iter().any(here)
        };
        let jobs = self.jobs.iter().map(|(_, record)| record.as_ref()).filter(waits);
        let jobs: Vec<String> = jobs.map(|record| record.key.to_string()).collect();
        let first = jobs.first()?;
        let mut named =
            jobs.iter().take(JOBS_NAMED).map(|job| format!("`{job}`")).collect::<Vec<_>>().join(", ");
        if jobs.len() > JOBS_NAMED {
            named.push_str(&format!(" and {} more", jobs.len() - JOBS_NAMED));
        }
        let message = format!("node {name} has data of {named}, which would begin elsewhere without it");
        let hint = format!("`minijob volume forget {first}` gives the data of that job up");
        Some(Refusal::new(ErrorKind::Refused, message).hint(hint))
    }

    /// Forgets what nobody asks for of a node that is forgotten.
    pub(super) fn forget_homes_on(&mut self, key: &JobKey, node: NodeId) {
        let Some(record) = self.jobs.get(key) else { return };
        let here = record.homes.iter().filter(|(_, _, home)| *home == node);
        let here: Vec<(String, u32)> = here.map(|(group, index, _)| (group.to_owned(), index)).collect();
        for (group, index) in here {
            if let Some(record) = self.jobs.get_mut(key) {
                record.homes.forget(&group, index);
            }
        }
    }
}
