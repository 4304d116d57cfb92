//! Merges the output of several tasks into one stream. Does no I/O.

use super::{Paint, Tone};
use proto::names::alloc_name;

/// The task that produced a chunk of output. An allocation and its replacement in the same slot are the same
/// source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Empty for the merger's own job.
    pub job: String,
    pub group: String,
    /// The slot index in the group.
    pub index: u32,
    pub task: String,
}

/// Concatenates chunks of output. With several sources, prefixes each line with its source.
#[derive(Debug)]
pub struct Merger {
    job: String,
    prefixes: bool,
    paint: Paint,
    first: Option<Source>,
    /// The source of the last line, if that line has no newline yet.
    unterminated: Option<Source>,
}

impl Merger {
    /// Creates a merger. If `prefixes` is false, prefixes are turned on when a second source appears.
    #[must_use]
    pub fn new(job: &str, prefixes: bool, paint: Paint) -> Self {
        Self { job: job.to_owned(), prefixes, paint, first: None, unterminated: None }
    }

    /// Returns the name of the source's allocation.
    #[must_use]
    pub fn name(&self, source: &Source) -> String {
        alloc_name(if source.job.is_empty() { &self.job } else { &source.job }, &source.group, source.index)
    }

    /// Returns the bytes to print for a chunk, with each line prefixed by its source and optional `time`. The
    /// data is not modified, except that a newline ends a partial line from another source.
    pub fn push(&mut self, source: Source, time: Option<&str>, data: &[u8]) -> Vec<u8> {
        self.prefixes |= self.first.as_ref().is_some_and(|first| *first != source);
        self.first.get_or_insert_with(|| source.clone());
        if data.is_empty() {
            return Vec::new();
        }
        let mut bytes = Vec::with_capacity(data.len() + 64);
        let mut continues_line = self.unterminated.as_ref() == Some(&source);
        if self.unterminated.is_some() && !continues_line {
            bytes.push(b'\n');
        }
        let prefix = self.prefix(&source);
        for line in data.split_inclusive(|byte| *byte == b'\n') {
            if !std::mem::take(&mut continues_line) {
                bytes.extend_from_slice(prefix.as_bytes());
                bytes.extend(time.iter().flat_map(|time| [time.as_bytes(), b" "]).flatten());
            }
            bytes.extend_from_slice(line);
        }
        self.unterminated = (!data.ends_with(b"\n")).then_some(source);
        bytes
    }

    fn prefix(&self, source: &Source) -> String {
        if !self.prefixes {
            return String::new();
        }
        super::printable(&self.paint.text(Tone::Dim, &format!("{}/{} | ", self.name(source), source.task)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(index: u32) -> Source {
        Source { job: String::new(), group: "api".into(), index, task: "server".into() }
    }

    fn text(merger: &mut Merger, index: u32, data: &str) -> String {
        String::from_utf8(merger.push(source(index), None, data.as_bytes())).expect("text")
    }

    #[test]
    fn single_source_passes_through_unchanged() {
        let mut merger = Merger::new("web", false, Paint(false));
        assert_eq!(merger.push(source(0), None, b"a\x00\xff\x1b[31m\n"), b"a\x00\xff\x1b[31m\n");
        assert_eq!(text(&mut merger, 0, "no end"), "no end");
    }

    #[test]
    fn multiple_sources_prefix_every_line() {
        let mut merger = Merger::new("web", true, Paint(false));
        assert_eq!(text(&mut merger, 0, "a\nb\n"), "web.api.0/server | a\nweb.api.0/server | b\n");
        assert_eq!(text(&mut merger, 1, "c\n"), "web.api.1/server | c\n");
    }

    #[test]
    fn second_source_enables_prefixes_but_replacement_does_not() {
        let mut merger = Merger::new("web", false, Paint(false));
        assert_eq!(text(&mut merger, 0, "a\n"), "a\n");
        assert_eq!(text(&mut merger, 0, "b\n"), "b\n");
        assert_eq!(text(&mut merger, 1, "c\n"), "web.api.1/server | c\n");
        assert_eq!(text(&mut merger, 0, "d\n"), "web.api.0/server | d\n");
    }

    #[test]
    fn timestamp_follows_prefix_only_at_line_start() {
        let mut merger = Merger::new("web", true, Paint(false));
        let mut text = |time, data: &str| {
            String::from_utf8(merger.push(source(0), Some(time), data.as_bytes())).expect("text")
        };
        assert_eq!(text("09:30", "a\nb"), "web.api.0/server | 09:30 a\nweb.api.0/server | 09:30 b");
        assert_eq!(text("09:31", "c\nd\n"), "c\nweb.api.0/server | 09:31 d\n");
    }

    #[test]
    fn lines_from_different_sources_are_never_joined() {
        let mut merger = Merger::new("web", true, Paint(false));
        assert_eq!(text(&mut merger, 0, "half"), "web.api.0/server | half");
        assert_eq!(text(&mut merger, 0, " whole\n"), " whole\n");
        assert_eq!(text(&mut merger, 0, "half"), "web.api.0/server | half");
        assert_eq!(text(&mut merger, 1, "b\n"), "\nweb.api.1/server | b\n");
    }
}
