//! Reads scalar values in Compose syntax, such as `512m`, `1m30s` and `yes`.

use std::time::Duration;

use super::super::duration;
use super::project::Project;
use super::value::{Node, Value};

impl Project<'_> {
    /// Reads a string. Numbers are also accepted as strings.
    pub fn text<'n>(&mut self, node: &'n Node, key: &str) -> Option<&'n str> {
        match node.text() {
            Some(text) if text.contains('\0') => {
                self.expected(node, key, "a string without NUL characters", "")
            }
            Some(text) => Some(text),
            None => self.expected(node, key, "a string", ""),
        }
    }

    /// Reads the string at `key` in a mapping, if the key is present.
    pub fn optional_text<'n>(&mut self, node: &'n Node, key: &str) -> Option<&'n str> {
        node.get(key).and_then(|node| self.text(node, key))
    }

    /// Like [`Self::optional_text`], but an empty string counts as missing.
    pub fn nonempty_text<'n>(&mut self, node: &'n Node, key: &str) -> Option<&'n str> {
        self.optional_text(node, key).filter(|text| !text.is_empty())
    }

    /// Returns the items of a list. Any other value is an error, and has no items.
    pub fn items<'n>(&mut self, node: &'n Node, key: &str, expected: &str, hint: &str) -> &'n [Node] {
        match &node.value {
            Value::List(items) => items,
            _ => self.expected(node, key, expected, hint).unwrap_or_default(),
        }
    }

    pub fn texts(&mut self, node: &Node, key: &str) -> Vec<String> {
        match &node.value {
            Value::List(items) => {
                items.iter().filter_map(|item| self.text(item, key).map(str::to_owned)).collect()
            }
            Value::Null => Vec::new(),
            _ => self.expected(node, key, "a list", "").unwrap_or_default(),
        }
    }

    /// Reads a boolean in any of its YAML 1.1 spellings.
    pub fn flag(&mut self, node: &Node, key: &str) -> Option<bool> {
        match node.text().map(str::to_ascii_lowercase).as_deref() {
            Some("true" | "yes" | "on" | "y" | "1") => Some(true),
            Some("false" | "no" | "off" | "n" | "0") => Some(false),
            _ => self.expected(node, key, "`true` or `false`", ""),
        }
    }

    /// Reads the boolean at `key` in a mapping, if the key is present.
    pub fn optional_flag(&mut self, node: &Node, key: &str) -> Option<bool> {
        self.flag(node.get(key)?, key)
    }

    /// Reads an integer between `min` and `max`, inclusive.
    pub fn integer(&mut self, node: &Node, key: &str, min: i64, max: i64) -> Option<i64> {
        let number = node.text().and_then(|text| text.trim().parse().ok());
        let number = number.filter(|number| (min..=max).contains(number));
        number.or_else(|| self.expected(node, key, &format!("a whole number from {min} to {max}"), ""))
    }

    /// Reads a size in bytes.
    pub fn size(&mut self, node: &Node, key: &str) -> Option<u64> {
        let bytes = node.text().and_then(parse_size);
        bytes.or_else(|| self.expected(node, key, "a size such as `512m` or `1.5g`", ""))
    }

    /// Reads a number of CPUs and returns it in millicores.
    pub fn cpus(&mut self, node: &Node, key: &str) -> Option<u32> {
        const MAX_CPUS: f64 = 10_000.0;
        let number = node.text().and_then(|text| text.trim().parse::<f64>().ok());
        match number.filter(|cpus| (0.0..=MAX_CPUS).contains(cpus)) {
            // Round a positive value up to at least one millicore.
            Some(cpus) => Some(((cpus * 1000.0).round() as u32).max(u32::from(cpus > 0.0))),
            None => self.expected(node, key, "a number of CPUs such as `0.5`", ""),
        }
    }

    /// Reads a duration, rounded to whole milliseconds.
    pub fn duration(&mut self, node: &Node, key: &str) -> Option<Duration> {
        const MAX_DURATION: Duration = Duration::from_hours(3650 * 24);
        match node.text().and_then(duration::parse_compose).filter(|duration| *duration <= MAX_DURATION) {
            Some(exact) => Some(Duration::from_millis(proto::time::millis(exact))),
            None => self.expected(node, key, "a duration such as `30s` or `1m30s`", ""),
        }
    }
}

/// Parses a size as Docker does: case-insensitive binary units with an optional `b` or `ib` suffix. A bare
/// number means bytes.
fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let split = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let number: f64 = text[..split].parse().ok()?;
    let unit = text[split..].trim();
    let unit = unit.strip_suffix("ib").or_else(|| unit.strip_suffix('b')).unwrap_or(unit);
    let power = ["", "k", "m", "g", "t", "p"].iter().position(|known| *known == unit)?;
    let bytes = number * 1024f64.powi(i32::try_from(power).ok()?);
    (bytes < 1e18).then_some(bytes as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_like_docker_does() {
        for (text, expected) in [
            ("10000", Some(10_000)),
            ("512m", Some(512 << 20)),
            ("512MB", Some(512 << 20)),
            ("1.5gb", Some(3 << 29)),
            ("2 GiB", Some(2 << 30)),
            ("64k", Some(64 << 10)),
            ("5b", Some(5)),
            ("m", None),
            ("5x", None),
            ("-5m", None),
            ("1e30g", None),
            ("", None),
        ] {
            assert_eq!(parse_size(text), expected, "{text:?}");
        }
    }
}
