//! Shifts the wall clock for the server and agent of one host. Monotonic clocks are unaffected, as when an
//! operator sets the time.

use std::path::PathBuf;

use support::preload;

use crate::host::Host;

/// The wall clock offset of a host. It can be changed at any time.
pub struct WallClock(PathBuf);

impl WallClock {
    /// Prepares a host. Call this before starting any daemons on it.
    pub fn prepare(host: &mut Host) -> Self {
        let library = preload::build("wall_clock.c", host.dir()).expect("a C compiler");
        let file = host.dir().join("clock");
        preload::set_parameter(&file, &0i64.to_ne_bytes());
        let variables = [("LD_PRELOAD", &library), ("WALL_CLOCK_FILE", &file)];
        let variables = variables.map(|(name, path)| (name.to_owned(), path.display().to_string()));
        host.environment.extend(variables);
        Self(file)
    }

    /// Sets the offset from the real time, in hours. A negative offset puts the clock behind.
    pub fn jump(&self, hours: i64) {
        preload::set_parameter(&self.0, &(hours * 3_600_000).to_ne_bytes());
    }
}
