use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use support::command::{clean_command, run_with_stdin};
use support::process::is_alive;

use super::Servers;

/// The agent is configured with only the address of the leader, which hangs for longer than a singleton's fence.
#[test]
fn hung_leader_restarts_no_singleton() {
    let mut servers = Servers::start(3);
    let leader = servers.wait_for_voters(0, 3);
    let other = (leader + 1) % 3;
    servers.start_agent(leader);
    let task = servers.serve(other, "once", "singleton: true");
    servers.signal(leader, Signal::SIGSTOP);
    let stopped = Instant::now();
    let status = servers.run(&[leader, other], &["status", "once"], "");
    assert_eq!(status.code, 0, "the CLI must get past the hung server: {status:?}");
    std::thread::sleep(Duration::from_secs(11).saturating_sub(stopped.elapsed()));
    servers.signal(leader, Signal::SIGCONT);
    servers.wait_for_voters(leader, 3);
    assert!(is_alive(task));
    assert_eq!(servers.task(leader, "once"), task);
    servers.assert_no_node_was_lost(other);
}

#[test]
fn validate_warns_of_a_fence_that_does_not_survive_an_election() {
    for (after, is_warned) in [("7s", true), ("8s", false)] {
        let job = format!("name: a\ncommand: /bin/true\ndisconnect: {{stop_after: {after}}}\n");
        let output = run_with_stdin(clean_command(&["validate", "-"]), &job);
        assert_eq!((output.code, output.stderr.contains("use at least 8s")), (0, is_warned), "{output:?}");
    }
}
