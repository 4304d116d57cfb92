//! The job table, keyed by namespace and name.

use std::borrow::Borrow;
use std::sync::Arc;

use proto::ids::JobKey;

use crate::state::table::Versions;
use crate::state::{JobRecord, Table};

/// All jobs, including stopped ones.
#[derive(Clone, Debug, Default)]
pub struct Jobs {
    rows: Table<PackedKey, JobRecord>,
}

/// A [`JobKey`] packed into one shared string with the same ordering. This makes the key comparisons of a
/// lookup and the key copies of an update cheap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PackedKey(Arc<str>);

impl PackedKey {
    /// Joins the namespace and the name with a NUL byte, which neither can contain.
    fn encode(key: &JobKey) -> String {
        // Every lookup runs this, and `concat` takes several times as many instructions.
        let mut text = String::with_capacity(key.namespace.len() + 1 + key.name.len());
        text.push_str(&key.namespace);
        text.push('\0');
        text.push_str(&key.name);
        text
    }
}

impl Borrow<str> for PackedKey {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl Jobs {
    #[must_use]
    pub fn get(&self, key: &JobKey) -> Option<&Arc<JobRecord>> {
        self.rows.get(PackedKey::encode(key).as_str())
    }

    /// Returns the job for modification. Existing snapshots keep the old record.
    pub fn get_mut(&mut self, key: &JobKey) -> Option<&mut JobRecord> {
        self.rows.get_mut(PackedKey::encode(key).as_str())
    }

    /// Inserts a job, replacing any job with the same key.
    pub fn insert(&mut self, record: JobRecord) {
        self.rows.insert(PackedKey(PackedKey::encode(&record.key).into()), record);
    }

    /// Removes a job and returns it, if it existed.
    pub fn remove(&mut self, key: &JobKey) -> Option<Arc<JobRecord>> {
        self.rows.remove(PackedKey::encode(key).as_str())
    }

    /// Returns all jobs in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&JobKey, &Arc<JobRecord>)> {
        self.rows.iter().map(|(_, record)| (&*record.key, record))
    }

    pub fn keys(&self) -> impl Iterator<Item = &JobKey> {
        self.iter().map(|(key, _)| key)
    }

    /// Collects the keys of the matching jobs, so that the caller can change those jobs.
    pub(crate) fn keys_where(&self, matches: impl Fn(&JobRecord) -> bool) -> Vec<JobKey> {
        self.iter().filter(|(_, record)| matches(record)).map(|(key, _)| key.clone()).collect()
    }

    pub fn values(&self) -> impl Iterator<Item = &Arc<JobRecord>> {
        self.iter().map(|(_, record)| record)
    }

    /// See [`Table::changed_since`].
    pub fn changed_since<'t>(&'t self, old: &'t Self) -> impl Iterator<Item = Versions<'t, JobRecord>> {
        self.rows.changed_since(&old.rows)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}
