//! Delivers notifications to a program on the leader.

use std::process::Stdio;
use std::time::Duration;

use server_core::alerts::render::{headline, title};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::RwLock;
use tokio::time::timeout;

use super::templates::{contexts, templated};
use super::{Delivery, DeliveryError};

/// Maximum run time of the program. Later messages wait for it.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of stderr characters included in an error.
const MAX_STDERR_CHARS: usize = 200;

/// Locked for reading while a program runs. As process 1, `minijob supervise` reaps children only with the write lock,
/// so that it does not take the program's exit status.
pub static RUNNING_COMMANDS: RwLock<()> = RwLock::const_new(());

/// Runs the program with the message as JSON on stdin. The template context of the first alert is passed in
/// environment variables such as `MINIJOB_ALERT_SUMMARY`.
pub(super) async fn deliver(argv: &[String], delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    let Delivery { file, message, .. } = delivery;
    let (program, arguments) =
        argv.split_first().ok_or_else(|| DeliveryError::permanent("the command is empty"))?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("MINIJOB_ALERT_TITLE", title(message))
        .env("MINIJOB_ALERT_MESSAGE", &message.id);
    let templated = templated(file, "command", message, str::to_owned).await;
    if let Some((alert, mut context)) = message.alerts.iter().zip(contexts(message, &templated)).next() {
        // Use the headline, because the summary of a resolved alert still describes the original problem.
        context.insert("summary", headline(message, alert));
        for (name, text) in context {
            command.env(format!("MINIJOB_ALERT_{}", name.to_uppercase()), text.replace('\0', ""));
        }
    }
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let failed = |error: std::io::Error| DeliveryError::new(format!("{program}: {error}"));
    let _running = RUNNING_COMMANDS.read().await;
    let mut child = command.spawn().map_err(failed)?;
    let json = serde_json::to_vec(message).unwrap_or_default();
    let input = child.stdin.take();
    let run = async {
        if let Some(mut input) = input {
            // The program may ignore stdin and use only the environment variables.
            let _ = input.write_all(&json).await;
        }
        child.wait_with_output().await
    };
    let output =
        timeout(TIMEOUT, run).await.map_err(|_| DeliveryError::new(format!("{program} timed out")))?;
    let output = output.map_err(failed)?;
    if output.status.success() {
        return Ok(String::new());
    }
    let stderr: String =
        String::from_utf8_lossy(&output.stderr).trim().chars().take(MAX_STDERR_CHARS).collect();
    Err(DeliveryError::new(format!("{program}: {}: {stderr}", output.status)))
}
