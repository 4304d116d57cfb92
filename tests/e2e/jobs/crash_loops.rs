use std::time::Duration;

use serde_json::Value;
use support::cluster::{Cluster, pids};
use support::markers::Markers;
use support::wait::until;
use support::{job, process};

/// Number of crash-looping allocations per job. There is one job per entry in `DELAYS`.
const LOOPS: usize = 25;

/// Restart delay of each job, in milliseconds.
const DELAYS: [u64; 4] = [400, 800, 1600, 3200];

/// Allowed growth of the node's memory over [`STARTS`] starts, in bytes. Retaining every exit would take
/// more.
const MAX_MEMORY_GROWTH: u64 = 3 << 20;

/// Number of starts between the two memory measurements. Each attempt prints more than the 4 KiB of output
/// that is attached to an exit.
const STARTS: usize = 1000;

/// Timeout for every wait, generous enough for a small shared host.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A hundred crash loops respect their delays, leak no memory and do not disturb another task. Every attempt
/// is counted, even across an agent crash.
#[test]
fn hundred_crash_loops_respect_delays_and_disturb_nothing() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    let loops = Loops(Markers::new(cluster.dir()));
    let tick = format!(
        "n=0; while true; do n=$((n+1)); echo $n; date +%s%N >> {}; sleep 0.1; done",
        loops.0.path("ticks")
    );
    let steady_pids = cluster.serve("steady", 1, &tick);
    for (job, delay) in DELAYS.iter().enumerate() {
        cluster.submit(&loops.job(job, *delay));
    }
    loops.wait_for_starts(2);
    cluster.kill_agent(0);
    cluster.start_agent(0);
    loops.wait_for_starts(3);

    // A new agent's memory grows for a while and then levels off, whereas a leak grows in every round.
    let mut growth = memory_growth(&cluster, &loops);
    if growth >= MAX_MEMORY_GROWTH {
        growth = memory_growth(&cluster, &loops);
    }
    assert!(growth < MAX_MEMORY_GROWTH, "the memory grew by {growth} bytes in {STARTS} starts");

    // Stop one job mid-loop. Then create the gate file, which makes the other jobs stay up.
    assert_eq!(cluster.run(&["stop", "loops-0"]).code, 0);
    cluster.wait_ended(TIMEOUT, "loops-0");
    let stopped = loops.counts(0);
    loops.0.write("gate");
    for job in 1..DELAYS.len() {
        until(TIMEOUT, "all tasks stay up and every start is counted", || {
            let stable = loops.0.numbers(&format!("{}.stay", name(job))).len();
            let status = cluster.status(&name(job))?;
            let counted: Vec<usize> = (0..LOOPS).map(|index| attempts(&status, index)).collect();
            let (running, recorded) = (&status["running"], loops.counts(job));
            if (stable, running.as_u64()) == (LOOPS, Some(LOOPS as u64)) && counted == recorded {
                return Ok(());
            }
            Err(format!("{stable} stable, {running} running, counted {counted:?} of {recorded:?}"))
        });
        assert_eq!(cluster.run(&["stop", &name(job)]).code, 0);
    }
    for (job, delay) in DELAYS.iter().enumerate() {
        cluster.wait_ended(TIMEOUT, &name(job));
        loops.assert_delay_respected(job, *delay);
    }
    assert_eq!(loops.counts(0), stopped, "the stopped job must not restart");

    let status = cluster.status("steady").expect("job status");
    assert_eq!((pids(&status), attempts(&status, 0)), (steady_pids.clone(), 1), "{status}");
    assert_eq!(loops.tasks(&cluster), steady_pids, "only the steady task may remain");
    loops.assert_steady_task_undisturbed(&cluster);
}

fn name(job: usize) -> String {
    format!("loops-{job}")
}

fn attempts(status: &Value, index: usize) -> usize {
    let is_in_slot = |alloc: &&Value| alloc["index"] == index;
    let mut allocs = status["allocs"].as_array().into_iter().flatten().filter(is_in_slot);
    let attempt = allocs.next().and_then(|alloc| alloc["tasks"][0]["attempt"].as_u64());
    assert!(allocs.next().is_none(), "slot {index} must not be replaced: {status}");
    usize::try_from(attempt.expect("the task has started")).expect("a count")
}

/// Waits for [`STARTS`] more starts, and returns the bytes by which the node's memory has grown.
fn memory_growth(cluster: &Cluster, loops: &Loops) -> u64 {
    let before = memory_of_node(cluster);
    let begin = loops.starts();
    assert!(before > 0, "the agent must be running");

    until(TIMEOUT, "the tasks keep restarting", || {
        let extra = loops.starts() - begin;
        if extra >= STARTS { Ok(()) } else { Err(extra.to_string()) }
    });
    memory_of_node(cluster).saturating_sub(before)
}

/// Returns the memory of the agent and its executor processes, excluding tasks. Takes the minimum of several
/// samples, because a task that is being forked is briefly a copy of its parent.
fn memory_of_node(cluster: &Cluster) -> u64 {
    let sample = |_| {
        let tasks = process::mentioning(&cluster.agent_dir(0).join("allocs"));
        let node = process::mentioning(&cluster.agent_dir(0)).into_iter().filter(|pid| !tasks.contains(pid));
        node.filter_map(support::process::anonymous_memory).sum()
    };
    (0..20).map(sample).min().unwrap_or(0)
}

/// The start times that the crash-looping tasks record.
struct Loops(Markers);

impl Loops {
    fn job(&self, job: usize, delay: u64) -> String {
        let note = self.0.path(&format!("{}.$MINIJOB_ALLOC_INDEX", name(job)));
        let script = format!(
            "date +%s%N >> {note}; head -c 5000 /dev/zero | tr '\\0' x; test -e {} || exit 1; echo 1 >> {}; exec sleep 100000",
            self.0.path("gate"),
            self.0.path(&format!("{}.stay", name(job))),
        );
        let policy = format!("restart: {{attempts: -1, delay: {delay}ms, backoff: constant, jitter: 0%}}");
        job::with(&name(job), "service", LOOPS as u32, &script, &policy)
    }

    fn counts(&self, job: usize) -> Vec<usize> {
        (0..LOOPS).map(|index| self.0.numbers(&format!("{}.{index}", name(job))).len()).collect()
    }

    fn starts(&self) -> usize {
        (0..DELAYS.len()).flat_map(|job| self.counts(job)).sum()
    }

    fn wait_for_starts(&self, starts: usize) {
        until(TIMEOUT, "every task reaches the number of starts", || {
            let least = (0..DELAYS.len()).flat_map(|job| self.counts(job)).min().unwrap_or(0);
            if least >= starts { Ok(()) } else { Err(format!("{least} of {starts}")) }
        });
    }

    /// Asserts that consecutive starts of each allocation are at least `delay` milliseconds apart.
    fn assert_delay_respected(&self, job: usize, delay: u64) {
        for index in 0..LOOPS {
            let times = self.0.numbers(&format!("{}.{index}", name(job)));
            let least = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0]) / 1_000_000).min();
            assert!(least.is_some_and(|least| least >= delay), "{}.{index}: {least:?} ms", name(job));
        }
    }

    fn tasks(&self, cluster: &Cluster) -> Vec<u32> {
        let all = process::mentioning(&cluster.agent_dir(0).join("allocs"));
        // Ignore the short-lived children of the steady task.
        all.into_iter()
            .filter(|pid| {
                std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm == "sh\n")
            })
            .collect()
    }

    fn assert_steady_task_undisturbed(&self, cluster: &Cluster) {
        let ticks = self.0.numbers("ticks");
        let longest =
            ticks.windows(2).map(|pair| Duration::from_nanos(pair[1].saturating_sub(pair[0]))).max();
        assert!(
            longest.is_some_and(|longest| longest < Duration::from_secs(2)),
            "the steady task stalled for {longest:?}"
        );
        let logs = cluster.run(&["logs", "steady"]).stdout;
        let numbers: Vec<usize> = logs.lines().filter_map(|line| line.parse().ok()).collect();
        assert!(numbers.len() + 1 >= ticks.len(), "{} lines, {} ticks", numbers.len(), ticks.len());
        assert!(
            numbers.iter().enumerate().all(|(index, number)| index + 1 == *number),
            "log lines are missing"
        );
    }
}
