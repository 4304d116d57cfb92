//! `$NAME` and `${NAME}`, with what stands for a variable that is not set.

use std::collections::BTreeSet;

/// Levels of defaults within defaults: nobody writes three.
const DEEPEST: usize = 16;

/// What is wrong with a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bad {
    /// The part that is wrong.
    pub part: String,
    /// What is wrong with it.
    pub message: String,
    /// What would be right, or empty.
    pub hint: String,
}

/// The variables that may be named, and those that were.
pub(super) struct Names<'v> {
    /// Returns the value of a variable.
    pub lookup: &'v dyn Fn(&str) -> Option<String>,
    /// All that were asked for.
    pub asked: BTreeSet<String>,
    /// Those that are not set and have nothing that stands for them.
    pub unset: BTreeSet<String>,
}

/// Fills in a text: `$$` is a `$`, `${X:-y}` is `y` where `X` is not set or empty, `${X-y}` only where it is not set; `${X:?why}` and `${X?why}`
/// are errors there, `${X:+y}` and `${X+y}` are `y` where it is set.
///
/// # Errors
/// The first [`Bad`] part.
pub(super) fn fill(text: &str, names: &mut Names<'_>) -> Result<String, Bad> {
    filled(text, names, 0)
}

fn filled(text: &str, names: &mut Names<'_>, depth: usize) -> Result<String, Bad> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        let from = &rest[at..];
        let after = &from[1..];
        if let Some(more) = after.strip_prefix('$') {
            out.push('$');
            rest = more;
        } else if let Some(inner) = after.strip_prefix('{') {
            let Some(end) = closing(inner) else {
                return Err(bad(from, "its `}` is missing", "write `$$` for a `$`"));
            };
            if depth >= DEEPEST {
                return Err(bad(from, "it is nested too deeply", ""));
            }
            out.push_str(&braced(&inner[..end], names, depth)?);
            rest = &inner[end + 1..];
        } else {
            let length = name_length(after);
            if length == 0 {
                return Err(bad(from, "no name follows its `$`", "write `$$` for a `$`"));
            }
            out.push_str(&value(&after[..length], names).unwrap_or_default());
            rest = &after[length..];
        }
    }
    out.push_str(rest);
    Ok(out)
}

fn bad(part: &str, message: &str, hint: &str) -> Bad {
    const MOST: usize = 40;
    let line = part.lines().next().unwrap_or_default();
    Bad { part: line.chars().take(MOST).collect(), message: message.to_owned(), hint: hint.to_owned() }
}

/// Returns where the `}` stands that closes what has been opened before this text.
fn closing(text: &str) -> Option<usize> {
    let mut open = 0usize;
    let bytes = text.as_bytes();
    for (at, byte) in bytes.iter().enumerate() {
        match byte {
            b'{' if at > 0 && bytes[at - 1] == b'$' => open += 1,
            b'}' if open == 0 => return Some(at),
            b'}' => open -= 1,
            _ => {}
        }
    }
    None
}

/// Returns how many bytes of the beginning are a name.
fn name_length(text: &str) -> usize {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return 0;
    }
    text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len())
}

fn value(name: &str, names: &mut Names<'_>) -> Option<String> {
    let value = (names.lookup)(name);
    names.asked.insert(name.to_owned());
    if value.is_none() {
        names.unset.insert(name.to_owned());
    }
    value
}

/// Fills in what stands in braces.
fn braced(inner: &str, names: &mut Names<'_>, depth: usize) -> Result<String, Bad> {
    let (name, rest) = inner.split_at(name_length(inner));
    let whole = || format!("${{{inner}}}");
    if name.is_empty() {
        return Err(bad(&whole(), "no name follows its `{`", "write `$$` for a `$`"));
    }
    if rest.is_empty() {
        return Ok(value(name, names).unwrap_or_default());
    }
    let set = (names.lookup)(name);
    names.asked.insert(name.to_owned());
    let (set, rest) = match rest.strip_prefix(':') {
        Some(rest) => (set.filter(|value| !value.is_empty()), rest),
        None => (set, rest),
    };
    match (rest.split_at_checked(1), set) {
        (Some(("-", _)), Some(value)) | (Some(("?", _)), Some(value)) => Ok(value),
        (Some(("-", other)), None) | (Some(("+", other)), Some(_)) => filled(other, names, depth + 1),
        (Some(("+", _)), None) => Ok(String::new()),
        (Some(("?", why)), None) => {
            let why =
                if why.is_empty() { "it is required".to_owned() } else { filled(why, names, depth + 1)? };
            let hint = format!("give it: `--var {name}=VALUE`, or a line `{name}=VALUE` in `.env`");
            Err(Bad { hint, ..bad(&format!("${{{name}"), &format!("`{name}` is not set: {why}"), "") })
        }
        _ => {
            let hint = format!("for example `${{{name}:-default}}`; write `$$` for a `$`");
            Err(Bad { hint, ..bad(&whole(), "what follows the name is neither `:-`, `:?` nor `:+`", "") })
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lookup(name: &str) -> Option<String> {
        match name {
            "A" => Some("a".into()),
            "EMPTY" => Some(String::new()),
            _ => None,
        }
    }

    fn filled(text: &str) -> (Result<String, Bad>, Vec<String>) {
        let mut names = Names { lookup: &lookup, asked: BTreeSet::new(), unset: BTreeSet::new() };
        let filled = fill(text, &mut names);
        (filled, names.unset.into_iter().collect())
    }

    #[test]
    fn every_form_is_filled_in() {
        for (text, expected) in [
            ("x$A-${A}y$$A$${A}", "xa-ay$A${A}"),
            ("${X:-d}${X-d}${EMPTY:-d}${EMPTY-d}|", "ddd|"),
            ("${A:-d}${A:+s}${X:+s}${EMPTY:+s}${EMPTY+s}", "ass"),
            ("${X:-${Y:-${A}}/x}", "a/x"),
            ("${X:-http://h:80/{p}}", "http://h:80/{p}"),
            ("${A?no}${A:?no}", "aa"),
            ("100%", "100%"),
        ] {
            let (filled, unset) = filled(text);
            assert_eq!((filled.as_deref(), unset.len()), (Ok(expected), 0), "{text}");
        }
        assert_eq!(filled("$X${Y}"), (Ok(String::new()), vec!["X".into(), "Y".into()]));
    }

    #[test]
    fn what_is_wrong_is_named_with_its_part() {
        for (text, part, message) in [
            ("cost: $5", "$5", "no name follows"),
            ("a ${X", "${X", "`}` is missing"),
            ("${X:?say which}", "${X", "`X` is not set: say which"),
            ("${EMPTY:?}", "${EMPTY", "it is required"),
            ("${A%x}", "${A%x}", "neither"),
            ("${}", "${}", "no name"),
        ] {
            let bad = filled(text).0.expect_err(text);
            assert!(bad.part == part && bad.message.contains(message), "{text}: {bad:?}");
        }
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(text in "[$A{}:?+é -]{0,60}") {
            let _ = filled(&text);
        }
    }
}
