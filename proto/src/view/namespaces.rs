//! The content of a namespace that is to be removed.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The objects that a namespace still has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NamespaceContent {
    pub jobs: BTreeSet<String>,
    pub routes: BTreeSet<String>,
    pub secrets: BTreeSet<String>,
    /// The registries for which the namespace has a login.
    pub registries: BTreeSet<String>,
    /// Each is `VOLUME on NODE`.
    pub volumes: BTreeSet<String>,
    /// The objects that a removal leaves alone, because they may be needed elsewhere.
    pub kept: BTreeSet<String>,
    /// The reasons why this request could not delete some volumes.
    pub problems: Vec<String>,
}

impl NamespaceContent {
    /// Describes each object that a removal deletes. The result is empty once the namespace is removed.
    #[must_use]
    pub fn removals(&self) -> Vec<String> {
        let kinds = [
            ("job", &self.jobs),
            ("route", &self.routes),
            ("secret", &self.secrets),
            ("login for", &self.registries),
            ("all data in volume", &self.volumes),
        ];
        kinds
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| format!("{kind} {name}")))
            .collect()
    }
}
