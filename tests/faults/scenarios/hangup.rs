use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;
use std::time::Duration;

use faults::cluster::Cluster;
use support::process::is_alive;
use support::wait::{DEFAULT_TIMEOUT, until};

/// The client of an `exec` command is killed while its input fills every buffer on the way. The command must be killed
/// too, whether the client used the leader or a follower.
#[test]
fn hangup_overtakes_unread_input() {
    let cluster = Cluster::start_three();
    cluster.serve("web", 1);
    let leader = cluster.leader();

    for server in [leader, cluster.others(leader)[0]] {
        let mut command = cluster.user_via(server).command(&[
            "exec",
            "-i",
            "web",
            "--",
            "sh",
            "-c",
            "echo $$; exec sleep 2000",
        ]);
        let mut client =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the CLI starts");
        let mut lines = BufReader::new(client.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
        let pid = lines.next().and_then(|line| line.parse().ok()).expect("the command prints its PID");

        let mut input = client.stdin.take().expect("a pipe");
        let (progress, written) = std::sync::mpsc::channel();
        std::thread::spawn(move || while input.write_all(&[0; 4096]).is_ok() && progress.send(()).is_ok() {});
        while written.recv_timeout(Duration::from_secs(1)).is_ok() {}
        assert!(is_alive(pid));

        client.kill().expect("kill the client");
        client.wait().expect("the client exits");
        until(DEFAULT_TIMEOUT, "the command is killed", || {
            if is_alive(pid) {
                Err(format!("it still runs after a hangup through server {server}"))
            } else {
                Ok(())
            }
        });
    }
}
