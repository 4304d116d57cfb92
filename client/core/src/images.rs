//! Image garbage collection policy: removes long-unused images, and more of them when the disk is nearly
//! full.

use std::time::Duration;

use proto::time::Timestamp;

use crate::retention::DiskSpace;

/// Minimum retention of an image when the disk is nearly full. Its container may be about to be created.
pub const IMAGE_MIN_AGE: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PulledImage {
    /// The Docker image ID.
    pub id: String,
    /// When a container last used the image, or the pull time if none has.
    pub used_at: Timestamp,
    /// Whether any container, running or stopped, uses the image.
    pub is_in_use: bool,
}

/// Returns the least recently used image if it has been unused for `keep`. On a nearly full disk,
/// [`IMAGE_MIN_AGE`] is enough.
///
/// Call this again with fresh disk usage after each removal. Images share layers, so the freed space cannot
/// be predicted.
#[must_use]
pub fn next_to_remove(
    images: &[PulledImage],
    keep: Duration,
    space: DiskSpace,
    now: Timestamp,
) -> Option<&PulledImage> {
    let unused = images.iter().filter(|image| !image.is_in_use);
    let oldest = unused.min_by_key(|image| (image.used_at, &image.id))?;
    let keep = if space.is_low() { keep.min(IMAGE_MIN_AGE) } else { keep };
    (now.since(oldest.used_at) >= keep).then_some(oldest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);
    const PLENTY: DiskSpace = DiskSpace { free: 1 << 39, total: 1 << 40 };
    const FULL: DiskSpace = DiskSpace { free: 1 << 20, total: 1 << 40 };

    fn image(id: &str, used_hours: u64, is_in_use: bool) -> PulledImage {
        PulledImage { id: id.into(), used_at: Timestamp(used_hours * 3_600_000), is_in_use }
    }

    fn removed(images: &[PulledImage], space: DiskSpace, hours: u64) -> Option<&str> {
        next_to_remove(images, DAY, space, Timestamp(hours * 3_600_000)).map(|image| image.id.as_str())
    }

    #[test]
    fn oldest_unused_image_is_removed_first() {
        let images = [image("new", 20, false), image("old", 10, false), image("runs", 0, true)];
        assert_eq!(removed(&images, PLENTY, 33), None);
        assert_eq!(removed(&images, PLENTY, 34), Some("old"));
        assert_eq!(removed(&images[..1], PLENTY, 34), None);
        assert_eq!(removed(&images[2..], FULL, 9999), None, "an image in use is kept even on a full disk");
    }

    #[test]
    fn full_disk_keeps_only_recently_used_images() {
        let images = [image("new", 20, false), image("old", 10, false)];
        assert_eq!(removed(&images, FULL, 21), Some("old"));
        assert_eq!(removed(&images[..1], FULL, 21), Some("new"));
        assert_eq!(removed(&images[..1], FULL, 20), None, "its container may be about to be created");
    }

    #[test]
    fn clock_set_back_removes_nothing() {
        assert_eq!(removed(&[image("later", 90, false)], PLENTY, 1), None);
    }
}
