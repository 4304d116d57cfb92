//! Faults of the hosts that run the members.

use std::fs;

use faults::cluster::LONG_TIMEOUT;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use support::wait::until;

use super::stack::Stack;
use super::writers::OBSERVER;

impl Stack {
    pub fn boot(&mut self, host: usize) {
        self.cluster.power_on(host);
        self.cluster.hosts[host].docker().ensure_running();
        self.cluster.start_server(host);
        self.cluster.start_agent(host);
    }

    pub fn cut_power_until_failover(&mut self, host: usize) {
        self.cluster.cut_power(&[host]);
        self.wait_for_write(OBSERVER);
        self.boot(host);
    }

    pub fn isolate_until_failover(&mut self, host: usize) {
        // `Cluster::isolate` replaces the packet filter, after which Docker cannot publish ports.
        self.cluster.net.set_connected(host, false);
        self.wait_for_write(OBSERVER);
        self.cluster.net.set_connected(host, true);
    }

    /// Suspends Patroni and PostgreSQL. Their node stays up, and their connections stay open.
    pub fn freeze_until_failover(&self, host: usize) {
        let containers = self.docker(host, &["ps", "--no-trunc", "--format={{.ID}} {{.Command}}"]);
        let member = containers.lines().find(|line| line.contains("member.py")).expect("a member");
        let id = member.split(' ').next().expect("an ID");

        let is_inside =
            |pid: &i32| fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|it| it.contains(id));
        let signal_all = |signal| {
            let processes = fs::read_dir("/proc").expect("readable").flatten();
            for pid in processes.filter_map(|it| it.file_name().to_str()?.parse().ok()).filter(is_inside) {
                kill(Pid::from_raw(pid), signal).ok();
            }
        };

        signal_all(Signal::SIGSTOP);
        self.wait_for_write(OBSERVER);
        signal_all(Signal::SIGCONT);
    }

    /// Cuts the power of a host while no server runs.
    pub fn fail_over_without_servers(&mut self, host: usize) {
        for server in 0..3 {
            self.cluster.kill_server(server);
        }
        self.wait_for_write(OBSERVER);

        self.cut_power_until_failover(host);
        for server in (0..3).filter(|server| *server != host) {
            self.cluster.start_server(server);
        }
        self.cluster.wait_for_servers(3);
    }

    pub fn drain_and_reboot(&mut self, host: usize) {
        self.ok(&format!("node drain n{host}"));
        self.cluster.stop_server(host, Signal::SIGTERM);
        self.cluster.cut_power(&[host]);

        // A real reboot outlasts the node timeout. Otherwise the node would seem to be back before its agent registers.
        let status = ["node", "status", &format!("n{host}"), "--json"];
        until(LONG_TIMEOUT, "the node is down", || {
            let output = self.cluster.run(&status);
            if !output.stdout.is_empty() && output.json()["liveness"] == "down" {
                Ok(())
            } else {
                Err(output.stdout)
            }
        });

        self.boot(host);
        self.cluster.wait_for_servers(3);
        self.cluster.wait_for_nodes(4);
        self.ok(&format!("node uncordon n{host}"));
    }

    /// Deploys a version that replaces all members.
    pub fn update(&self) {
        self.edit("patroni.conf", "\nrestapi:", "\n# Changed\nrestapi:");
        self.ok("run postgres-ha/db.yml");
    }

    /// Deletes the volumes of a stopped job on these hosts.
    pub fn delete_volumes(&self, volume: &str, hosts: &[usize]) {
        for host in hosts {
            let line = format!("volume rm {volume} --node n{host} --yes");
            // The agent removes a container a moment after its task has stopped.
            self.cluster.wait_output(&Vec::from_iter(line.split(' ')), &["deleted from"]);
        }
    }
}
