//! Persistent list of the images that the agent pulled and may therefore remove.
//!
//! If the agent is killed between a pull and the update of this file, the image is never removed. That is
//! safer than removing an image that belongs to someone else.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use client_core::images::Kept;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::store::file;

/// Maximum size of the file that lists the images that the agent pulled (about 200 bytes each).
const IMAGE_RECORD_BYTES_MAX: u64 = 4 << 20;

/// Images by the engine's id.
type Known = BTreeMap<String, Ours>;

/// What is known of one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Ours {
    /// The tags that we gave it, as the engine lists them. Another image may have them now.
    tags: BTreeSet<String>,
    used_ms: u64,
}

#[derive(Debug)]
pub(super) struct Record {
    path: PathBuf,
    known: Mutex<Known>,
}

impl Record {
    /// Reads it. One that cannot be read is begun anew: then some images stay for ever.
    pub(super) fn load(path: &Path) -> Self {
        let read = file::read(path, IMAGE_RECORD_BYTES_MAX).map_err(|error| error.line());
        let known = read.and_then(|bytes| match bytes {
            Some(bytes) => serde_json::from_slice::<Known>(&bytes).map_err(|error| error.to_string()),
            None => Ok(Known::new()),
        });
        let known = known.unwrap_or_else(|why| {
            tracing::warn!(path = %path.display(), why, "images pulled before will not be removed");
            Known::new()
        });
        Self { path: path.to_owned(), known: Mutex::new(known) }
    }

    /// Notes a new image.
    pub(super) async fn add(&self, id: String, tag: Option<String>, now: Timestamp) {
        let mut known = self.known.lock().await;
        let ours = known.entry(id).or_default();
        ours.tags.extend(tag);
        ours.used_ms = now.0;
        self.save(&known).await;
    }

    /// Notes that an image is used, if it is ours. It is written down with the next change: a start does not wait for the disk.
    pub(super) async fn used(&self, id: &str, now: Timestamp) {
        if let Some(ours) = self.known.lock().await.get_mut(id) {
            ours.used_ms = now.0;
        }
    }

    /// Forgets images that are gone, notes which have containers, and returns all that are left.
    pub(super) async fn settle(
        &self,
        there: &BTreeSet<String>,
        in_use: &BTreeSet<String>,
        now: Timestamp,
    ) -> Vec<Kept> {
        let mut known = self.known.lock().await;
        known.retain(|id, _| there.contains(id));
        for (_, ours) in known.iter_mut().filter(|(id, _)| in_use.contains(*id)) {
            ours.used_ms = now.0;
        }
        self.save(&known).await;
        let kept = |(id, ours): (&String, &Ours)| Kept {
            id: id.clone(),
            used_at: Timestamp(ours.used_ms),
            is_in_use: in_use.contains(id),
        };
        known.iter().map(kept).collect()
    }

    /// Returns the tags that we gave an image.
    pub(super) async fn tags(&self, id: &str) -> BTreeSet<String> {
        self.known.lock().await.get(id).map(|ours| ours.tags.clone()).unwrap_or_default()
    }

    /// Forgets an image.
    pub(super) async fn forget(&self, id: &str) {
        let mut known = self.known.lock().await;
        known.remove(id);
        self.save(&known).await;
    }

    /// Writes it down; who holds the lock writes last.
    async fn save(&self, known: &Known) {
        let (path, bytes) = (self.path.clone(), serde_json::to_vec(known).expect("texts and numbers"));
        let saved = tokio::task::spawn_blocking(move || file::replace(&path, &bytes)).await;
        if let Ok(Err(error)) = saved {
            tracing::warn!(error = error.line(), "it is not written down which images are ours");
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
    async fn the_next_agent_knows_what_was_ours_and_when_it_was_used() {
        let dir = tempfile::tempdir().expect("a scratch folder");
        let path = dir.path().join("images.json");
        let record = Record::load(&path);
        record.add("a".into(), Some("web:1".into()), Timestamp(10)).await;
        record.add("a".into(), Some("web:latest".into()), Timestamp(20)).await;
        record.add("b".into(), None, Timestamp(20)).await;
        record.add("gone".into(), None, Timestamp(20)).await;
        record.used("b", Timestamp(30)).await;
        record.used("not ours", Timestamp(30)).await;
        record.settle(&ids(["a", "b", "not ours"]), &ids(["a"]), Timestamp(40)).await;

        let next = Record::load(&path);
        assert_eq!(next.tags("a").await, ids(["web:1", "web:latest"]));
        let kept = next.settle(&ids(["a", "b"]), &ids([]), Timestamp(50)).await;
        let kept: Vec<_> = kept.iter().map(|image| (image.id.as_str(), image.used_at.0)).collect();
        assert_eq!(kept, [("a", 40), ("b", 30)]);
        next.forget("a").await;
        assert_eq!(Record::load(&path).settle(&ids(["a", "b"]), &ids([]), Timestamp(60)).await.len(), 1);
    }

    #[tokio::test]
    async fn a_damaged_record_means_that_nothing_is_ours() {
        let dir = tempfile::tempdir().expect("a scratch folder");
        let path = dir.path().join("images.json");
        std::fs::write(&path, "{\"a\":").expect("writable");
        assert!(Record::load(&path).settle(&ids(["a"]), &ids([]), Timestamp(1)).await.is_empty());
    }
}
