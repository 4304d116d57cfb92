//! A bounded YAML reader that keeps source positions and collects diagnostics. Used for job, alert and configuration files.

mod diagnostic;
mod given;
mod mistake;
mod reader;
mod source;
mod syntax;
pub(crate) mod tree;

pub use diagnostic::{Diagnostic, Diagnostics, ERRORS_PER_FILE};
pub use given::{Assigned, Files, Found, Given};
pub(crate) use reader::one_of;
pub use reader::{Reader, did_you_mean, nearest, pairs, quote, shown};
pub use source::{Mark, Source};
pub(crate) use tree::VARIABLE;
pub use tree::{Node, Value};

/// Maximum size of a YAML file. Small enough to check in memory and to send in one message.
pub const JOB_FILE_BYTES: usize = 1 << 20;
/// Maximum total size of the scalars after alias and variable expansion.
pub(crate) const YAML_TEXT_BYTES: usize = 4 << 20;

/// Reads a file of one document. `decode` is given its root, or nothing where the file is empty, and notes what it does not
/// like; a fault does not end it, so that all are found. `file` is the name shown in errors.
///
/// # Errors
/// [`Diagnostics`]: what the syntax or `decode` found, at most [`crate::yaml::ERRORS_PER_FILE`]; more than [`JOB_FILE_BYTES`].
pub fn read<T>(
    file: &str,
    text: &str,
    decode: impl FnOnce(&mut Reader<'_>, Option<&Node>) -> T,
) -> Result<T, Diagnostics> {
    read_tagged(file, text, &[], decode)
}

/// Reads a file of one document in which these tags mean something to `decode` ([`Node::tag`]).
///
/// # Errors
/// As [`read`].
pub fn read_tagged<T>(
    file: &str,
    text: &str,
    tags: &'static [&'static str],
    decode: impl FnOnce(&mut Reader<'_>, Option<&Node>) -> T,
) -> Result<T, Diagnostics> {
    if text.len() > JOB_FILE_BYTES {
        let source = Source::new(file, "");
        let message = format!("the file has {} bytes, at most {}", text.len(), JOB_FILE_BYTES);
        return Err(Diagnostics(vec![source.fault(Mark::START, message, String::new())]));
    }
    let source = Source::new(file, text);
    let documents = tree::read(&source, tags);
    let given = Given::default();
    let mut reader = Reader::new(&source, &given);
    for flaw in documents.flaws {
        reader.fault(flaw.at, flaw.message, flaw.hint);
    }
    if let Some(flaw) = documents.broken {
        reader.fault(flaw.at, flaw.message, flaw.hint);
        reader.broken_from(documents.sure_before);
    }
    if let Some(second) = documents.roots.get(1) {
        reader.fault(second.at, "a second document (`---`)", "this file holds one");
    }
    let root = documents.roots.first().filter(|root| !matches!(root.value, Value::Null));
    let decoded = decode(&mut reader, root.map(|root| &**root));
    reader.finish().map_or(Ok(decoded), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(text: &str) -> Result<Vec<String>, Diagnostics> {
        read("x.yml", text, |reader, root| {
            let pairs = root.map_or_else(Vec::new, |root| pairs(reader, root, "the file", ""));
            pairs.iter().map(|(key, _)| shown(key)).collect()
        })
    }

    #[test]
    fn one_document_is_decoded_and_an_empty_one_has_no_root() {
        assert_eq!(keys("a: 1\nb: 2\n").expect("valid"), ["`a`", "`b`"]);
        assert!(keys("").expect("valid").is_empty());
        assert!(keys("# nothing\n---\n").expect("valid").is_empty());
    }

    #[test]
    fn what_is_wrong_with_the_syntax_is_told_with_what_the_decoder_found() {
        let faults = keys("a: 1\na: 2\nb: [1\n").expect_err("two faults");
        let lines: Vec<u32> = faults.0.iter().map(|fault| fault.line).collect();
        assert_eq!(lines.first(), Some(&2), "{faults}");
        assert!(faults.0.len() >= 2, "{faults}");
        assert!(keys("a: 1\n---\nb: 1\n").is_err(), "a second document");
        assert!(keys(&" ".repeat(JOB_FILE_BYTES + 1)).is_err());
    }
}
