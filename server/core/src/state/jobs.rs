//! The jobs by their names.

use std::borrow::Borrow;
use std::sync::Arc;

use proto::ids::JobKey;

use super::{JobRecord, Table};

/// All jobs, stopped ones too.
#[derive(Clone, Debug, Default)]
pub struct Jobs {
    rows: Table<Place, JobRecord>,
}

/// A job's name as one piece of memory, in the order of [`JobKey`]: every search compares a dozen of them, and a change copies those of as many neighbours.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place(Arc<str>);

impl Place {
    /// Neither part of a name holds the zero byte between them.
    fn text(key: &JobKey) -> String {
        let mut text = String::with_capacity(key.namespace.len() + 1 + key.name.len());
        text.push_str(&key.namespace);
        text.push('\0');
        text.push_str(&key.name);
        text
    }
}

impl Borrow<str> for Place {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl Jobs {
    /// Returns the job of that name.
    #[must_use]
    pub fn get(&self, key: &JobKey) -> Option<&Arc<JobRecord>> {
        self.rows.get(Place::text(key).as_str())
    }

    /// Returns the job of that name, to change it; snapshots keep it as it was.
    pub fn get_mut(&mut self, key: &JobKey) -> Option<&mut JobRecord> {
        self.rows.get_mut(Place::text(key).as_str())
    }

    /// Puts a job, in place of the one of its name.
    pub fn insert(&mut self, record: JobRecord) {
        self.rows.insert(Place(Place::text(&record.key).into()), record);
    }

    /// Takes a job out; nothing happens when there is none.
    pub fn remove(&mut self, key: &JobKey) -> Option<Arc<JobRecord>> {
        self.rows.remove(Place::text(key).as_str())
    }

    /// Returns all jobs in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&JobKey, &Arc<JobRecord>)> {
        self.rows.iter().map(|(_, record)| (&*record.key, record))
    }

    /// Returns the number of jobs.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether there are no jobs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}
