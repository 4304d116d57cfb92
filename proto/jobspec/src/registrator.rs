//! Parses Registrator's `SERVICE_*` labels and environment variables.
//!
//! The rules follow Registrator's code (`bridge/util.go`) where it differs from its documentation.

use std::collections::{BTreeMap, BTreeSet};

/// Prefix of the labels and environment variables that Registrator reads.
pub const PREFIX: &str = "SERVICE_";

/// The `SERVICE_*` settings that apply to one port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceLabels {
    /// Values by lowercase key, without the prefix and the port number.
    pub values: BTreeMap<String, String>,
    /// The keys that were set for this port specifically, as in `SERVICE_80_NAME`.
    pub port_specific: BTreeSet<String>,
}

impl ServiceLabels {
    /// Collects the settings for `port`. Later entries override earlier ones, so pass environment variables
    /// before labels. A port-specific setting always overrides a general one.
    #[must_use]
    pub fn for_port<'a>(entries: impl IntoIterator<Item = (&'a str, &'a str)>, port: u16) -> Self {
        let mut labels = Self::default();
        for (key, text) in entries {
            let Some(key) = key.strip_prefix(PREFIX).map(str::to_lowercase) else { continue };
            let port_and_key =
                key.split_once('_').and_then(|(number, rest)| Some((number.parse::<i64>().ok()?, rest)));
            match port_and_key {
                Some((number, _)) if number != i64::from(port) => {}
                Some((_, rest)) => {
                    labels.port_specific.insert(rest.to_owned());
                    labels.values.insert(rest.to_owned(), text.to_owned());
                }
                None if labels.port_specific.contains(&key) => {}
                None => {
                    labels.values.insert(key, text.to_owned());
                }
            }
        }
        labels
    }

    /// Removes and returns a setting. An empty value counts as unset.
    pub fn take(&mut self, name: &str) -> Option<String> {
        self.values.remove(name).filter(|text| !text.is_empty())
    }
}

/// Returns the default service name for an image: the last path component without the tag.
#[must_use]
pub fn default_name(image: &str) -> &str {
    let last = image.trim_end_matches('/').rsplit('/').next().unwrap_or(image);
    last.split(':').next().unwrap_or(last)
}

/// Splits tags at unescaped commas and returns them in reverse order, as Registrator does.
#[must_use]
pub fn parse_tags(text: &str) -> Vec<String> {
    let (mut tags, mut tag) = (Vec::new(), String::new());
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\\' if characters.peek() == Some(&',') => tag.extend(characters.next()),
            ',' => tags.push(std::mem::take(&mut tag)),
            _ => tag.push(character),
        }
    }
    tags.push(tag);
    tags.retain(|tag| !tag.is_empty());
    tags.reverse();
    tags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_split_at_unescaped_commas_and_reversed() {
        assert_eq!(parse_tags("a,b,,c"), ["c", "b", "a"]);
        assert_eq!(parse_tags(r"/(;\,:-_)/"), ["/(;,:-_)/"]);
        assert_eq!(parse_tags(r"a\,b,c\d"), [r"c\d", "a,b"]);
        assert_eq!(parse_tags(""), [""; 0]);
    }

    #[test]
    fn port_specific_labels_win_and_other_ports_are_ignored() {
        let all =
            [("SERVICE_80_NAME", "web"), ("SERVICE_NAME", "all"), ("SERVICE_81_TAGS", "a"), ("OTHER", "x")];
        let labels = ServiceLabels::for_port(all, 80);
        assert_eq!(labels.values, [("name".to_owned(), "web".to_owned())].into());
        assert!(labels.port_specific.contains("name"));
    }
}
