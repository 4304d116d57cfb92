//! Keeps escape sequences and control characters in untrusted text away from the terminal.
//!
//! `Out`, `Stderr` and `Progress` pass all text through [`printable`], so commands need not know which of their
//! strings came from a job, a task, an agent or a server.

use std::sync::LazyLock;

/// Introduces the CLI's own color codes until they are printed. The random number prevents forgery.
static OWN_COLOR: LazyLock<String> =
    LazyLock::new(|| format!("\u{1b}[{}:", proto::ids::random_request_id().0));

/// Returns whether a character can control a terminal or reorder the text around it.
fn is_unsafe(char: char) -> bool {
    let is_bidi = matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_bidi || (char.is_control() && !matches!(char, '\t' | '\n'))
}

/// Removes escape sequences and unsafe characters. The payload of a sequence such as OSC stays as plain text.
#[must_use]
pub fn sanitize(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut rest = text.chars().peekable();
    while let Some(char) = rest.next() {
        if char == '\u{1b}' {
            // A CSI sequence has parameters before its final character.
            if rest.next_if_eq(&'[').is_some() {
                while rest.next_if(|char| (' '..='?').contains(char)).is_some() {}
            }
            rest.next_if(char::is_ascii_graphic);
        } else if !is_unsafe(char) {
            shown.push(char);
        }
    }
    shown
}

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
