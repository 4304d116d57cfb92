//! Small C libraries for `LD_PRELOAD` that slow the disk down, shift the clock or kill the process around a sync.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Compiles a source file in `tests/support/preload` into a directory and returns the path of the library.
///
/// # Errors
/// If there is no C compiler or compilation fails. The error contains the compiler output.
pub fn build(source: &str, into: &Path) -> Result<PathBuf, String> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("preload").join(source);
    let built = into.join(source.file_stem().unwrap_or_default()).with_extension("so");
    let mut command = Command::new("cc");
    command.args(["-O2", "-shared", "-fPIC", "-o"]).arg(&built).arg(&source).arg("-ldl");
    let output = command.output().map_err(|error| format!("cc: {error}"))?;
    if output.status.success() {
        Ok(built)
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// Changes the parameter of a library that has mapped this file. The file is written in place, because truncating it would crash the reader.
///
/// # Panics
/// When it cannot be written.
pub fn set_parameter(file: &Path, bytes: &[u8]) {
    let open = std::fs::File::options().create(true).truncate(false).write(true).open(file);
    open.and_then(|file| file.write_all_at(bytes, 0)).expect("writable");
}
