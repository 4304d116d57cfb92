//! Chromium, h2load, gRPC, a long upload, and `minijob dev`.

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::ingress::WILDCARD_TLS;
use faults::services::jobs::SMALL;
use support::wait::until;

use super::{received, start_pair};

/// traefik/traefik#10805
#[test]
#[ignore = "uploads for more than a minute"]
fn browser_load_generator_grpc_and_a_long_upload_work_over_https() {
    let cluster = start_pair(|_| {});
    std::fs::copy(support::paths::peer("etcd"), cluster.bin_dir().join("etcd")).expect("copy etcd");
    let etcd = format!(
        "name: etcd\ncommand: etcd\nargs: [--listen-client-urls, 'http://0.0.0.0:2379', --advertise-client-urls, 'http://etcd:2379']\n\
         ports: {{grpc: {{static: 2379}}}}\nroutes: [{{host: etcd.example.com, {WILDCARD_TLS}}}]\nnode: n1\n{SMALL}"
    );
    let route = format!("{{host: shop.example.com, {WILDCARD_TLS}}}");
    cluster.deploy(&[cluster.web_job("shop", &route, "type: system"), etcd]);
    let (admin, ingress) = (cluster.net.admin_netns(), cluster.hosts[0].address());

    std::fs::write(cluster.file("message"), [0; 5]).expect("writable");
    let (message, method) =
        (format!("@{}", cluster.file("message")), "https://etcd.example.com/grpc.health.v1.Health/Check");
    let reply = cluster
        .wait_page(0, &["-D-", "-H", "content-type: application/grpc", "--data-binary", &message, method]);
    assert!(reply.contains("grpc-status: 0"), "{reply}");

    let report =
        admin.sh(&format!("h2load -n 1000 -c 4 -m 10 --connect-to {ingress}:443 https://shop.example.com/"));
    assert!(report.contains("protocol: h2") && report.contains("1000 2xx"), "{report}");

    admin.sh(&format!(
        "timeout 80 chromium --headless --no-sandbox --disable-gpu --disable-background-networking --no-proxy-server \
         --ignore-certificate-errors --remote-debugging-port=0 --host-resolver-rules='MAP shop.example.com {ingress}' \
         --user-data-dir={} https://shop.example.com/page >/dev/null 2>&1 &",
        cluster.file("chromium")
    ));
    cluster.wait_output(&["logs", "shop"], &["GET /seen?hi-event"]);

    std::fs::write(cluster.file("upload"), vec![0; 70 << 20]).expect("writable");
    let upload = ["--limit-rate", "1M", "-T", &cluster.file("upload"), "https://shop.example.com/echo"];
    assert_eq!(received(&cluster, &upload)["size"], 70 << 20);
}

#[test]
fn dev_serves_the_example_under_localhost_without_root() {
    let mut cluster = Cluster::new(1, 0);
    cluster.hosts[0].install("dev");
    let (host, example) = (&cluster.hosts[0], cluster.file("routes.yml"));
    std::fs::write(&example, include_str!("../../../examples/routes.yml")).expect("writable");
    let (binary, log) = (host.dir().join("minijob").display().to_string(), cluster.file("dev.log"));
    let as_nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups env -i PATH=/usr/bin";
    let pid = host.netns.sh(&format!("cd /; {as_nobody} {binary} dev {example} >{log} 2>&1 & echo $!"));
    until(LONG_TIMEOUT, "dev prints the URL", || {
        let output = std::fs::read_to_string(&log).unwrap_or_default();
        if output.contains("shop: http://shop.localhost:4680\n") { Ok(()) } else { Err(output) }
    });
    assert!(
        host.netns.sh("curl -fsS --noproxy '*' http://shop.localhost:4680").starts_with("hello from copy")
    );
    host.netns.sh(&format!("kill {pid}"));
    until(LONG_TIMEOUT, "no process is left", || match host.netns.pids() {
        pids if pids.is_empty() => Ok(()),
        pids => Err(format!("{pids:?}")),
    });
}
