//! Formats the notes of a converted file.

use import::Note;

use crate::output::count;

/// How many of a stack's notes are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detail {
    /// The risks and the prerequisites, and only the number of the other notes.
    Brief,
    Full,
}

/// A line of output, and whether it applies only to a cluster.
type Line = (String, bool);

/// Formats a note as `file:line: text`.
#[must_use]
pub fn format_note(file: &str, note: &Note) -> String {
    format!("{}:{}: {}", note.file.as_deref().unwrap_or(file), note.line, note.text)
}

/// Returns one line for each note. With `sections`, the notes are grouped by their importance instead.
pub(super) fn lines(file: &str, notes: &[Note], sections: Option<Detail>) -> Vec<Line> {
    let Some(detail) = sections else {
        return notes.iter().map(|note| (format_note(file, note), note.in_cluster_only)).collect();
    };
    let (risks, rest): (Vec<&Note>, Vec<&Note>) = notes.iter().partition(|note| note.is_risk);
    let (needs, others): (Vec<&Note>, Vec<&Note>) = rest.into_iter().partition(|note| note.needs.is_some());

    let mut lines =
        section("warning: these differences from Swarm can cost data or availability:", file, &risks);
    lines.extend(section("prerequisites:", file, &needs));

    if detail == Detail::Full {
        lines.extend(section("other notes:", file, &others));
    } else if !others.is_empty() {
        let number = count(fold(file, &others).len(), "other note");
        lines.push((format!("{file}: {number}; `minijob validate` with the same options lists all"), false));
    }
    lines
}

fn section(heading: &str, file: &str, notes: &[&Note]) -> Vec<Line> {
    if notes.is_empty() {
        return Vec::new();
    }

    let heading = (heading.to_owned(), notes.iter().all(|note| note.in_cluster_only));
    let indented =
        fold(file, notes).into_iter().map(|(text, in_cluster_only)| (format!("  {text}"), in_cluster_only));
    std::iter::once(heading).chain(indented).collect()
}

/// Returns one line for all the notes of a file that have the same text.
fn fold(file: &str, notes: &[&Note]) -> Vec<Line> {
    let mut groups: Vec<(&Note, Vec<String>)> = Vec::new();
    for note in notes {
        match groups.iter_mut().find(|(first, _)| first.text == note.text && first.file == note.file) {
            Some((first, _)) if first.line == note.line => {}
            Some((_, also)) => also.push(note.line.to_string()),
            None => groups.push((note, Vec::new())),
        }
    }

    let line = |(first, also): (&Note, Vec<String>)| {
        let also = if also.is_empty() { String::new() } else { format!(" (also line {})", also.join(", ")) };
        (format_note(file, first) + &also, first.in_cluster_only)
    };
    groups.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn risks_come_first_and_other_notes_are_folded() {
        let notes = [
            Note::new(1, "minor"),
            Note { needs: Some("a secret".into()), ..Note::new(2, "create it") },
            Note::new(3, "minor"),
            Note { is_risk: true, ..Note::new(4, "no failover") },
        ];
        let shown =
            |detail| Vec::from_iter(lines("s.yml", &notes, Some(detail)).into_iter().map(|(text, _)| text));

        let full = shown(Detail::Full);
        assert!(full[0].contains("data or availability"), "{full:?}");
        assert_eq!(
            full[1..],
            [
                "  s.yml:4: no failover",
                "prerequisites:",
                "  s.yml:2: create it",
                "other notes:",
                "  s.yml:1: minor (also line 3)"
            ]
        );

        let brief = shown(Detail::Brief);
        assert_eq!(brief[..4], full[..4]);
        assert!(brief.len() == 5 && brief[4].starts_with("s.yml: 1 other note;"), "{brief:?}");
    }
}
