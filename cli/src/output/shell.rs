//! Shell quoting for command lines in hints.

/// Returns words as they can be typed into a shell.
#[must_use]
pub fn quoted(words: &[&str]) -> String {
    let is_plain = |word: &str| {
        !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=,@%+".contains(c))
    };
    let shown = |word: &&str| match is_plain(word) {
        true => (*word).to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    };
    words.iter().map(shown).collect::<Vec<_>>().join(" ")
}
