//! The usage history of 200 tasks on one node, and the search in 1 GB of logs beside `grep`.

use std::process::Command;
use std::time::{Duration, Instant};

use client::history::Store;
use proto::history::{COARSE, FINE, TaskKey};
use proto::ids::JobKey;
use proto::wire::v1::{UsagePeriod, UsageTotals};
use support::cluster::Cluster;
use support::job;
use support::process::{anonymous_memory, mentioning};

use crate::report::{self, Row};
use crate::schedules::cpu_seconds;
use crate::{Options, Result, ui, wait};

const JOBS: usize = 10;
const COPIES: u32 = 20;
const TIMEOUT: Duration = Duration::from_secs(300);
/// With its number, each line has about 100 bytes.
const LINE: &str =
    "2026-11-21T09:30:00Z INFO request=%.0f method=GET path=/api/orders status=200 duration=12ms user=ann";

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut cluster = Cluster::start_with_long_timeout(1);
    cluster.kill_agent(0);
    let mut rows = vec![write_a_month(&cluster)?];
    cluster.start_agent(0);
    for name in names() {
        cluster.submit(&job::shell(&name, COPIES, "exec sleep 100000"));
        cluster.wait_job_within(TIMEOUT, &name, "it runs", |status| status["healthy"] == COPIES);
    }
    wait::sleep(Duration::from_secs(20))?;
    let cpu =
        || mentioning(&cluster.agent_dir(0)).into_iter().filter_map(|pid| cpu_seconds(pid).ok()).sum::<f64>();
    let (start, before) = (Instant::now(), cpu());
    wait::sleep(options.duration(Duration::from_secs(60)))?;
    let share = (cpu() - before) / start.elapsed().as_secs_f64() * 100.0;
    rows.push(Row::of("CPU time of the agent and its helpers".into(), "% of a core", &[share]));
    let memory = anonymous_memory(cluster.agent_pid(0)).ok_or("the agent has ended")?;
    rows.push(Row::of("memory of the agent".into(), "MB", &[memory as f64 / 1e6]));
    // These rows can be compared with those of a build that records nothing.
    report::print(&std::mem::take(&mut rows));

    for range in ["24h", "30d"] {
        let mut row = Row::new(format!("charts of {COPIES} copies for {range}"), "ms");
        for _ in 0..options.rounds {
            let (page, millis) =
                timed(|| ui::get(&cluster, &format!("/ui/jobs/default/service-0/usage?range={range}")));
            page?.contains("up to 293MiB").then(|| row.add(millis)).ok_or("the page has no history")?;
        }
        rows.push(row);
    }
    rows.extend(search(&cluster, options)?);
    report::print(&rows);
    Ok(())
}

fn names() -> impl Iterator<Item = String> {
    (0..JOBS).map(|number| format!("service-{number}"))
}

fn timed<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let start = Instant::now();
    (work(), start.elapsed().as_secs_f64() * 1e3)
}

/// Fills the history with the agent's own writer, and returns its size.
fn write_a_month(cluster: &Cluster) -> Result<Row> {
    let (dir, now) = (cluster.agent_dir(0).join("history"), proto::time::now().0 / 1000);
    let (mut store, mut start) = (Store::new(dir.clone()), now - COARSE.retention);
    let key = |name: &str, index| {
        TaskKey { job: JobKey::new("default", name), group: name, task: name, index }.to_key()
    };
    let keys = Vec::from_iter(names().flat_map(|name| (0..COPIES).map(move |index| key(&name, Some(index)))));
    while start < now {
        let step = if now - start > FINE.retention { COARSE.step } else { FINE.step };
        let totals = UsageTotals {
            cpu_ms: 400 * step,
            peak_cpu_millis: 900,
            ..UsageTotals::of_space(step, 293 << 20, 1 << 30)
        };
        store.add(UsagePeriod { start, subjects: keys.iter().map(|key| (key.clone(), totals)).collect() });
        start += step;
    }
    let size = String::from_utf8(Command::new("du").args(["-s", "-B1"]).arg(dir).output()?.stdout)?;
    Ok(Row::of(
        "a month of history".into(),
        "MB",
        &[size.split('\t').next().unwrap_or_default().parse::<f64>()? / 1e6],
    ))
}

fn search(cluster: &Cluster, options: &Options) -> Result<Vec<Row>> {
    let script =
        format!("seq -f '{LINE}' {}; echo connection refused; exec sleep 100000", options.size(960_000));
    cluster.submit(&job::shell("talker", 10, &script));
    wait::until(TIMEOUT, || {
        match cluster.run(&["logs", "talker", "-n", "1"]).stdout.matches("refused").count() {
            10 => Ok(()),
            done => Err(format!("{done} of 10 tasks have written their logs").into()),
        }
    })?;
    let measure = |pattern: &str| {
        let mut row = Row::new(format!("search for `{}`, and `grep -E`", pattern.replace('|', "\\|")), "ms");
        let mut grep = Command::new("grep");
        grep.env("LC_ALL", "C")
            .args(["-rhE", "--include=talker.*[0-9]", pattern])
            .arg(cluster.agent_dir(0).join("allocs"));
        for _ in 0..options.rounds {
            let ((expected, baseline), (found, millis)) =
                (timed(|| grep.output()), timed(|| cluster.run(&["logs", "--grep", pattern])));
            if found.stdout.lines().count() != String::from_utf8(expected?.stdout)?.lines().count() {
                return Err(format!("the search for `{pattern}` and grep disagree: {}", found.stderr).into());
            }
            row.add_with(millis, baseline);
        }
        Ok(row)
    };
    ["connection refused", "refused|status=5[0-9]+", "77 method"].into_iter().map(measure).collect()
}
