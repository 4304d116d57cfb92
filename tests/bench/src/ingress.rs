//! The ingress: its speed and memory over HTTPS beside Traefik, Caddy and nginx, and failed requests during deployments.

use std::fs;
use std::io::Write as _;
use std::time::Duration;

use faults::cluster::Cluster;
use faults::ingress::WILDCARD_TLS;
use faults::services::jobs::SMALL;
use support::load::Load;

use crate::nomad::deployments::{OBSERVATION, SETTLE, Scenario};
use crate::report::summary;
use crate::{Options, Result, wait};

const HOST: &str = "shop.example.com";
/// Each proxy with its port. All run on the host of the backend.
const PROXIES: [(&str, u16); 4] = [("minijob", 443), ("Traefik", 8441), ("Caddy", 8442), ("nginx", 8443)];

pub(crate) fn speed(options: &Options) -> Result<()> {
    let cluster = Cluster::start_for_names(1);
    cluster.run_ok(&["ingress", "enable", "n0"]);
    cluster.create_wildcard_certificate();
    let backend = format!("server {{ listen 8080; return 200 {}; }}", "x".repeat(1024));
    fs::write(cluster.file("backend.conf"), nginx_config(&backend))?;
    cluster.deploy(&[format!(
        "name: shop\ncommand: /usr/sbin/nginx\nargs: [-p, ., -e, stderr, -c, {}]\nports: {{http: {{static: 8080}}}}\n\
         routes: [{{host: {HOST}, {WILDCARD_TLS}}}]\nresources: {{cpu: 1000m, memory: 128MiB}}",
        cluster.file("backend.conf")
    )]);
    let pids = [cluster.hosts[0].ingress_pids(), start_peers(&cluster)?].concat();
    PROXIES.iter().for_each(|(_, port)| drop(cluster.wait_page(0, &[&format!("https://{HOST}:{port}/")])));

    println!("| | {} |\n|---|---|---|---|---|", PROXIES.map(|(name, _)| name).join(" | "));
    for (protocol, flags) in [("HTTP/1.1", "--h1 -c 64"), ("HTTP/2", "-c 8 -m 8")] {
        let mut results = PROXIES.map(|_| [Vec::new(), Vec::new()]);
        for _ in 0..options.rounds {
            for ((_, port), [rates, latencies]) in PROXIES.iter().zip(&mut results) {
                wait::sleep(Duration::from_millis(200))?;
                let (rate, latency) = h2load(&cluster, *port, flags, options.size(3))?;
                rates.push(rate);
                latencies.push(latency);
            }
        }
        for (index, (name, unit)) in [("requests", "/s"), ("p99", "ms")].into_iter().enumerate() {
            let cells = results.each_ref().map(|values| summary(&values[index], unit));
            println!("| {protocol}, {name} | {} |", cells.join(" | "));
        }
    }
    for (name, key) in [("peak memory (RSS)", "VmHWM:"), ("heap and stacks at the end", "RssAnon:")] {
        println!(
            "| {name} | {} |",
            pids.iter().map(|pid| memory(*pid, key)).collect::<Result<Vec<_>>>()?.join(" | ")
        );
    }
    Ok(())
}

/// Measures the memory of the ingress while 1,000 uploads to a route with `buffer` are unfinished.
pub(crate) fn uploads(_: &Options) -> Result<()> {
    const UPLOADS: usize = 1000;
    const PARTS: usize = 16;
    let part = vec![b'x'; 64 << 10];

    support::process::raise_open_file_limit();
    let cluster = Cluster::start_for_names(1);
    cluster.run_ok(&["ingress", "enable", "n0"]);
    cluster.deploy(&[cluster.web_job("shop", &format!("{{host: {HOST}, tls: none, buffer: true}}"), "")]);
    cluster.run_ok(&["ingress", "enable", "--trusted-proxies", &faults::net::address(0)]);
    wait::sleep(Duration::from_secs(1))?;
    let pid = cluster.hosts[0].ingress_pids()[0];

    println!("| received by each upload | heap and stacks | another request |\n|---|---|---|");
    let report = |received: usize| -> Result<()> {
        let seconds = cluster
            .curl(0, &["-o", "/dev/null", "-w", "%{time_total}%{stderr}200", &format!("http://{HOST}/")])?;
        println!(
            "| {} KiB | {} | {:.0} ms |",
            received >> 10,
            memory(pid, "RssAnon:")?,
            seconds.parse::<f64>()? * 1e3
        );
        Ok(())
    };
    report(0)?;

    let mut sockets = Vec::new();
    for number in 0..UPLOADS {
        let mut socket = cluster.net.admin_netns().connect(&cluster.hosts[0].address(), 80)?;
        let client = format!("X-Forwarded-For: 192.0.2.{}", number % 100);
        write!(socket, "POST /echo HTTP/1.1\r\nHost: {HOST}\r\n{client}\r\nContent-Length: 9999999\r\n\r\n")?;
        sockets.push(socket);
    }

    for round in 1..=PARTS {
        sockets.iter_mut().try_for_each(|socket| socket.write_all(&part))?;
        wait::sleep(Duration::from_secs(1))?;
        if round.is_power_of_two() {
            report(round * part.len())?;
        }
    }
    Ok(())
}

/// Returns the configuration of one nginx process that writes only to its working directory.
fn nginx_config(http: &str) -> String {
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|it| format!("{it}_temp_path temp;"))
        .concat();
    let process = "daemon off; master_process off; pid nginx.pid; events { worker_connections 1000; }";
    format!("{process} http {{ access_log off; keepalive_requests 10000000; {paths} {http} }}")
}

/// Starts Traefik, Caddy and nginx, each with enough idle connections to the backend, and returns their PIDs.
fn start_peers(cluster: &Cluster) -> Result<Vec<u32>> {
    let traefik = format!(
        "tls: {{certificates: [{{certFile: site.crt, keyFile: site.key}}]}}\nhttp:\n  \
         routers: {{shop: {{rule: 'Host(`{HOST}`)', service: shop, tls: {{}} }} }}\n  \
         services: {{shop: {{loadBalancer: {{servers: [{{url: 'http://127.0.0.1:8080'}}] }} }} }}\n"
    );
    let caddy = format!(
        "{{\nadmin off\nauto_https off\n}}\nhttps://{HOST}:8442 {{\ntls site.crt site.key\n\
         reverse_proxy 127.0.0.1:8080 {{\ntransport http {{\nkeepalive_idle_conns_per_host 200\n}}\n}}\n}}\n"
    );
    let nginx = nginx_config(
        "upstream shop { server 127.0.0.1:8080; keepalive 200; } \
         server { listen 8443 ssl http2; ssl_certificate site.crt; ssl_certificate_key site.key; \
         location / { proxy_pass http://shop; proxy_http_version 1.1; proxy_set_header Connection ''; } }",
    );
    let flags = "--entryPoints.web.address=:8441 --global.checkNewVersion=false --providers.file.filename=";
    let peers = [
        (format!("{} {flags}", support::paths::peer("traefik").display()), "routers.yml", traefik),
        ("caddy run --config ".to_owned(), "Caddyfile", caddy),
        ("/usr/sbin/nginx -p . -e stderr -c ".to_owned(), "proxy.conf", nginx),
    ];
    let start = |(command, file, text): (String, &str, String)| -> Result<u32> {
        fs::write(cluster.file(file), text)?;
        let script =
            format!("cd {}; HOME=$PWD setsid {command}{file} >/dev/null 2>&1 & echo $!", cluster.file(""));
        Ok(cluster.hosts[0].netns.sh(&script).trim().parse()?)
    };
    peers.into_iter().map(start).collect()
}

/// Returns the requests per second, and the 99th percentile of their latency in milliseconds.
fn h2load(cluster: &Cluster, port: u16, flags: &str, seconds: usize) -> Result<(f64, f64)> {
    let (log, address) = (cluster.file("h2load.log"), cluster.hosts[0].address());
    let report = cluster.net.admin_netns().sh(&format!(
        "rm -f {log}; h2load {flags} -D {seconds} --warm-up-time 500ms --log-file {log} --connect-to {address}:{port} https://{HOST}/"
    ));
    let mut micros: Vec<u32> =
        fs::read_to_string(log)?.lines().filter_map(|line| line.rsplit('\t').next()?.parse().ok()).collect();
    if micros.is_empty() || !report.contains(" 0 failed") {
        return Err(format!("requests to port {port} failed: {report}").into());
    }
    micros.sort_unstable();
    Ok((micros.len() as f64 / seconds as f64, f64::from(micros[micros.len() * 99 / 100]) / 1e3))
}

fn memory(pid: u32, key: &str) -> Result<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib: f64 = status
        .split_whitespace()
        .skip_while(|word| *word != key)
        .nth(1)
        .ok_or("the process has ended")?
        .parse()?;
    Ok(format!("{:.1} MB", kib * 1024.0 / 1e6))
}

/// Runs the scenarios of the benchmark `deployments`, with routes and default settings.
pub(crate) fn deployments(options: &Options) -> Result<()> {
    let (cluster, scenarios) = (Cluster::start_for_names(3), Scenario::all());
    cluster.run_ok(&["ingress", "enable", "n0"]);
    let job = |scenario: &Scenario, release| {
        let (Scenario { name, count, .. }, script) = (scenario, scenario.script(release, "${addr.http}"));
        let port = scenario.static_port.map(|port| format!("static: {port}")).unwrap_or_default();
        let node = if scenario.is_pinned() { "node: n1" } else { "" };
        format!(
            "name: {name}\ncount: {count}\ncommand: /bin/sh\nargs: [-c, '{script}']\nports: {{http: {{{port}}}}}\n\
             routes: [{{host: {name}.example, tls: none}}]\n{SMALL}\n{node}"
        )
    };
    cluster.deploy(&Vec::from_iter(scenarios.iter().map(|one| job(one, "old"))));
    wait::sleep(SETTLE)?;
    let ingress = format!("{}:80", cluster.hosts[0].address());
    let start = |one: &Scenario| {
        cluster.net.admin_netns().within(|| Load::start(&ingress, &format!("{}.example", one.name)))
    };
    let loads: Vec<Load> = scenarios.iter().map(start).collect();
    scenarios.iter().for_each(|one| cluster.submit(&job(one, "new")));
    wait::sleep(options.duration(OBSERVATION))?;
    println!("| | failed requests | version at the end |\n|---|---|---|");
    for (scenario, report) in scenarios.iter().zip(loads.into_iter().map(Load::finish)) {
        let versions = Vec::from_iter(report.final_pages).join(" and ");
        println!("| {} | {} of {} | {versions} |", scenario.label(), report.failed, report.sent);
    }
    Ok(())
}
