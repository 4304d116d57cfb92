//! Kills single daemons or whole hosts.

use nix::sys::signal::Signal;
use serde_json::Value;
use support::docker::DockerDaemon;
use support::process::signal;

use crate::cluster::Cluster;

/// Deletes the veth interfaces of all containers. Ignores errors, because a container may have just exited.
const DELETE_CONTAINER_LINKS: &str =
    "for link in $(ip -brief link | grep -oE '^veth[^@ ]+'); do ip link del $link || true; done";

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

    /// Like [`Self::kill_host`], for hosts that run Docker and lose their power at once. Unlike a real power cut, this
    /// keeps the page cache.
    pub fn cut_power(&mut self, numbers: &[usize]) {
        for number in numbers {
            self.net.set_connected(*number, false);
        }

        for number in numbers {
            // The containers have their own network namespaces, and so do not die with that of the host.
            let docker = self.hosts[*number].docker();
            let containers = container_pids(docker);
            docker.kill();
            self.kill_host(*number);

            // A closed socket keeps its namespace while it retransmits. The next container gets the same IP and MAC
            // addresses, so the bridge could send its packets to the dead one, which answers them with resets.
            self.hosts[*number].netns.sh(DELETE_CONTAINER_LINKS);
            containers.into_iter().for_each(|pid| signal(pid, Signal::SIGKILL));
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

/// Returns the first process of each running container.
fn container_pids(docker: &DockerDaemon) -> Vec<u32> {
    let get = |path: &str| docker.call(&format!("GET /containers/{path}"), &Value::Null);
    let pid = |container: &Value| {
        let details = get(&format!("{}/json", container["Id"].as_str()?)).ok()?;
        details["State"]["Pid"].as_u64().filter(|pid| *pid > 0).map(|pid| pid as u32)
    };

    let containers = get("json").expect("Docker answers");
    containers.as_array().expect("a list").iter().filter_map(pid).collect()
}
