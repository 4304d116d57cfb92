//! Firewalls and name resolution.

use std::process::Command;

use crate::job::{IDLE, container, process};
use crate::machine::Machine;
use crate::minijob::RAISE_TIMEOUTS;

/// Returns whether an HTTP server behind a forwarded port responds. A firewall that drops packets causes a timeout.
fn responds(port: u16) -> bool {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--retry", "2", "--retry-connrefused", "--max-time", "5"]);
    curl.arg(format!("http://127.0.0.1:{port}/")).output().expect("curl runs").status.success()
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn default_deny_firewall_breaks_no_job_and_misses_published_ports() {
    let machine = Machine::with_binary();
    machine.run_ok("ufw default deny incoming; ufw allow ssh; ufw --force enable");
    machine.run_ok("minijob operator key cluster.key; minijob up --join 10.0.0.1 --key-file cluster.key");
    machine.run_ok(RAISE_TIMEOUTS);
    let script = "trap exit TERM; busybox httpd -f -p $MINIJOB_PORT_HTTP -h /etc & wait";
    let serve = |port: &str| {
        format!("ports: {{http: {port}}}\nservices: [{{checks: [{{http: /passwd, timeout: 5s}}]}}]")
    };
    machine.deploy(&[
        process("process", script, &serve("{static: 8001}")),
        container("published", script, &serve("{static: 8002, to: 80}")),
        container("local", script, &serve("{static: 8003, to: 80, address: 127.0.0.1}")),
    ]);
    let plan = machine.run_ok("minijob plan jobs.yml");
    for line in [
        "process: listens on port 8001, on the addresses that the program chooses; the host firewall applies",
        "published: publishes port 8002 (TCP) on all addresses; Docker bypasses host firewalls such as ufw",
        "local: publishes port 8003 (TCP) on 127.0.0.1",
    ] {
        assert!(plan.lines().any(|it| it == line), "{plan}");
    }
    let [process, published, local] = [8001, 8002, 8003].map(|port| machine.forward(port));
    assert!(responds(published), "Docker's rules come before those of ufw");
    assert!(!responds(process));
    assert!(!responds(local));
    machine.run_ok("ufw allow 8001/tcp");
    assert!(responds(process));
    // The rule from the production guide, with a network that the test is not in.
    machine.run_ok(
        "iptables -I DOCKER-USER -i eth0 -p tcp ! -s 192.0.2.0/24 -m conntrack --ctdir ORIGINAL --ctorigdstport 8002 -j DROP",
    );
    assert!(!responds(published));
    machine.run_ok("curl --silent --fail http://127.0.0.1:8002/passwd");
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn names_resolve_through_systemd_resolved() {
    let machine = Machine::with_binary();
    machine.run_ok(
        "grep -x 'nameserver 127.0.0.53' /etc/resolv.conf
         ip address add 10.0.0.53/32 dev eth0
         dnsmasq --no-resolv --bind-interfaces --listen-address 10.0.0.53 --local /corp.example/ \
           --host-record s1.corp.example,10.0.0.1 --host-record db.corp.example,10.0.0.77
         resolvectl dns eth0 10.0.0.53; resolvectl domain eth0 corp.example",
    );
    machine
        .run_ok("minijob operator key cluster.key; minijob up --join s1.corp.example --key-file cluster.key");
    machine.run_ok(RAISE_TIMEOUTS);
    let pair = format!(
        "name: pair\ntasks:\n  one: {0}\n  two: {0}\n",
        "{image: 'busybox:1.36', args: [sleep, '100000']}"
    );
    machine.deploy(&[
        process("process", IDLE, ""),
        process("isolated", IDLE, "isolate: {mount: true, pid: true}"),
        container("container", IDLE, ""),
        pair,
    ]);
    for job in ["process", "isolated"] {
        let answer = machine.run_ok(&format!("minijob exec {job} -- getent hosts db"));
        assert!(answer.starts_with("10.0.0.77"), "{answer}");
    }
    for task in ["container", "pair one"] {
        machine
            .run_ok(&format!("minijob exec {task} -- nslookup -type=a db.corp.example | grep -F 10.0.0.77"));
    }
    machine.run_ok("minijob exec pair one -- ping -c 1 two");
}
