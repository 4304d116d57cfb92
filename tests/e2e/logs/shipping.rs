//! The example of a log shipper, with the real rsyslog.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::time::Duration;

use support::cluster::Cluster;
use support::job;
use support::wait::until;

const TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn system_job_ships_rotated_files_and_new_allocations_with_their_names() {
    let (mut cluster, listener) =
        (Cluster::start_with_long_timeout(0), TcpListener::bind("127.0.0.1:0").expect("a port"));
    cluster.add_agent_with(&["--allow-root", "infra"]);
    let example = include_str!("../../../examples/log-shipper.yml")
        .replace("/var/lib/minijob/agent", &cluster.agent_dir(0).to_string_lossy())
        .replace("/var/spool/rsyslog", &cluster.dir().to_string_lossy())
        .replace("logs.example.com", "127.0.0.1")
        .replace("\"514", &format!("\"{}", listener.local_addr().expect("bound").port()));
    cluster.submit(&example);
    cluster.wait_job("log-shipper?namespace=infra", "it runs", |status| status["healthy"] == 1);
    cluster.submit(&job::with(
        "web",
        "service",
        1,
        "seq 30000; exec sleep 999",
        "logs: {max_file_size: 64KiB}",
    ));

    listener.set_nonblocking(true).expect("possible");
    let (socket, _) = until(TIMEOUT, "rsyslog connects", || {
        listener.accept().map_err(|_| cluster.run(&["logs", "infra/log-shipper"]).stdout)
    });
    socket.set_read_timeout(Some(TIMEOUT)).expect("valid");
    let lines = BufReader::new(socket).lines().map(|line| line.expect("all lines arrive"));
    let numbers = lines
        .filter_map(|line| line.split_once(" default.web.web.0/web.stdout - - - ")?.1.parse::<u32>().ok());
    let mut numbers = Vec::from_iter(numbers.take(30_000));
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=30_000));
}
