//! The soak test: 100 jobs on five hosts under steady load, with a deployment, a crash or a lost host every three seconds.
//! `docs/design/performance.md` describes the method and the criteria.
//!
//! `MJ_SOAK_MINUTES` sets the duration (default 60). A much shorter run fails, because its warm-up ends before the Raft log has
//! reached its full size. After every round, the test updates its report, samples and logs in `target/tmp/soak`.

mod disruptions;
mod ledger;
mod notifications;
mod report;
mod requests;
mod resources;
mod stack;
mod workload;

use std::time::Duration;

use faults::cluster::Cluster;

use disruptions::{Disruptions, SAMPLED_STEPS, STEP_SECONDS, STEPS_PER_ROUND};
use ledger::Ledger;
use report::Report;
use resources::Samples;

#[test]
#[ignore = "one hour: tests/run --long soak"]
fn cluster_stays_up() {
    let mut cluster = workload::start();
    let (mut disruptions, mut samples) = (Disruptions::default(), Samples::default());
    let ledger = Ledger::start(cluster.user());
    let end = now() + duration_seconds();
    while now() < end {
        for step in 0..STEPS_PER_ROUND {
            let next = now() + STEP_SECONDS;
            if SAMPLED_STEPS.contains(&step) {
                samples.take(&cluster);
            }
            disruptions.play(&mut cluster, step);
            sleep_until(next);
        }
        evaluate(&cluster, &disruptions, &samples).save();
    }
    let writes = ledger.finish();
    sleep_until(now() + notifications::DEADLINE_SECONDS);

    let mut report = evaluate(&cluster, &disruptions, &samples);
    writes.check(&cluster, &mut report);
    requests::check_rows(&cluster, &mut report);
    workload::check_versions(&cluster, &disruptions.versions, &mut report);
    report.save();
    // In a panic, the cluster would print the logs of the whole run.
    drop(cluster);
    report.assert_passed();
}

/// Checks the criteria that do not need the run to be over.
fn evaluate(cluster: &Cluster, disruptions: &Disruptions, samples: &Samples) -> Report {
    let mut report = Report::default();
    report::write_file("daemons.log", &cluster.logs());
    disruptions.check(&mut report);
    samples.check(&mut report);
    requests::check(cluster, &disruptions.outages, &mut report);
    notifications::check(cluster, &disruptions.outages, &mut report);
    report
}

fn duration_seconds() -> f64 {
    60.0 * std::env::var("MJ_SOAK_MINUTES").map_or(60.0, |it| it.parse().expect("a number"))
}

/// Returns the seconds since boot. The tasks and the alert channel read the same clock.
fn now() -> f64 {
    let text = std::fs::read_to_string("/proc/uptime").expect("readable");
    text.split(' ').next().and_then(|seconds| seconds.parse().ok()).expect("a time")
}

fn sleep_until(time: f64) {
    std::thread::sleep(Duration::from_secs_f64((time - now()).max(0.0)));
}

/// Returns the complete lines of a file that other processes append to, and saves a copy next to the report.
fn collect(cluster: &Cluster, name: &str) -> String {
    let mut text = std::fs::read_to_string(cluster.shared_dir().join(name)).expect("readable");
    text.truncate(text.rfind('\n').map_or(0, |at| at + 1));
    report::write_file(name, &text);
    text
}
