//! Routes on several hosts. A test that names an issue of another project checks that minijob does not have the same failure.

mod applications;
mod certificates;
mod clients;
mod health;
mod hostile;
mod outages;
mod rules;
mod tcp;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use faults::cluster::{Cluster, LONG_TIMEOUT};
use serde_json::Value;

/// Starts two hosts, of which `n0` is the ingress node. A slow restart of an agent loses no node.
fn start_pair(prepare: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::for_names(2);
    prepare(&mut cluster);
    cluster.bootstrap();
    cluster.run_ok(&["operator", "settings", "set", "node_timeout=2m"]);
    cluster.run_ok(&["ingress", "enable", "n0"]);
    cluster.create_wildcard_certificate();
    cluster
}

/// Adds a channel, without which the servers open no alert.
fn enable_alerts(cluster: &Cluster) {
    cluster.run_ok(&["alert", "add", "command", "/bin/true"]);
}

/// Returns the path, the size of the body and the headers that the application has received.
#[track_caller]
fn received(cluster: &Cluster, args: &[&str]) -> Value {
    serde_json::from_str(&cluster.curl(0, args).expect("the request succeeds")).expect("JSON")
}

/// Sends bytes to the HTTP port of `n0`.
fn send(cluster: &Cluster, bytes: impl AsRef<[u8]>) -> TcpStream {
    let mut socket = cluster.net.admin_netns().connect(&cluster.hosts[0].address(), 80).expect("connect");
    socket.set_read_timeout(Some(LONG_TIMEOUT)).expect("a valid timeout");
    // The ingress may refuse a request before its end.
    socket.write_all(bytes.as_ref()).ok();
    socket
}

/// Reads until the text has arrived, and returns everything up to its end.
#[track_caller]
fn read_until(socket: &mut TcpStream, end: &str) -> String {
    let (mut bytes, mut byte) = (Vec::new(), [0]);
    while !bytes.ends_with(end.as_bytes()) {
        let result = socket.read_exact(&mut byte);
        assert!(result.is_ok(), "{result:?} after {:?}", String::from_utf8_lossy(&bytes));
        bytes.extend(byte);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
