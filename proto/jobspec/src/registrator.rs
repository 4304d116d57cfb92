//! Parses Registrator's `SERVICE_*` labels and environment variables.
//!
//! The rules follow Registrator's code (`bridge/util.go`) where it differs from its documentation.

use std::collections::{BTreeMap, BTreeSet};

/// Every such name begins so.
pub const PREFIX: &str = "SERVICE_";

/// What is said of one port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceLabels {
    /// Texts by name, in lower case and without what they begin with.
    pub texts: BTreeMap<String, String>,
    /// The names that were said of this port, and not of all.
    pub of_port: BTreeSet<String>,
}

impl ServiceLabels {
    /// Reads names and texts in this order: variables, then labels, which win; and what names the port wins over what does not.
    #[must_use]
    pub fn of<'a>(all: impl IntoIterator<Item = (&'a str, &'a str)>, port: u16) -> Self {
        let mut said = Self::default();
        for (key, text) in all {
            let Some(key) = key.strip_prefix(PREFIX).map(str::to_lowercase) else { continue };
            let of_one =
                key.split_once('_').and_then(|(number, rest)| Some((number.parse::<i64>().ok()?, rest)));
            match of_one {
                Some((number, _)) if number != i64::from(port) => {}
                Some((_, rest)) => {
                    said.of_port.insert(rest.to_owned());
                    said.texts.insert(rest.to_owned(), text.to_owned());
                }
                None if said.of_port.contains(&key) => {}
                None => {
                    said.texts.insert(key, text.to_owned());
                }
            }
        }
        said
    }

    /// Takes out what a name says; nothing where it is empty.
    pub fn take(&mut self, name: &str) -> Option<String> {
        self.texts.remove(name).filter(|text| !text.is_empty())
    }
}

/// Returns the name of a service whose container says none: the last part of its image's, without the tag.
#[must_use]
pub fn name_of(image: &str) -> &str {
    let last = image.trim_end_matches('/').rsplit('/').next().unwrap_or(image);
    last.split(':').next().unwrap_or(last)
}

/// Splits tags at commas that have no backslash before them; the last comes first.
#[must_use]
pub fn tags(text: &str) -> Vec<String> {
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
    fn tags_are_split_at_commas_without_a_backslash_and_turned_round() {
        assert_eq!(tags("a,b,,c"), ["c", "b", "a"]);
        assert_eq!(tags(r"/(;\,:-_)/"), ["/(;,:-_)/"]);
        assert_eq!(tags(r"a\,b,c\d"), [r"c\d", "a,b"]);
        assert_eq!(tags(""), [""; 0]);
    }

    #[test]
    fn what_names_the_port_wins_and_another_port_says_nothing() {
        let all =
            [("SERVICE_80_NAME", "web"), ("SERVICE_NAME", "all"), ("SERVICE_81_TAGS", "a"), ("OTHER", "x")];
        let said = ServiceLabels::of(all, 80);
        assert_eq!(said.texts, [("name".to_owned(), "web".to_owned())].into());
        assert!(said.of_port.contains("name"));
    }
}
