//! The differences between two versions of a job.

use askama::Template;
use askama::filters::HtmlSafe;
use proto::text::sanitize;
use proto::view::Change;

/// Lists changed keys, each with the removed and the added lines of its value.
#[derive(Debug, Template)]
#[template(path = "components/diff.html")]
pub struct Diff<'a> {
    pub changes: &'a [Change],
    /// The number of changed keys that are not listed.
    pub omitted: u32,
}

impl HtmlSafe for Diff<'_> {}

/// Returns the CSS class, the sign and the text of each line. Common lines at the start and the end have no sign.
fn lines(change: &Change) -> Vec<(&'static str, char, String)> {
    fn split<'a>(value: Option<&'a str>, if_empty: &'a str) -> Vec<&'a str> {
        // An added or removed group or task has no value.
        value.into_iter().flat_map(|text| if text.is_empty() { if_empty } else { text }.lines()).collect()
    }
    let (old, new) =
        (split(change.before.as_deref(), "(removed)"), split(change.after.as_deref(), "(added)"));
    let start = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let end =
        old[start..].iter().rev().zip(new[start..].iter().rev()).take_while(|(old, new)| old == new).count();
    let parts = [
        ("muted", ' ', &old[..start]),
        ("bad", '-', &old[start..old.len() - end]),
        ("good", '+', &new[start..new.len() - end]),
        ("muted", ' ', &new[new.len() - end..]),
    ];
    let lines = parts
        .into_iter()
        .flat_map(|(class, sign, lines)| lines.iter().map(move |it| (class, sign, sanitize(it))));
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_lines_have_a_sign() {
        let shown = |before: Option<&str>, after: &str| {
            let change =
                Change { key: String::new(), before: before.map(Into::into), after: Some(after.into()) };
            lines(&change).into_iter().map(|(_, sign, text)| format!("{sign}{text}")).collect::<Vec<_>>()
        };
        assert_eq!(shown(Some("a\nb\nc"), "a\nx\nc"), [" a", "-b", "+x", " c"]);
        assert_eq!(shown(Some("a"), "a\na"), [" a", "+a"]);
        assert_eq!(shown(None, ""), ["+(added)"]);
    }
}
