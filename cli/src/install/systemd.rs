//! Runs `systemctl`.

use std::path::Path;
use std::process::{Command, Stdio};

use proto::error::Error;

/// Returns whether this host was booted with systemd; see sd_booted(3).
#[must_use]
pub fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

#[derive(Clone, Copy, Debug)]
pub struct Systemd<'p> {
    /// The program to run, normally `systemctl`.
    pub program: &'p str,
}

impl Systemd<'_> {
    /// Runs `systemctl` with these arguments, and returns its output.
    ///
    /// # Errors
    /// `Kind::Refused` with the program's error output if it fails.
    pub fn run(&self, args: &[&str]) -> Result<String, Error> {
        let failed = |reason: String| {
            let message = format!("`{} {}` failed: {}", self.program, args.join(" "), reason.trim());
            Error::refused(message)
        };
        let output = Command::new(self.program).args(args).stdin(Stdio::null()).output();
        let output = output.map_err(|cause| failed(cause.to_string()))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(failed(String::from_utf8_lossy(&output.stderr).into_owned()))
    }

    /// Returns whether a unit is enabled, running or about to restart. A package installs units that are none of these.
    #[must_use]
    pub fn is_in_use(&self, unit: &str) -> bool {
        self.is_started(unit) || self.run(&["is-enabled", "--quiet", unit]).is_ok()
    }

    /// Returns whether a unit is running or about to restart.
    #[must_use]
    pub fn is_started(&self, unit: &str) -> bool {
        matches!(self.property(unit, "ActiveState").as_str(), "active" | "activating" | "reloading")
    }

    /// Returns a property of a unit, or an empty string if it is unknown.
    #[must_use]
    pub fn property(&self, unit: &str, name: &str) -> String {
        let line = self.run(&["show", "--property", name, unit]).unwrap_or_default();
        line.split_once('=').map_or("", |(_, value)| value.trim()).to_owned()
    }

    /// Returns whether a unit is enabled and active.
    #[must_use]
    pub fn is_up(&self, unit: &str) -> bool {
        let check = |command: &str| self.run(&[command, "--quiet", unit]).is_ok();
        check("is-enabled") && check("is-active")
    }
}
