use nix::sys::signal::Signal;
use support::command::{CommandOutput, clean_command, run_with_stdin};
use support::process::is_alive;
use support::receivers::webhook::Webhook;
use support::wait::until;

use super::{Servers, TIMEOUT};

const COMMAND: &str = "minijob operator raft recover";
const REPLACED: &str = "the cluster was recovered without this server";

fn recover(servers: &Servers, number: usize, flags: &[&str]) -> CommandOutput {
    let mut command = clean_command(&["operator", "raft", "recover", "--data-dir"]);
    command.arg(servers.data_dir(number)).args(flags);
    run_with_stdin(command, "")
}

fn assert_refused(output: &CommandOutput, reason: &str) {
    assert!(output.code != 0 && output.stderr.contains(reason), "{output:?}");
}

#[test]
fn running_survivor_recovers_and_old_servers_cannot_return() {
    let mut servers = Servers::start(3);
    servers.start_agent(0);
    let task = servers.serve(2, "web", "");
    assert_refused(&recover(&servers, 2, &["--yes"]), "can reach a quorum");
    servers.kill(0);
    servers.kill(1);
    servers.wait_for_log(2, COMMAND);
    for args in [&["status"][..], &["stop", "missing"]] {
        assert_refused(&servers.run(&[2], args, ""), COMMAND);
    }
    let unconfirmed = recover(&servers, 2, &[]);
    assert_refused(&unconfirmed, "--yes");
    assert!(unconfirmed.stderr.contains("are lost"), "{unconfirmed:?}");
    let output = recover(&servers, 2, &["--yes"]);
    assert_eq!(output.code, 0, "{output:?}");
    servers.wait_for_voters(2, 1);
    assert_refused(&recover(&servers, 2, &["--yes"]), "can reach a quorum");
    servers.serve(2, "after", "");

    // The two old servers are a quorum of the old cluster.
    for old in [0, 1] {
        servers.start_server(old);
    }
    for old in [0, 1] {
        servers.wait_for_log(old, REPLACED);
        servers.kill(old);
        assert_refused(&recover(&servers, old, &["--yes"]), REPLACED);
        std::fs::remove_dir_all(servers.data_dir(old)).expect("removable");
        servers.start_server(old);
    }
    servers.wait_for_voters(2, 3);
    // A voter is listed before its promotion is committed. A later write commits it.
    servers.serve(2, "later", "");
    servers.kill(2);
    assert_eq!(servers.task(0, "web"), task);
    assert!(is_alive(task));
    servers.assert_no_node_was_lost(0);
}

#[test]
#[ignore = "half a minute: tests/run --long peers"]
fn recovery_resolves_the_no_leader_alert_and_has_the_current_time() {
    let (mut servers, hook) = (Servers::start(3), Webhook::start());
    let list = servers.json(0, &["server", "members"]).expect("the members");
    // The server with the lowest ID sends the alert first.
    let id = |number: &usize| list["items"][*number]["id"].as_str().map(str::to_owned);
    let survivor = (0..3).min_by_key(id).expect("a server");
    let added = servers.run(&[survivor], &["alert", "add", "webhook", &hook.url("/hook")], "");
    assert_eq!(added.code, 0, "{added:?}");
    (0..3).filter(|number| *number != survivor).for_each(|number| servers.kill(number));
    let wait_for = |action: &str| {
        let id = format!("-{action}\"");
        hook.wait_for(action, |got| {
            let body = String::from_utf8_lossy(&got.body);
            body.contains("no_leader") && body.contains(&id)
        })
    };
    wait_for("firing");
    let started = jiff::Timestamp::now();
    assert_eq!(recover(&servers, survivor, &["--yes"]).code, 0);
    wait_for("resolved");
    let events =
        until(TIMEOUT, "the events", || servers.json(survivor, &["events", "--kind", "state_restored"]));
    let time = events["items"][0]["time"].as_str().and_then(|time| time.parse::<jiff::Timestamp>().ok());
    assert!(time >= Some(started), "{events} is before {started}");
}

/// The agent has seen a newer state than the survivor has, and runs an allocation that the survivor does not know.
#[test]
fn stopped_survivor_with_an_old_state_restarts_no_task() {
    let mut servers = Servers::start(3);
    let leader = servers.wait_for_voters(0, 3);
    let (other, survivor) = ((leader + 1) % 3, (leader + 2) % 3);
    servers.start_agent(leader);
    let known = servers.serve(leader, "web", "");
    until(TIMEOUT, "the survivor has the job", || servers.json(survivor, &["status", "web", "--stale"]));
    servers.servers[survivor].take().expect("the server was started").kill(Signal::SIGTERM);
    let unknown = servers.serve(leader, "late", "");
    assert_refused(&recover(&servers, survivor, &["--yes"]), "can reach a quorum");
    servers.kill(leader);
    servers.kill(other);
    // This replacement is started too early, and agrees to join the old cluster.
    std::fs::remove_dir_all(servers.data_dir(other)).expect("removable");
    servers.start_server(other);
    servers.start_server(survivor);
    servers.wait_for_log(other, "joining cluster");
    servers.kill(survivor);
    let output = recover(&servers, survivor, &["--yes"]);
    assert!(output.code == 0 && output.stdout.contains("start it"), "{output:?}");
    servers.start_server(survivor);
    servers.wait_for_voters(survivor, 2);
    servers.serve(survivor, "after", "");
    assert_eq!(servers.task(survivor, "web"), known);
    assert!(is_alive(known) && is_alive(unknown));
    servers.assert_no_node_was_lost(survivor);
}

#[test]
fn newer_of_two_survivors_of_five_recovers() {
    let mut servers = Servers::start(5);
    let leader = servers.wait_for_voters(0, 5);
    let [behind, newer, third, fourth] = [1, 2, 3, 4].map(|offset| (leader + offset) % 5);
    until(TIMEOUT, "the server has the state", || {
        let nodes = servers.json(behind, &["node", "list", "--stale"])?;
        if nodes["revision"].as_u64() > Some(0) { Ok(()) } else { Err(nodes.to_string()) }
    });
    servers.servers[behind].take().expect("the server was started").kill(Signal::SIGTERM);
    let job = support::job::shell("web", 0, "true");
    assert_eq!(servers.run(&[leader], &["run", "-", "--detach"], &job).code, 0);
    until(TIMEOUT, "the survivor has the job", || servers.json(newer, &["status", "web", "--stale"]));
    [leader, third, fourth].into_iter().for_each(|number| servers.kill(number));
    servers.start_server(behind);
    servers.wait_for_log(behind, "serving at");
    assert_refused(&recover(&servers, behind, &["--yes"]), &format!("server s{newer} has newer data"));
    let output = recover(&servers, newer, &["--yes"]);
    assert_eq!(output.code, 0, "{output:?}");
    servers.wait_for_voters(newer, 1);
    servers.wait_for_log(behind, REPLACED);
    servers.json(newer, &["status", "web"]).expect("the job is kept");
}

/// The log needs several messages, so the new server applies the old cluster ID before it receives the recovery.
#[test]
fn new_server_catches_up_on_a_long_log_from_before_the_recovery() {
    let mut servers = Servers::start(3);
    let survivor = servers.wait_for_voters(0, 3);
    for number in 0..12 {
        let job = support::job::shell(&format!("large{number}"), 0, &"x".repeat(60_000));
        let output = servers.run(&[survivor], &["run", "-", "--detach"], &job);
        assert_eq!(output.code, 0, "{output:?}");
    }

    let replaced = (survivor + 1) % 3;
    (0..3).for_each(|number| servers.kill(number));
    let output = recover(&servers, survivor, &["--yes"]);
    assert_eq!(output.code, 0, "{output:?}");
    servers.start_server(survivor);

    std::fs::remove_dir_all(servers.data_dir(replaced)).expect("removable");
    servers.start_server(replaced);
    until(TIMEOUT, "the new server has the last job", || {
        servers.json(replaced, &["status", "large11", "--stale"])
    });
    servers.wait_for_voters(survivor, 2);
}
