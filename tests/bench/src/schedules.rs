//! Jobs with runs: how late a run starts, what idle schedules cost, and whether memory grows with the number of runs.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::markers::Markers;
use support::{http, job, process};

use crate::report::{self, Row};
use crate::{Options, Result, wait};

/// Samples per `--rounds` round. A 99th percentile needs hundreds of samples.
const SAMPLES_PER_ROUND: usize = 60;
const IDLE_SCHEDULES: usize = 10_000;
/// Long enough to include the leader's work that repeats once a minute.
const IDLE_TIME: Duration = Duration::from_secs(120);
/// The maximum number of jobs in one job file.
pub(crate) const JOBS_PER_FILE: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Measures the start delay and the leader's CPU time, first without and then with the idle schedules.
pub(crate) fn run(options: &Options) -> Result<()> {
    let cluster = Cluster::start_with_long_timeout(1);
    let markers = Markers::new(cluster.dir());
    let mut rows = Vec::new();
    for count in [0, options.size(IDLE_SCHEDULES)] {
        let schedule =
            |number| format!("schedule: {{cron: '{} 2 29 2 *', timezone: Europe/Berlin}}", number % 60);
        let jobs = (0..count).map(|at| job::with(&format!("idle{at}"), "batch", 1, "true", &schedule(at)));
        for some in jobs.collect::<Vec<_>>().chunks(JOBS_PER_FILE) {
            cluster.submit(&some.join("---\n"));
        }
        wait::sleep(options.duration(Duration::from_secs(20)))?;
        let (start, before) = (Instant::now(), cpu_seconds(cluster.server_pid())?);
        wait::sleep(options.duration(IDLE_TIME))?;
        let share = (cpu_seconds(cluster.server_pid())? - before) / start.elapsed().as_secs_f64();
        let samples = options.size(usize::from(options.rounds) * SAMPLES_PER_ROUND);
        let delays = start_delays(&cluster, &markers, &format!("timed{count}"), samples)?;
        let name = |what| format!("{count} idle schedules: {what}");
        rows.push(Row::of(name("leader's CPU time"), "% of a core", &[share * 100.0]));
        rows.push(Row::of(name("scheduled time until the task runs"), "ms", &delays));
        let percentile = delays[(delays.len() * 99).div_ceil(100) - 1];
        rows.push(Row::of(name("the same, 99th percentile"), "ms", &[percentile]));
    }
    report::print(&rows);
    Ok(())
}

/// Runs a job every second, and returns by how many milliseconds its tasks were late, in ascending order. A task
/// starts `date` to read the clock, which adds about a millisecond.
fn start_delays(cluster: &Cluster, markers: &Markers, name: &str, samples: usize) -> Result<Vec<f64>> {
    let (script, delays) = (cluster.dir().join(name), markers.path(name));
    let delay = "$(($(date +%s%N) - $(date -d $MINIJOB_SCHEDULED_AT +%s%N)))";
    fs::write(&script, format!("#!/bin/sh\necho {delay} >> '{delays}'\n"))?;
    fs::set_permissions(&script, Permissions::from_mode(0o755))?;
    let command = script.display();
    cluster.submit(&format!("name: {name}\ncommand: {command}\nschedule: {{every: 1s, overlap: allow}}\n"));
    let text =
        wait::until(TIMEOUT + Duration::from_secs(samples as u64), || match fs::read_to_string(&delays)? {
            text if text.lines().count() >= samples => Ok(text),
            text => Err(format!("{} of {samples} runs started", text.lines().count()).into()),
        })?;
    let stopped = cluster.run(&["stop", "--purge", name]);
    if stopped.code != 0 {
        return Err(stopped.stderr.into());
    }
    let mut delays = text.lines().map(|line| Ok(line.parse::<f64>()? / 1e6)).collect::<Result<Vec<_>>>()?;
    delays.sort_by(f64::total_cmp);
    Ok(delays)
}

/// Returns the CPU time of a process. The kernel counts it in hundredths of a second.
pub(crate) fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    fields.skip(11).take(2).map(|ticks| Ok(ticks.parse::<f64>()? / 100.0)).sum()
}

/// Dispatches `--runs` runs of one job, and measures the memory after 100, 1,000 and so on.
pub(crate) fn memory(options: &Options) -> Result<()> {
    let cluster = Cluster::start_with_long_timeout(1);
    cluster.submit(&job::with("many", "batch", 1, "echo done", "parameters: {}"));
    let (total, token, mut done) = (options.size(options.runs), cluster.token(), 0);
    println!("| runs | server | agent | executor and reaper | runs per second |\n|---|---|---|---|---|");
    while done < total {
        let (start, goal) = (Instant::now(), (done * 10).max(100).min(total));
        for _ in done..goal {
            wait::until(TIMEOUT, || {
                // The server refuses a run while its queue is full.
                let response =
                    http::request(cluster.addr(), "POST /v1/jobs/many/runs", &token, "{}", TIMEOUT)?;
                if response.status < 300 { Ok(()) } else { Err(response.body.into()) }
            })?;
        }
        wait::until(TIMEOUT, || {
            let runs = cluster.http("/v1/jobs/many/runs")?;
            let other =
                runs["items"].as_array().ok_or("no runs")?.iter().find(|it| it["status"] != "succeeded");
            other.map_or(Ok(()), |run| Err(format!("a run has not succeeded: {run}").into()))
        })?;
        let rate = report::rounded((goal - done) as f64 / start.elapsed().as_secs_f64());
        wait::sleep(options.duration(Duration::from_secs(90)))?;
        let mut helpers = process::mentioning(&cluster.agent_dir(0));
        helpers.retain(|pid| *pid != cluster.agent_pid(0));
        let [server, agent, helpers] = [vec![cluster.server_pid()], vec![cluster.agent_pid(0)], helpers]
            .map(|pids| pids.into_iter().filter_map(process::anonymous_memory).sum::<u64>())
            .map(|bytes| report::rounded(bytes as f64 / 1e6));
        println!("| {goal} | {server} MB | {agent} MB | {helpers} MB | {rate} |");
        done = goal;
    }
    Ok(())
}
