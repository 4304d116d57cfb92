//! The soak test of a whole stack: containers behind three ingress nodes, and `postgres-ha`, with lost hosts and frozen parts.
//!
//! `n0` gets no fault of a daemon, because a restart would hide a leak.

use faults::host::Host;
use faults::services::IMAGE;
use faults::services::jobs::SMALL;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::report::Report;
use super::resources::{FIRST_HOST, OTHER_HOSTS, Samples};
use super::{now, sleep_until, workload};
use crate::databases::postgres::stack::Stack;

/// Each returns the processes of a part that is frozen.
const PARTS: [fn(&Host) -> Vec<u32>; 5] = [
    |host| host.agent.iter().map(|daemon| daemon.pid()).collect(),
    |host| host.server.iter().map(|daemon| daemon.pid()).collect(),
    Host::network_pids,
    Host::ingress_pids,
    docker_pids,
];
/// The site must work this long after the start of a fault.
const FAILOVER_SECONDS: f64 = 15.0;
/// A tenth of the memory that the servers touch by themselves. A tenth of their filled heaps would hide a leak.
const SERVER_GROWTH_MB: [(&str, f64); 2] = [(FIRST_HOST, 1.4), (OTHER_HOSTS, 4.0)];
const REQUESTS: usize = 20;
const REQUEST: [&str; 3] = ["-m", "5", "http://shop.example.com/"];

#[test]
#[ignore = "one hour: tests/run --long soak"]
fn stack_stays_up() {
    let mut stack = Stack::start("postgres-ha");
    stack.cluster.run_ok(&[&["operator", "settings", "set"][..], &workload::RETENTION].concat());
    stack.ok("ingress enable n0 n1 n2");
    restart_servers_with_resident_heaps(&mut stack);

    let mut samples = Samples::default();
    let end = now() + super::duration_seconds();
    for round in (0..).take_while(|_| now() < end) {
        let host = 1 + round % 2;
        stack.cluster.deploy(&[site(round)]);

        eprintln!("round {round}: power cut of n{host}");
        let notified = stack.notifications().len();
        stack.cluster.cut_power(&[host]);
        assert_serves_after_failover(&stack, round);
        // The alert of a node that fails repeatedly stays open, and is not sent again for each loss.
        let subject = format!("node n{host}");
        let is_firing = stack.is_notified_as_firing(&subject);
        stack.boot(host);
        wait_for_recovery(&stack, host, &mut samples);

        for (number, part) in PARTS.iter().enumerate() {
            eprintln!("round {round}: part {number} of n{host} is frozen");
            let pids = part(&stack.cluster.hosts[host]);
            signal_all(&pids, Signal::SIGSTOP);
            assert_serves_after_failover(&stack, round);
            signal_all(&pids, Signal::SIGCONT);
            wait_for_recovery(&stack, host, &mut samples);
        }

        stack.freeze_until_failover(stack.primary_host());
        wait_for_recovery(&stack, host, &mut samples);
        let sent = stack.notifications().split_off(notified);
        assert!(is_firing || sent.iter().any(|alert| alert.contains(&subject)), "{sent:#?}");
    }

    let mut report = Report::default();
    samples.check(&mut report);
    for (hosts, limit) in SERVER_GROWTH_MB {
        let growth = samples.server_growth_mb(hosts);
        report.require(growth <= limit, &format!("growth of the server of {hosts}: {growth:.1} MB"));
    }
    drop(stack);
    report.assert_passed();
}

/// Lets glibc fill each allocation of the servers, so that it counts in full from the start. sled allocates its write
/// buffer of 8 MiB at once, and this workload takes two hours to touch all its pages. The touched part of the heap also
/// differs by several MB from one start to the next. Both would look like a leak.
fn restart_servers_with_resident_heaps(stack: &mut Stack) {
    for host in 0..3 {
        stack.cluster.kill_server(host);
        stack.cluster.hosts[host].server_environment.push(("MALLOC_PERTURB_".to_owned(), "1".to_owned()));

        stack.cluster.start_server(host);
        stack.cluster.wait_for_servers(3);
    }
}

fn site(version: usize) -> String {
    format!(
        "name: shop\ncount: 2\nimage: {IMAGE}\nargs: [sh, -c, 'echo {version} >/index.html; exec busybox httpd -f -h /']\n\
         ports: {{http: {{to: 80}}}}\nroutes: [{{host: shop.example.com, tls: none}}]\n{SMALL}\n\
         stop_timeout: 1s\nupdate: {{min_healthy_time: 1s}}\n{}",
        workload::LOG_RETENTION
    )
}

fn assert_serves_after_failover(stack: &Stack, version: usize) {
    sleep_until(now() + FAILOVER_SECONDS);
    for _ in 0..REQUESTS {
        assert_eq!(stack.cluster.curl(0, &REQUEST), Ok(format!("{version}\n")));
    }
    stack.assert_nothing_lost();
}

fn wait_for_recovery(stack: &Stack, host: usize, samples: &mut Samples) {
    stack.wait_until_replicated();
    stack.assert_nothing_lost();
    stack.cluster.wait_page(host, &REQUEST);
    stack.cluster.wait_job("shop", "it is healthy", |status| status["healthy"] == 2);
    samples.take(&stack.cluster);
}

fn docker_pids(host: &Host) -> Vec<u32> {
    let is_docker =
        |pid: &u32| std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"dockerd\n");
    host.netns.pids().into_iter().filter(is_docker).collect()
}

fn signal_all(pids: &[u32], signal: Signal) {
    assert!(!pids.is_empty(), "the part does not run");
    for pid in pids {
        // An agent replaces its frozen helpers.
        kill(Pid::from_raw(*pid as i32), signal).ok();
    }
}
