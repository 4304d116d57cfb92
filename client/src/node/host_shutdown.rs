//! Detects a shutdown of the host.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

/// Returns whether systemd is shutting down or rebooting this host. Returns false if it does not answer within `timeout`.
pub async fn is_in_progress(timeout: Duration) -> bool {
    if !Path::new("/run/systemd/system").is_dir() {
        return false;
    }
    let output =
        Command::new("systemctl").arg("is-system-running").stdin(Stdio::null()).kill_on_drop(true).output();
    // Ignore the exit code, which is nonzero for every state except `running`.
    matches!(tokio::time::timeout(timeout, output).await, Ok(Ok(output)) if output.stdout.trim_ascii() == b"stopping")
}
