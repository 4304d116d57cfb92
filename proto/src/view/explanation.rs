//! The output of `minijob why`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::Revision;
use crate::time::Timestamp;

/// A human-readable explanation of the state of a job, allocation, node or monitored resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// The name of the explained object, such as `web` or `web.api.0`.
    pub name: String,
    /// One-line summary of the current state.
    pub headline: String,
    /// Past events, oldest first.
    pub past: Vec<ExplanationLine>,
    /// The current state and its causes.
    pub present: Vec<ExplanationLine>,
    /// Upcoming actions, or steps that an operator can take.
    pub next: Vec<ExplanationLine>,
    /// The state revision that this document reflects.
    pub revision: Revision,
}

/// One line of an explanation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExplanationLine {
    /// When the event happened or will happen, or when the state began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    pub text: String,
    /// The related last lines of task output. May be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tail: String,
}

impl ExplanationLine {
    pub fn new(at: Option<Timestamp>, text: impl Into<String>) -> Self {
        Self { at, text: text.into(), tail: String::new() }
    }
}
