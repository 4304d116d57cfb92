//! Each scheduled time has one record and runs at most once, whatever happens to servers, nodes and clocks.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::Cluster;
use support::markers::Markers;
use support::wait::until;
use support::{job, process};

use crate::recovery::clock::Hosts;

const TIMEOUT: Duration = Duration::from_secs(60);
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// A cluster whose jobs append their scheduled times to a file.
struct Schedules {
    hosts: Hosts,
    markers: Markers,
}

impl Schedules {
    fn start(servers: usize) -> Self {
        let mut hosts = Hosts::new(servers);
        (0..servers).for_each(|number| hosts.start_server(number, 0));
        hosts.start_agent(0, true);
        hosts.wait(&["status"], |_| true);
        Self { markers: Markers::new(hosts.path("").as_ref()), hosts }
    }

    fn submit(&self, name: &str, schedule: &str) {
        let script = format!("printenv MINIJOB_SCHEDULED_AT >> {}", self.markers.path(name));
        std::fs::write(self.markers.path(name), "").expect("writable");
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o666);
        std::fs::set_permissions(self.markers.path(name), mode).expect("permissions");
        let file = job::with(name, "batch", 1, &script, &format!("schedule: {{{schedule}}}"));
        let output = self.hosts.run(&["run", "-"], &file);
        assert_eq!(output.code, 0, "{output:?}");
    }

    /// Sets the clock of the only server, and waits until the cluster's time has followed.
    fn set_time(&self, time: &str) {
        let steps = || self.hosts.logs("s0").matches("moved the cluster's time").count();
        let before = steps();
        self.hosts.set_clock_ms("s0", at(time).as_millisecond() - Timestamp::now().as_millisecond());
        until(TIMEOUT, "the time has moved", || (steps() > before).then_some(()).ok_or(String::new()));
    }

    /// Waits until the times that the tasks have seen satisfy the condition, and returns them.
    fn wait_ran(&self, name: &str, condition: impl Fn(&[Timestamp]) -> bool) -> Vec<Timestamp> {
        until(TIMEOUT, &format!("{name} has run"), || {
            let text = std::fs::read_to_string(self.markers.path(name)).expect("readable");
            let times: Vec<Timestamp> = text.lines().map(at).collect();
            if condition(&times) { Ok(times) } else { Err(text) }
        })
    }

    /// Returns the scheduled times of a job's records with their statuses, in order.
    fn records(&self, name: &str) -> Vec<(Timestamp, String)> {
        let runs = self.hosts.wait(&["runs", name, "--limit", "200", "--json"], |_| true).json();
        let record =
            |run: &Value| Some((at(run["scheduled_at"].as_str()?), run["status"].as_str()?.to_owned()));
        let mut records = Vec::from_iter(runs["items"].as_array().expect("runs").iter().filter_map(record));
        records.sort();
        records
    }

    fn wait_statuses(&self, name: &str, expected: &[&str]) {
        until(TIMEOUT, &format!("the runs of {name} are {expected:?}"), || match self.records(name) {
            records if records.iter().map(|(_, status)| status).eq(expected) => Ok(()),
            records => Err(format!("{records:?}")),
        });
    }

    /// Stops a job that runs every second. Checks that every second has one record, and that none ran twice.
    fn assert_each_second_once(&self, name: &str) {
        self.hosts.wait(&["stop", name], |_| true);
        let (records, ran) = (self.records(name), self.wait_ran(name, |_| true));
        assert!(records.windows(2).all(|pair| pair[0].0 + SECOND == pair[1].0), "{records:?}");
        assert_eq!(BTreeSet::from_iter(&ran).len(), ran.len(), "{ran:?}");
        for (time, status) in &records {
            let expected = match status.as_str() {
                "succeeded" => true,
                "missed" | "skipped" => false,
                _ => continue,
            };
            assert_eq!(ran.contains(time), expected, "{time} in {records:?} and {ran:?}");
        }
    }
}

fn at(text: &str) -> Timestamp {
    text.parse().expect("a time")
}

#[test]
fn schedules_survive_a_leader_kill_and_a_restart_of_all_servers() {
    let mut cluster = Schedules::start(3);
    cluster.submit("often", "every: 1s, overlap: allow");
    let hour = (Timestamp::now().as_second() / 3600 + 12) % 24;
    cluster.submit("late", &format!("cron: '0 {hour} * * *'"));
    cluster.submit("never", &format!("cron: '0 {hour} * * *', if_missed: skip"));
    cluster.wait_ran("often", |times| !times.is_empty());
    let leader = cluster.hosts.leader();
    cluster.hosts.stop(&format!("s{leader}"));
    let killed = Timestamp::now();
    cluster.wait_ran("often", |times| times.iter().any(|time| *time > killed + SECOND));
    cluster.assert_each_second_once("often");

    // The servers return two days later.
    (0..3).for_each(|number| cluster.hosts.stop(&format!("s{number}")));
    (0..3).for_each(|number| cluster.hosts.start_server(number, 2));
    cluster.wait_statuses("late", &["missed", "succeeded"]);
    cluster.wait_statuses("never", &["missed", "missed"]);
    assert_eq!(cluster.wait_ran("late", |_| true), [cluster.records("late")[1].0]);
    assert_eq!(cluster.wait_ran("never", |_| true), []);
}

#[test]
fn clock_that_steps_back_repeats_no_run() {
    let cluster = Schedules::start(1);
    cluster.submit("often", "every: 1s, overlap: allow");
    cluster.wait_ran("often", |times| times.len() >= 3);
    let stepped = Timestamp::now();
    cluster.hosts.set_clock_ms("s0", -2500);
    cluster.wait_ran("often", |times| times.iter().any(|time| *time > stepped + SECOND));
    assert!(cluster.hosts.logs("s0").contains("moved the cluster's time"));
    cluster.assert_each_second_once("often");
}

#[test]
fn clock_that_jumps_ahead_and_is_corrected_suppresses_no_run() {
    let cluster = Schedules::start(1);
    cluster.set_time("2024-01-10T01:00:00Z");
    cluster.submit("backup", "cron: '0 3 * * *'");
    cluster.set_time("2024-01-12T12:00:00Z");
    cluster.wait_statuses("backup", &["missed", "missed", "succeeded"]);
    cluster.set_time("2024-01-10T01:10:00Z");
    cluster.wait_statuses("backup", &[]);
    cluster.set_time("2024-01-10T03:00:00Z");
    cluster.wait_statuses("backup", &["succeeded"]);
    assert_eq!(
        cluster.wait_ran("backup", |_| true),
        ["2024-01-12T03:00:00Z", "2024-01-10T03:00:00Z"].map(at)
    );
}

/// Berlin changes its offset at 01:00 UTC. Local time skips 02:30 in March and repeats it in October.
#[test]
fn fixed_time_runs_once_on_both_daylight_saving_nights() {
    let cluster = Schedules::start(1);
    for day in ["2024-03-31", "2024-10-27"] {
        let (backup, half_hourly) = (format!("backup-{day}"), format!("half-hourly-{day}"));
        cluster.set_time(&format!("{day}T00:01:00Z"));
        cluster.submit(&backup, "cron: '30 2 * * *', timezone: Europe/Berlin");
        cluster.submit(&half_hourly, "cron: '*/30 * * * *', timezone: Europe/Berlin, overlap: allow");
        let times = ["00:30", "01:00", "01:30", "02:00"].map(|time| format!("{day}T{time}:00Z"));
        for time in &times {
            cluster.set_time(time);
            cluster.wait_ran(&half_hourly, |ran| ran.contains(&at(time)));
        }
        assert_eq!(cluster.wait_ran(&half_hourly, |_| true), times.map(|time| at(&time)));
        cluster.wait_statuses(&backup, &["succeeded"]);
        assert_eq!(cluster.wait_ran(&backup, |_| true), [cluster.records(&backup)[0].0]);
    }
}

#[test]
fn run_on_a_lost_node_blocks_the_next_until_it_is_given_up_and_is_never_killed() {
    let mut cluster = Cluster::start(1);
    let markers = Markers::new(cluster.dir());
    let (ids, go) = (markers.path("ids"), markers.path("go"));
    let script = format!("printenv MINIJOB_RUN_ID >> {ids}; until [ -e {go} ]; do sleep 0.1; done");
    cluster.submit(&job::with("backup", "batch", 1, &script, "schedule: {cron: '0 3 29 2 *'}"));
    let wait = |cluster: &Cluster, id: u64, status: &str| {
        until(TIMEOUT, &format!("run {id} is {status}"), || {
            let output = cluster.run(&["runs", "backup", "--json"]);
            let runs = serde_json::from_str::<Value>(&output.stdout).unwrap_or_default();
            let mut runs = runs["items"].as_array().into_iter().flatten();
            runs.any(|run| run["id"] == id && run["status"] == status).then_some(()).ok_or(output.stdout)
        });
    };
    let trigger = |cluster: &Cluster| assert_eq!(cluster.run(&["trigger", "backup"]).code, 0);
    trigger(&cluster);
    wait(&cluster, 1, "running");
    until(TIMEOUT, "the task has written its ID", || markers.numbers("ids").pop().ok_or(String::new()));
    process::signal(cluster.agent_pid(0), Signal::SIGSTOP);
    cluster.add_agent();
    until(TIMEOUT, "the node is lost", || {
        let why = cluster.run(&["why", "backup"]).stdout;
        why.contains("run 1 is given up as lost, unless its node returns").then_some(()).ok_or(why)
    });
    let refused = cluster.run(&["trigger", "backup"]);
    assert!(refused.code != 0 && refused.stderr.contains("run 1 may still be running"), "{refused:?}");
    assert_eq!(cluster.run(&["operator", "settings", "set", "lost_run_timeout=1s"]).code, 0);
    wait(&cluster, 1, "lost");
    trigger(&cluster);
    wait(&cluster, 2, "running");
    process::signal(cluster.agent_pid(0), Signal::SIGCONT);
    wait(&cluster, 1, "running");
    let status = cluster.run(&["status", "backup", "--json"]).json();
    assert!(status["allocs"].as_array().expect("allocs").iter().all(|it| it["desired"] == "run"), "{status}");
    markers.write("go");
    wait(&cluster, 1, "succeeded");
    wait(&cluster, 2, "succeeded");
    assert_eq!(markers.numbers("ids"), [1, 2]);
}
