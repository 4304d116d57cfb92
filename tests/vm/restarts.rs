//! Restarts of the daemons, of Docker and of the machine.

use std::time::{Duration, Instant};

use crate::job::{BOTH, IDLE, both, container, process};
use crate::machine::Machine;
use crate::minijob::RAISE_TIMEOUTS;

const NO_RETRY: &str = "restart: {attempts: 0, on_exhausted: fail}";
const RESTARTED: &str = "node_restarted firing";
/// A restart of Docker that takes less time ends well before the 40 seconds after which it counts as an outage.
const QUICK_DOCKER_RESTART: Duration = Duration::from_secs(30);

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn tasks_survive_restarts_of_the_agent_and_the_server() {
    let machine = Machine::with_cluster();
    machine.deploy(&both(IDLE, "resources: {memory: 32MiB, cpu_limit: 1}"));
    let tasks = || BOTH.map(|job| machine.wait_task(job, 1)["pid"].clone());
    let before = tasks();
    for restart in [
        "systemctl restart minijob-agent minijob-server",
        "systemctl kill --kill-whom=main --signal=KILL minijob-agent minijob-server",
        "systemctl stop minijob-agent; systemctl daemon-reload; systemctl start minijob-agent",
    ] {
        machine.run_ok(restart);
        for job in BOTH {
            machine.wait_for(&format!("minijob exec {job} -- true"));
        }
        assert_eq!(tasks(), before, "{restart}");
    }
    assert_eq!(machine.run_ok("systemctl --failed --quiet"), "");
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn services_return_in_order_after_a_reboot() {
    let machine = start_shop();
    // This unit stops before the agent, and signals a task as the end of a login session would.
    let pid = &machine.wait_task("api", 1)["pid"];
    machine.run_ok(&format!(
        "systemd-run --remain-after-exit -p After=minijob-agent.service -p 'ExecStop=/bin/sh -c \"kill {pid}; sleep 10\"' true"
    ));
    machine.reboot();
    expect_recovery(&machine, &["db", "api", "worker"], "the node rebooted", &[RESTARTED]);
}

/// With the default `node_timeout`, most reboots take long enough for this.
#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn services_return_in_order_on_a_node_that_was_reported_as_down() {
    let machine = start_shop();
    machine.run_ok("systemctl disable --no-reload minijob-agent");
    machine.run_ok("minijob operator settings set node_timeout=20s");
    machine.reboot();
    machine.wait_json("node status s1", |node| node["liveness"] == "down");

    // The server delays the `node_lost` notification, and sends none if the node returns before then.
    machine.wait_notified(1);

    machine.run_ok(RAISE_TIMEOUTS);
    machine.run_ok("systemctl start minijob-agent");
    let notified = ["node_lost firing", "node_lost resolved"];
    expect_recovery(&machine, &["db", "api", "worker"], "the node rebooted", &notified);
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn services_return_in_order_after_a_power_cut() {
    let machine = start_shop();
    machine.cut_power();
    expect_recovery(&machine, &["db", "api", "worker"], "the node rebooted", &[RESTARTED]);
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn containers_return_in_order_after_a_restart_of_docker() {
    let machine = start_shop();
    let worker = machine.wait_task("worker", 1);
    let started = Instant::now();
    machine.run_ok("systemctl restart docker");
    let is_quick = started.elapsed() < QUICK_DOCKER_RESTART;
    expect_restarts(&machine, &["db", "api"], "Docker restarted");
    assert_eq!(machine.wait_task("worker", 1)["pid"], worker["pid"]);

    // An emulated Docker can take so long that its outage has alerts of its own. Those must be resolved again.
    let outage_kinds: &[&str] = if is_quick { &[] } else { &["node_condition", "job_down"] };
    expect_resolved_notifications(&machine, outage_kinds);
    assert_healthy(&machine, &["db", "api"]);

    // With `live-restore`, a restart interrupts nothing.
    let containers = || ["db", "api"].map(|job| machine.wait_task(job, 2)["pid"].clone());
    let before = containers();
    machine.write("/etc/docker/daemon.json", r#"{"live-restore": true}"#);
    machine.run_ok("systemctl reload docker");
    machine.wait_until("docker info --format '{{.LiveRestoreEnabled}}'", |enabled| enabled == "true");
    machine.run_ok("systemctl restart docker");
    machine.wait_for("minijob exec api -- sh -c 'echo restored >/proc/1/fd/1'");
    machine.wait_log("api", "restored");
    assert_eq!(containers(), before);
}

/// Runs a database that is slow to start, and a container and a process that fail permanently if they start before it is ready. Also runs a
/// batch container that has one retry.
fn start_shop() -> Machine {
    let machine = Machine::with_cluster();
    machine.run_ok("printf %s hunter2 | minijob secret set password");
    let listen = "trap exit TERM; sleep 10; httpd -f -h /etc & wait";
    let service = "ports: {http: {static: 8001, to: 80}}\nservices: [{checks: [{http: /passwd, interval: 2s, timeout: 5s}]}]";
    let connect = format!(
        "test $PASSWORD = hunter2 && busybox wget -q -O - 10.0.0.1:8001/passwd || exit 1; echo connected; {IDLE}"
    );
    let dependent = format!(
        "{NO_RETRY}\ndepends_on: {{job: db, condition: healthy}}\nsecrets: [{{name: password, env: PASSWORD}}]"
    );
    machine.deploy(&[
        container("db", listen, &format!("{NO_RETRY}\n{service}")),
        container("api", &connect, &dependent),
        process("worker", &connect, &dependent),
    ]);
    machine.submit(&[container("report", IDLE, "type: batch\nrestart: {attempts: 1}")]);
    machine.wait_task("report", 1);
    for job in ["api", "worker"] {
        machine.wait_log(job, "connected");
    }
    machine.record_notifications();
    machine
}

fn expect_recovery(machine: &Machine, services: &[&str], cause: &str, notified: &[&str]) {
    expect_restarts(machine, services, cause);
    assert_eq!(machine.wait_notified(notified.len()), notified);
    assert_healthy(machine, services);
}

fn assert_healthy(machine: &Machine, services: &[&str]) {
    for job in services {
        let status = machine.json(&format!("status {job}"));
        assert_eq!(status["health"], "healthy", "{status}");
    }
}

fn expect_restarts(machine: &Machine, services: &[&str], cause: &str) {
    for job in services {
        assert_eq!(machine.wait_task(job, 2)["restart_attempt"], 1, "{job} uses no attempt");
        machine.wait_json(&format!("status {job}"), |status| status["health"] == "healthy");
    }
    assert_eq!(machine.wait_task("report", 2)["restart_attempt"], 2, "a batch task uses an attempt");
    let events = machine.run_ok("minijob events");
    let interrupted = events.matches(&format!("ended: interrupted, because {cause}")).count();
    assert_eq!(interrupted, services.len() + 1, "{events}");
    machine.wait_until("minijob alert history", |history| history.contains("s1"));
}

/// Expects one notification of the restart. Each other alert must be one of `kinds`, fire once and be resolved.
fn expect_resolved_notifications(machine: &Machine, kinds: &[&str]) {
    let mut notified = machine.wait_notified(1);
    loop {
        let mut expected = vec![RESTARTED.to_owned()];
        for kind in kinds.iter().filter(|kind| notified.contains(&format!("{kind} firing"))) {
            expected.extend([format!("{kind} firing"), format!("{kind} resolved")]);
        }

        if notified.len() >= expected.len() {
            notified.sort();
            expected.sort();
            return assert_eq!(notified, expected);
        }
        notified = machine.wait_notified(expected.len());
    }
}
