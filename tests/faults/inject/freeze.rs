//! Suspends and resumes processes, as happens on an overloaded host or during a VM migration.

use nix::sys::signal::Signal;
use support::daemon::Daemon;
use support::process::signal;

use crate::host::Host;

impl Host {
    /// Suspends or resumes the server.
    pub fn freeze_server(&self, is_frozen: bool) {
        freeze(self.server.as_ref(), is_frozen);
    }

    /// Suspends or resumes the agent. Its tasks keep running.
    pub fn freeze_agent(&self, is_frozen: bool) {
        freeze(self.agent.as_ref(), is_frozen);
    }
}

fn freeze(daemon: Option<&Daemon>, is_frozen: bool) {
    let sig = if is_frozen { Signal::SIGSTOP } else { Signal::SIGCONT };
    signal(daemon.expect("it runs").pid(), sig);
}
