//! The value of `--since`: a duration or a point in time.

use std::time::Duration;

use proto::time::{Timestamp, millis};
use proto::units::parse_duration;

/// Where to begin in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// So long before now.
    Ago(Duration),
    /// At this time.
    At(Timestamp),
}

impl Since {
    /// Reads what a person typed.
    ///
    /// # Errors
    /// What is right instead, when it is neither a duration nor a time.
    pub fn read(text: &str) -> Result<Self, String> {
        if let Ok(ago) = parse_duration(text) {
            return Ok(Self::Ago(ago));
        }
        let at = text.parse().map(Self::At);
        at.map_err(|_| {
            "expected a duration like 30s, 10m or 2h, or a time like 2026-11-21T09:30:00Z".to_owned()
        })
    }

    /// Returns how many milliseconds ago it was. The clocks of machines differ: only that means the same on all.
    pub fn ago_ms(self, now: Timestamp) -> u64 {
        let ago = match self {
            Self::Ago(ago) => ago,
            Self::At(at) => now.since(at),
        };
        millis(ago)
    }
}
