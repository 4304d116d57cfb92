use std::time::Duration;

use serde_json::Value;
use support::cluster::{Cluster, live, pids};
use support::disk::with_own_mounts;
use support::markers::Markers;
use support::receivers::webhook::{ReceivedRequest, Webhook};
use support::wait::{DEFAULT_TIMEOUT, until};
use support::{job, process};

/// Size in bytes of the file system that holds the agent's data directory.
const DISK_SIZE: u64 = 16 << 20;

/// Length of an output line in bytes, including the newline.
const LINE_LEN: usize = 1000;

/// The task never blocks and the agent stays responsive. Once there is free space, logging resumes with a
/// marker that accounts for every dropped byte.
#[test]
fn task_keeps_running_when_the_log_disk_is_full() {
    with_own_mounts(|| {
        let mut cluster = Cluster::start_with_long_timeout(0);
        let disk = cluster.add_agent_on_disk(DISK_SIZE);
        cluster.wait_for_nodes(1);
        let notes = Markers::new(cluster.dir());
        let script = format!(
            "n=0; while true; do n=$((n+1)); printf '%0{}d\\n' $n; echo $n >> {}; sleep 0.01; done",
            LINE_LEN - 1,
            notes.path("lines")
        );
        let pid = cluster.serve("loud", 1, &script);
        let printed = || notes.numbers("lines").len();
        let wait_for_lines = |more: usize| {
            let target = printed() + more;
            until(DEFAULT_TIMEOUT, "the task keeps printing", || {
                if printed() >= target { Ok(()) } else { Err(printed().to_string()) }
            });
        };
        wait_for_lines(10);
        disk.fill();
        // This is more than the pipe and the last page of the file can hold, so a writer that waited for the
        // disk would block.
        wait_for_lines(300);
        let status = cluster.status("loud").expect("the server responds");
        assert_eq!((pids(&status), &status["allocs"][0]["tasks"][0]["attempt"]), (pid.clone(), &1.into()));
        assert_eq!(cluster.run(&["exec", "loud", "--", "true"]).code, 0, "the agent responds");

        disk.empty();
        wait_for_lines(100);
        let last = printed();
        let logs = until(DEFAULT_TIMEOUT, "new output reaches the log", || {
            let logs = cluster.run(&["logs", "loud"]).stdout;
            if logs.contains(&format!("{last:0width$}\n", width = LINE_LEN - 1)) {
                Ok(logs)
            } else {
                Err(format!("{} bytes", logs.len()))
            }
        });
        assert!(
            total_dropped_bytes(&logs) > 200 * LINE_LEN,
            "too little output was dropped: {} bytes",
            total_dropped_bytes(&logs)
        );
        assert_all_bytes_accounted_for(&logs);
        assert_eq!(cluster.run(&["stop", "loud"]).code, 0);
        cluster.wait_ended(DEFAULT_TIMEOUT, "loud");
        until(DEFAULT_TIMEOUT, "the agent logs the dropped output", || {
            let logs = cluster.logs();
            if logs.contains("task output was dropped") { Ok(()) } else { Err(logs) }
        });
    });
}

const DROPPED: &str = " bytes of output were dropped here";

/// Returns the total number of bytes that the log reports as dropped.
fn total_dropped_bytes(logs: &str) -> usize {
    logs.lines().filter_map(parse_dropped_bytes).sum()
}

fn parse_dropped_bytes(line: &str) -> Option<usize> {
    line.strip_prefix("[minijob: ")?.split_once(DROPPED)?.0.parse().ok()
}

/// Asserts that every line is at its original offset when the dropped bytes are counted.
fn assert_all_bytes_accounted_for(logs: &str) {
    let mut offset = 0;
    for line in logs.lines() {
        if let Some(bytes) = parse_dropped_bytes(line) {
            offset += bytes;
            continue;
        }
        let number = if line.len() == LINE_LEN - 1 { line.parse::<usize>().ok() } else { None };
        if let Some(number) = number {
            assert_eq!(offset, (number - 1) * LINE_LEN, "line {number}");
        }
        // The newline after a partial line belongs to the marker, not to the task's output.
        offset += if number.is_some() { LINE_LEN } else { line.len() };
    }
}

/// While an agent cannot persist its state, it logs the error and starts no tasks. Running tasks are
/// unaffected, even by an agent restart, and can still be stopped. Freeing disk space is enough to recover.
#[test]
fn full_disk_delays_task_starts_but_not_stops() {
    with_own_mounts(|| {
        let mut cluster = Cluster::start_with_long_timeout(0);
        let disk = cluster.add_agent_on_disk(DISK_SIZE);
        cluster.wait_for_nodes(1);
        let steady = cluster.serve("steady", 1, "exec sleep 100000");
        let to_stop = cluster.serve("goes", 1, "exec sleep 100000");
        let notes = Markers::new(cluster.dir());
        disk.fill();
        cluster.submit(&job::shell(
            "late",
            1,
            &format!("echo $$ >> {}; exec sleep 100000", notes.path("late")),
        ));
        wait_for_save_error(&cluster, "the agent logs the write error and its cause");

        // The server stops an allocation that its node cannot start. That must happen before another allocation
        // ends, because the agent deletes the files of that one, which frees enough space for a start.
        cluster.wait_job("late", "no allocation waits on the full node", |status| live(status).count() == 0);

        assert_eq!(cluster.run(&["stop", "goes"]).code, 0);
        let wait_for_exit = |pid: u32| {
            until(DEFAULT_TIMEOUT, "the task has exited", || {
                if process::is_alive(pid) { Err("still running".into()) } else { Ok(()) }
            })
        };
        wait_for_exit(to_stop[0]);
        cluster.wait_ended(DEFAULT_TIMEOUT, "goes");

        cluster.kill_agent(0);
        cluster.start_agent(0);
        let can_signal = || {
            let answer = cluster.run(&["signal", "steady", "-s", "CONT"]);
            if answer.code == 0 { Ok(()) } else { Err(format!("{answer:?}")) }
        };
        until(DEFAULT_TIMEOUT, "the restarted agent reattaches despite the full disk", can_signal);
        wait_for_save_error(&cluster, "the restarted agent logs the write error");
        assert_eq!(notes.numbers("late"), [0u64; 0], "a task does not start before its record is saved");

        disk.empty();
        let status = cluster.wait_job("late", "the job is running", |status| status["running"] == 1);
        until(DEFAULT_TIMEOUT, "the task has written its PID", || {
            if notes.numbers("late").is_empty() { Err("no PID yet".into()) } else { Ok(()) }
        });
        assert_eq!(
            notes.numbers("late"),
            pids(&status).into_iter().map(u64::from).collect::<Vec<_>>(),
            "the task started once"
        );
        assert_eq!(pids(&cluster.status("steady").expect("exists")), steady);
    });
}

fn wait_for_save_error(cluster: &Cluster, description: &str) {
    until(Duration::from_secs(40), description, || {
        let logs = cluster.logs();
        if logs.contains("cannot save") && logs.contains("No space left on device") {
            Ok(())
        } else {
            Err(logs)
        }
    });
}

/// The agent exits with an error and leaves nothing behind that would break the next start.
#[test]
fn agent_recovers_from_a_first_start_on_a_full_disk() {
    with_own_mounts(|| {
        let mut cluster = Cluster::start_with_long_timeout(0);
        let disk = support::disk::Disk::mount(&cluster.agent_dir(0), DISK_SIZE);
        disk.fill();
        let dir = cluster.agent_dir(0).display().to_string();
        let answer = cluster.run(&["agent", "--servers", cluster.addr(), "--data-dir", &dir, "--name", "n0"]);
        assert_eq!(answer.code, 1, "{answer:?}");
        assert!(
            answer.stderr.contains("No space left on device") && answer.stderr.contains(&dir),
            "{answer:?}"
        );
        assert_eq!(process::mentioning(&cluster.agent_dir(0)), [0u32; 0]);
        disk.empty();
        cluster.add_agent();
        cluster.wait_for_nodes(1);
        cluster.serve("web", 1, "exec sleep 100000");
    });
}

/// The alert fires before any write fails, and the condition clears when there is free space again.
#[test]
fn nearly_full_disk_raises_an_alert() {
    with_own_mounts(|| {
        let (mut cluster, hook) = (Cluster::start(0), Webhook::start());
        let disk = cluster.add_agent_on_disk(DISK_SIZE);
        cluster.wait_for_nodes(1);
        assert_eq!(cluster.run(&["alert", "add", "webhook", &hook.url("/hook")]).code, 0);
        let is_disk_alert = |request: &ReceivedRequest, action: &str| {
            let message: Value = serde_json::from_slice(&request.body).unwrap_or_default();
            message["action"] == action && message["alerts"][0]["kind"] == "disk_pressure"
        };
        disk.leave_free(300_000);
        let notification =
            hook.wait_for("the disk pressure alert", |request| is_disk_alert(request, "firing"));
        assert!(
            format!("{notification:?}").contains("nearly full: less than 512KiB of 16MiB free"),
            "{notification:?}"
        );
        let message: Value = serde_json::from_slice(&notification.body).expect("valid JSON");
        let next = message["alerts"][0]["next"].as_str().expect("the alert suggests a command");
        let words: Vec<&str> = next.split(' ').skip(1).collect();
        for words in [vec!["status"], words] {
            let output = cluster.run(&words);
            assert!(output.code == 0 && output.stdout.contains("nearly full"), "{words:?}: {output:?}");
        }
        disk.empty();
        until(2 * DEFAULT_TIMEOUT, "the condition is no longer listed", || {
            let status = cluster.run(&["status"]).stdout;
            if status.contains("nearly full") { Err(status) } else { Ok(()) }
        });
        let events = cluster.run(&["events"]).stdout;
        assert!(events.contains("has free space again"), "{events}");
    });
}

#[test]
fn run_succeeds_right_after_another_run_has_filled_the_disk() {
    with_own_mounts(|| {
        let mut cluster = Cluster::start_with_long_timeout(0);
        let _disk = cluster.add_agent_on_disk(DISK_SIZE);
        cluster.wait_for_nodes(1);
        // The first job leaves enough space for a start, and the second one leaves none.
        let fillers = [("most", "head -c 13000000 /dev/zero >x"), ("all", "cat /dev/zero >x; true")];
        cluster.submit(&job::with("big", "batch", 1, "head -c 8000000 /dev/zero >x", "parameters: {}"));
        for (name, script) in fillers {
            cluster.submit(&job::with(name, "batch", 1, script, "parameters: {}"));
            for name in [name, "big"].repeat(3) {
                let result = cluster.run(&["trigger", name, "--wait"]);
                assert_eq!(result.code, 0, "{result:?}");
            }
        }
    });
}
