//! Converts the environment of a service. Environment files override inline variables, and later files
//! override earlier ones.

use std::path::PathBuf;

use jobspec::validate::{EMBEDDED_FILE_BYTES, ENV_FILES_PER_TASK, ENV_PER_TASK, JOB_STORED_BYTES};
use jobspec::yaml::{Entries, Node, Reader, Value, pairs, quote};
use proto::model::Task;
use proto::units::show_size;

use super::super::escape_interpolation;
use super::{Note, key_text};
use crate::normalize::check_variable;

/// Reads `environment` and `envFiles` into the task. The variables from files are marked as sensitive.
pub(super) fn read(reader: &mut Reader<'_>, service: &Entries<'_>, task: &mut Task, notes: &mut Vec<Note>) {
    let env = &mut task.env;
    let hint = "write `environment: {KEY: value}`";
    let inline = service.get("environment").map(|node| pairs(reader, node, "environment", hint));
    for (key, value) in inline.into_iter().flatten() {
        let name = key_text(key);
        if let Err(reason) = check_variable(name) {
            let text = format!("{} {reason} and is ignored", quote(name));
            notes.push(Note::new(key.at.line, text));
        } else if matches!(value.value, Value::Null) {
            env.insert(name.to_owned(), String::new());
        } else if let Some(text) = reader.text(value, name) {
            env.insert(name.to_owned(), escape_interpolation(text));
        }
    }
    let Some(files) = service.get("envFiles") else { return };
    let Value::List(items) = &files.value else {
        reader.expected::<()>(files, "envFiles", "a list of paths", "");
        return;
    };
    if items.len() > ENV_FILES_PER_TASK {
        let message = format!("{} entries of `envFiles`, at most {}", items.len(), ENV_FILES_PER_TASK);
        reader.error(files.at, message, "");
        return;
    }
    for item in items {
        let Some(path) = reader.text(item, "envFiles") else { continue };
        let Some(text) = read_env_file(reader, item, path, notes) else { continue };
        let (variables, rejected) = parse_env_file(&text);
        for (name, value) in variables {
            task.sensitive_env.insert(name.clone());
            env.insert(name, value);
        }
        if let Some((first, reason)) = rejected.first() {
            let rejected = match rejected.len() - 1 {
                0 => String::new(),
                more => format!("; {more} more lines are also ignored"),
            };
            let text = format!("{}: {} {reason} and is ignored{rejected}", quote(path), quote(first));
            notes.push(Note::new(item.at.line, text));
        }
    }
    if env.len() > ENV_PER_TASK {
        let message = format!("{} variables, at most {}", env.len(), ENV_PER_TASK);
        reader.error(files.at, message, "");
    }
}

/// Reads an environment file. As in monexec, a missing or unreadable file is skipped. An oversized or
/// non-UTF-8 file is an error.
fn read_env_file(reader: &mut Reader<'_>, node: &Node, path: &str, notes: &mut Vec<Note>) -> Option<String> {
    let full = match reader.inputs.base {
        Some(base) => base.join(path),
        None if path.starts_with('/') => PathBuf::from(path),
        None => {
            let hint = "relative paths cannot be resolved when the file is read from standard input: use an absolute path";
            reader.error(node.at, format!("`envFiles` has {}, a relative path", quote(path)), hint);
            return None;
        }
    };
    // The total size has already been reported as an error. Stop reading to bound the memory use.
    if reader.file_bytes > JOB_STORED_BYTES {
        return None;
    }
    let unavailable = || Err("referenced files cannot be read in this context".to_owned());
    let read = reader.inputs.files.map_or_else(unavailable, |files| files.read(&full, EMBEDDED_FILE_BYTES));
    let Ok(Some(bytes)) = read else {
        let text = match read {
            Err(reason) => format!("{}: {reason}; the file is ignored", quote(path)),
            Ok(_) => format!("file {} does not exist and is ignored", quote(path)),
        };
        notes.push(Note::new(node.at.line, text));
        return None;
    };
    let max = EMBEDDED_FILE_BYTES;
    reader.file_bytes += bytes.len();
    if bytes.len() > max {
        reader.error(node.at, format!("{} is larger than {}", quote(path), show_size(max as u64)), "");
    } else if reader.file_bytes > JOB_STORED_BYTES {
        let max = show_size(JOB_STORED_BYTES as u64);
        let message = format!("with {}, the environment files exceed {max} in total", quote(path));
        reader.error(node.at, message, "split the file");
    } else {
        match String::from_utf8(bytes) {
            Ok(text) => return Some(text),
            Err(_) => reader.error(node.at, format!("{} is not UTF-8", quote(path)), ""),
        }
    }
    None
}

type Variables = Vec<(String, String)>;

/// Parses an environment file as monexec does: the value is everything after the first `=`, including quotes,
/// and lines without `=` are skipped. Returns the valid variables, and the rejected names with a reason for
/// each.
fn parse_env_file(text: &str) -> (Variables, Vec<(&str, &'static str)>) {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let (mut variables, mut rejected) = (Variables::new(), Vec::new());
    for (name, value) in lines.filter_map(|line| line.split_once('=')) {
        match check_variable(name) {
            Ok(()) if value.contains('\0') => rejected.push((name, "has a NUL character in its value")),
            Ok(()) => variables.push((name.to_owned(), escape_interpolation(value))),
            Err(reason) => rejected.push((name, reason)),
        }
    }
    (variables, rejected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn env_file_is_parsed_like_monexec_does() {
        let text = "# note\nbroken\nA=1\n B=\"two\" = 2 \r\nA=3\nexport C=4\nMINIJOB_JOB=x\nD=\n";
        let (variables, rejected) = parse_env_file(text);
        let expected = [("A", "1"), ("B", "\"two\" = 2"), ("A", "3"), ("D", "")];
        assert_eq!(variables, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert_eq!(
            rejected,
            [("export C", "is not a valid variable name"), ("MINIJOB_JOB", "is set by minijob itself")]
        );
    }
}
