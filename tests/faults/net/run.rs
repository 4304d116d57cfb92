//! Runs system programs and panics with their error output if they fail.

use std::io::Write as _;
use std::process::{Command, Stdio};

/// Runs `ip` with whitespace-separated arguments.
///
/// # Panics
/// If the command fails.
pub fn ip(args: &str) {
    run(Command::new("ip").args(args.split_whitespace()), "");
}

/// Runs a program with `text` on its standard input, and returns its standard output.
///
/// # Panics
/// If the program fails or is not installed.
pub fn run(command: &mut Command, text: &str) -> String {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let program = command.get_program().to_string_lossy().into_owned();
    let child = command.spawn();
    let mut child =
        child.unwrap_or_else(|error| panic!("{program}: {error}; tests/run installs what is needed"));
    child.stdin.take().expect("piped").write_all(text.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}{text}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
