//! Interactive terminals backed by tmux, so that a test sees the same screen as a user.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::command::program;
use crate::wait::{DEFAULT_TIMEOUT, until};

/// The shell prompt, which shows the exit code of the previous command.
const PROMPT: &str = "[$?] ";

/// A set of tmux windows, each running a shell with `minijob` on its `PATH`. Dropping this value closes them.
#[derive(Debug)]
pub struct Terminal {
    dir: PathBuf,
    working_dir: PathBuf,
}

/// One terminal window.
#[derive(Debug)]
pub struct Window<'a> {
    terminal: &'a Terminal,
    name: String,
}

impl Terminal {
    /// Creates a terminal whose shells start in `working_dir` and keep temporary files in `dir`.
    #[must_use]
    pub fn new(dir: &Path, working_dir: &Path) -> Self {
        Self { dir: dir.to_owned(), working_dir: working_dir.to_owned() }
    }

    /// Opens a window of 40 rows and 100 columns, and waits for the shell prompt.
    ///
    /// # Panics
    /// If tmux is not installed.
    #[must_use]
    pub fn open(&self, name: &str) -> Window<'_> {
        let set = |name: &str, value: &str| ["-e".to_owned(), format!("{name}={value}")];
        let dir = self.dir.display().to_string();
        let variables = [("TMPDIR", dir.as_str()), ("XDG_RUNTIME_DIR", &dir), ("PS1", PROMPT)];
        let variables: Vec<String> = variables.iter().flat_map(|(name, value)| set(name, value)).collect();
        let mut args = vec!["new-session", "-d", "-s", name, "-x", "100", "-y", "40"];
        args.extend(variables.iter().map(String::as_str));
        self.tmux(&[&args[..], &["bash", "--norc", "--noprofile"]].concat());
        let window = Window { terminal: self, name: name.to_owned() };
        window.prompt(0);
        window
    }

    /// Closes all windows and terminates the commands that still run in them.
    pub fn close(self) {}

    fn tmux(&self, args: &[&str]) -> String {
        let mut command = Command::new("tmux");
        command.arg("-S").arg(self.dir.join("tmux")).args(["-f", "/dev/null"]).args(args);
        for name in [
            "TMUX",
            "MINIJOB_ADDR",
            "MINIJOB_TOKEN",
            "MINIJOB_NAMESPACE",
            "MINIJOB_CONTEXT",
            "RUST_LOG",
            "ENV",
        ] {
            command.env_remove(name);
        }
        command.env("MINIJOB_NAMES", "false");
        // A new window inherits `PATH` from this command.
        let dir = program().parent().expect("the binary has a parent directory").display().to_string();
        command.env("PATH", format!("{dir}:{}", std::env::var("PATH").unwrap_or_default()));
        let output =
            command.env("TERM", "screen").env("LC_ALL", "C.UTF-8").current_dir(&self.working_dir).output();
        let output = output.expect("tmux runs: tests/run installs it");
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let kill = Command::new("tmux").arg("-S").arg(self.dir.join("tmux")).arg("kill-server").output();
        drop(kill);
    }
}

impl Window<'_> {
    /// Clears the screen, types a line and presses Enter.
    pub fn type_line(&self, line: &str) {
        self.press("C-l");
        until(DEFAULT_TIMEOUT, "the screen is clear", || {
            // Clearing the screen moves its content into the scrollback.
            self.terminal.tmux(&["clear-history", "-t", &self.name]);
            let screen = self.screen();
            if screen.lines().count() == 1 { Ok(()) } else { Err(screen) }
        });
        self.terminal.tmux(&["send-keys", "-t", &self.name, "-l", line]);
        // Wait for the echo before pressing Enter, as a user would.
        until(DEFAULT_TIMEOUT, "the typed line is on the screen", || {
            let screen = self.screen();
            if screen.ends_with(line) { Ok(()) } else { Err(screen) }
        });
        self.press("Enter");
    }

    /// Presses a key, given by its tmux name, such as `C-c`.
    pub fn press(&self, key: &str) {
        self.terminal.tmux(&["send-keys", "-t", &self.name, key]);
    }

    /// Returns the screen and the scrollback, with wrapped lines joined and trailing spaces removed.
    #[must_use]
    pub fn screen(&self) -> String {
        let text = self.terminal.tmux(&["capture-pane", "-p", "-J", "-S", "-", "-t", &self.name]);
        text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n").trim_end().to_owned()
    }

    /// Waits until the screen contains all of the given strings, and returns the screen.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait_for_text(&self, texts: &[&str]) -> String {
        until(DEFAULT_TIMEOUT, &format!("{texts:?} on the screen"), || {
            let screen = self.screen();
            if texts.iter().all(|text| screen.contains(text)) { Ok(screen) } else { Err(screen) }
        })
    }

    /// Waits for the shell prompt, checks the exit code of the previous command, and returns the screen.
    ///
    /// # Panics
    /// If the exit code differs from `code`, or on timeout.
    pub fn prompt(&self, code: i32) -> String {
        let screen = until(DEFAULT_TIMEOUT, "the shell shows a prompt", || {
            let screen = self.screen();
            let last = screen.lines().last().unwrap_or_default();
            // Ctrl-C may have echoed `^C` before the prompt.
            if last.ends_with(']') && last.trim_start_matches("^C").starts_with('[') {
                Ok(screen)
            } else {
                Err(screen)
            }
        });
        assert!(screen.ends_with(&format!("[{code}]")), "{screen}");
        let cursor = self.terminal.tmux(&["display-message", "-p", "-t", &self.name, "#{cursor_flag}"]);
        assert_eq!(cursor.trim(), "1", "the cursor is visible again");
        screen
    }
}
