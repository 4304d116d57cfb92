use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use support::cluster::Cluster;
use support::command::CommandOutput;
use support::docker::DockerDaemon;
use support::process;
use support::wait::{DEFAULT_TIMEOUT, until};

use support::http;

/// The share of one admin token: half of the node's 256 exec sessions and of the reserve of 32.
const MAX_CONCURRENT_EXECS: usize = 144;

#[test]
fn signal_reaches_task_or_reports_why_not() {
    let cluster = Cluster::start(1);
    cluster.serve("web", 1, "trap 'echo got hup' HUP; echo ready; while true; do sleep 0.05; done");
    wait_for_log(&cluster, "web", "ready");
    let sent = cluster.run(&["signal", "web", "--signal", "SIGHUP"]);
    assert_eq!(sent.code, 0, "{sent:?}");
    wait_for_log(&cluster, "web", "got hup");
    let posted = post(&cluster, "/v1/allocs/web.0/signal", r#"{"signal": "hup"}"#);
    assert_eq!(
        (posted["signal"].as_str(), posted["task"].as_str()),
        (Some("SIGHUP"), Some("web")),
        "{posted}"
    );

    let assert_rejected = |args: &[&str], code: i32, message: &str| {
        let result = cluster.run(args);
        assert!(result.code == code && result.stderr.contains(message), "{args:?}: {result:?}");
    };
    assert_rejected(&["signal", "wbe", "-s", "HUP"], 3, "did you mean `web`?");
    assert_rejected(&["signal", "web", "shipper", "-s", "HUP"], 3, "available tasks: web");
    assert_rejected(&["signal", "web", "-s", "SIGHPU"], 2, "expected a signal name such as SIGHUP");
    cluster.submit(&support::job::batch("once", "true"));
    cluster.wait_job("once", "the job is complete", |status| status["allocs"][0]["state"] == "complete");
    assert_rejected(&["signal", "once", "-s", "HUP"], 1, "job `once` has no running allocations");
    assert_rejected(&["exec", "once", "--", "true"], 1, "job `once` has no running allocations");
}

/// `exec` runs in the task's environment, and forwards the command's output and exit code.
#[test]
fn exec_runs_in_task_environment_and_forwards_exit_code() {
    let cluster = Cluster::start(1);
    let pids = cluster.serve("web", 1, "exec sleep 1000");
    let run = |command: &[&str]| cluster.run(&[&["exec", "web", "--"], command].concat());
    let result = run(&["sh", "-c", "echo $MINIJOB_ALLOC_INDEX $PWD; echo oops >&2; exit 7"]);
    assert_eq!((result.code, result.stderr.trim()), (7, "oops"), "{result:?}");
    assert!(result.stdout.starts_with("0 /") && result.stdout.trim().ends_with("tasks/web"), "{result:?}");

    // The command has the task's user and cgroups.
    let task_value =
        std::fs::read_to_string(format!("/proc/{}/cgroup", pids[0])).expect("process is running");
    assert_eq!(run(&["cat", "/proc/self/cgroup"]).stdout, task_value);
    assert_eq!(run(&["id", "-u"]).stdout.trim(), uid(pids[0]));

    assert_eq!(run(&["sh", "-c", "kill -TERM $$"]).code, 128 + 15);
    let missing = run(&["no-such-program-here"]);
    assert!(missing.code == 127 && missing.stderr.contains("no-such-program-here"), "{missing:?}");
    assert_eq!(run(&["/etc/passwd"]).code, 126);
    let nobody = cluster.run(&["exec", "--user", "no-such-user-here", "web", "--", "true"]);
    assert!(nobody.code == 1 && nobody.stderr.contains("no-such-user-here"), "{nobody:?}");
    let unfinished = cluster.run(&["exec", "web"]);
    assert_eq!(unfinished.code, 2, "{unfinished:?}");
}

/// The input is much larger than any buffer on the path. All of it must arrive, followed by EOF.
#[test]
fn exec_forwards_stdin_and_eof() {
    let cluster = Cluster::start(1);
    cluster.serve("web", 1, "exec sleep 1000");
    let mut child = exec(&cluster, &["-i", "web", "--", "sh", "-c", "cat; echo the end"]);
    let mut input = child.stdin.take().expect("piped");
    let text: String = (0..200_000).map(|number| format!("line {number}\n")).collect();
    let sent = text.clone();
    let feeding = std::thread::spawn(move || input.write_all(sent.as_bytes()).expect("write to stdin"));
    let result: CommandOutput = child.wait_with_output().expect("wait for exit").into();
    feeding.join().expect("all was sent");
    assert_eq!(result.code, 0, "{}", result.stderr);
    assert!(result.stdout == text + "the end\n", "{} bytes came back", result.stdout.len());
}

#[test]
fn exec_command_dies_with_client_or_task() {
    let cluster = Cluster::start(1);
    cluster.serve("web", 1, "exec sleep 1000");
    let mut client = exec(&cluster, &["web", "--", "sh", "-c", "trap '' HUP; sleep 2000 & echo $$ $!; wait"]);
    let pids = read_pids(&mut client);
    client.kill().expect("kill the process");
    client.wait().expect("wait for exit");
    wait_for_exit(&pids, "the command and its children are killed despite ignoring SIGHUP");

    let mut client =
        exec(&cluster, &["web", "--", "sh", "-c", "trap '' HUP TERM; sleep 2000 & echo $$ $!; wait"]);
    let pids = read_pids(&mut client);
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    let result: CommandOutput = client.wait_with_output().expect("wait for exit").into();
    assert_ne!(result.code, 0, "{result:?}");
    wait_for_exit(&pids, "the command exits with its task");
}

#[test]
fn exec_command_dies_with_agent_but_task_survives() {
    let mut cluster = Cluster::start(1);
    let task = cluster.serve("web", 1, "exec sleep 1000");
    let mut client = exec(&cluster, &["web", "--", "sh", "-c", "echo $$ $$; exec sleep 2000"]);
    let pids = read_pids(&mut client);
    cluster.kill_agent(0);
    wait_for_exit(&pids, "the command exits with the agent");
    let result: CommandOutput = client.wait_with_output().expect("wait for exit").into();
    assert!(result.code == 6 && result.stderr.contains("connection to the agent broke"), "{result:?}");
    assert!(process::is_alive(task[0]), "the task must keep running");
}

/// Freezes one end of a running `exec` command's connection, as an outage of the network would.
fn expect_command_to_survive(stall: Duration, frozen_pid: impl Fn(&Cluster, &Child) -> u32) {
    let cluster = Cluster::start_with_long_timeout(1);
    cluster.serve("web", 1, "exec sleep 1000");
    let mut client = exec(&cluster, &["-i", "web", "--", "sh", "-c", "echo $$ $$; read line; exit 7"]);
    read_pids(&mut client);

    let pid = frozen_pid(&cluster, &client);
    process::signal(pid, Signal::SIGSTOP);
    std::thread::sleep(stall);
    process::signal(pid, Signal::SIGCONT);

    let result: CommandOutput = client.wait_with_output().expect("wait for exit").into();
    assert_eq!(result.code, 7, "{result:?}");
}

#[test]
fn exec_command_survives_a_stalled_server() {
    expect_command_to_survive(Duration::from_secs(5), |cluster, _| cluster.server_pid());
}

/// The server pings an idle client after 15 seconds, so this client answers 8 seconds late.
#[test]
fn exec_command_survives_a_stalled_client() {
    expect_command_to_survive(Duration::from_secs(23), |_, client| client.id());
}

/// With `-t`, the command gets a terminal that follows the client's window size, and receives Ctrl-C. The
/// client's terminal is restored afterwards.
#[test]
fn exec_forwards_and_restores_terminal() {
    let cluster = Cluster::start(1);
    cluster.serve("web", 1, "exec sleep 1000");
    let result =
        in_terminal(&cluster, &["exec", "-it", "web", "--", "sh", "-c", "tty; stty size; echo $TERM"], "");
    assert!(result.stdout.contains("/dev/pts/") && result.stdout.contains("41 83"), "{result:?}");
    assert!(result.stdout.contains("vt-of-test"), "{result:?}");

    let script = "trap 'echo interrupted; exit 9' INT; trap 'stty size' WINCH; echo ready; while true; do sleep 0.1; done";
    let steps = "wait ready\nsize 50 90\nwait 50 90\nsend \\x03\nwait interrupted\n";
    let result = in_terminal(&cluster, &["exec", "-it", "web", "--", "sh", "-c", script], steps);
    assert_eq!(result.code, 9, "{result:?}");
    for signal in ["TERM", "HUP"] {
        let steps = format!("wait ready\nkill {signal}\n");
        let result = in_terminal(
            &cluster,
            &["exec", "-it", "web", "--", "sh", "-c", "echo ready; sleep 1000"],
            &steps,
        );
        assert!(result.code > 128, "{result:?}");
    }
    let no_terminal = cluster.run(&["exec", "-it", "web", "--", "true"]);
    assert!(no_terminal.code == 2 && no_terminal.stderr.contains("remove -t"), "{no_terminal:?}");
}

/// Docker runs the commands of a container, but the agent has to end them.
#[test]
fn commands_in_containers_behave_alike_and_survive_docker_outage() {
    let docker = DockerDaemon::start(&["--live-restore"]);
    let _netns = docker.enter();
    docker.image("e2e/box:1", &serde_json::json!({}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    let check = "sleep 3000 & test ! -e /tmp/hang || wait";
    cluster.submit(&format!(
        "{{name: web, image: 'e2e/box:1', args: [sleep, '1000'], env: {{A: red}}, workdir: /tmp, services: \
        [{{checks: [{{script: [sh, -c, '{check}'], interval: 1s, timeout: 1s, failures: 1}}]}}]}}"
    ));
    let before = cluster.wait_job("web", "the check passes", |status| status["healthy"] == 1);
    let run = |command: &[&str]| cluster.run(&[&["exec", "web", "--"], command].concat());
    let wait_for_no = |command: &str| {
        until(DEFAULT_TIMEOUT, "the processes are killed", || {
            let listed = run(&["ps"]);
            if listed.code == 0 && !listed.stdout.contains(command) {
                Ok(())
            } else {
                Err(format!("{listed:?}"))
            }
        });
    };

    let mut child =
        exec(&cluster, &["-i", "-u", "7", "web", "--", "sh", "-c", "cat; echo $A $PWD $(id -u) >&2; exit 7"]);
    child.stdin.take().expect("piped").write_all(b"\x01in").expect("write to stdin");
    let result: CommandOutput = child.wait_with_output().expect("wait for exit").into();
    assert_eq!((result.code, &*result.stdout, &*result.stderr), (7, "\x01in", "red /tmp 7\n"));
    assert_eq!([run(&["no-such-program"]).code, run(&["/tmp"]).code], [127, 126]);
    let unknown = cluster.run(&["exec", "-u", "no-such-user", "web", "--", "true"]);
    assert!(unknown.code == 1 && unknown.stderr.contains("no-such-user"), "{unknown:?}");

    let script =
        "trap 'exit 9' INT; trap 'stty size' WINCH; printf '\\1%s\\n' $TERM; while true; do sleep 0.1; done";
    let steps = "wait vt-of-test\nsize 50 90\nwait 50 90\nsend \\x03\n";
    assert_eq!(in_terminal(&cluster, &["exec", "-it", "web", "--", "sh", "-c", script], steps).code, 9);

    let mut client = exec(&cluster, &["web", "--", "sh", "-c", "trap '' HUP; sleep 2000 & echo $$ $!; wait"]);
    read_pids(&mut client);
    client.kill().expect("kill the process");
    client.wait().expect("wait for exit");
    wait_for_no("sleep 2000");

    // Docker first hangs for longer than the check's timeout, and then dies. The test must stop looking before the
    // check is overdue, however long each `status` takes.
    docker.freeze();
    for is_hanging in [true, false] {
        let begin = Instant::now();
        while begin.elapsed() < Duration::from_secs(3) {
            std::thread::sleep(Duration::from_millis(300));
            assert_eq!(cluster.status("web").expect("the job exists")["healthy"], 1, "hanging: {is_hanging}");
        }
        docker.kill();
    }
    let refused = run(&["true"]);
    assert!(refused.code == 4 && refused.stderr.contains("Docker did not start the command"), "{refused:?}");
    docker.ensure_running();
    until(DEFAULT_TIMEOUT, "exec works again", || {
        if run(&["true"]).code == 0 { Ok(()) } else { Err("refused".into()) }
    });
    let pid = |status: &serde_json::Value| status["allocs"][0]["tasks"][0]["pid"].as_u64().expect("a PID");
    assert_eq!(pid(&cluster.status("web").expect("the job exists")), pid(&before));

    // A check that was running when Docker died may have left its process.
    run(&["sh", "-c", "kill $(ps | awk '/sleep [3]000$/ {print $1}'); touch /tmp/hang"]);
    cluster
        .wait_job("web", "the check times out", |status| status.to_string().contains("timed out after 1s"));
    run(&["rm", "/tmp/hang"]);
    wait_for_no("sleep 3000");
}

/// A client that does not read its output blocks only its own command.
#[test]
fn slow_exec_reader_does_not_delay_heartbeats() {
    let cluster = Cluster::start(1);
    cluster.serve("web", 1, "exec sleep 1000");
    let mut client = exec(&cluster, &["web", "--", "sh", "-c", "echo $$ $$; exec yes"]);
    let (pids, begin) = (read_pids(&mut client), Instant::now());
    // Run for longer than the heartbeat timeout.
    while begin.elapsed() < Duration::from_secs(6) {
        let nodes = cluster.http("/v1/nodes").expect("the server answers");
        assert_eq!(nodes["items"][0]["liveness"], "up", "{nodes}");
        let signalled = cluster.run(&["signal", "web", "-s", "CONT"]);
        assert_eq!(signalled.code, 0, "{signalled:?}");
        std::thread::sleep(Duration::from_millis(200));
    }
    let agent = support::process::anonymous_memory(cluster.agent_pid(0)).expect("process is running");
    assert!(agent < 16 << 20, "the agent holds {agent} bytes");
    assert!(process::is_alive(pids[0]), "the command must block, not exit");
    client.kill().expect("kill the process");
    client.wait().expect("wait for exit");
    wait_for_exit(&pids, "the command exits with its client");
}

#[test]
fn concurrent_exec_commands_are_limited() {
    let cluster = Cluster::start(1);
    cluster.serve("web", 1, "exec sleep 1000");
    let start_client = |_| {
        let mut client = exec(&cluster, &["web", "--", "sh", "-c", "echo $$ $$; exec sleep 2000"]);
        read_pids(&mut client);
        client
    };
    let mut clients: Vec<Child> = (0..MAX_CONCURRENT_EXECS).map(start_client).collect();
    let refused = cluster.run(&["exec", "web", "--", "true"]);
    let limit = "the limit on exec sessions per node is reached";
    assert!(refused.code == 1 && refused.stderr.contains(limit), "{refused:?}");
    let mut one = clients.pop().expect("at least one client");
    process::signal(one.id(), Signal::SIGTERM);
    one.wait().expect("wait for exit");
    until(DEFAULT_TIMEOUT, "a new command is accepted", || {
        let result = cluster.run(&["exec", "web", "--", "true"]);
        if result.code == 0 { Ok(()) } else { Err(format!("{result:?}")) }
    });
    for mut client in clients {
        client.kill().expect("kill the process");
        client.wait().expect("wait for exit");
    }
}

pub(super) fn exec(cluster: &Cluster, args: &[&str]) -> Child {
    let mut command = cluster.command(&[&["exec"], args].concat());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("the program runs")
}

/// Reads the two PIDs on the command's first output line, and leaves the rest unread.
pub(super) fn read_pids(client: &mut Child) -> Vec<u32> {
    let stdout = client.stdout.as_mut().expect("piped");
    let mut line = Vec::new();
    while !line.ends_with(b"\n") {
        let mut byte = [0];
        if stdout.read(&mut byte).expect("read stdout") == 0 {
            let mut output = String::new();
            client.stderr.as_mut().expect("piped").read_to_string(&mut output).ok();
            panic!("the client exited early: {output}");
        }
        line.push(byte[0]);
    }
    String::from_utf8_lossy(&line).split_whitespace().map(|pid| pid.parse().expect("a number")).collect()
}

pub(super) fn wait_for_exit(pids: &[u32], description: &str) {
    until(DEFAULT_TIMEOUT, description, || match pids.iter().find(|pid| process::is_alive(**pid)) {
        None => Ok(()),
        Some(pid) => Err(format!(
            "process {pid} is still alive: {:?}",
            std::fs::read_to_string(format!("/proc/{pid}/stat"))
        )),
    });
}

fn wait_for_log(cluster: &Cluster, job: &str, text: &str) {
    until(DEFAULT_TIMEOUT, "the logs contain the text", || {
        let result = cluster.run(&["logs", job]);
        if result.stdout.contains(text) { Ok(()) } else { Err(format!("{result:?}")) }
    });
}

fn uid(pid: u32) -> String {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("process is running");
    let line = status.lines().find_map(|line| line.strip_prefix("Uid:")).expect("a Uid line");
    line.split_whitespace().next().expect("a number").to_owned()
}

fn post(cluster: &Cluster, path: &str, body: &str) -> serde_json::Value {
    http::request(cluster.addr(), &format!("POST {path}"), &cluster.token(), body, DEFAULT_TIMEOUT)
        .expect("the server answers")
        .json()
}

/// Runs minijob in a terminal of 41 rows and 83 columns, performs `steps`, and asserts that the terminal is
/// restored.
pub(super) fn in_terminal(cluster: &Cluster, args: &[&str], steps: &str) -> CommandOutput {
    let driver = Path::new(env!("CARGO_MANIFEST_DIR")).join("jobs/terminal.py");
    let minijob = cluster.command(args);
    let mut command = std::process::Command::new("python3");
    command.arg(driver).arg(minijob.get_program()).args(minijob.get_args()).env("TERM", "vt-of-test");
    for (name, value) in minijob.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("python3 runs");
    child.stdin.take().expect("piped").write_all(steps.as_bytes()).expect("write to stdin");
    let result: CommandOutput = child.wait_with_output().expect("wait for exit").into();
    let last = BufReader::new(result.stderr.as_bytes()).lines().map_while(Result::ok).last();
    assert_eq!(last.as_deref(), Some("restored"), "{result:?}");
    result
}
