//! What a job can see of other jobs, of secrets and of the node.

use crate::job::{BOTH, IDLE, both, container, process};
use crate::machine::Machine;
use crate::minijob::assert_contains;

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn jobs_are_separated_and_secrets_stay_in_memory() {
    let machine = Machine::with_cluster();
    machine.run_ok(
        "mkdir -m 700 /srv/data; echo 'volumes: {data: /srv/data}' >>/etc/minijob/agent.yml; systemctl reload minijob-agent
         printf %s value-of-variable | minijob secret set variable; printf %s value-of-file | minijob secret set file",
    );
    let secrets = "secrets: [{name: variable, env: PASSWORD}, {name: file, file: key}]";
    let volume = "volumes: {data: {host: data}}\nmounts: [{volume: data, to: /mnt}]";
    let script = format!("echo private >/mnt/note; echo \"got $PASSWORD and $(cat key)\"; {IDLE}");
    machine.deploy(&[
        process("victim", &script, &format!("{secrets}\n{volume}")),
        container("box", IDLE, "secrets: [{name: file, file: key}]"),
        process("intruder", IDLE, ""),
    ]);
    machine.wait_log("victim", "got [redacted] and [redacted]");
    assert_eq!(machine.run_ok("minijob exec box -- cat /run/secrets/key"), "value-of-file");
    assert_eq!(machine.run_ok("stat -c %U /srv/data/note"), "root", "the volume is ID-mapped");

    let pid = machine.wait_task("victim", 1)["pid"].clone();
    let key = machine.run_ok(&format!("realpath /proc/{pid}/cwd/key"));
    let dir = machine.run_ok(&format!("realpath /proc/{pid}/cwd"));
    machine.run_ok(&format!("minijob exec victim -- sh -ec 'cat {key}; ls {dir}'"));
    let is_hidden = format!("test ! -e {dir} -a ! -e /srv/data/note; ! pgrep -f \"echo [p]rivate\"");
    machine.run_ok(&format!("minijob exec intruder -- sh -ec '{is_hidden}'"));
    for access in [
        &format!("cat {key}"),
        "ls /srv/data",
        "cat /var/lib/minijob/server/token",
        "docker ps",
        "echo max >/sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)/cgroup.max.depth",
    ] {
        assert_denied(&machine, "intruder", access);
    }
    // D-Bus closes the connection of a UID that has no account, without a reason.
    let escape = machine.run("minijob exec intruder -- systemd-run --no-ask-password --wait touch /escaped");
    assert_contains(&escape.stderr, "Failed to start transient service unit");
    machine.run_ok("test ! -e /escaped");
    let on_disk = "grep -rlE -D skip 'value-of-(variable|file)' /var/lib/minijob /var/lib/docker/containers /var/log /etc/minijob";
    let found = machine.run(on_disk);
    assert_eq!(found.code, 1, "{found:?}");
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn apparmor_confines_containers_and_lets_the_executor_signal_them() {
    let machine = Machine::with_cluster();
    let script = "trap 'echo reloaded' HUP; trap 'echo stopped; exit' TERM; echo ready; while :; do sleep 1000 & wait; done";
    machine.deploy(&both(script, ""));
    let profile =
        machine.run_ok("minijob exec container -- cat /proc/1/attr/current /proc/self/attr/current");
    assert_eq!(profile, "docker-default (enforce)\ndocker-default (enforce)");

    machine.write(
        "unconfined.yml",
        &container("unconfined", IDLE, "docker: {security_opt: [apparmor=unconfined]}"),
    );
    let refused = machine.run("minijob run unconfined.yml --timeout 30s");
    assert_ne!(refused.code, 0);
    assert_contains(&format!("{}{}", refused.stdout, refused.stderr), "allow_root");

    for job in BOTH {
        machine.wait_log(job, "ready");
        machine.run_ok(&format!("minijob signal --signal HUP {job}.0"));
        machine.wait_log(job, "reloaded");
        machine.run_ok(&format!("minijob stop {job}"));
        machine.wait_log(job, "stopped");
    }
    let denials = machine.run("dmesg | grep 'apparmor=.DENIED'");
    assert_eq!(denials.stdout, "");
}

#[track_caller]
fn assert_denied(machine: &Machine, job: &str, script: &str) {
    let output = machine.run(&format!("minijob exec {job} -- sh -c '{script}'"));
    let is_denied = output.stderr.contains("denied") || output.stderr.contains("not permitted");
    assert!(output.code != 0 && is_denied, "`{script}` was not denied: {output:?}");
}
