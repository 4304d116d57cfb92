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
struct HelperResponse {
    username: String,
    secret: String,
}

/// Kills the helper's process group when dropped.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.0.id() as i32), Signal::SIGKILL);
        // If the agent is PID 1, it may already have reaped the process.
        let _ = self.0.wait();
    }
}

/// Returns the user name and secret that a helper has for a server, if any.
///
/// # Errors
/// If the helper is missing, does not respond within [`HELPER_TIMEOUT`], or prints an invalid response.
pub(super) async fn get(name: &str, server: &str) -> Result<Option<(String, String)>, String> {
    let program = format!("docker-credential-{name}");
    if name.contains('/') {
        return Err(format!("invalid credential helper name `{name}`"));
    }
    let mut command = Command::new(&program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    run_helper(command, server).await.map_err(|message| format!("{program}: {message}"))
}

async fn run_helper(mut command: Command, server: &str) -> Result<Option<(String, String)>, String> {
    let mut child = KillOnDrop(command.process_group(0).spawn().map_err(|error| error.to_string())?);
    let (stdin, stdout) = (child.0.stdin.take(), child.0.stdout.take());
    let server = server.to_owned();
    let exchange = tokio::task::spawn_blocking(move || {
        // A helper may exit without reading its input.
        let _ = stdin.map(|mut stdin| stdin.write_all(server.as_bytes()));
        let mut output = String::new();
        stdout.map(|stdout| stdout.take(CREDENTIALS_BYTES_MAX).read_to_string(&mut output)).transpose()?;
        Ok::<_, std::io::Error>(output)
    });
    let output = tokio::time::timeout(HELPER_TIMEOUT, exchange).await;
    let output = output.map_err(|_| format!("timed out after {HELPER_TIMEOUT:?}"))?;
    let output = output.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    // Only the output matters. The exit code may be unavailable and adds no information.
    match serde_json::from_str::<HelperResponse>(&output) {
        Ok(response) => Ok(Some((response.username, response.secret))),
        Err(_) if output.contains("credentials not found") => Ok(None),
        // Do not quote the output, because malformed JSON may still contain the secret.
        Err(_) if output.trim_start().starts_with('{') => {
            Err("invalid response from the credential helper".to_owned())
        }
        Err(_) => Err(output.lines().next().unwrap_or("no output").to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn script(text: &str) -> Result<Option<(String, String)>, String> {
        let mut command = Command::new("sh");
        command.args(["-c", text]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        run_helper(command, "registry.local").await
    }

    #[tokio::test]
    async fn helper_receives_registry_and_returns_secret() {
        let echo = r#"printf '{"ServerURL":"x","Username":"ann","Secret":"of %s"}' "$(cat)""#;
        assert_eq!(script(echo).await, Ok(Some(("ann".into(), "of registry.local".into()))));
        assert_eq!(script("echo credentials not found in native keychain; exit 1").await, Ok(None));
        assert_eq!(script("echo the store is locked; exit 1").await, Err("the store is locked".into()));
        assert_eq!(script("").await, Err("no output".into()));
        let incomplete = script(r#"echo '{"Secret":"x"}'"#).await.expect_err("the user name is missing");
        assert!(!incomplete.contains('x'), "{incomplete}");
    }

    #[tokio::test]
    async fn missing_helper_is_named_in_error() {
        let missing = get("no-such-helper", "registry.local").await.expect_err("the helper does not exist");
        assert!(missing.starts_with("docker-credential-no-such-helper: No such file"), "{missing}");
        assert!(get("../x", "registry.local").await.is_err());
    }
}
