//! Decodes Linux signal names and numbers.

use proto::signals::{self, NAMES};

use crate::yaml::{Node, Reader, did_you_mean};

/// Decodes a signal: a case-insensitive name with or without `SIG`, or a number from 1 to 64.
pub(super) fn signal(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<i32> {
    const EXPECTED: &str = "the name of a signal such as `SIGTERM`, or a number from 1 to 64";
    let Some(text) = node.as_text() else { return reader.expected(node, key, EXPECTED, "") };
    if let Some(number) = signals::number(text) {
        return Some(number);
    }
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return reader.expected(node, key, EXPECTED, "");
    }
    let upper = text.to_ascii_uppercase();
    let bare = upper.strip_prefix("SIG").unwrap_or(&upper);
    let near = reader.nearest(bare, NAMES.into_iter());
    let hint = near.map(|name| did_you_mean(&format!("SIG{}", name.to_ascii_uppercase())));
    reader.expected(node, key, EXPECTED, &hint.unwrap_or_default())
}

pub(super) use proto::signals::show;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signal_numbers_match_linux() {
        for (number, name) in
            [(1, "SIGHUP"), (9, "SIGKILL"), (10, "SIGUSR1"), (15, "SIGTERM"), (31, "SIGSYS")]
        {
            assert_eq!(show(number), name);
        }
        assert_eq!(show(34), "34");
    }
}
