//! CPU shares and delegated cgroups under systemd.

use crate::job::{IDLE, container, process};
use crate::machine::Machine;
use crate::minijob::assert_contains;

const BUSY: &str = "trap exit TERM; while :; do :; done";
const MEMORY_LIMIT: &str = "67108864";

/// Returns a script that prints files of the cgroup of a process.
fn read_cgroup(pid: u64, files: &str) -> String {
    format!("cd /sys/fs/cgroup$(cut -d: -f3 /proc/{pid}/cgroup); cat {files}")
}

fn task_pid(machine: &Machine, job: &str, attempt: u64) -> u64 {
    machine.wait_task(job, attempt)["pid"].as_u64().expect("a PID")
}

/// Returns the CPU time in nanoseconds that each process gets in the same ten seconds.
fn cpu_times(machine: &Machine, pids: &[u64]) -> Vec<f64> {
    let files: Vec<String> = pids.iter().map(|pid| format!("/proc/{pid}/schedstat")).collect();
    let read = format!("cut -d' ' -f1 {}", files.join(" "));
    let output = machine.run_ok(&format!("{read}; sleep 10; {read}"));
    let times: Vec<f64> = output.lines().map(|line| line.parse().expect("a number")).collect();
    let (before, after) = times.split_at(pids.len());
    before.iter().zip(after).map(|(before, after)| after - before).collect()
}

/// Asserts that busy processes, given as PID and reservation, get CPU time in proportion to their reservations.
#[track_caller]
fn assert_proportional(machine: &Machine, tasks: &[(u64, u32)]) {
    let times = cpu_times(machine, &tasks.iter().map(|task| task.0).collect::<Vec<_>>());
    let per_milli: Vec<f64> = times.iter().zip(tasks).map(|(time, task)| time / f64::from(task.1)).collect();
    let is_fair = per_milli.iter().all(|time| (0.67..1.5).contains(&(time / per_milli[0])));
    assert!(is_fair, "{tasks:?} got {times:?}");
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn busy_tasks_share_a_core_in_proportion_and_starve_no_service() {
    let machine = Machine::with_cluster();
    let reserve = |millis: u32| format!("resources: {{cpu: {millis}m, memory: 64MiB}}");
    // Without an init, the PID of the task is that of the busy process.
    let without_init = |millis: u32| format!("{}\ndocker: {{init: false}}", reserve(millis));
    machine.deploy(&[
        process("large", BUSY, &reserve(500)),
        process("small", BUSY, &reserve(10)),
        container("medium", BUSY, &without_init(200)),
        container("tiny", BUSY, &without_init(20)),
    ]);
    let mut tasks = [("large", 500), ("small", 10), ("medium", 200), ("tiny", 20)]
        .map(|(job, millis)| (task_pid(&machine, job, 1), millis));
    assert_proportional(&machine, &tasks);

    // A wrong weight at the start of a container, as with a runtime that converts shares differently.
    machine.run_ok("docker update --cpu-shares 9000 $(docker ps --quiet --filter name=tiny)");
    machine.run_ok(&format!("kill -9 {}", tasks[3].0));
    tasks[3].0 = task_pid(&machine, "tiny", 2);
    // systemd rewrites the cgroups that it considers its own.
    machine.run_ok("systemctl daemon-reload; systemctl daemon-reexec");
    assert_proportional(&machine, &tasks);
    assert_eq!(
        machine.run_ok("systemctl show --value -p Conflicts minijob.slice"),
        "",
        "no early stop at shutdown"
    );

    // This service has the same place and weight as the agent and the server.
    machine.run_ok(&format!("systemd-run --unit busy sh -c '{BUSY}'"));
    let service = machine.run_ok("systemctl show --value -p MainPID busy").parse().expect("a PID");
    let times = cpu_times(&machine, &[service, tasks[0].0, tasks[1].0, tasks[2].0, tasks[3].0]);
    assert!(times[0] > times.iter().sum::<f64>() / 4.0, "{times:?}");
    machine.run_ok("systemctl stop busy");

    machine.run_ok("minijob stop --purge medium tiny");
    machine.wait_for("test -z \"$(docker ps --quiet)\"");
    machine.run_ok("systemctl daemon-reload");
    assert_proportional(&machine, &tasks[..2]);
    assert_eq!(machine.run_ok(&read_cgroup(tasks[0].0, "memory.max")), MEMORY_LIMIT);
}

/// Starts a server, and an agent as the user `ops` in a unit with these further settings.
fn with_agent_without_root(settings: &str) -> Machine {
    let machine = Machine::with_cluster();
    let token = machine.run_ok("cat /var/lib/minijob/server/token");
    machine.run_ok("minijob node cordon s1; systemctl stop minijob-agent");
    let unit = format!(
        "[Unit]\nStartLimitIntervalSec=0\n\
         [Service]\nUser=ops\nEnvironment=MINIJOB_TOKEN={token} MINIJOB_DATA_DIR=/home/ops/agent\n\
         ExecStart=/usr/local/bin/minijob agent --name ops\n\
         KillMode=process\nDelegate=yes\nOOMPolicy=continue\nRestart=always\nRestartSec=1\n{settings}\n"
    );
    machine.write("/etc/systemd/system/ops-agent.service", &unit);
    machine.run_ok("systemctl start ops-agent");
    machine.wait_json("node status ops", |node| node["liveness"] == "up");
    machine
}

/// Runs a job with limits through restarts of the agent, and returns the PID of its task.
fn expect_limits_across_restarts(machine: &Machine) -> u64 {
    machine.deploy(&[process(
        "limited",
        IDLE,
        "resources: {cpu: 200m, cpu_limit: 0.5, memory: 64MiB, pids: 30}",
    )]);
    let pid = task_pid(machine, "limited", 1);
    assert_contains(&machine.run_ok(&format!("cat /proc/{pid}/cgroup")), "/ops-agent.service/");
    for disturbance in [
        "systemctl daemon-reload",
        "systemctl restart ops-agent",
        "systemctl kill --kill-whom=main --signal=KILL ops-agent",
        "systemctl stop ops-agent; systemctl daemon-reload; systemctl start ops-agent",
    ] {
        machine.run_ok(disturbance);
        machine.wait_for("minijob exec limited -- true");
        assert_eq!(task_pid(machine, "limited", 1), pid, "{disturbance}");
        let limits = machine.run_ok(&read_cgroup(pid, "memory.max cpu.weight cpu.max pids.max"));
        assert_eq!(limits, format!("{MEMORY_LIMIT}\n20\n50000 100000\n30"), "{disturbance}");
    }

    let once = "type: batch\nrestart: {attempts: 0}\nreschedule: {attempts: 0}\nresources: {memory: 16MiB}";
    machine.submit(&[process("greedy", "exec tail /dev/zero", once)]);
    let status = machine.wait_json("status greedy", |status| status["allocs"][0]["state"] == "failed");
    let reason = &status["allocs"][0]["tasks"][0]["last_exit"]["reason"];
    assert_eq!(reason["oom"]["limit_bytes"], 16 << 20, "{status}");
    pid
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn agent_without_root_uses_its_delegated_cgroup() {
    let machine = with_agent_without_root("");
    expect_limits_across_restarts(&machine);
    assert_contains(&machine.run_ok("journalctl -u ops-agent"), "add `DelegateSubgroup=agent`");
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn delegated_subgroup_keeps_limits_while_the_agent_is_stopped() {
    let machine = with_agent_without_root("DelegateSubgroup=agent");
    let pid = expect_limits_across_restarts(&machine);
    machine.run_ok("systemctl stop ops-agent; systemctl daemon-reload");
    assert_eq!(machine.run_ok(&read_cgroup(pid, "memory.max")), MEMORY_LIMIT);
}
