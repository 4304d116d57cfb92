//! Resource limits and usage figures on cgroup v2.

use crate::job::{BOTH, both};
use crate::machine::Machine;
use crate::minijob::assert_contains;

const MIB: u64 = 1024 * 1024;

/// Returns a script that prints a file of the cgroup of a process.
fn read_cgroup(pid: &serde_json::Value, file: &str) -> String {
    format!("cat /sys/fs/cgroup$(cut -d: -f3 /proc/{pid}/cgroup)/{file}")
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn limits_are_enforced_and_usage_is_reported() {
    let machine = Machine::with_cluster();
    // Debian's installer sets up swap, with which a task must not exceed its memory limit.
    machine.run_ok("fallocate --length 256M /swap; chmod 600 /swap; mkswap /swap; swapon /swap");
    let hold_memory = "dd if=/dev/zero bs=20M count=1 | sleep 100000";
    let script = format!("{hold_memory} & trap exit TERM; while :; do :; done");
    machine.deploy(&both(&script, "resources: {cpu: 50m, cpu_limit: 100m, memory: 64MiB, pids: 30}"));
    // Both tasks have an init process. Only Docker counts it as one of the task's processes.
    for (job, (processes, pids_max)) in BOTH.into_iter().zip([(3, 31), (4, 30)]) {
        let status = machine.wait_json(&format!("alloc status {job}.0"), |alloc| {
            alloc["tasks"][0]["usage"]["memory_bytes"].as_u64() > Some(20 * MIB)
        });
        let task = &status["tasks"][0];
        let usage = &task["usage"];
        assert!(usage["memory_bytes"].as_u64() < Some(32 * MIB), "{usage}");
        assert!(usage["memory_peak_bytes"].as_u64() > Some(20 * MIB), "{usage}");
        assert!(usage["cpu_ms"].as_u64() > Some(0), "{usage}");
        assert_eq!(usage["processes"], processes, "{usage}");

        let expected = format!("10000 100000\n{}\n0\n{pids_max}", 64 * MIB);
        let limits = ["cpu.max", "memory.max", "memory.swap.max", "pids.max"]
            .map(|file| read_cgroup(&task["pid"], file));
        assert_eq!(machine.run_ok(&limits.join("\n")), expected);
        // systemd rewrites the cgroups that it considers its own.
        machine.run_ok("systemctl daemon-reload; systemctl daemon-reexec");
        assert_eq!(machine.run_ok(&limits.join("\n")), expected);
        machine.wait_for(&format!("{} | grep 'nr_throttled [1-9]'", read_cgroup(&task["pid"], "cpu.stat")));
        machine.wait_json(&format!("top {job} --since 5m"), |usage| {
            let total = &usage["series"][0]["total"];
            total["peak_bytes"].as_u64() > Some(20 * MIB) && total["throttled_percent"].as_u64() > Some(0)
        });
    }
    let node = machine.wait_json("node status s1", |node| node.to_string().contains("\"usage\""));
    assert_contains(&node.to_string(), "\"total\"");
    machine.run_ok("minijob stop --purge --wait process container");

    let once = "type: batch\nrestart: {attempts: 0}\nreschedule: {attempts: 0}\nresources: {memory: 16MiB}";
    machine.submit(&both("exec tail /dev/zero", once));
    for job in BOTH {
        let status =
            machine.wait_json(&format!("status {job}"), |status| status["allocs"][0]["state"] == "failed");
        assert_eq!(
            status["allocs"][0]["tasks"][0]["last_exit"]["reason"]["oom"]["node_exhausted"], false,
            "{status}"
        );
    }
}
