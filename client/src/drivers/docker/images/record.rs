//! Persistent list of the images that the agent pulled and may therefore remove.
//!
//! If the agent is killed between a pull and the update of this file, the image is never removed. That is
//! safer than removing an image that belongs to someone else.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use client_core::images::PulledImage;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::store::file;

/// Maximum size of the file that lists the images that the agent pulled (about 200 bytes each).
const IMAGE_RECORD_BYTES_MAX: u64 = 4 << 20;

/// Images by Docker ID.
type Entries = BTreeMap<String, Entry>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Entry {
    /// The tags that the agent pulled it under, as Docker lists them. They may since have moved to another
    /// image.
    tags: BTreeSet<String>,
    used_ms: u64,
    /// The only namespaces that may run the image. Empty if all may.
    #[serde(default)]
    private_to: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Record {
    path: PathBuf,
    entries: Mutex<Entries>,
}

impl Record {
    /// Loads the record. An unreadable file is treated as empty, so the images in it are never removed.
    pub(super) fn load(path: &Path) -> Self {
        let read = file::read(path, IMAGE_RECORD_BYTES_MAX).map_err(|error| error.with_cause());
        let entries = read.and_then(|bytes| match bytes {
            Some(bytes) => serde_json::from_slice::<Entries>(&bytes).map_err(|error| error.to_string()),
            None => Ok(Entries::new()),
        });
        let entries = entries.unwrap_or_else(|message| {
            tracing::warn!(path = %path.display(), error = message, "cannot read the list of pulled images; they will not be removed");
            Entries::new()
        });
        Self { path: path.to_owned(), entries: Mutex::new(entries) }
    }

    pub(super) async fn add(&self, id: String, tag: Option<String>, now: Timestamp) {
        let mut entries = self.entries.lock().await;
        let entry = entries.entry(id).or_default();
        entry.tags.extend(tag);
        entry.used_ms = now.0;
        self.save(&entries).await;
    }

    pub(super) async fn is_open_to(&self, id: &str, namespace: &str) -> bool {
        let entries = self.entries.lock().await;
        let entry = entries.get(id);
        entry.is_none_or(|entry| entry.private_to.is_empty() || entry.private_to.contains(namespace))
    }

    pub(super) async fn open_to(&self, id: &str, namespace: &str, is_private: bool) {
        let mut entries = self.entries.lock().await;
        let entry = entries.get_mut(id).filter(|entry| is_private || !entry.private_to.is_empty());
        if entry.is_some_and(|entry| entry.private_to.insert(namespace.to_owned())) {
            self.save(&entries).await;
        }
    }

    /// Updates the last-used time of a recorded image. It is saved with the next change, so that a start does
    /// not wait for the disk.
    pub(super) async fn mark_used(&self, id: &str, now: Timestamp) {
        if let Some(entry) = self.entries.lock().await.get_mut(id) {
            entry.used_ms = now.0;
        }
    }

    /// Drops images that no longer exist, marks those in use, and returns the remaining ones.
    pub(super) async fn reconcile(
        &self,
        existing: &BTreeSet<String>,
        in_use: &BTreeSet<String>,
        now: Timestamp,
    ) -> Vec<PulledImage> {
        let mut entries = self.entries.lock().await;
        entries.retain(|id, _| existing.contains(id));
        for (_, entry) in entries.iter_mut().filter(|(id, _)| in_use.contains(*id)) {
            entry.used_ms = now.0;
        }
        self.save(&entries).await;
        let to_image = |(id, entry): (&String, &Entry)| PulledImage {
            id: id.clone(),
            used_at: Timestamp(entry.used_ms),
            is_in_use: in_use.contains(id),
        };
        entries.iter().map(to_image).collect()
    }

    pub(super) async fn tags(&self, id: &str) -> BTreeSet<String> {
        self.entries.lock().await.get(id).map(|entry| entry.tags.clone()).unwrap_or_default()
    }

    pub(super) async fn remove(&self, id: &str) {
        let mut entries = self.entries.lock().await;
        entries.remove(id);
        self.save(&entries).await;
    }

    /// Writes the record to disk. The caller must hold the lock, so that writes are ordered.
    async fn save(&self, entries: &Entries) {
        let path = self.path.clone();
        let bytes = serde_json::to_vec(entries).expect("strings and numbers always serialize");
        let saved = tokio::task::spawn_blocking(move || file::replace(&path, &bytes)).await;
        if let Ok(Err(error)) = saved {
            tracing::warn!(error = error.with_cause(), "cannot save the list of pulled images");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids<const N: usize>(ids: [&str; N]) -> BTreeSet<String> {
        ids.map(str::to_owned).into()
    }

    #[tokio::test]
    async fn record_persists_images_and_last_use() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("images.json");
        let record = Record::load(&path);
        record.add("a".into(), Some("web:1".into()), Timestamp(10)).await;
        record.add("a".into(), Some("web:latest".into()), Timestamp(20)).await;
        record.add("b".into(), None, Timestamp(20)).await;
        record.add("gone".into(), None, Timestamp(20)).await;
        record.mark_used("b", Timestamp(30)).await;
        record.mark_used("not ours", Timestamp(30)).await;
        record.reconcile(&ids(["a", "b", "not ours"]), &ids(["a"]), Timestamp(40)).await;

        let next = Record::load(&path);
        assert_eq!(next.tags("a").await, ids(["web:1", "web:latest"]));
        let images = next.reconcile(&ids(["a", "b"]), &ids([]), Timestamp(50)).await;
        let images: Vec<_> = images.iter().map(|image| (image.id.as_str(), image.used_at.0)).collect();
        assert_eq!(images, [("a", 40), ("b", 30)]);
        next.remove("a").await;
        assert_eq!(Record::load(&path).reconcile(&ids(["a", "b"]), &ids([]), Timestamp(60)).await.len(), 1);
    }

    #[tokio::test]
    async fn corrupt_record_is_treated_as_empty() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("images.json");
        std::fs::write(&path, "{\"a\":").expect("writable");
        assert!(Record::load(&path).reconcile(&ids(["a"]), &ids([]), Timestamp(1)).await.is_empty());
    }
}
