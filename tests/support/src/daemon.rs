//! A background process whose standard error is captured.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use nix::sys::signal::Signal;

use crate::process;

/// Returns whether a server with a cluster key has written its certificate, `ca.pem` and `join-token`. The other
/// servers can list it as a reachable voter before that.
#[must_use]
pub fn is_enrolled(data_dir: &Path) -> bool {
    // The server writes this file last.
    data_dir.join("join-token").exists()
}

/// A running server or agent. Dropping this handle does not kill the process.
#[derive(Debug)]
pub struct Daemon {
    child: Child,
    log_lines: Arc<Mutex<Vec<String>>>,
}

impl Daemon {
    /// Spawns the command and captures its standard error.
    ///
    /// # Panics
    /// If the command cannot be started.
    #[must_use]
    pub fn spawn(mut command: Command) -> Self {
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program starts");
        let stderr = child.stderr.take().expect("piped");
        let output = Arc::new(Mutex::new(Vec::new()));
        let sink = output.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                sink.lock().expect("no reader panics").push(line);
            }
        });
        Self { child, log_lines: output }
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the standard error captured so far.
    ///
    /// # Panics
    /// If the capturing thread panicked while holding the lock.
    #[must_use]
    pub fn logs(&self) -> String {
        self.log_lines.lock().expect("no reader panics").join("\n")
    }

    /// Sends a signal to the process and waits for it to exit.
    pub fn kill(mut self, signal: Signal) {
        process::signal(self.pid(), signal);
        self.child.wait().ok();
    }
}
