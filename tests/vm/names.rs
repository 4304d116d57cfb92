//! Service names with ufw, systemd-resolved and firewall reloads.

use crate::job::{container, process};
use crate::machine::Machine;
use crate::minijob::assert_contains;

const SERVE: &str = "trap exit TERM; busybox httpd -f -p $MINIJOB_PORT_HTTP -h /etc & wait";
const CLIENTS: [&str; 3] = ["process", "container", "pair one"];

/// Returns a machine with two services, and with a client on each kind of network. The host's search domain has a host
/// named `process` too.
fn machine_with_services(prepare: &str) -> Machine {
    let machine = Machine::with_cluster();
    machine.run_ok(
        "ip address add 10.0.0.53/32 dev eth0
         dnsmasq --no-resolv --bind-interfaces --listen-address 10.0.0.53 --local /corp.example/ \
           --host-record process.corp.example,10.0.0.77 --host-record mail.corp.example,10.0.0.78
         resolvectl dns eth0 10.0.0.53; resolvectl domain eth0 corp.example",
    );
    machine.run_ok(prepare);
    let ports = "ports: {http: {to: 80}}\nservices: [{checks: [{http: /passwd, timeout: 5s}]}]";
    let idle = "{image: 'busybox:1.36', args: [sleep, '100000']}";
    machine.deploy(&[
        process("process", SERVE, ports),
        container("container", "trap exit TERM; busybox httpd -f -p 80 -h /etc & wait", ""),
        format!("name: pair\ntasks:\n  one: {idle}\n  two: {idle}\n"),
    ]);
    machine
}

#[track_caller]
fn assert_names_work(machine: &Machine) {
    for client in CLIENTS {
        for name in ["process", "container", "container.default.internal"] {
            machine.wait_for(&format!("minijob exec {client} -- busybox wget -q -O - http://{name}/passwd"));
        }
    }
    assert_hosts_resolve(machine);
}

#[track_caller]
fn assert_hosts_resolve(machine: &Machine) {
    for client in CLIENTS {
        let lookup = "busybox nslookup -type=a mail.corp.example";
        machine.wait_for(&format!("minijob exec {client} -- {lookup} | grep -F 10.0.0.78"));
    }
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn service_names_work_through_ufw_and_firewall_reloads() {
    let machine = machine_with_services("ufw default deny incoming; ufw allow ssh; ufw --force enable");
    assert_names_work(&machine);
    machine.run_ok("ufw reload");
    assert_names_work(&machine);
    // As `systemctl reload nftables` does, except that the rules of Docker and ufw come back.
    machine.run_ok("iptables-save | grep -v minijob >rules; nft flush ruleset; iptables-restore <rules");
    assert_names_work(&machine);
    let rules = machine.run_ok("iptables -S INPUT");
    assert_contains(&rules, "-P INPUT DROP");
    assert_contains(&rules, "minijob-names");
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn service_names_work_with_nss_resolve_and_leave_the_host_alone() {
    let machine = machine_with_services(
        "sed -i 's/^hosts:.*/hosts: files resolve [!UNAVAIL=return] dns/' /etc/nsswitch.conf
         getent -s resolve hosts mail.corp.example",
    );
    assert_names_work(&machine);
    let lookup = |name: &str| machine.run_ok(&format!("minijob exec process -- getent ahostsv4 {name}"));
    assert_contains(&lookup("process"), "198.18.");
    assert_contains(&lookup("mail"), "10.0.0.78");
    assert_contains(&machine.run_ok("getent ahostsv4 process"), "10.0.0.77");
    machine.run_ok("systemctl restart systemd-resolved");
    assert_contains(&lookup("process"), "198.18.");
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn tasks_resolve_hosts_while_the_network_process_hangs() {
    let machine = machine_with_services("true");
    assert_names_work(&machine);
    machine.run_ok("echo 1 >/sys/fs/cgroup/minijob.network/cgroup.freeze");
    assert_hosts_resolve(&machine);
    machine.run_ok("echo 0 >/sys/fs/cgroup/minijob.network/cgroup.freeze");
    assert_names_work(&machine);
}
