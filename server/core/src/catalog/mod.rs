//! The service catalog in the form in which the servers send it.
//!
//! [`Rows`] has one encoded [`Update`] per node, group and copy. It and the tables of the state are persistent maps, and a
//! comparison of two such maps skips the parts that they share. The cost of [`Builder::advance`] and of
//! [`Rows::updates_since`] is therefore proportional to the changes.

mod entries;
pub mod ingress;

pub use entries::copy_entry;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use proto::catalog::{CopyEntry, GroupKey, Update};
use proto::encoding::encode;
use proto::ids::{AllocId, JobKey, NodeId};

use crate::state::{Addresses, Alloc, JobRecord, State};

/// Once the catalog has this size, a copy whose row exceeds [`LARGE_ROW_BYTES`] is listed without its services. Each copy
/// repeats the tags and metadata of its group, so one job could otherwise make the catalog too large to send.
const LARGE_CATALOG_BYTES: usize = 32 << 20;
const LARGE_ROW_BYTES: usize = 1 << 10;

/// The node and the job of each running one-off task. The state has no record of them.
pub type OneOffs = BTreeSet<(NodeId, JobKey)>;

/// The variants are in the order in which an agent must apply their rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Range,
    Node(NodeId),
    Group(GroupKey),
    Copy(AllocId, GroupKey),
}

/// The catalog of one state. A clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    common: OrdMap<Key, Bytes>,
    /// Its values are encrypted. Only the ingress nodes get it.
    ingress: Arc<proto::ingress::Config>,
    ingress_nodes: Arc<BTreeSet<NodeId>>,
}

impl Rows {
    /// Returns whether no row was written since one of the two was cloned from the other.
    #[must_use]
    pub fn is_clone_of(&self, other: &Self) -> bool {
        self.common.ptr_eq(&other.common)
            && Arc::ptr_eq(&self.ingress, &other.ingress)
            && Arc::ptr_eq(&self.ingress_nodes, &other.ingress_nodes)
    }

    /// Returns the configuration of an ingress node, whose values are still encrypted.
    #[must_use]
    pub fn ingress_of(&self, node: NodeId) -> Option<&Arc<proto::ingress::Config>> {
        self.ingress_nodes.contains(&node).then_some(&self.ingress)
    }

    /// Returns whether [`Self::updates_since`] starts with [`Update::Reset`].
    #[must_use]
    pub fn is_reset_since(&self, old: &Self) -> bool {
        self.common.get(&Key::Range) != old.common.get(&Key::Range)
    }

    /// Returns the encoded [`Update`]s for an agent that has `old`. They are the complete catalog if `old` is empty or has
    /// another range.
    #[must_use]
    pub fn updates_since(&self, old: &Self) -> Vec<Bytes> {
        if self.is_reset_since(old) {
            return self.common.values().cloned().collect();
        }

        let removal = |key: Key| match key {
            Key::Range => None,
            Key::Node(id) => Some(Update::Node(id, None)),
            Key::Group(group) => Some(Update::Group(group, None)),
            Key::Copy(id, group) => Some(Update::Copy(group, id, None)),
        };
        let updates = old.common.diff(&self.common).filter_map(|item| match item {
            DiffItem::Add(_, row) | DiffItem::Update { new: (_, row), .. } => Some(row.clone()),
            DiffItem::Remove(key, _) => Some(encode(&removal(key.clone())?).into()),
        });
        updates.collect()
    }
}

/// Keeps the catalog of the newest state that it was given.
#[derive(Debug, Default)]
pub struct Builder {
    state: State,
    rows: Rows,
    /// The total size of the rows.
    bytes: usize,
    /// The rows of the allocations that the state does not know.
    unknown: Vec<Key>,
    one_offs: OneOffs,
}

impl Builder {
    /// Returns the state that the rows describe.
    #[must_use]
    pub const fn state(&self) -> &State {
        &self.state
    }

    #[must_use]
    pub const fn rows(&self) -> &Rows {
        &self.rows
    }

    /// Updates the rows to describe `state`. Returns the number of nodes, groups and allocations that it had to examine.
    pub fn advance(&mut self, state: &State) -> usize {
        if self.state.epochs.current != state.epochs.current {
            // After a restore, an ID can refer to another allocation.
            *self = Self::default();
        }
        let old = std::mem::replace(&mut self.state, state.clone());

        self.put(Key::Range, Some(encode(&Update::Reset(state.settings.service_range))));
        let mut examined = self.advance_nodes(&old, state);
        examined += self.advance_groups(&old, state);

        // An unknown allocation may have become known, so its old row must go before the new one is written.
        for key in std::mem::take(&mut self.unknown) {
            self.put(key, None);
        }
        examined += self.advance_changed_allocs(&old, state);
        examined += self.advance_changed_jobs(&old, state);
        examined += self.put_unknown_copies(state);

        self.advance_ingress(&old, state);
        examined
    }

    fn advance_nodes(&mut self, old: &State, state: &State) -> usize {
        let revoked = changed_keys(&old.credentials.revoked, &state.credentials.revoked).map(NodeId);
        let enrolled = changed_keys(&old.credentials.enrolled_agents, &state.credentials.enrolled_agents);

        let ingress = old.ingress.settings.nodes.symmetric_difference(&state.ingress.settings.nodes).copied();

        let is_live = |alloc: Option<&Alloc>| alloc.is_some_and(|alloc| !alloc.is_terminal());
        let allocs = state
            .allocs
            .changed_since(&old.allocs)
            .filter(|(before, after)| is_live(*before) != is_live(*after));
        let hosts = allocs.filter_map(|(before, after)| Some(before.or(after)?.node));

        let changed =
            revoked.chain(enrolled).chain(ingress).chain(hosts).chain(state.nodes.changed_since(&old.nodes));
        let changed: BTreeSet<NodeId> = changed.collect();
        changed.iter().for_each(|id| self.put_node(*id));
        changed.len()
    }

    pub fn set_one_offs(&mut self, one_offs: OneOffs) {
        let before = std::mem::replace(&mut self.one_offs, one_offs);
        for (node, _) in &before ^ &self.one_offs {
            self.put_node(node);
        }
    }

    fn put_node(&mut self, id: NodeId) {
        let entry = entries::node_entry(&self.state, id, &self.one_offs);
        self.put(Key::Node(id), entry.map(|entry| encode(&Update::Node(id, Some(entry)))));
    }

    fn advance_groups(&mut self, old: &State, state: &State) -> usize {
        let groups = changed_groups(old, state);
        let examined = groups.len();
        for group in groups {
            let update =
                entries::group_entry(state, &group).map(|entry| Update::Group(group.clone(), Some(entry)));
            self.put(Key::Group(group), update.as_ref().map(encode));
        }
        examined
    }

    fn advance_changed_allocs(&mut self, old: &State, state: &State) -> usize {
        let mut examined = 0;
        for (before, after) in state.allocs.changed_since(&old.allocs) {
            if before.zip(after).is_some_and(|(old, new)| entries::has_same_entry(old, new)) {
                continue;
            }

            if let Some(alloc) = after.or(before) {
                self.put_copy(group_of(alloc), alloc.id, after.and_then(|alloc| copy_entry(state, alloc)));
                examined += 1;
            }

            // A lost allocation stays in the catalog until its replacement serves.
            let previous = after.and_then(|alloc| state.allocs.get(alloc.previous?));
            if let Some(lost) = previous.filter(|previous| previous.lost) {
                self.put_copy(group_of(lost), lost.id, copy_entry(state, lost));
            }
        }
        examined
    }

    /// The entry of a lost allocation or a canary also depends on the rest of its job.
    fn advance_changed_jobs(&mut self, old: &State, state: &State) -> usize {
        let mut examined = 0;
        for record in state.jobs.changed_since(&old.jobs).filter_map(|(_, after)| after) {
            let lost = record.lost.iter().map(|(_, _, id)| id);
            let replacements = record.replacements.values().flat_map(|slots| slots.values());
            for alloc in lost.chain(replacements).filter_map(|id| state.allocs.get(*id)) {
                self.put_copy(group_of(alloc), alloc.id, copy_entry(state, alloc));
                examined += 1;
            }
        }
        examined
    }

    fn put_unknown_copies(&mut self, state: &State) -> usize {
        let mut examined = 0;
        for (group, id, entry) in entries::unknown_copies(state) {
            self.unknown.push(Key::Copy(id, group.clone()));
            self.put_copy(group, id, Some(entry));
            examined += 1;
        }
        examined
    }

    /// Replaces only the values that differ, because [`Rows::is_clone_of`] compares pointers.
    fn advance_ingress(&mut self, old: &State, state: &State) {
        let nodes = ingress::nodes(state).map(|node| node.identity.id).collect();
        if *self.rows.ingress_nodes != nodes {
            self.rows.ingress_nodes = Arc::new(nodes);
        }

        if !ingress::may_differ(old, state) {
            return;
        }
        let config = ingress::config(state);
        if config != *self.rows.ingress {
            self.rows.ingress = Arc::new(config);
        }
    }

    fn put_copy(&mut self, group: GroupKey, id: AllocId, entry: Option<CopyEntry>) {
        let encode_row = |entry| encode(&Update::Copy(group.clone(), id, Some(entry)));
        let row = entry.map(|entry| {
            let full = encode_row(entry.clone());
            let fits = full.len() <= LARGE_ROW_BYTES || self.bytes < LARGE_CATALOG_BYTES;
            if fits { full } else { encode_row(CopyEntry { services: Vec::new(), ..entry }) }
        });
        self.put(Key::Copy(id, group), row);
    }

    /// Replaces or removes a row. An equal row is left alone, so that it stays shared with earlier clones.
    fn put(&mut self, key: Key, row: Option<Vec<u8>>) {
        if self.rows.common.get(&key).map(|old| &old[..]) == row.as_deref() {
            return;
        }

        self.bytes += row.as_ref().map_or(0, Vec::len);
        let old = match row {
            Some(row) => self.rows.common.insert(key, row.into()),
            None => self.rows.common.remove(&key),
        };
        self.bytes -= old.map_or(0, |old| old.len());
    }
}

fn group_of(alloc: &Alloc) -> GroupKey {
    GroupKey { job: alloc.job.as_ref().clone(), group: alloc.group.to_string() }
}

/// Returns the groups whose addresses have changed, and those of the jobs that have another specification.
fn changed_groups(old: &State, new: &State) -> BTreeSet<GroupKey> {
    let mut groups: BTreeSet<GroupKey> =
        changed_keys(&old.addresses.groups, &new.addresses.groups).map(Addresses::owner_of).collect();

    // The earlier ports of a route come from the retained versions.
    let spec = |record: &JobRecord| (Arc::as_ptr(&record.current().job), record.versions.len());
    let jobs =
        new.jobs.changed_since(&old.jobs).filter(|(before, after)| before.map(spec) != after.map(spec));
    for record in jobs.flat_map(|(before, after)| before.into_iter().chain(after)) {
        let key = |name: &String| GroupKey { job: record.key.as_ref().clone(), group: name.clone() };
        groups.extend(record.current().job.groups.keys().map(key));
    }
    groups
}

fn changed_keys<K: Ord + Clone, V: PartialEq>(
    old: &OrdMap<K, V>,
    new: &OrdMap<K, V>,
) -> impl Iterator<Item = K> {
    old.diff(new).map(|item| match item {
        DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. } => {
            key.clone()
        }
    })
}

#[cfg(test)]
mod tests;
