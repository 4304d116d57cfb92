//! Derives valid minijob names from the names in a Compose file.

use proto::names;

use crate::normalize::free_name;

/// Returns a valid minijob name that is based on `preferred` and is not taken.
pub(super) fn unique_name(preferred: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let name = names::suggest_name(preferred);
    let name = if name.is_empty() { "compose".to_owned() } else { name };
    free_name(name, is_taken)
}
