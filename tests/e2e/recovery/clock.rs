//! Wrong clocks: nobody stays locked out, times follow the wall clock, and deadlines do not.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::pids;
use support::command::{CommandOutput, clean_command, run_with_stdin};
use support::daemon::{Daemon, is_enrolled};
use support::receivers::webhook::Webhook;
use support::wait::until;
use support::{job, preload, process};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Servers `s0`, `s1` and so on, and the agent `n0`, with TLS. Each has its own wall clock.
pub struct Hosts {
    dir: tempfile::TempDir,
    library: PathBuf,
    addrs: Vec<String>,
    daemons: BTreeMap<String, Daemon>,
}

impl Hosts {
    pub fn new(servers: usize) -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-e2e-").tempdir().expect("a directory");
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).expect("permissions");
        let library = preload::build("wall_clock.c", dir.path()).expect("a C compiler");
        let ports: Vec<_> = (0..servers).map(|_| TcpListener::bind("127.0.0.1:0").expect("a port")).collect();
        let addrs = ports.iter().map(|port| port.local_addr().expect("bound").to_string()).collect();
        let hosts = Self { dir, library, addrs, daemons: BTreeMap::new() };
        assert!(
            clean_command(&["operator", "key", &hosts.path("key")]).output().expect("a key").status.success()
        );
        hosts
    }

    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    /// Sets how many days a member's clock is ahead.
    fn set_clock(&self, name: &str, days: i64) {
        self.set_clock_ms(name, days * 86_400_000);
    }

    pub fn set_clock_ms(&self, name: &str, ahead_ms: i64) {
        let file = self.dir.path().join(format!("{name}.clock"));
        preload::set_parameter(&file, &ahead_ms.to_ne_bytes());
    }

    fn spawn(&mut self, name: &str, days: i64, args: &[&str]) {
        self.stop(name);
        self.set_clock(name, days);
        let mut command = clean_command(args);
        command.args(["--name", name, "--data-dir", &self.path(name)]);
        command.env("LD_PRELOAD", &self.library).env("WALL_CLOCK_FILE", self.path(&format!("{name}.clock")));
        command.env("MINIJOB_TEST_DIR", self.path(name));
        self.daemons.insert(name.to_owned(), Daemon::spawn(command));
    }

    /// Starts or restarts a server with its clock this many days ahead.
    pub fn start_server(&mut self, number: usize, days: i64) {
        let (listen, key, join) = (self.addrs[number].clone(), self.path("key"), self.addrs.join(","));
        let mut args = vec!["server", "--listen", &listen, "--key-file", &key];
        if self.addrs.len() > 1 {
            args.extend(["--join", &join, "--bootstrap-expect", "3"]);
        }
        self.spawn(&format!("s{number}"), days, &args);
    }

    /// Starts or restarts the agent, and waits until it has registered and the running servers are enrolled.
    pub fn start_agent(&mut self, days: i64, has_token: bool) {
        let (servers, token) = (self.addrs.join(","), self.path("s0/join-token"));
        let args = ["agent", "--servers", &servers, "--join-token-file", &token];
        self.spawn("n0", days, if has_token { &args } else { &args[..3] });
        self.wait_for_log("n0", "registered");
        until(TIMEOUT, "the servers are enrolled", || {
            let mut servers = self.daemons.keys().filter(|name| name.starts_with('s'));
            servers.find(|name| !is_enrolled(&self.dir.path().join(name))).cloned().map_or(Ok(()), Err)
        });
    }

    pub fn logs(&self, name: &str) -> String {
        self.daemons[name].logs()
    }

    fn wait_for_log(&self, name: &str, text: &str) {
        until(TIMEOUT, text, || Some(self.logs(name)).filter(|it| it.contains(text)).ok_or(String::new()));
    }

    pub fn stop(&mut self, name: &str) {
        if let Some(daemon) = self.daemons.remove(name) {
            daemon.kill(Signal::SIGKILL);
        }
    }

    /// Runs a command with the right time.
    pub fn run(&self, args: &[&str], input: &str) -> CommandOutput {
        let addrs: Vec<_> = self.addrs.iter().map(|addr| format!("https://{addr}")).collect();
        let token = std::fs::read_to_string(self.path("s0/token")).unwrap_or_default();
        let mut command = clean_command(args);
        command.env("MINIJOB_ADDR", addrs.join(",")).env("MINIJOB_TOKEN", token.trim());
        command.env("MINIJOB_CA_FILE", self.path("s0/ca.pem"));
        run_with_stdin(command, input)
    }

    /// Repeats a command until it succeeds and its output satisfies the condition.
    pub fn wait(&self, args: &[&str], condition: impl Fn(&str) -> bool) -> CommandOutput {
        until(TIMEOUT, &args.join(" "), || match self.run(args, "") {
            output if output.code == 0 && condition(&format!("{}{}", output.stdout, output.stderr)) => {
                Ok(output)
            }
            output => Err(format!("{output:?}")),
        })
    }

    fn serve(&self, name: &str) -> Vec<u32> {
        self.wait(&["status"], |_| true);
        let text = job::shell(name, 1, "exec sleep 600");
        let output = self.run(&["run", "-", "--timeout", "60s"], &text);
        assert_eq!(output.code, 0, "{output:?}");
        self.pids(name)
    }

    /// Returns the number of the leader, once all servers are reachable.
    pub fn leader(&self) -> usize {
        let is_complete = |text: &str| text.contains(" leader ") && !text.contains("unreachable");
        let members = self.wait(&["server", "members"], is_complete).stdout;
        let row = members.lines().find(|row| row.contains(" leader "));
        row.and_then(|row| row[1..2].parse().ok()).expect("a leader")
    }

    fn pids(&self, job: &str) -> Vec<u32> {
        pids(&self.wait(&["status", job, "--json"], |_| true).json())
    }

    /// Returns the times of all events, oldest first, once the cluster's time has moved in `direction`.
    fn event_times(&self, direction: &str) -> Vec<Timestamp> {
        let output =
            self.wait(&["events", "--json"], |text| text.contains(&format!("time moved {direction}")));
        output.json()["items"].as_array().expect("events").iter().map(|event| time(&event["time"])).collect()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for (name, daemon) in std::mem::take(&mut self.daemons) {
            if std::thread::panicking() {
                eprintln!("== {name}\n{}", daemon.logs());
            }
            daemon.kill(Signal::SIGKILL);
        }
        process::kill_mentioning(self.dir.path());
    }
}

fn time(value: &Value) -> Timestamp {
    value.as_str().and_then(|text| text.parse().ok()).expect("a time")
}

fn assert_recent_and_ordered(times: &[Timestamp], started: Timestamp) {
    let range = started - SignedDuration::from_mins(1)..=Timestamp::now() + SignedDuration::from_secs(2);
    assert!(times.is_sorted() && times.iter().all(|time| range.contains(time)), "{times:?} not in {range:?}");
}

#[test]
fn cluster_that_was_created_25_days_ahead_heals() {
    let (mut hosts, started) = (Hosts::new(1), Timestamp::now());
    hosts.start_server(0, 25);
    hosts.start_agent(0, true);
    let before = hosts.serve("web");
    hosts.start_server(0, 0);
    hosts.serve("later");
    assert_recent_and_ordered(&hosts.event_times("back by 2"), started);
    assert_eq!(hosts.pids("web"), before);
}

/// The agent no longer has a join token, and every certificate is expired once the clocks are right.
#[test]
fn cluster_that_was_created_years_behind_heals() {
    let mut hosts = Hosts::new(3);
    (0..3).for_each(|number| hosts.start_server(number, -5000));
    hosts.start_agent(-5000, true);
    hosts.stop("n0");
    // One server is corrected while it runs, and the others at a restart.
    hosts.set_clock("s0", 0);
    (1..3).for_each(|number| hosts.start_server(number, 0));
    hosts.start_agent(0, false);
    hosts.serve("web");
    hosts.wait(&["server", "members"], |text| !text.contains("unreachable"));
}

/// The agent's certificate has expired and its node is no longer registered, so it cannot renew the certificate.
#[test]
fn expired_agent_enrolls_again_with_a_join_token_and_keeps_its_id() {
    let mut hosts = Hosts::new(1);
    hosts.start_server(0, -60);
    hosts.start_agent(-60, true);
    hosts.stop("n0");
    let id = std::fs::read_to_string(hosts.path("n0/node_id")).expect("the agent has an ID");
    hosts.start_server(0, 0);
    hosts.wait(&["node", "purge", "n0"], |_| true);
    let (token, servers) = (hosts.run(&["join-token", "create", "-q"], "").stdout, hosts.addrs.join(","));
    hosts.spawn("n0", 0, &["agent", "--servers", &servers]);
    hosts.wait_for_log("n0", "minijob join-token create");
    hosts.spawn("n0", 0, &["agent", "--servers", &servers, "--join-token", token.trim()]);
    hosts.wait(&["node", "status", "n0", "--json"], |text| text.contains(id.trim()));
}

#[test]
fn deadline_keeps_its_remaining_time_while_the_clock_jumps() {
    let (mut hosts, started) = (Hosts::new(1), Timestamp::now());
    hosts.start_server(0, 0);
    hosts.start_agent(0, true);
    let before = hosts.serve("web");
    let drained_at = Instant::now();
    let drain = hosts.run(&["node", "drain", "n0", "--deadline", "15s", "--detach"], "");
    assert_eq!(drain.code, 0, "{drain:?}");
    hosts.start_server(0, 25);
    assert!(
        hosts.event_times("forward by 2").last()
            > Some(&(Timestamp::now() + SignedDuration::from_hours(24 * 24)))
    );
    hosts.set_clock("s0", -3);
    hosts.event_times("back by 2");
    hosts.set_clock("s0", 0);
    assert_recent_and_ordered(
        hosts.event_times("forward by 3d").last_chunk::<1>().expect("an event"),
        started,
    );
    until(TIMEOUT, "the deadline stops the task", || match process::is_alive(before[0]) {
        true => Err("the task is running".into()),
        false => Ok(()),
    });
    assert!(drained_at.elapsed() >= Duration::from_secs(14), "{:?}", drained_at.elapsed());
}

#[test]
fn skew_of_a_node_is_reported_and_does_not_distort_its_times() {
    let (mut hosts, hook, started) = (Hosts::new(1), Webhook::start(), Timestamp::now());
    hosts.start_server(0, 0);
    hosts.start_agent(-400, true);
    hosts.serve("web");
    let status = hosts.run(&["status", "web", "--json"], "").json();
    assert_recent_and_ordered(&[time(&status["allocs"][0]["tasks"][0]["started_at"])], started);
    let warning = "the clock of node n0 is 400d 0h behind the clock of the leader, server s0";
    hosts.wait(&["status"], |text| text.contains(warning));
    hosts.wait(&["alert", "add", "webhook", &hook.url("/hook")], |_| true);
    hook.wait_for("the alert", |got| String::from_utf8_lossy(&got.body).contains(warning));
    hosts.set_clock("n0", 0);
    hosts.wait(&["status"], |text| !text.contains("the clock of"));
}

/// At 40 days, the old leader considers every certificate expired.
#[test]
fn leader_with_a_wrong_clock_transfers_leadership_before_the_time_moves() {
    let (mut hosts, hook) = (Hosts::new(3), Webhook::start());
    (0..3).for_each(|number| hosts.start_server(number, 0));
    hosts.start_agent(0, true);
    let before = hosts.serve("web");
    hosts.wait(&["alert", "add", "webhook", &hook.url("/hook")], |_| true);
    let leader = format!("s{}", hosts.leader());
    hosts.set_clock(&leader, 40);
    hosts.wait_for_log(&leader, "more than a minute off most other servers; transferring leadership");
    hosts.start_agent(0, true);
    let warning = format!("the clock of server {leader} is 40d 0h ahead of the clock of the leader");
    hook.wait_for("the alert", |got| String::from_utf8_lossy(&got.body).contains(&warning));
    let bodies: Vec<_> =
        hook.requests().iter().map(|got| String::from_utf8_lossy(&got.body).into_owned()).collect();
    assert!(!bodies.concat().contains("certificate_expiring"), "{bodies:?}");
    hosts.wait(&["events"], |text| !text.contains("time moved"));
    assert_eq!(hosts.pids("web"), before);
}

/// Only the server with the wrong clock has the newest log entry, so it must win the election.
#[test]
fn newly_elected_leader_with_a_wrong_clock_does_not_move_the_time() {
    let mut hosts = Hosts::new(3);
    (0..3).for_each(|number| hosts.start_server(number, 0));
    hosts.start_agent(0, true);
    hosts.serve("web");
    let leader = hosts.leader();
    let (wrong, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    hosts.stop(&format!("s{behind}"));
    let before = hosts.serve("later");
    hosts.stop(&format!("s{leader}"));
    hosts.start_server(wrong, 5);
    hosts.start_server(behind, 0);
    hosts.wait_for_log(&format!("s{wrong}"), "; transferring leadership");
    hosts.wait(&["events"], |text| !text.contains("time moved"));
    assert_eq!(hosts.pids("later"), before);
}

#[test]
fn leader_stays_if_the_nodes_agree_with_its_clock() {
    let mut hosts = Hosts::new(3);
    (0..3).for_each(|number| hosts.start_server(number, 0));
    hosts.start_agent(0, true);
    let (before, leader) = (hosts.serve("web"), hosts.leader());
    [1, 2].into_iter().for_each(|offset| hosts.set_clock(&format!("s{}", (leader + offset) % 3), 40));
    // The warning takes longer than the interval of the leader's fitness check.
    hosts.wait(&["status"], |text| {
        text.contains(&format!("ahead of the clock of the leader, server s{leader}"))
    });
    assert_eq!(hosts.pids("web"), before);
}
