//! Runs `systemctl`.

use std::path::Path;
use std::process::{Command, Stdio};

use proto::error::{Error, Kind};

/// Returns whether this host was booted with systemd; see sd_booted(3).
#[must_use]
pub fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// A wrapper for `systemctl`.
#[derive(Clone, Copy, Debug)]
pub struct Systemd<'p> {
    /// The program to run, normally `systemctl`.
    pub program: &'p str,
}

impl Systemd<'_> {
    /// Runs `systemctl` with these arguments and waits for it to finish.
    ///
    /// # Errors
    /// [`Kind::Refused`] with the program's error output if it fails.
    pub fn run(&self, args: &[&str]) -> Result<(), Error> {
        let failed = |reason: String| {
            Error::new(
                Kind::Refused,
                format!("`{} {}` failed: {}", self.program, args.join(" "), reason.trim()),
            )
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

    /// Returns whether a unit with this name exists.
    #[must_use]
    pub fn has_unit(&self, unit: &str) -> bool {
        self.run(&["cat", "--no-pager", unit]).is_ok()
    }

    /// Returns whether a unit is enabled and active.
    #[must_use]
    pub fn is_up(&self, unit: &str) -> bool {
        let check = |command: &str| self.run(&[command, "--quiet", unit]).is_ok();
        check("is-enabled") && check("is-active")
    }
}
