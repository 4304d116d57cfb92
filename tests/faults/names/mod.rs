//! Service names on several hosts. A test that names an issue of another project checks that minijob does not have the same failure.

mod access;
mod containers;
mod databases;
mod diagnostics;
mod health;
mod outages;
mod resolution;
mod roles;
mod single_copy;
mod swarm;
mod updates;
mod workstation;

use faults::cluster::Cluster;
use faults::host::Host;
use faults::services::jobs::Driver;
use faults::services::{Attempt, Caller, Greeting};

/// Enough connections to reach each of a few copies, even if they are chosen at random.
const SAMPLES: usize = 30;

/// Runs the jobs and a process named `caller` on `n0`, and waits until all are healthy.
fn deploy_with_caller(cluster: &Cluster, jobs: &[String]) -> Caller {
    let caller = cluster.caller(0);
    cluster.deploy(&[jobs, &[caller.job("caller", Driver::Process, "")]].concat());
    caller
}

/// Drops incoming connections as ufw does, also those of containers. Only the ports stay open, and the test's own connections pass.
fn deny_incoming(host: &Host, ports: &[u16]) {
    host.netns.sh(&format!(
        "iptables -P INPUT DROP
         iptables -A INPUT -i lo -j ACCEPT
         iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
         iptables -A INPUT -s {} -j ACCEPT",
        faults::net::address(0)
    ));
    for port in ports {
        host.netns.sh(&format!("iptables -A INPUT -p tcp --dport {port} -j ACCEPT"));
    }
}

/// Connects [`SAMPLES`] times. Fails unless every connection reaches a task that is `wanted`.
fn sample(caller: &Caller, target: &str, wanted: impl Fn(&Greeting) -> bool) -> Result<(), String> {
    (0..SAMPLES).try_for_each(|_| {
        let peer = caller.get(target)?;
        if wanted(&peer) { Ok(()) } else { Err(format!("{target} reached {peer:?}")) }
    })
}

/// Asserts that the name resolves, but that no task answers.
#[track_caller]
fn assert_unreachable(caller: &Caller, target: &str) {
    let error = caller.get(target).expect_err(target);
    let is_prompt = ["Connection refused", "Connection reset by peer"].iter().any(|end| error.ends_with(end));
    assert!(is_prompt, "{target}: {error}");
}

#[track_caller]
fn assert_no_failure<'a>(attempts: impl IntoIterator<Item = &'a Attempt>) {
    let (passed, failed): (Vec<_>, Vec<_>) = attempts.into_iter().partition(|one| one.result.is_ok());
    assert!(
        !passed.is_empty() && failed.is_empty(),
        "{} connections passed; failed: {failed:#?}",
        passed.len()
    );
}
