//! Delivers notifications to a program on the leader.

use std::process::Stdio;
use std::time::Duration;

use server_core::alerts::render::{facts_of, headline, title};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

use super::{Delivery, DeliveryError};

/// How long a program may take: those behind it wait.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Characters of its complaint that are told.
const SAID_CHARS: usize = 200;

/// Runs the program with the message as JSON at its input, and what templates know of its first alert as `MINIJOB_ALERT_SUMMARY` and so on.
pub(super) async fn deliver(words: &[String], delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    let Delivery { file, message, .. } = delivery;
    let (program, arguments) =
        words.split_first().ok_or_else(|| DeliveryError::permanent("no program is named"))?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("MINIJOB_ALERT_TITLE", title(message))
        .env("MINIJOB_ALERT_MESSAGE", &message.id);
    if let Some(alert) = message.alerts.first() {
        let mut facts = facts_of(file, message, alert);
        // What happened now: an alert that is over still has the sentence with which it began.
        facts.insert("summary", headline(message, alert));
        for (name, text) in facts {
            command.env(format!("MINIJOB_ALERT_{}", name.to_uppercase()), text.replace('\0', ""));
        }
    }
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let failed = |error: std::io::Error| DeliveryError::new(format!("{program}: {error}"));
    let mut child = command.spawn().map_err(failed)?;
    let json = serde_json::to_vec(message).unwrap_or_default();
    let input = child.stdin.take();
    let run = async {
        if let Some(mut input) = input {
            // One that does not read it has what it wants in its variables.
            let _ = input.write_all(&json).await;
        }
        child.wait_with_output().await
    };
    let ended = timeout(TIMEOUT, run)
        .await
        .map_err(|_| DeliveryError::new(format!("{program} did not end in time")))?;
    let ended = ended.map_err(failed)?;
    if ended.status.success() {
        return Ok(String::new());
    }
    let said: String = String::from_utf8_lossy(&ended.stderr).trim().chars().take(SAID_CHARS).collect();
    Err(DeliveryError::new(format!("{program}: {}: {said}", ended.status)))
}
