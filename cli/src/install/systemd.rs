//! Runs `systemctl`.

use std::path::Path;
use std::process::{Command, Stdio};

use proto::error::{Error, Kind};

/// Whether this machine was booted by systemd, as sd_booted(3) has it.
#[must_use]
pub fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Whether systemd is taking this machine down, to halt or to boot again.
#[must_use]
pub fn goes_down() -> bool {
    if !is_booted() {
        return false;
    }
    // It answers with the state, and with a failure for every state but one.
    let answer = Command::new("systemctl").arg("is-system-running").stdin(Stdio::null()).output();
    answer.is_ok_and(|answer| answer.stdout.trim_ascii() == b"stopping")
}

/// Asks systemd.
#[derive(Clone, Copy, Debug)]
pub struct Systemd<'p> {
    /// The program that is asked: `systemctl`.
    pub program: &'p str,
}

impl Systemd<'_> {
    /// Lets systemd do something, and returns when it is done.
    ///
    /// # Errors
    /// [`Kind::Refused`] with what it said.
    pub fn order(&self, args: &[&str]) -> Result<(), Error> {
        let failed = |why: String| {
            Error::new(Kind::Refused, format!("`{} {}` failed: {}", self.program, args.join(" "), why.trim()))
        };
        let output = Command::new(self.program)
            .args(args)
            .stdin(Stdio::null())
            .output()
            .map_err(|cause| failed(cause.to_string()))?;
        if output.status.success() {
            return Ok(());
        }
        Err(failed(String::from_utf8_lossy(&output.stderr).into_owned()))
    }

    /// Returns whether systemd has a unit of this name.
    #[must_use]
    pub fn is_there(&self, unit: &str) -> bool {
        self.order(&["cat", "--no-pager", unit]).is_ok()
    }

    /// Returns whether a unit is enabled and runs.
    #[must_use]
    pub fn is_up(&self, unit: &str) -> bool {
        let quiet = |question: &str| self.order(&[question, "--quiet", unit]).is_ok();
        quiet("is-enabled") && quiet("is-active")
    }
}
