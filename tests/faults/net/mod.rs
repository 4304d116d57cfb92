//! The network between the hosts: one switch with a veth link to each host. The switch also lives in a
//! namespace, so tests do not touch the real host's addresses, firewall or Docker rules, and concurrent runs
//! are isolated.

mod delay_queue;
mod filter;
mod leftovers;
mod netns;
mod run;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

pub use delay_queue::DelayQueue;
pub use filter::Filter;
pub use netns::Netns;
pub use run::run;

use run::ip;

/// The name prefix of namespaces and directories. The owner's PID follows it.
const PREFIX: &str = "minijob-faults-";

/// The switch, the hosts' namespaces and the directory for all files. Dropping this value removes all of
/// them.
pub struct Net {
    name: String,
    switch: Netns,
    dir: PathBuf,
}

impl Net {
    /// Creates the switch, after removing the leftovers of killed runs.
    ///
    /// # Panics
    /// If the user is not root, or a required program or kernel feature is missing.
    pub fn create() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        assert!(nix::unistd::geteuid().is_root(), "creating network namespaces needs root");
        leftovers::sweep();
        let name = format!("{PREFIX}{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = std::env::temp_dir().join(&name);
        std::fs::create_dir_all(&dir).expect("a directory");
        let switch = Netns::create(&format!("{name}-switch"));
        // By default, a bridge takes the address of one of its ports, and changes it when that host is disconnected.
        switch.ip("link add bridge address 02:00:00:00:01:00 type bridge forward_delay 0");
        switch.ip(&format!("addr add {}/24 dev bridge", address(0)));
        switch.ip("link set bridge up");
        Self { name, switch, dir }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the admin namespace, in which users run commands. It can reach all hosts but is not a host
    /// itself.
    pub fn admin_netns(&self) -> &Netns {
        &self.switch
    }

    /// Creates the namespace of a host and links it to the switch. `number` starts at 0.
    pub fn add_host(&self, number: usize) -> Netns {
        let netns = Netns::create(&format!("{}-m{number}", self.name));
        let (switch, host) = (self.switch.name(), netns.name());
        ip(&format!("-n {switch} link add {} type veth peer name eth0 netns {host}", port(number)));
        self.switch.ip(&format!("link set {} master bridge up", port(number)));
        netns.ip(&format!("addr add {}/24 dev eth0", address(number + 1)));
        netns.ip("link set eth0 up");
        netns
    }

    /// Disconnects a host from the switch or reconnects it. Packets are dropped silently while it is
    /// disconnected.
    pub fn set_connected(&self, number: usize, is_connected: bool) {
        // Do not use `down`, because the host would notice the loss of its link.
        let to = if is_connected { "master bridge" } else { "nomaster" };
        self.switch.ip(&format!("link set {} {to}", port(number)));
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        leftovers::remove(&self.dir);
    }
}

/// Returns an IP address. Index 0 is the admin namespace, and hosts start at 1. Runs are isolated, so all of
/// them use the same addresses.
pub fn address(index: usize) -> String {
    format!("10.79.0.{}", index + 1)
}

fn port(number: usize) -> String {
    format!("m{number}")
}
