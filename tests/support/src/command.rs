//! Runs the built binary as a user would.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// Returns the path of the binary under test: `MINIJOB_BIN` if set, otherwise the binary in this test's
/// target directory.
///
/// # Panics
/// If the binary has not been built with `cargo build`.
#[must_use]
pub fn program() -> PathBuf {
    if let Some(given) = std::env::var_os("MINIJOB_BIN") {
        return given.into();
    }
    let test = std::env::current_exe().expect("a test has a path");
    let dir = test.ancestors().find(|dir| dir.join("minijob").is_file());
    dir.map(|dir| dir.join("minijob")).expect("minijob binary not found: run `cargo build` first")
}

/// The exit code and output of a finished command.
#[derive(Clone, Debug)]
pub struct CommandOutput {
    /// The exit code, or -1 if a signal killed the process.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutput {
    /// Parses stdout as JSON.
    ///
    /// # Panics
    /// If stdout is not valid JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("invalid JSON ({error}): {self:?}"))
    }
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// Builds a `minijob` command that does not inherit the minijob and logging settings from the test runner's
/// environment. Service names are off, because only one agent in a network namespace can provide them.
#[must_use]
pub fn clean_command(args: &[&str]) -> Command {
    let mut command = Command::new(program());
    command.args(args).stdin(Stdio::null()).env("MINIJOB_NAMES", "false");
    for name in [
        "MINIJOB_ADDR",
        "MINIJOB_TOKEN",
        "MINIJOB_NAMESPACE",
        "RUST_LOG",
        "MINIJOB_DATA_DIR",
        "MINIJOB_CONFIG",
        "MINIJOB_CONTEXT",
        "MINIJOB_CA_FILE",
        "MINIJOB_KEY_FILE",
        "MINIJOB_JOIN_TOKEN",
        "MINIJOB_JOIN_TOKEN_FILE",
    ] {
        command.env_remove(name);
    }
    command
}

/// Runs a command, such as `minijob run -`, with `text` on its standard input.
///
/// # Panics
/// If the command cannot be started.
#[must_use]
pub fn run_with_stdin(mut command: Command, text: &str) -> CommandOutput {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the program runs");
    child.stdin.take().expect("piped").write_all(text.as_bytes()).ok();
    child.wait_with_output().expect("wait for the command").into()
}
