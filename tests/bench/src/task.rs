//! The measured task: a shell script that reports its process id through a named pipe and then sleeps.

use std::fs::{self, File, Permissions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use crate::{Result, wait};

/// More starts than any benchmark causes at once.
const QUEUE: usize = 1024;

/// The start of one task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start {
    pub(crate) at: Instant,
    pub(crate) pid: u32,
}

/// The script, and the reading end of its pipe.
pub(crate) struct Task {
    script: PathBuf,
    starts: Receiver<Start>,
}

impl Task {
    /// Creates the script and the pipe in `dir`. Any user may run the script.
    pub(crate) fn create(dir: &Path) -> Result<Self> {
        let (script, pipe) = (dir.join("task"), dir.join("starts"));
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::empty())?;
        fs::set_permissions(&pipe, Permissions::from_mode(0o666))?;
        fs::write(&script, format!("#!/bin/sh\necho $$ > '{}'\nexec sleep 86400\n", pipe.display()))?;
        fs::set_permissions(&script, Permissions::from_mode(0o755))?;
        // Opened for writing too, so that the reader sees no end of file between two tasks.
        let pipe = BufReader::new(File::options().read(true).write(true).open(pipe)?);
        let (sender, starts) = sync_channel(QUEUE);
        std::thread::spawn(move || {
            let mut pids = pipe.lines().map_while(|line| line.ok()?.parse().ok());
            pids.try_for_each(|pid| sender.send(Start { at: Instant::now(), pid }))
        });
        Ok(Self { script, starts })
    }

    pub(crate) fn script(&self) -> &Path {
        &self.script
    }

    /// Waits for the next `count` starts and returns them in order.
    pub(crate) fn starts(&self, count: usize, timeout: Duration) -> Result<Vec<Start>> {
        let mut starts = Vec::new();
        wait::until(timeout, || {
            starts.extend(self.starts.try_iter().take(count - starts.len()));
            if starts.len() < count {
                return Err(format!("{} of {count} tasks started", starts.len()).into());
            }
            Ok(())
        })?;
        Ok(starts)
    }
}

/// Returns the time from `since` to the last of the starts.
pub(crate) fn time_to_last(since: Instant, starts: &[Start]) -> Duration {
    starts.last().map_or(Duration::ZERO, |start| start.at.duration_since(since))
}
