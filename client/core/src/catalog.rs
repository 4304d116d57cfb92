//! Turns the catalog messages of a session into changes of the agent's catalog.

use std::collections::BTreeMap;

use proto::catalog::{Catalog, Change, GroupEntry, GroupKey, Update};
use proto::encoding::decode;
use proto::wire::v1;

use crate::assignments::{Position, position_from_wire};

/// The maximum encoded size of a catalog.
pub const CATALOG_BYTES_MAX: usize = 256 << 20;

/// The reason why the agent keeps its catalog instead of applying a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ignored {
    #[error("it comes from another cluster, or from an older state than the agent has seen")]
    Outdated,
    #[error("the agent cannot decode it; upgrade the agent")]
    Unreadable,
    #[error("it is larger than {} MiB", CATALOG_BYTES_MAX >> 20)]
    TooLarge,
}

/// The receiving side of one session.
#[derive(Debug)]
pub struct Receiver {
    newest: Position,
    /// Whether a complete catalog has begun, and no message was ignored since.
    is_in_sync: bool,
    /// The updates of the batch that is not yet complete, and their size.
    pending: (Vec<Update>, usize),
}

impl Receiver {
    /// `newest` is the newest position that the agent has seen.
    #[must_use]
    pub const fn new(newest: Position) -> Self {
        Self { newest, is_in_sync: false, pending: (Vec::new(), 0) }
    }

    /// Returns the changes to `catalog` if `part` completes a batch.
    ///
    /// # Errors
    /// If the part cannot be applied. All further parts then return `None` until a complete catalog arrives.
    pub fn receive(
        &mut self,
        part: &v1::CatalogPart,
        catalog: &Catalog,
    ) -> Result<Option<Vec<Change>>, Ignored> {
        let was_in_sync = std::mem::take(&mut self.is_in_sync);
        let (mut updates, mut bytes) = std::mem::take(&mut self.pending);
        let position = position_from_wire(part.position).map_err(|_| Ignored::Unreadable)?;
        if !position.is_not_older_than(self.newest) {
            return Err(Ignored::Outdated);
        }
        for row in &part.updates {
            updates.push(decode(row).map_err(|_| Ignored::Unreadable)?);
            bytes += row.len();
        }
        if bytes > CATALOG_BYTES_MAX {
            return Err(Ignored::TooLarge);
        }
        if !was_in_sync && !matches!(updates.first(), Some(Update::Reset(_))) {
            return Ok(None);
        }
        (self.newest, self.is_in_sync) = (position, true);
        if part.more {
            self.pending = (updates, bytes);
            return Ok(None);
        }
        Ok(Some(changes(catalog, updates)))
    }
}

/// Combines the updates of each group and its copies into one change.
fn changes(catalog: &Catalog, updates: Vec<Update>) -> Vec<Change> {
    let is_complete = matches!(updates.first(), Some(Update::Reset(_)));
    let current = |key: &GroupKey| catalog.groups().get(key).filter(|_| !is_complete).cloned();
    let (mut changes, mut groups) = (Vec::new(), BTreeMap::<GroupKey, Option<GroupEntry>>::new());
    let mut ingress = None;
    for update in updates {
        match update {
            Update::Reset(range) => changes.push(Change::Reset(range)),
            Update::Node(id, entry) => changes.push(Change::Node(id, entry)),
            Update::Ingress(config) => ingress = Some(config),
            Update::Route(entry) => {
                if let Some(Some(config)) = &mut ingress {
                    config.routes.push(entry);
                }
            }
            Update::RouteValue(label, value) => {
                if let Some(Some(config)) = &mut ingress {
                    config.values.insert(label, value);
                }
            }
            Update::Group(key, entry) => {
                let group = groups.entry(key).or_insert_with_key(current);
                let copies = group.take().map(|old| old.copies).unwrap_or_default();
                *group = entry.map(|entry| GroupEntry { copies, ..entry });
            }
            Update::Copy(key, id, entry) => match (groups.entry(key).or_insert_with_key(current), entry) {
                (Some(group), Some(entry)) => drop(group.copies.insert(id, entry)),
                (Some(group), None) => drop(group.copies.remove(&id)),
                (None, _) => {}
            },
        }
    }
    changes.extend(groups.into_iter().map(|(key, entry)| Change::Group(key, entry)));
    changes.extend(ingress.map(|config| Change::Ingress(config.map(Into::into))));
    changes
}

#[cfg(test)]
mod tests {
    use proto::catalog::{CopyEntry, DEFAULT_RANGE};
    use proto::encoding::encode;
    use proto::ids::{AllocId, ClusterEpoch, JobKey, NodeId, Revision};

    use super::*;
    use crate::assignments::position_to_wire;

    fn at(cluster_epoch: u64, revision: u64) -> Position {
        Position {
            cluster_epoch: ClusterEpoch(cluster_epoch),
            leader_epoch: Revision(1),
            revision: Revision(revision),
        }
    }

    fn web() -> GroupKey {
        GroupKey { job: JobKey::new("default", "web"), group: "web".into() }
    }

    fn group() -> Update {
        Update::Group(web(), Some(GroupEntry::default()))
    }

    fn copy(id: u64) -> Update {
        let entry =
            CopyEntry { node: NodeId(1), slot: 0, is_eligible: true, fault: None, services: Vec::new() };
        Update::Copy(web(), AllocId(id), Some(entry))
    }

    struct Agent(Receiver, Catalog);

    impl Agent {
        /// Returns the IDs of the copies after the message.
        fn receive(
            &mut self,
            position: Position,
            updates: &[Update],
            more: bool,
        ) -> Result<Vec<u64>, Ignored> {
            let updates = updates.iter().map(|update| encode(update).into()).collect();
            let part = v1::CatalogPart { position: Some(position_to_wire(position)), updates, more };
            let changes = self.0.receive(&part, &self.1)?;
            changes.into_iter().flatten().for_each(|change| self.1.apply(change));
            Ok(self.1.groups().values().flat_map(|group| group.copies.keys().map(|id| id.0)).collect())
        }
    }

    #[test]
    fn batch_applies_with_its_last_part_and_a_group_update_keeps_the_copies() {
        let mut agent = Agent(Receiver::new(at(1, 5)), Catalog::default());
        let reset = Update::Reset(DEFAULT_RANGE);
        assert_eq!(agent.receive(at(1, 5), &[reset.clone(), group(), copy(1)], false), Ok(vec![1]));
        assert_eq!(agent.receive(at(1, 6), &[group(), copy(2)], false), Ok(vec![1, 2]));
        assert_eq!(agent.receive(at(1, 7), &[Update::Copy(web(), AllocId(1), None)], false), Ok(vec![2]));
        assert_eq!(agent.receive(at(1, 8), &[reset, group()], true), Ok(vec![2]));
        assert_eq!(agent.receive(at(1, 8), &[copy(3)], false), Ok(vec![3]));
        assert_eq!(agent.receive(at(1, 9), &[Update::Group(web(), None), copy(4)], false), Ok(vec![]));
    }

    #[test]
    fn older_foreign_or_unreadable_message_is_ignored_until_the_next_complete_catalog() {
        let mut agent = Agent(Receiver::new(at(1, 5)), Catalog::default());
        let complete = |id| [Update::Reset(DEFAULT_RANGE), group(), copy(id)];
        assert_eq!(agent.receive(at(1, 4), &complete(1), false), Err(Ignored::Outdated));
        assert_eq!(agent.receive(at(2, 9), &complete(1), false), Err(Ignored::Outdated));
        assert_eq!(agent.receive(at(1, 6), &[group(), copy(2)], false), Ok(vec![]));
        assert_eq!(agent.receive(at(1, 6), &complete(3), false), Ok(vec![3]));
        let position = Some(position_to_wire(at(1, 7)));
        let garbage = v1::CatalogPart { position, updates: vec![vec![0xc1].into()], more: false };
        assert_eq!(agent.0.receive(&garbage, &agent.1), Err(Ignored::Unreadable));
        assert_eq!(agent.receive(at(1, 8), &[copy(4)], false), Ok(vec![3]));
    }
}
