//! The cost of a connection between two nodes, compared with HAProxy, a direct connection and Swarm's overlay network.

use std::process::Command;
use std::time::Duration;

use faults::cluster::Cluster;
use faults::host::Host;
use faults::services::jobs::{self, Driver};
use faults::services::{Caller, IMAGE};
use support::command::CommandOutput;

use crate::report::summary;
use crate::{Options, Result, wait};

const SERVER_PORT: u16 = 8080;
const HAPROXY_PORT: u16 = 8081;

/// Keeps closed connections from using up the local ports. Each network namespace needs it, including those of containers.
const TIME_WAIT_LIMIT: &str = "net.ipv4.tcp_max_tw_buckets=1000";

/// Runs `probe MODE NAME PORT AMOUNT` on one path, given the mode and the amount.
type Path<'a> = Box<dyn Fn(&str, u64) -> Result<String, String> + 'a>;

pub(super) fn run(options: &Options) -> Result<()> {
    let mut cluster = Cluster::start_for_names(2);
    let task = jobs::probe(Driver::Process, &format!("serve, '{SERVER_PORT}'"));
    let caller = cluster.caller(0);
    cluster.deploy(&[
        format!("name: web\nnode: n1\n{task}\nports: {{main: {{static: {SERVER_PORT}}}}}"),
        caller.job("caller", Driver::Process, ""),
    ]);
    for host in &cluster.hosts {
        host.netns.sh(&format!("sysctl {TIME_WAIT_LIMIT}"));
    }
    start_haproxy(&cluster)?;
    cluster.start_docker(&[0, 1]);
    let mut paths = vec![
        ("minijob", from_task(&caller, format!("web:{SERVER_PORT}"))),
        ("two HAProxy with mutual TLS", from_task(&caller, format!("127.0.0.1:{HAPROXY_PORT}"))),
        ("direct", from_task(&caller, format!("{}:{SERVER_PORT}", cluster.hosts[1].address()))),
    ];
    match overlay(&cluster) {
        Ok(path) => paths.push(("Swarm overlay, unencrypted", path)),
        Err(error) => println!("Swarm's overlay does not run here: {error}\n"),
    }

    let names: Vec<_> = paths.iter().map(|(name, _)| *name).collect();
    println!("| | {} | minijob / HAProxy |\n|{}", names.join(" | "), "---|".repeat(names.len() + 2));
    let (millis, bytes) = (options.size(3000) as u64, options.size(500_000_000) as u64);
    for (name, unit, mode, amount) in [
        ("round trip", "µs", "rtt", millis),
        ("new connections", "/s", "rate", millis),
        ("throughput in each direction", "Mbit/s", "bulk", bytes),
    ] {
        let mut values = vec![Vec::new(); paths.len()];
        for _ in 0..options.rounds {
            for ((_, path), values) in paths.iter().zip(&mut values) {
                wait::sleep(Duration::from_millis(200))?;
                let number: f64 = path(mode, amount)?.parse()?;
                values.push(if mode == "bulk" { bytes as f64 * 8.0 / number } else { number });
            }
        }
        let ratios: Vec<f64> =
            values[0].iter().zip(&values[1]).map(|(ours, haproxy)| ours / haproxy).collect();
        let cells: Vec<_> = values.iter().map(|values| summary(values, unit)).collect();
        println!("| {name} | {} | {} |", cells.join(" | "), summary(&ratios, "x"));
    }
    println!("\nThe target is a ratio of at most 1 for the round trip, and at least 1 for the others.");
    Ok(())
}

fn from_task(caller: &Caller, target: String) -> Path<'_> {
    caller.reach(&target);
    Box::new(move |mode, amount| caller.run(&format!("probe {mode} {} {amount}", target.replace(':', " "))))
}

/// Starts one HAProxy on each host with its defaults, which include TLS 1.3 and session resumption. Both end with their hosts.
fn start_haproxy(cluster: &Cluster) -> Result<()> {
    let dir = cluster.net.dir().display();
    let tls = format!("ssl crt {dir}/haproxy.pem ca-file {dir}/haproxy.crt verify required");
    cluster.net.admin_netns().sh(&format!(
        "cd {dir}
         openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -keyout haproxy.key -out haproxy.crt
         cat haproxy.crt haproxy.key >haproxy.pem"
    ));
    let remote = cluster.hosts[1].address();
    let ends = [
        (format!("127.0.0.1:{HAPROXY_PORT}"), format!("{remote}:{HAPROXY_PORT} {tls}")),
        (format!("{remote}:{HAPROXY_PORT} {tls}"), format!("127.0.0.1:{SERVER_PORT}")),
    ];
    for (host, (bind, server)) in cluster.hosts.iter().zip(ends) {
        let file = host.dir().join("haproxy.cfg");
        let timeouts = "timeout connect 5s\n  timeout client 1h\n  timeout server 1h";
        let text =
            format!("listen tunnel\n  mode tcp\n  {timeouts}\n  bind {bind}\n  server next {server}\n");
        std::fs::write(&file, text)?;
        host.netns.sh(&format!("haproxy -D -n 400 -f {}", file.display()));
    }
    Ok(())
}

/// Connects two containers by their own addresses, because a virtual address of Swarm needs IPVS in the kernel.
fn overlay(cluster: &Cluster) -> Result<Path<'_>, String> {
    let (client, server) = (&cluster.hosts[0], &cluster.hosts[1]);
    docker(server, &format!("swarm init --advertise-addr {}", server.address()))?;
    let token = docker(server, "swarm join-token --quiet worker")?;
    docker(client, &format!("swarm join --token {token} {}", server.address()))?;
    docker(server, "network create --driver overlay --attachable overlay")?;

    let run = format!("run --detach --network overlay --sysctl {TIME_WAIT_LIMIT}");
    docker(server, &format!("{run} --name web {IMAGE} probe serve {SERVER_PORT}"))?;
    docker(client, &format!("{run} --name client {IMAGE} sleep 100000"))?;

    let path =
        |mode: &str, amount| docker(client, &format!("exec client probe {mode} web {SERVER_PORT} {amount}"));
    wait::until(Duration::from_secs(20), || Ok(path("get", 0)?)).map_err(|error| error.to_string())?;
    Ok(Box::new(path))
}

fn docker(host: &Host, args: &str) -> Result<String, String> {
    let mut command = Command::new("docker");
    command.arg(format!("--host=unix://{}", host.docker().socket().display())).args(args.split(' '));
    let output = CommandOutput::from(command.output().map_err(|error| error.to_string())?);
    let text = output.stdout.trim().to_owned();
    if output.code == 0 { Ok(text) } else { Err(format!("docker {args}: {text}{}", output.stderr.trim())) }
}
