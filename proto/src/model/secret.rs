//! References to secrets, and the values that an agent receives for them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A secret of the job's namespace that a task receives. At least one of `env` and `file` is set.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRef {
    pub name: String,
    /// The environment variable that holds the value.
    pub env: Option<String>,
    /// The name of the file that holds the value. For a container, it may also be an absolute path.
    pub file: Option<String>,
    /// The permission bits of the file in a container. `None` means [`Self::CONTAINER_MODE`].
    #[serde(default)]
    pub mode: Option<u32>,
    /// The owner of the file in a container. `None` means root.
    #[serde(default)]
    pub owner: Option<super::FileOwner>,
}

impl SecretRef {
    /// The directory of a container's secret files.
    pub const CONTAINER_DIR: &'static str = "/run/secrets";
    /// The image decides which users a container has, so all of them can read a secret by default.
    pub const CONTAINER_MODE: u32 = 0o444;

    /// Returns the reference that passes a secret as the variable `env`, such as `db-password` as `DB_PASSWORD`.
    #[must_use]
    pub fn for_variable(env: &str) -> Self {
        Self {
            name: Self::normalize_name(env),
            env: Some(env.to_owned()),
            file: None,
            mode: None,
            owner: None,
        }
    }

    /// Returns the name of a secret that is spelled like a variable. The result can still be invalid.
    #[must_use]
    pub fn normalize_name(text: &str) -> String {
        text.trim_matches('_').to_ascii_lowercase().replace('_', "-")
    }

    /// Returns the absolute path of the file in a container.
    #[must_use]
    pub fn container_path(&self) -> Option<String> {
        let file = self.file.as_ref()?;
        Some(if file.starts_with('/') { file.clone() } else { format!("{}/{file}", Self::CONTAINER_DIR) })
    }
}

/// The decrypted secrets of one allocation, by name. They must never be written to a disk or a log.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretValues(pub BTreeMap<String, Bytes>);

impl std::fmt::Debug for SecretValues {
    /// Omits the values.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_set().entries(self.0.keys()).finish()
    }
}
