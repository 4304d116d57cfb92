//! Keeps escape sequences and control characters in untrusted text away from the terminal.
//!
//! `Out`, `Stderr` and `Progress` pass all text through [`printable`], so commands need not know which of their
//! strings came from a job, a task, an agent or a server.

use std::sync::LazyLock;

use proto::text::{is_unsafe, sanitize};

/// Introduces the CLI's own color codes until they are printed. The random number prevents forgery.
static OWN_COLOR: LazyLock<String> =
    LazyLock::new(|| format!("\u{1b}[{}:", proto::ids::random_request_id().0));

/// Marks the color codes in trusted text, so that [`printable`] keeps them.
pub(super) fn keep_colors(trusted: &str) -> String {
    if trusted.contains('\u{1b}') { trusted.replace("\u{1b}[", &OWN_COLOR) } else { trusted.to_owned() }
}

/// Like [`sanitize`], but keeps the colors of `Paint` and `Table`.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut parts = text.split(OWN_COLOR.as_str());
    let mut shown = sanitize(parts.next().unwrap_or_default());
    for part in parts {
        shown.extend(["\u{1b}[", &sanitize(part)]);
    }
    shown
}

/// Replaces unsafe characters with `\uXXXX`, which has the same meaning in JSON and in quoted YAML strings.
#[must_use]
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        match is_unsafe(char) {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(char))),
            false => escaped.push(char),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Paint, Tone};

    #[test]
    fn only_own_colors_are_printed_and_json_keeps_its_value() {
        for (hostile, shown) in [
            ("\u{1b}[1;31mno\u{1b}[0m database\u{7}\r", "no database"),
            ("a\tb\u{1b}[2J\u{1b}]c ü", "a\tbc ü"),
            ("\u{1b}]52;c;eA==\u{1b}\\\u{1b}Pq\u{9c}", "52;c;eA==q"),
            ("\u{9b}2J\u{7f}\u{202e}a\u{2066}\u{8}", "2Ja"),
            ("\u{1b}\u{1b}[[31m\u{1b}[12\nnext\u{1b}[", "31m\nnext"),
        ] {
            assert_eq!(printable(&Paint(false).text(Tone::Bad, hostile)), shown);
            assert_eq!(
                printable(&Paint(true).text(Tone::Bad, hostile)),
                format!("\u{1b}[31m{shown}\u{1b}[0m")
            );
            let json = escape(&serde_json::to_string(hostile).expect("a string"));
            assert_eq!(sanitize(&json), json);
            assert_eq!(serde_json::from_str::<String>(&json).expect("valid JSON"), hostile);
        }
    }
}
