//! Kills single daemons or whole hosts.

use nix::sys::signal::Signal;

use crate::cluster::Cluster;

impl Cluster {
    /// Kills only the server of a host.
    pub fn kill_server(&mut self, number: usize) {
        self.stop_server(number, Signal::SIGKILL);
    }

    /// Signals the server of a host and waits for it to exit.
    pub fn stop_server(&mut self, number: usize, signal: Signal) {
        let host = &mut self.hosts[number];
        let daemon = host.server.take().expect("it runs");
        host.save_log(&daemon);
        daemon.kill(signal);
    }

    /// Kills only the agent of a host. Its executor and tasks keep running.
    pub fn kill_agent(&mut self, number: usize) {
        self.stop_agent(number, Signal::SIGKILL);
    }

    /// Signals the agent of a host and waits for it to exit.
    pub fn stop_agent(&mut self, number: usize, signal: Signal) {
        let host = &mut self.hosts[number];
        let daemon = host.agent.take().expect("it runs");
        host.save_log(&daemon);
        daemon.kill(signal);
    }

    /// Simulates a power loss: disconnects the host, then kills its server, agent, executor and tasks. Peers
    /// see no connection resets.
    pub fn kill_host(&mut self, number: usize) {
        self.net.set_connected(number, false);
        let host = &mut self.hosts[number];
        host.netns.kill_all();
        for daemon in [host.server.take(), host.agent.take()].into_iter().flatten() {
            host.save_log(&daemon);
            daemon.kill(Signal::SIGKILL);
        }
    }

    /// Reconnects a host and gives it a new boot ID and a fresh firewall, without starting any daemons.
    pub fn power_on(&mut self, number: usize) {
        let host = &self.hosts[number];
        host.reset_boot_id();
        host.netns.sh("nft flush ruleset");
        host.apply_filter();
        self.net.set_connected(number, true);
    }
}
