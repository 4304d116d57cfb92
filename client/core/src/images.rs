//! Image garbage collection policy: removes long-unused images, and more of them when the disk is nearly
//! full.

use std::time::Duration;

use proto::time::Timestamp;

use crate::retention::Space;

/// Minimum retention of an image when the disk is nearly full. Its container may be about to be created.
pub const IMAGE_MIN_AGE: Duration = Duration::from_secs(600);

/// An image that this agent has pulled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The engine's id of it.
    pub id: String,
    /// When a container of it was last seen or started, else when it was pulled.
    pub used_at: Timestamp,
    /// Whether there is a container of it, running or not.
    pub is_in_use: bool,
}

/// Returns the image that goes next: the one unused for longest, if that is `keep`, or [`IMAGE_MIN_AGE`] on a disk that is nearly full. To be
/// asked again when it has gone: how much room that makes only the disk knows, because images share layers.
#[must_use]
pub fn next_to_go(images: &[Kept], keep: Duration, space: Space, now: Timestamp) -> Option<&Kept> {
    let unused = images.iter().filter(|image| !image.is_in_use);
    let oldest = unused.min_by_key(|image| (image.used_at, &image.id))?;
    let keep = if space.is_low() { keep.min(IMAGE_MIN_AGE) } else { keep };
    (now.since(oldest.used_at) >= keep).then_some(oldest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);
    const ROOM: Space = Space { free: 1 << 39, total: 1 << 40 };
    const FULL: Space = Space { free: 1 << 20, total: 1 << 40 };

    fn image(id: &str, used_hours: u64, is_in_use: bool) -> Kept {
        Kept { id: id.into(), used_at: Timestamp(used_hours * 3_600_000), is_in_use }
    }

    fn goes(images: &[Kept], space: Space, hours: u64) -> Option<&str> {
        next_to_go(images, DAY, space, Timestamp(hours * 3_600_000)).map(|image| image.id.as_str())
    }

    #[test]
    fn what_was_not_used_for_long_goes_and_the_oldest_first() {
        let images = [image("new", 20, false), image("old", 10, false), image("runs", 0, true)];
        assert_eq!(goes(&images, ROOM, 33), None);
        assert_eq!(goes(&images, ROOM, 34), Some("old"));
        assert_eq!(goes(&images[..1], ROOM, 34), None);
        assert_eq!(
            goes(&images[2..], FULL, 9999),
            None,
            "what has a container stays, whatever the disk says"
        );
    }

    #[test]
    fn a_full_disk_spares_only_what_was_just_used() {
        let images = [image("new", 20, false), image("old", 10, false)];
        assert_eq!(goes(&images, FULL, 21), Some("old"));
        assert_eq!(goes(&images[..1], FULL, 21), Some("new"));
        assert_eq!(goes(&images[..1], FULL, 20), None, "a container of it is about to be made");
    }

    #[test]
    fn a_clock_that_was_set_back_removes_nothing() {
        assert_eq!(goes(&[image("later", 90, false)], ROOM, 1), None);
    }
}
