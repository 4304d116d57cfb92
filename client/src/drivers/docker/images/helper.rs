//! Runs a Docker credential helper (`docker-credential-NAME get`).

use std::io::{Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::Deserialize;

/// Maximum size of a credentials file or of a credential helper's output.
pub(crate) const CREDENTIALS_BYTES_MAX: u64 = 1 << 20;

/// Timeout of a credential helper. Some helpers call a remote service.
pub const HELPER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Answer {
    username: String,
    secret: String,
}

/// A program that does not outlive its question.
struct Asked(Child);

impl Drop for Asked {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.0.id() as i32), Signal::SIGKILL);
        // Process 1 may have taken its end already.
        let _ = self.0.wait();
    }
}

/// Returns the user and the secret that a helper knows for a server; none: it knows none.
///
/// # Errors
/// When it is missing, is silent for [`HELPER_TIMEOUT`], or says something else; in words for people.
pub(super) async fn ask(name: &str, server: &str) -> Result<Option<(String, String)>, String> {
    let program = format!("docker-credential-{name}");
    if name.contains('/') {
        return Err(format!("`{name}` is no name of a helper"));
    }
    let mut command = Command::new(&program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    answer_of(command, server).await.map_err(|why| format!("{program}: {why}"))
}

async fn answer_of(mut command: Command, server: &str) -> Result<Option<(String, String)>, String> {
    let mut asked = Asked(command.process_group(0).spawn().map_err(|error| error.to_string())?);
    let (stdin, stdout) = (asked.0.stdin.take(), asked.0.stdout.take());
    let server = server.to_owned();
    let talk = tokio::task::spawn_blocking(move || {
        // One that needs no question reads none.
        let _ = stdin.map(|mut stdin| stdin.write_all(server.as_bytes()));
        let mut said = String::new();
        stdout.map(|stdout| stdout.take(CREDENTIALS_BYTES_MAX).read_to_string(&mut said)).transpose()?;
        Ok::<_, std::io::Error>(said)
    });
    let said = tokio::time::timeout(HELPER_TIMEOUT, talk).await;
    let said = said.map_err(|_| format!("no answer within {HELPER_TIMEOUT:?}"))?;
    let said = said.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    // Only what it says counts: its exit code may be lost, and says no more.
    match serde_json::from_str::<Answer>(&said) {
        Ok(answer) => Ok(Some((answer.username, answer.secret))),
        Err(_) if said.contains("credentials not found") => Ok(None),
        // Never more of it: an answer that is nearly right holds the secret.
        Err(_) if said.trim_start().starts_with('{') => Err("it does not answer as helpers do".to_owned()),
        Err(_) => Err(said.lines().next().unwrap_or("it says nothing").to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn script(text: &str) -> Result<Option<(String, String)>, String> {
        let mut command = Command::new("sh");
        command.args(["-c", text]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        answer_of(command, "registry.local").await
    }

    #[tokio::test]
    async fn a_helper_is_told_the_registry_and_answers_with_a_secret() {
        let echo = r#"printf '{"ServerURL":"x","Username":"ann","Secret":"of %s"}' "$(cat)""#;
        assert_eq!(script(echo).await, Ok(Some(("ann".into(), "of registry.local".into()))));
        assert_eq!(script("echo credentials not found in native keychain; exit 1").await, Ok(None));
        assert_eq!(script("echo the store is locked; exit 1").await, Err("the store is locked".into()));
        assert_eq!(script("").await, Err("it says nothing".into()));
        let half = script(r#"echo '{"Secret":"x"}'"#).await.expect_err("it has no user");
        assert!(!half.contains('x'), "{half}");
    }

    #[tokio::test]
    async fn one_that_is_missing_is_named() {
        let missing = ask("no-such-helper", "registry.local").await.expect_err("there is none");
        assert!(missing.starts_with("docker-credential-no-such-helper: No such file"), "{missing}");
        assert!(ask("../x", "registry.local").await.is_err());
    }
}
