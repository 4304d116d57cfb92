//! Runs `nft`, `iptables` and `ip`.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a command, whose words are separated by spaces, and returns its output.
///
/// # Errors
/// Names the program and contains the first line of its error output. The kind is `NotFound` if it is not installed.
pub(super) async fn run(command: &str, input: &str) -> io::Result<String> {
    let mut words = command.split(' ');
    let program = words.next().unwrap_or_default();
    let run = async {
        let mut command = Command::new(program);
        command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;

        let stdin = child.stdin.take();
        // A program that does not read its input explains that in its error output.
        let write = async { stdin?.write_all(input.as_bytes()).await.ok() };
        let (_, output) = tokio::join!(write, child.wait_with_output());
        let output = output?;

        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        Err(io::Error::other(errors.lines().next().map_or(output.status.to_string(), str::to_owned)))
    };

    let outcome = tokio::time::timeout(TIMEOUT, run).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    outcome.map_err(|error| io::Error::new(error.kind(), format!("`{program}` failed: {error}")))
}

/// Applies a script in one transaction.
pub(super) async fn nft(script: &str) -> io::Result<()> {
    run("nft -f -", script).await.map(drop)
}
