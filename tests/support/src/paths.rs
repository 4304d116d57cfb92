//! Where tests find the repository and the third-party programs that they run.

use std::path::{Path, PathBuf};

/// Returns the root of the repository.
#[must_use]
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in tests/support")
}

/// Returns the path of a program that `tests/get-peer` has unpacked.
///
/// # Panics
/// When the program has not been fetched.
#[must_use]
pub fn peer(name: &str) -> PathBuf {
    let program = repository().join("target/peers").join(name);
    assert!(program.is_file(), "{name} is missing; fetch it with `tests/get-peer {name}`");
    program
}
