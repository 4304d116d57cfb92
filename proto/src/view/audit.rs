//! The entries of the audit log.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::named::named_enum;
use crate::time::Timestamp;

/// The length of the random part of the shortest token.
const TOKEN_CHARS: usize = 32;

/// Audit log entries, oldest first.
pub type AuditList = super::List<AuditEntry>;

/// A change, a sensitive action or a denied request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    /// Increases with each entry. Pass it as `after` to continue from this entry.
    pub id: u64,
    /// When the entry was recorded.
    pub time: Timestamp,
    /// The name of the token or member. Empty if the request had no valid credentials.
    pub actor: String,
    /// The client's IP address. Empty for an action of the servers.
    pub source: String,
    /// Such as `job run`. For a denied request, the gRPC or HTTP method.
    pub action: String,
    /// The object of the action, and its arguments.
    pub target: String,
    pub result: AuditResult,
    /// The job version that the action created, or the reason why it failed or was denied. May be empty.
    pub message: String,
    /// The number of requests that the entry stands for. Repeated denied requests share an entry.
    pub count: u64,
}

named_enum! {
    /// What came of an audited request.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
    pub enum AuditResult {
        /// The change was applied.
        Ok = "ok",
        /// The change was rejected, for example because the job does not exist.
        Failed = "failed",
        /// The action was allowed. It was recorded before it ran, so its outcome is not known.
        #[default]
        Allowed = "allowed",
        /// The credentials were missing or invalid, or lacked a right.
        Denied = "denied",
    }
}

impl AuditEntry {
    /// Truncates the text fields, so that together they take at most 1.5 KiB. Also shortens each run of 32 or
    /// more lowercase letters and digits, which may be a token or key that a user has pasted in the wrong place.
    #[must_use]
    pub fn truncated(mut self) -> Self {
        let Self { actor, source, action, target, message, .. } = &mut self;
        for (text, max) in [(actor, 96), (source, 64), (action, 96), (target, 1024), (message, 256)] {
            if text.len() >= TOKEN_CHARS {
                let runs = text.split_inclusive(|char| !is_token_char(char));
                *text = runs.map(shorten_token).collect();
            }
            if text.len() > max {
                let end = text.floor_char_boundary(max - 3);
                *text = format!("{}...", &text[..end]);
            }
        }
        self
    }
}

const fn is_token_char(char: char) -> bool {
    char.is_ascii_lowercase() || char.is_ascii_digit()
}

fn shorten_token(run: &str) -> Cow<'_, str> {
    let rest = run.trim_start_matches(is_token_char);
    if run.len() - rest.len() < TOKEN_CHARS { run.into() } else { format!("{}...{rest}", &run[..8]).into() }
}
