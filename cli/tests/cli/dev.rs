//! `minijob dev` with a real server, agent and task.

use std::process::Child;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::sandbox::{Sandbox, wait_for_outcome};

/// Kills the `dev` process if the test does not stop it. The executor then stops the tasks.
struct Dev(Option<Child>);

impl Drop for Dev {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[test]
fn dev_submits_files_after_the_node_registers() {
    let sandbox = Sandbox::new();
    sandbox.file("hello.yml", "name: hello\ncommand: /bin/sleep\nargs: [1000]\n");
    let mut command = sandbox.command(&["dev", "--listen", "127.0.0.1:0", "hello.yml"]);
    command.env("MINIJOB_NAMES", "false");
    command.env("TMPDIR", sandbox.home()).env("PATH", "/usr/bin:/bin");
    let mut dev = Dev(Some(command.spawn().expect("the command starts")));

    let start = Instant::now();
    let healthy = || {
        let output = sandbox.run(&["status", "hello", "--json"]);
        output.code == Some(0) && output.json()["health"] == "healthy"
    };
    while !healthy() {
        assert!(start.elapsed() < Duration::from_secs(30), "{:?}", sandbox.run(&["status", "hello"]));
        std::thread::sleep(Duration::from_millis(100));
    }
    let events = sandbox.run(&["events", "--json"]).json();
    let kinds: Vec<&str> = events["items"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|event| event["kind"].as_str())
        .collect();
    let position = |kind: &str| kinds.iter().position(|other| *other == kind);
    assert!(position("node_registered") < position("job_submitted"), "{kinds:?}");
    assert_eq!(position("unplaceable"), None, "{kinds:?}");

    let child = dev.0.take().expect("dev is running");
    kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).expect("the signal is sent");
    let output = wait_for_outcome(child);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.stderr.contains("minijob: stopping 1 job: hello"), "{output:?}");
    assert!(
        !output.stdout.contains("wait"),
        "the job must not be reported as waiting for a node: {output:?}"
    );
}
