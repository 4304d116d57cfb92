//! Hosts with nothing but sshd and Docker, and a laptop whose user is not root.

use std::fs;

use faults::cluster::Cluster;
use faults::net::address;
use faults::systemd_host::SystemdHost;
use support::command::CommandOutput;
use support::release::Release;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

pub(super) struct World {
    pub(super) hosts: Vec<SystemdHost>,
    pub(super) laptop: SystemdHost,
    /// Provides the network, and has no hosts of its own.
    pub(super) outside: Cluster,
}

impl World {
    pub(super) fn create(hosts: usize) -> Self {
        let outside = Cluster::new(0, 0);
        let laptop = boot(&outside, NAMES.len(), "laptop");
        let client = std::env::var("MJ_CLIENT_BIN").expect("MJ_CLIENT_BIN names a build without the daemons");
        fs::copy(client, laptop.path("/usr/local/bin/minijob")).expect("writable");

        let hosts = (0..hosts).map(|number| boot(&outside, number, NAMES[number])).collect();
        let world = Self { hosts, laptop, outside };
        world.type_ok("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; echo StrictHostKeyChecking accept-new >~/.ssh/config");
        let key = world.type_ok("cat ~/.ssh/id_ed25519.pub");

        for (number, host) in world.hosts.iter().enumerate() {
            world.type_ok(&format!(
                "printf 'Host {}\n HostName {}\n' >>~/.ssh/config",
                NAMES[number],
                address(number + 1)
            ));
            host.run_ok(&format!(
                "echo '{key}' >~ops/.ssh/authorized_keys && echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops && systemctl enable --now ssh"
            ));
        }
        world.download_release(1);
        world
    }

    pub(super) fn download_release(&self, revision: u32) {
        let release = Release::build(revision);
        for file in [".tar.gz", "SHA256SUMS"].map(|ending| release.file(ending)) {
            fs::copy(&file, self.laptop.path("/home/ops/shop").join(file.file_name().expect("a name")))
                .expect("writable");
        }
    }

    /// Types commands on the laptop, in the directory `shop`. Standard error is part of the output.
    pub(super) fn type_in(&self, script: &str) -> CommandOutput {
        fs::write(self.laptop.path("/home/ops/command"), format!("cd shop\n{script}")).expect("writable");
        let output = self.laptop.run("runuser --login ops --command 'timeout 500 bash -e command' 2>&1");
        eprintln!("laptop$ {script}\n{}", output.stdout);
        output
    }

    #[track_caller]
    pub(super) fn type_ok(&self, script: &str) -> String {
        let output = self.type_in(script);
        assert_eq!(output.code, 0, "{}", self.hosts.iter().map(SystemdHost::logs).collect::<String>());
        output.stdout
    }
}

fn boot(outside: &Cluster, number: usize, name: &str) -> SystemdHost {
    let host = SystemdHost::boot(&outside.net, number, name);
    host.run_ok(&format!(
        "set -e
        rm -f /usr/local/bin/minijob /etc/resolv.conf
        mount --bind /proc/sys/net /proc/sys/net && mount -o remount,bind,rw /proc/sys/net
        ip route replace default via {gateway}
        echo nameserver {gateway} >/etc/resolv.conf
        echo 127.0.0.1 localhost {name} >/etc/hosts
        useradd --create-home --shell /bin/bash --password '*' --groups docker ops
        install -d -o ops ~ops/.ssh ~ops/shop
        systemctl enable --now docker",
        gateway = address(0)
    ));
    host
}
