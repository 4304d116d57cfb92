//! A command must not take interrupted input for complete. It could run half of an SQL statement, or save half of a file.

use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use support::cluster::Cluster;
use support::command::CommandOutput;
use support::docker::DockerDaemon;
use support::process;
use support::wait::{DEFAULT_TIMEOUT, until};

use super::exec::{exec, read_pids};

/// A pipeline whose second process outlasts every signal except SIGKILL, and leaves a file in `$0` at its end of file.
const READER: &str = "cat | (trap '' HUP TERM; echo $$ $$; while read line; do :; done; echo >$0/complete)";

/// Returns whether a shell runs [`READER`] with `dir`, also in a container.
fn has_reader(dir: &str) -> bool {
    let command_line = format!("sh\0-c\0{READER}\0{dir}\0");
    let processes = std::fs::read_dir("/proc").expect("readable").flatten();
    processes
        .filter_map(|process| std::fs::read(process.path().join("cmdline")).ok())
        .any(|it| it == command_line.as_bytes())
}

/// Sends SIGTERM to the client or the agent of a command whose input is still open. `dir` has the same path in the task
/// and on the host.
fn expect_no_end_of_file(cluster: &Cluster, target: &[&str], dir: &str, agent: Option<u32>) {
    let mut client = exec(cluster, &[&["-i"], target, &["--", "sh", "-c", READER, dir]].concat());
    read_pids(&mut client);
    assert!(has_reader(dir));

    // `wait` would close the input.
    let _input = client.stdin.take();
    process::signal(agent.unwrap_or(client.id()), Signal::SIGTERM);
    assert!(!client.wait().expect("the client exits").success());
    until(DEFAULT_TIMEOUT, "the command is killed", || {
        if has_reader(dir) { Err("it is running".into()) } else { Ok(()) }
    });
    assert!(!Path::new(dir).join("complete").exists(), "the command of {target:?} has read an end of file");
}

/// Starts the job `web`, and interrupts the input of a command in its task and of a one-off task.
fn interrupt_both_kinds(agent_args: &[&str], program: &str) {
    let files = tempfile::tempdir().expect("a directory");
    let dir = files.path().display().to_string();
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&[agent_args, &["--allow-path", &dir, "--allow-root"]].concat());
    cluster.wait_for_nodes(1);

    let volume = format!("volumes: {{d: {{path: {dir}}}}}\nmounts: [{{volume: d, to: {dir}}}]");
    cluster.submit(&format!("name: web\nuser: root\nstop_timeout: 3s\n{program}\n{volume}"));
    cluster.wait_job("web", "the job is healthy", |status| status["health"] == "healthy");

    for target in [&["web"][..], &["--new", "--writable", "web"]] {
        expect_no_end_of_file(&cluster, target, &dir, None);

        // The same command does leave the file after a real end of its input.
        let complete = cluster.run(&[&["exec", "-i"], target, &["--", "sh", "-c", READER, &dir]].concat());
        assert_eq!(complete.code, 0, "{complete:?}");
        std::fs::remove_file(files.path().join("complete")).expect("the command has written the file");
    }
    expect_no_end_of_file(&cluster, &["--new", "--writable", "web"], &dir, Some(cluster.agent_pid(0)));
}

#[test]
fn process_reads_no_end_of_file_when_its_client_is_lost() {
    interrupt_both_kinds(&[], "command: sleep\nargs: ['1000']");
}

#[test]
fn container_reads_no_end_of_file_when_its_client_is_lost() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image("e2e/truncated-input:1", &serde_json::json!({}));

    let socket = docker.socket().to_str().expect("valid UTF-8").to_owned();
    interrupt_both_kinds(
        &["--docker-socket", &socket],
        "image: 'e2e/truncated-input:1'\nargs: [sleep, '1000']",
    );
}

/// A client that handled the signal could first forward the end of file that the same Ctrl-C causes in a pipeline.
#[test]
fn signal_ends_a_client_without_a_terminal_at_once() {
    let cluster = Cluster::start(1);
    cluster.serve("web", 1, "exec sleep 1000");
    let mut client = exec(&cluster, &["-i", "web", "--", "sh", "-c", "echo $$ $$; cat"]);
    read_pids(&mut client);

    process::signal(client.id(), Signal::SIGTERM);
    assert_eq!(client.wait().expect("the client exits").signal(), Some(Signal::SIGTERM as i32));
}

#[test]
fn read_error_is_not_the_end_of_the_input() {
    let cluster = Cluster::start(1);
    cluster.serve("web", 1, "exec sleep 1000");

    let mut command = cluster.command(&["exec", "-i", "web", "--", "cat"]);
    command.stdin(File::open("/").expect("a directory can be opened, but not read"));
    let result: CommandOutput = command.output().expect("the program runs").into();
    assert!(result.code == 6 && result.stderr.contains("cannot read standard input"), "{result:?}");
}

/// Encodes a short length-delimited field of a Protocol Buffers message.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    assert!(bytes.len() < 128, "the length must fit into one byte");
    [&[number << 3 | 2, bytes.len() as u8], bytes].concat()
}

/// The server can see the same half-close when it drops the connection of a stalled client.
#[test]
fn request_stream_that_ends_without_stdin_end_hangs_up() {
    let cluster = Cluster::start(1);
    cluster.serve("web", 1, "exec sleep 1000");

    // An `ExecRequest` that starts `cat` in `web` with standard input.
    let has_stdin = vec![3 << 3, 1];
    let command = [field(1, b"cat"), has_stdin].concat();
    let request = field(1, &[field(2, b"web"), field(4, &command)].concat());
    let body = cluster.dir().join("request");
    std::fs::write(&body, [&[0, 0, 0, 0, request.len() as u8], &request[..]].concat()).expect("writable");

    let mut curl = Command::new("curl");
    curl.args([
        "-si",
        "--http2-prior-knowledge",
        "-H",
        "content-type: application/grpc",
        "-H",
        "te: trailers",
    ]);
    curl.args(["--oauth2-bearer", &cluster.token(), "--data-binary", &format!("@{}", body.display())]);
    curl.arg(format!("http://{}/minijob.v1.Control/Exec", cluster.addr()));
    let response = curl.output().expect("curl runs").stdout;
    let response = String::from_utf8_lossy(&response);
    assert!(response.contains("the caller disconnected"), "{response:?}");
}
