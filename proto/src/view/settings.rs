//! Settings of the cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::List;

/// All settings, in the order in which they are documented.
pub type SettingList = List<SettingView>;

/// One setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SettingView {
    pub name: String,
    /// The current value, in the syntax used to set it: `4s`, `200`, `true`.
    pub value: String,
    /// The value in milliseconds, if it is a duration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_ms: Option<u64>,
    /// The default value.
    pub default: String,
    /// Describes the allowed values.
    pub allowed: String,
    /// Describes the setting's purpose.
    pub about: String,
}
