//! OOM kills of workers on cgroup v2, at the task's limit and when the node runs out of memory.

use serde_json::{Value, json};

use crate::job::{BOTH, both};
use crate::machine::Machine;
use crate::minijob::assert_contains;

/// Starts a worker that uses all memory at SIGUSR1.
const SERVICE: &str = "trap 'tail /dev/zero' USR1; trap exit TERM; sleep 100000 & while :; do wait; done";

fn wait_for_kills(machine: &Machine, job: &str, count: u64) -> Value {
    let task = |status: &Value| status["allocs"][0]["tasks"][0].clone();
    task(
        &machine
            .wait_json(&format!("status {job}"), |it| task(it)["oom_kills"]["count"].as_u64() >= Some(count)),
    )
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn killed_workers_are_reported_with_their_cause() {
    let machine = Machine::with_cluster();
    machine.record_notifications();
    machine.deploy(&both(SERVICE, "resources: {memory: 24MiB}"));
    for job in BOTH {
        machine.run_ok(&format!("kill -USR1 {}", machine.wait_task(job, 1)["pid"]));
        let task = wait_for_kills(&machine, job, 1);
        let expected = json!({"count": 1, "last": {"limit_bytes": 24 << 20, "node_exhausted": false}});
        assert_eq!((&task["oom_kills"], &task["attempt"]), (&expected, &json!(1)), "{task}");
        assert_contains(&machine.run_ok(&format!("minijob events {job}")), "limit of 24MiB");
    }
    machine.run_ok("minijob stop --purge process container");

    // The node runs out before the limit is reached. Each task exits with code 0 right after the kill,
    // and systemd removes the container's cgroup.
    let limit = "type: batch\nresources: {memory: 24MiB, memory_limit: 8GiB}";
    for (job, file) in
        BOTH.into_iter().zip(both("dd if=/dev/zero of=/dev/null bs=1900M count=1 | cat", limit))
    {
        machine.submit(&[file]);
        let expected = json!({"limit_bytes": 8_u64 << 30, "node_exhausted": true});
        assert_eq!(wait_for_kills(&machine, job, 1)["oom_kills"]["last"], expected);
        machine.wait_until("minijob alert --json", |alerts| {
            alerts
                .contains(&format!("{job}.0 on s1: the kernel killed a process: the node ran out of memory"))
        });
    }
}
