//! What a running task adds to one of its services itself: what is known only after its start, such as that it is the primary one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Service;
use crate::model::service::{SERVICE_META_BYTES, SERVICE_META_ENTRIES, TAGS_PER_SERVICE};

/// Tags and texts that registries show beside those of the job file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Addition {
    /// Words, after those of the job file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Texts by name; one that the job file has too is replaced.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
}

/// By the name of the service.
pub type Additions = BTreeMap<String, Addition>;

impl Addition {
    /// The file by which a task says it, in its directory: `{"web": {"tags": ["primary"]}}`.
    pub const FILE: &str = "service.json";

    /// Returns whether nothing is added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tags.is_empty() && self.meta.is_empty()
    }

    /// Returns what of it registries would not take, with what they would; none: they take all.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if self.tags.len() > TAGS_PER_SERVICE {
            return Some(format!("{} tags, at most {}", self.tags.len(), TAGS_PER_SERVICE));
        }
        if self.tags.iter().any(String::is_empty) {
            return Some("a tag is empty".into());
        }
        if self.meta.len() > SERVICE_META_ENTRIES {
            return Some(format!("{} entries of `meta`, at most {}", self.meta.len(), SERVICE_META_ENTRIES));
        }
        let (key, _) = self.meta.iter().find(|(key, text)| !Service::is_meta(key, text))?;
        let (rule, most) = (Service::META_KEY, SERVICE_META_BYTES);
        Some(format!("`{key}` of `meta`: a key is {rule}; its text has at most {most} bytes"))
    }
}

/// Reads such a file.
///
/// # Errors
/// What is wrong with it, for people.
pub fn read(text: &[u8]) -> Result<Additions, String> {
    let additions: Additions = serde_json::from_slice(text).map_err(|error| error.to_string())?;
    let fault = additions.iter().find_map(|(service, one)| Some(format!("`{service}`: {}", one.fault()?)));
    fault.map_or(Ok(additions), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_says_tags_and_texts_by_service() {
        let read =
            read(br#"{"web": {"tags": ["primary"], "meta": {"role": "rw"}}, "admin": {}}"#).expect("valid");
        assert_eq!(read["web"].tags, ["primary"]);
        assert_eq!(read["web"].meta["role"], "rw");
        assert!(read["admin"].is_empty());
    }

    #[test]
    fn what_registries_do_not_take_is_named() {
        for (text, named) in [
            (r#"{"web": {"tag": []}}"#, "tag"),
            (r#"{"web": {"tags": [""]}}"#, "empty"),
            (r#"{"web": {"meta": {"a b": ""}}}"#, "a b"),
            (r#"{"web": {"meta": {"minijob_node": "7"}}}"#, "minijob_node"),
            (r#"{"web""#, "EOF"),
        ] {
            let why = read(text.as_bytes()).expect_err("wrong");
            assert!(why.contains(named), "{text}: {why}");
        }
    }
}
