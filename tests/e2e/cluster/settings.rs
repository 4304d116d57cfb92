use std::time::Duration;

use nix::sys::signal::Signal;
use support::cluster::Cluster;
use support::wait::{DEFAULT_TIMEOUT, until};

fn liveness(cluster: &Cluster, node: &str) -> Result<String, String> {
    let output = cluster.http(&format!("/v1/nodes/{node}"))?;
    output["liveness"].as_str().map(str::to_owned).ok_or_else(|| output.to_string())
}

/// A cluster setting takes effect without a restart, also on agents, and survives a server crash. With a
/// `node_timeout` of 1s, a dead node is marked down before the default of 4s has elapsed.
#[test]
fn node_timeout_change_applies_immediately_and_persists() {
    let mut cluster = Cluster::start(2);
    let refused = cluster.run(&["operator", "settings", "set", "node_timeout=1s"]);
    assert_eq!(refused.code, 2, "{refused:?}");
    assert!(refused.stderr.contains("set both, for example: heartbeat=333ms node_timeout=1s"), "{refused:?}");
    let set = cluster.run(&["operator", "settings", "set", "heartbeat=300ms", "node_timeout=1s"]);
    assert_eq!(set.code, 0, "{set:?}");
    // An agent learns the new interval from its next heartbeat response, which takes up to a second.
    std::thread::sleep(Duration::from_millis(1500));
    assert_eq!(liveness(&cluster, "n0").as_deref(), Ok("up"), "the agent uses the new heartbeat interval");
    cluster.kill_node(0);
    until(Duration::from_secs(3), "the node is down", || match liveness(&cluster, "n0")?.as_str() {
        "down" => Ok(()),
        other => Err(other.to_owned()),
    });
    let events = cluster.run(&["events"]).stdout;
    assert!(events.contains("setting node_timeout was changed from 4s to 1s by admin"), "{events}");
    cluster.kill_server(Signal::SIGKILL);
    cluster.start_server();
    let setting = until(DEFAULT_TIMEOUT, "the server answers", || {
        let output = cluster.run(&["operator", "settings", "get", "node_timeout", "--json"]);
        if output.code == 0 { Ok(output.json()) } else { Err(format!("{output:?}")) }
    });
    assert_eq!((setting["value"].as_str(), setting["default"].as_str()), (Some("1s"), Some("4s")));
}
