//! Kills a process just before or after one of its disk syncs. See `kill_after_sync.c`.

use std::path::{Path, PathBuf};

/// Whether the process is killed before or after the sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillPoint {
    /// The written data may not be durable yet.
    Before,
    /// The data is durable, but the write has not been acknowledged.
    After,
}

/// The library to preload.
pub struct Killer {
    library: PathBuf,
}

impl Killer {
    /// Compiles the library into `dir`.
    ///
    /// # Panics
    /// If there is no C compiler or compilation fails.
    pub fn compile(dir: &Path) -> Self {
        Self { library: crate::preload::build("kill_after_sync.c", dir).expect("the library compiles") }
    }

    /// Returns the environment variables that kill a process at its `number`th sync. Counting starts when the
    /// file `armed` exists, or at process start if `armed` is `None`.
    pub fn env(&self, when: KillPoint, number: u32, armed: Option<&Path>) -> Vec<(&'static str, String)> {
        let when = if when == KillPoint::Before { "before" } else { "after" };
        let mut env = vec![
            ("LD_PRELOAD", self.library.to_string_lossy().into_owned()),
            ("KILL_SYNC_AT", number.to_string()),
            ("KILL_SYNC_WHEN", when.to_owned()),
        ];
        env.extend(armed.map(|path| ("KILL_SYNC_ARMED", path.to_string_lossy().into_owned())));
        env
    }
}
