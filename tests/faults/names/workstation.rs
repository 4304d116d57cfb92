//! A developer outside the cluster logs in with a token, and reaches a private service.

use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::process::Command;

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::services::jobs;
use support::command::{clean_command, run_with_stdin};
use support::daemon::Daemon;
use support::wait::until;

/// Returns a command that knows nothing of the cluster, except for the user's contexts.
fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = clean_command(&Vec::from_iter(line.split(' ')));
    command.env("XDG_CONFIG_HOME", cluster.file("config"));
    cluster.net.admin_netns().enter(&command)
}

/// Waits until a connection to the forwarded port is answered from `node`.
fn connect(cluster: &Cluster, node: &str) -> BufReader<TcpStream> {
    until(LONG_TIMEOUT, &format!("the port leads to {node}"), || {
        let socket =
            cluster.net.admin_netns().connect("127.0.0.1", 8080).map_err(|error| error.to_string())?;
        socket.set_read_timeout(Some(LONG_TIMEOUT)).expect("a valid timeout");

        let (mut connection, mut greeting) = (BufReader::new(socket), String::new());
        connection.read_line(&mut greeting).map_err(|error| error.to_string())?;
        if greeting.split(' ').nth(2) == Some(node) { Ok(connection) } else { Err(greeting) }
    })
}

#[test]
fn token_alone_forwards_a_port_through_a_failover() {
    let mut cluster = Cluster::start_for_names(3);
    cluster.deploy(&[jobs::server("db", &format!("private: true\n{}", jobs::FIRST_ON_N1))]);
    let run = |line: &str, input: &str, code| {
        let output = run_with_stdin(command(&cluster, line), input);
        assert_eq!(output.code, code, "{line}: {output:?}");
        output.stdout + &output.stderr
    };

    let deployer = cluster.run_ok(&["token", "create", "ci", "--role", "deployer"]);
    run(&format!("--token {} status db", deployer.trim()), "", 0);
    run(&format!("--token {} port-forward db 0:80", deployer.trim()), "", 5);

    let token = cluster.run_ok(&["token", "create", "ann", "--role", "operator"]);
    let (without_fingerprint, _) = token.split_once('/').expect(&token);
    run("login", without_fingerprint, 2);
    assert!(
        run("login", &format!("{without_fingerprint}/{}", "a".repeat(32)), 4).contains("another cluster")
    );
    run("login", &token, 0);
    run("login", &cluster.run_ok(&["token", "rotate", "ann", "--grace", "0s"]), 0);
    assert!(run("whoami", "", 0).contains("ann"));

    // The agent's own port is open on that node, but is no port of the service.
    assert!(run("port-forward db 0:4652", "", 1).contains("does not listen"));
    let forward = Daemon::spawn(command(&cluster, "port-forward db 8080:80"));

    // Nobody reads the echo, so this connection fills all buffers in both directions.
    let mut stalled = connect(&cluster, "n1").into_inner();
    stalled.set_write_timeout(Some(std::time::Duration::from_secs(2))).expect("a valid timeout");
    while stalled.write(&[b'\n'; 1 << 16]).is_ok() {}

    let mut connection = connect(&cluster, "n1");
    let (mut writer, sent, mut echo) =
        (connection.get_ref().try_clone().expect("a socket"), "line\n".repeat(200_000), String::new());
    std::thread::scope(|scope| {
        scope.spawn(|| writer.write_all(sent.as_bytes()).and_then(|()| writer.shutdown(Shutdown::Write)));
        connection.read_to_string(&mut echo).expect("the stream ends cleanly");
    });
    assert!(echo == sent, "{} bytes", echo.len());
    cluster.wait_output(&["audit", "--actor", "ann"], &["port-forward", "db.0 port 80 on n1"]);

    let mut open = connect(&cluster, "n1");
    cluster.kill_host(1);
    connect(&cluster, "n2");
    assert_eq!(open.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
    forward.kill(nix::sys::signal::Signal::SIGKILL);
}
