//! The value of `--since`: a duration or a point in time.

use std::time::Duration;

use proto::api::DurationParam;
use proto::time::Timestamp;
use proto::units::parse_duration;

/// The longest duration that [`parse_duration`] accepts.
const MAX_AGE: Duration = Duration::from_secs(3650 * 24 * 3600);

/// The start of a time range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// A duration before now.
    Ago(Duration),
    /// An absolute time.
    At(Timestamp),
}

impl Since {
    /// Parses a duration or a timestamp.
    ///
    /// # Errors
    /// Returns a description of the accepted formats.
    pub fn parse(text: &str) -> Result<Self, String> {
        if let Ok(ago) = parse_duration(text) {
            return Ok(Self::Ago(ago));
        }
        let at = text.parse().map(Self::At);
        at.map_err(|_| {
            "expected a duration like 30s, 10m or 2h, or a time like 2026-11-21T09:30:00Z".to_owned()
        })
    }

    /// Returns the age, up to the longest duration that a request may have. Requests carry an age instead of a
    /// timestamp so that clock skew between hosts does not matter.
    pub fn age(self, now: Timestamp) -> DurationParam {
        let ago = match self {
            Self::Ago(ago) => ago,
            Self::At(at) => now.since(at),
        };
        DurationParam(ago.min(MAX_AGE))
    }
}
