//! A bounded YAML reader that keeps source positions and collects diagnostics. Used for job, alert and configuration files.

mod diagnostic;
mod entries;
mod error_position;
mod inputs;
mod reader;
mod source;
mod syntax;
mod tree;

pub use diagnostic::{Diagnostic, Diagnostics, ERRORS_PER_FILE};
pub use entries::{Decode, Entries};
pub use inputs::{Assignment, FileSource, Inputs, PathKind};
pub(crate) use reader::one_of;
pub use reader::{Reader, describe_node, did_you_mean, list_items, nearest, pairs, quote};
pub(crate) use source::printable;
pub use source::{Mark, Source};
pub(crate) use tree::VAR_PREFIX;
pub use tree::{Node, Value};

/// Maximum size of a YAML file. Small enough to check in memory and to send in one message.
pub const JOB_FILE_BYTES: usize = 1 << 20;
/// Maximum total size of the scalars after alias and variable expansion.
pub(crate) const YAML_TEXT_BYTES: usize = 4 << 20;

/// Parses a single-document file and passes its root to `decode`, or `None` if the file is empty. `decode`
/// reports errors through the reader and continues, so that all errors are found. `file` is the name shown in
/// errors.
///
/// # Errors
/// Returns [`Diagnostics`] with at most [`crate::yaml::ERRORS_PER_FILE`] errors from the parser and from
/// `decode`. Also fails if the file is larger than [`JOB_FILE_BYTES`].
pub fn read<T>(
    file: &str,
    text: &str,
    decode: impl FnOnce(&mut Reader<'_>, Option<&Node>) -> T,
) -> Result<T, Diagnostics> {
    read_with(file, text, &Inputs::default(), &[], decode)
}

/// Like [`read`], with external `inputs`. Also accepts the custom YAML `tags` and exposes them as [`Node::tag`].
pub fn read_with<T>(
    file: &str,
    text: &str,
    inputs: &Inputs<'_>,
    tags: &'static [&'static str],
    decode: impl FnOnce(&mut Reader<'_>, Option<&Node>) -> T,
) -> Result<T, Diagnostics> {
    check_size(file, text)?;
    let source = Source::new(file, text);
    let mut reader = Reader::new(&source, inputs);
    let roots = reader.parse_documents(tags);
    if let Some(second) = roots.get(1) {
        let hint = "this file must contain a single document";
        reader.error(second.at, "unexpected second YAML document (`---`)", hint);
    }
    let root = roots.first().filter(|root| !root.is_null());
    let decoded = decode(&mut reader, root.map(|root| &**root));
    reader.finish().map_or(Ok(decoded), Err)
}

pub(crate) fn check_size(file: &str, text: &str) -> Result<(), Diagnostics> {
    if text.len() <= JOB_FILE_BYTES {
        return Ok(());
    }
    let message = format!("the file is too large: {} bytes (limit {JOB_FILE_BYTES})", text.len());
    Err(Diagnostics(vec![Source::new(file, "").diagnostic(Mark::START, message, String::new())]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(text: &str) -> Result<Vec<String>, Diagnostics> {
        read("x.yml", text, |reader, root| {
            let pairs = root.map_or_else(Vec::new, |root| pairs(reader, root, "the file", ""));
            pairs.iter().map(|(key, _)| describe_node(key)).collect()
        })
    }

    #[test]
    fn single_document_is_decoded_and_empty_file_has_no_root() {
        assert_eq!(keys("a: 1\nb: 2\n").expect("valid"), ["`a`", "`b`"]);
        assert!(keys("").expect("valid").is_empty());
        assert!(keys("# nothing\n---\n").expect("valid").is_empty());
    }

    #[test]
    fn syntax_and_decoder_errors_are_reported_together() {
        let errors = keys("a: 1\na: 2\nb: [1\n").expect_err("two errors");
        let lines: Vec<u32> = errors.0.iter().map(|error| error.line).collect();
        assert_eq!(lines.first(), Some(&2), "{errors}");
        assert!(errors.0.len() >= 2, "{errors}");
        assert!(keys("a: 1\n---\nb: 1\n").is_err(), "a second document");
        assert!(keys(&" ".repeat(JOB_FILE_BYTES + 1)).is_err());
    }
}
