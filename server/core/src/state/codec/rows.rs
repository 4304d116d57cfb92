//! `#[serde(with = "rows")]` stores a collection as the list of its rows, without its indexes.
//!
//! It also covers the collections of `imbl`. That crate's own decoders reserve memory for the length that the
//! input claims, so a corrupt snapshot could abort the process.

use std::fmt;
use std::marker::PhantomData;

use imbl::{OrdMap, OrdSet, Vector};
use proto::ids::{JobKey, NodeId, RequestId};
use proto::model::Resources;
use proto::view::AuditEntry;
use serde::de::{DeserializeOwned, SeqAccess, Visitor};
use serde::ser::SerializeSeq as _;
use serde::{Deserializer, Serialize, Serializer};

use crate::state::dedup::CachedResult;
use crate::state::{
    Alloc, AuditLog, DedupCache, JobRecord, JobUids, Jobs, NodeRecord, NodeSlots, Nodes, Pages,
};

/// A collection that can be rebuilt by inserting its rows in order.
pub(crate) trait Rows: Default {
    type Row: DeserializeOwned;
    /// Returns values that encode like `Row`.
    fn rows(&self) -> impl Iterator<Item = impl Serialize>;
    fn load(&mut self, row: Self::Row);
}

pub(crate) fn serialize<S: Serializer>(table: &impl Rows, serializer: S) -> Result<S::Ok, S::Error> {
    // Without the length, the encoder would buffer all rows.
    let mut list = serializer.serialize_seq(Some(table.rows().count()))?;
    table.rows().try_for_each(|row| list.serialize_element(&row))?;
    list.end()
}

pub(crate) fn deserialize<'de, T: Rows, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    deserializer.deserialize_seq(Loader(PhantomData))
}

struct Loader<T>(PhantomData<T>);

impl<'de, T: Rows> Visitor<'de> for Loader<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of rows")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<T, A::Error> {
        let mut table = T::default();
        while let Some(row) = list.next_element()? {
            table.load(row);
        }
        Ok(table)
    }
}

impl<T: Clone + Serialize + DeserializeOwned> Rows for Vector<T> {
    type Row = T;
    fn rows(&self) -> impl Iterator<Item = impl Serialize> {
        self.iter()
    }
    fn load(&mut self, row: T) {
        self.push_back(row);
    }
}

impl<T: Ord + Clone + Serialize + DeserializeOwned> Rows for OrdSet<T> {
    type Row = T;
    fn rows(&self) -> impl Iterator<Item = impl Serialize> {
        self.iter()
    }
    fn load(&mut self, row: T) {
        self.insert(row);
    }
}

impl<K, V> Rows for OrdMap<K, V>
where
    K: Ord + Clone + Serialize + DeserializeOwned,
    V: Clone + Serialize + DeserializeOwned,
{
    type Row = (K, V);
    fn rows(&self) -> impl Iterator<Item = impl Serialize> {
        self.iter()
    }
    fn load(&mut self, (key, value): (K, V)) {
        self.insert(key, value);
    }
}

impl Rows for Jobs {
    type Row = JobRecord;
    fn rows(&self) -> impl Iterator<Item = impl Serialize> {
        self.iter().map(|(_, job)| job)
    }
    fn load(&mut self, job: JobRecord) {
        self.insert(job);
    }
}

impl Rows for Nodes {
    type Row = NodeRecord;
    fn rows(&self) -> impl Iterator<Item = impl Serialize> {
        self.iter().map(|(_, node)| node)
    }
    fn load(&mut self, node: NodeRecord) {
        // The usage of the allocations is added when they are indexed.
        let used = node.orphans.values().map(|it| it.resources).fold(Resources::default(), Resources::plus);
        self.insert(node.identity.id, NodeRecord { used, ..node });
    }
}

impl Rows for Pages<Alloc> {
    type Row = Alloc;
    fn rows(&self) -> impl Iterator<Item = impl Serialize> {
        self.iter().map(|(_, alloc)| alloc)
    }
    fn load(&mut self, alloc: Alloc) {
        self.insert(alloc.id, alloc);
    }
}

impl Rows for JobUids {
    type Row = (JobKey, u32);
    fn rows(&self) -> impl Iterator<Item = impl Serialize> {
        self.iter()
    }
    fn load(&mut self, (job, uid): Self::Row) {
        self.insert(&job, uid);
    }
}

impl Rows for NodeSlots {
    type Row = (NodeId, u32);
    fn rows(&self) -> impl Iterator<Item = impl Serialize> {
        self.iter()
    }
    fn load(&mut self, (node, slot): Self::Row) {
        self.assign(node, slot);
    }
}

impl Rows for AuditLog {
    type Row = AuditEntry;
    fn rows(&self) -> impl Iterator<Item = impl Serialize> {
        self.after(0)
    }
    fn load(&mut self, entry: AuditEntry) {
        self.push(entry);
    }
}

impl Rows for DedupCache {
    type Row = (RequestId, CachedResult);
    fn rows(&self) -> impl Iterator<Item = impl Serialize> {
        self.iter()
    }
    fn load(&mut self, (id, result): Self::Row) {
        self.insert(id, result);
    }
}
