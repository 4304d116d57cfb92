//! Everything that the tutorial lists under "What you need".

use std::fs;
use std::process::Command;
use std::time::Duration;

use faults::cluster::Cluster;
use faults::ingress::Pebble;
use faults::net::address;
use faults::systemd_host::SystemdHost;
use support::command::CommandOutput;
use support::daemon::Daemon;
use support::paths::{peer, repository};
use support::release::Release;

use crate::databases::bucket;

/// The commands that ask questions. `terminal.py` answers each password with MinIO's default access key.
const INTERACTIVE: [&str; 4] = ["secret set", "operator snapshot", "volume restore", "node replace"];

const RECEIVER: &str = "
import http.server, sys
class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers['content-length'])), file=sys.stderr)
        self.send_response(200)
        self.end_headers()
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(('', 8000), Webhook).serve_forever()";

/// Three machines with a user `ops`. The admin namespace is the CI runner, and has the CA, the bucket and the webhook.
pub(super) struct World {
    pub(super) machines: Vec<SystemdHost>,
    /// Its log has the notifications.
    pub(super) webhook: Daemon,
    /// Provides the network, and has no hosts of its own.
    pub(super) outside: Cluster,
    /// The cluster key in the password manager.
    pub(super) key: String,
    /// The backup that the user chooses.
    pub(super) backup: String,
    _bucket: Daemon,
    release: Release,
}

impl World {
    pub(super) fn create() -> Self {
        let (release, outside) = (Release::build(1), Cluster::new(0, 0));
        let (admin, dir) = (outside.net.admin_netns(), outside.file(""));
        let pebble = Pebble::start_for(&outside, 3, Duration::from_hours(90 * 24));
        pebble.add_record("shop.example.com");
        pebble.add_record("staging.example.com");
        admin.sh(&format!(
            "cd {dir}
            ssh-keygen -q -t ed25519 -N '' -f id_ed25519
            PREFIX={dir} sh {}
            HOME={dir} MINIO_UPDATE=off MINIO_BROWSER=off MINIO_CI_CD=1 {} server s3 >minio.log 2>&1 &",
            release.file("install.sh").display(),
            peer("minio").display()
        ));
        let webhook = Daemon::spawn(admin.enter(Command::new("python3").args(["-c", RECEIVER])));
        let boot = |number| SystemdHost::boot(&outside.net, number, &format!("s{}", number + 1));
        let machines = (0..3).map(boot).inspect(|machine| prepare(machine, &outside, &release)).collect();
        let _bucket = bucket::start(&outside);
        Self { machines, webhook, outside, key: String::new(), backup: String::new(), _bucket, release }
    }

    /// Replaces a machine with an empty one at the same address, and copies the cluster key and the recipe to it.
    pub(super) fn reinstall(&mut self, number: usize, name: &str) {
        let machine = &mut self.machines[number];
        machine.reinstall(name);
        prepare(machine, &self.outside, &self.release);
        fs::write(machine.path("/home/ops/cluster.key"), &self.key).expect("writable");
        machine.run_ok("chown ops ~ops/cluster.key; chmod 600 ~ops/cluster.key");

        let home = machine.path("/home/ops");
        assert_eq!(self.run_outside(&format!("cp -r postgres-ha {}", home.display())).code, 0);
    }

    /// Sets the bucket in the recipe on the first machine, and keeps a copy outside the cluster.
    pub(super) fn configure_recipe(&self) {
        let recipe = self.machines[0].path("/home/ops/postgres-ha");
        let file = recipe.join("pgbackrest.conf");
        let text = fs::read_to_string(&file).expect("readable");
        fs::write(file, text.replace("s3.example.com", &bucket::endpoint())).expect("writable");

        assert_eq!(self.run_outside(&format!("cp -r {} .", recipe.display())).code, 0);
    }

    /// Types a command as `ops`, and returns its output. A command that asks questions gets a terminal.
    #[track_caller]
    pub(super) fn type_on(&self, machine: usize, line: &str) -> String {
        let is_interactive = INTERACTIVE.iter().any(|words| line.contains(words));
        let shell = if is_interactive {
            format!("python3 terminal.py {}", self.backup)
        } else {
            "bash -e command".into()
        };

        fs::write(self.machines[machine].path("/home/ops/command"), line).expect("writable");
        let output = self.machines[machine]
            .run_ok(&format!("runuser --login ops --command 'timeout 300 {shell}' 2>&1"));
        eprintln!("s{}$ {line}\n{output}", machine + 1);
        output
    }

    /// Runs a script on the CI runner, which stops at the first failure.
    pub(super) fn run_outside(&self, script: &str) -> CommandOutput {
        let mut command = Command::new("sh");
        command.args(["-ec", &format!("PATH=$PWD/bin:$PATH\n{script}")]).current_dir(self.outside.net.dir());
        self.outside.net.admin_netns().enter(&command).output().expect("a shell").into()
    }

    /// Sends an HTTPS request to a machine, and returns the response or the error.
    pub(super) fn request(&self, machine: usize, method: &str, host: &str) -> String {
        let output = self.run_outside(&format!(
            "curl -fsS --noproxy '*' -m 60 --cacert site.crt --connect-to ::{}: -X {method} https://{host}",
            address(machine + 1)
        ));
        format!("{}{}", output.stdout.trim(), output.stderr)
    }
}

fn prepare(machine: &SystemdHost, outside: &Cluster, release: &Release) {
    let own = ["id_ed25519", "id_ed25519.pub", "pebble.crt"].map(|name| outside.net.dir().join(name));
    let sources = [
        "examples/tutorial/shop.py",
        "tests/faults/tutorial/images.sh",
        "tests/faults/tutorial/base-images.sh",
        "target/peers/postgres-image.tar",
    ]
    .map(|it| repository().join(it));
    for file in own.iter().chain(&sources).chain([&release.file(".deb")]) {
        fs::copy(file, machine.path("/root").join(file.file_name().expect("a name"))).expect("writable");
    }
    // The machine has no package mirror, so it inherits its other packages from this host.
    machine.run_ok(&format!(
        "set -e
        rm -f /usr/local/bin/minijob /etc/apt/sources.list /etc/apt/sources.list.d/* /etc/resolv.conf
        mount --bind /proc/sys/net /proc/sys/net && mount -o remount,bind,rw /proc/sys/net
        ip route replace default via {gateway}
        echo nameserver {gateway} >/etc/resolv.conf
        echo 127.0.0.1 localhost $(hostname) >/etc/hosts
        useradd --create-home --shell /bin/bash --password '*' ops
        echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops
        mkdir ~ops/.ssh
        mv id_ed25519 ~ops/.ssh/ && mv id_ed25519.pub ~ops/.ssh/authorized_keys && mv minijob_*.deb pebble.crt ~ops/
        echo StrictHostKeyChecking accept-new >~ops/.ssh/config
        echo http://{gateway}:8000/hook >~ops/slack.url
        chown -R ops ~ops
        systemctl enable --now ssh docker || {{ journalctl -n 10; exit 1; }}
        ./images.sh",
        gateway = address(0)
    ));

    fs::write(machine.path("/home/ops/terminal.py"), include_str!("terminal.py")).expect("writable");
}
