//! Finding and reading a configuration file.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use jobspec::yaml::{self, Diagnostics, JOB_FILE_BYTES, Node, Reader};
use proto::error::{Error, io_message};

/// Reads the `explicit` file if there is one, otherwise the `default` file. If the default file is missing,
/// `decode` is called without a root node.
///
/// # Errors
/// `Kind::Invalid` if the explicit file is missing, or if the file is unreadable or invalid. The details
/// list every error with its position.
pub(super) fn read<T>(
    explicit: Option<&Path>,
    default: &Path,
    decode: impl FnOnce(&mut Reader<'_>, &str, Option<&Node>) -> T,
) -> Result<T, Error> {
    let path = explicit.unwrap_or(default);
    let text = match read_text(path) {
        Ok(text) => text,
        Err(cause) if cause.kind() == ErrorKind::NotFound && explicit.is_none() => String::new(),
        Err(cause) => return Err(read_error(path, &cause)),
    };
    let shown = path.display().to_string();
    let decoded = yaml::read(&shown, &text, |reader, root| decode(reader, &shown, root));
    decoded.map_err(|errors| invalid_file(&shown, &errors))
}

pub fn invalid_file(name: &str, errors: &Diagnostics) -> Error {
    let count = crate::output::count(errors.0.len(), "error");
    let details = errors.0.iter().map(ToString::to_string).collect();
    Error::invalid(format!("{name}: {count}")).details(details)
}

/// Reads a file, up to one byte beyond the size limit so that the parser can detect an oversized file.
pub(super) fn read_text(path: &Path) -> std::io::Result<String> {
    crate::host::read_limited(path, JOB_FILE_BYTES as u64 + 1)
}

pub(super) fn read_error(path: &Path, cause: &std::io::Error) -> Error {
    let words = io_message(cause).to_lowercase();
    let message = format!("cannot read {}: {words}", path.display());
    let hint = match cause.kind() {
        ErrorKind::NotFound => "create the file, or pass an existing one with --config",
        ErrorKind::PermissionDenied => "run as a user with permission to read the file",
        ErrorKind::InvalidData => "the file is not valid UTF-8",
        _ => "",
    };
    Error::invalid(message).hint(hint)
}

pub(super) fn default_path(name: &str) -> PathBuf {
    Path::new(super::SYSTEM_DIR).join(name)
}
