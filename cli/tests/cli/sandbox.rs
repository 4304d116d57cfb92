//! Runs the CLI isolated from the environment variables and files of the user who runs the tests.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A temporary home and working directory for the CLI.
pub struct Sandbox {
    home: tempfile::TempDir,
}

/// The exit code and output of a command.
#[derive(Debug)]
pub struct Outcome {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Sandbox {
    pub fn new() -> Self {
        Self { home: tempfile::tempdir().expect("a directory") }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Writes a file and returns its path relative to the working directory.
    pub fn file(&self, name: &str, text: &str) -> String {
        std::fs::write(self.path(name), text).expect("written");
        name.to_owned()
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_minijob"));
        command.args(args).env_clear().current_dir(self.home.path());
        command.env("HOME", self.home.path()).env("XDG_RUNTIME_DIR", self.home.path());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command to completion.
    pub fn run(&self, args: &[&str]) -> Outcome {
        wait_for_outcome(self.command(args).spawn().expect("the program starts"))
    }

    /// Runs a command against the server at `addr`, with a valid token.
    pub fn run_against(&self, addr: &str, args: &[&str]) -> Outcome {
        let mut command = self.command(args);
        command.env("MINIJOB_ADDR", addr).env("MINIJOB_TOKEN", crate::server::TOKEN);
        wait_for_outcome(command.spawn().expect("the program starts"))
    }

    /// Runs a command on a pseudo-terminal that is `columns` wide and returns its stdout.
    pub fn run_in_terminal(&self, addr: &str, columns: u16, args: &[&str]) -> String {
        let size = nix::pty::Winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        let terminal = nix::pty::openpty(&size, None).expect("a terminal");
        let mut command = self.command(args);
        command.env("MINIJOB_ADDR", addr).env("MINIJOB_TOKEN", crate::server::TOKEN).env("NO_COLOR", "1");
        let mut child = command.stdout(terminal.slave).spawn().expect("the program starts");
        // `command` holds the slave side open, which would block the read forever.
        drop(command);
        let mut output = Vec::new();
        // Once the slave side is closed, the read fails with `EIO` after all output has been read.
        let _ = std::fs::File::from(terminal.master).read_to_end(&mut output);
        child.wait().expect("the process exits");
        String::from_utf8(output).expect("valid UTF-8").replace("\r\n", "\n")
    }

    pub fn home(&self) -> &Path {
        self.home.path()
    }
}

/// Waits for a process to exit and collects its output.
pub fn wait_for_outcome(child: Child) -> Outcome {
    let output = child.wait_with_output().expect("the process exits");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("valid UTF-8");
    Outcome { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
}

impl Outcome {
    #[track_caller]
    pub fn expect(&self, code: i32, stdout: &str, stderr: &str) {
        assert_eq!(self.stdout, stdout, "standard output of {self:#?}");
        assert_eq!(self.stderr, stderr, "standard error of {self:#?}");
        assert_eq!(self.code, Some(code), "exit code of {self:#?}");
    }

    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|cause| panic!("{cause}: {self:#?}"))
    }

    #[track_caller]
    pub fn error_json(&self) -> serde_json::Value {
        serde_json::from_str(&self.stderr).unwrap_or_else(|cause| panic!("{cause}: {self:#?}"))
    }
}
