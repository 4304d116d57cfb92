//! TCP routes.

use std::io::Write as _;
use std::net::TcpListener;

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::services::jobs::{self, SMALL};
use support::load::Load;
use support::wait::until;

use super::{read_until, start_pair};

#[track_caller]
fn assert_refused(cluster: &Cluster, job: &str, reason: &str) {
    let output = cluster.user().submit(job);
    assert!(output.code != 0 && output.stderr.contains(reason), "{output:?}");
}

#[test]
fn ssh_port_opens_once_it_is_free_and_closes_with_its_route() {
    let cluster = start_pair(|_| {});
    let admin = cluster.net.admin_netns();
    let key = cluster.file("host-key");
    admin.sh(&format!("ssh-keygen -q -t ed25519 -N '' -f {key}; chmod 644 {key}"));
    let other_program =
        cluster.hosts[0].netns.within(|| TcpListener::bind("0.0.0.0:22")).expect("a free port");

    let sshd = format!(
        "name: git\ncommand: /usr/sbin/sshd\nargs: [-De, -f, /dev/null, -h, {key}, -p, '${{port.ssh}}']\n\
         ports: {{ssh: {{}}}}\nroutes: [{{tcp: 22}}]\nnode: n1\n{SMALL}"
    );
    cluster.deploy(&[sshd, cluster.web_job("shop", "{host: shop.example.com, tls: none}", "")]);
    cluster.wait_output(&["status", "git"], &["tcp://n0:22", "port 22 is not open on n0", "is in use"]);
    assert_eq!(cluster.curl(0, &["http://shop.example.com/"]).as_deref(), Ok("0"));

    drop(other_program);
    let ingress = cluster.hosts[0].address();
    until(LONG_TIMEOUT, "sshd answers", || {
        let keys = admin.sh(&format!("ssh-keyscan -t ed25519 {ingress} || true"));
        if keys.contains("ssh-ed25519") { Ok(()) } else { Err(keys) }
    });

    assert_refused(
        &cluster,
        &cluster.web_job("second", "{tcp: 22}", "namespace: other"),
        "another job has it",
    );
    assert_refused(&cluster, &cluster.web_job("second", "{tcp: 443}", ""), "serves HTTP on that port");
    cluster.submit(&format!(
        "name: thief\ncommand: sleep\nargs: [1000]\nnode: n0\nports: {{a: {{static: 22}}}}\n{SMALL}"
    ));
    cluster.wait_output(&["why", "thief"], &["the ingress on n0 has port 22"]);

    cluster.run_ok(&["stop", "--wait", "--purge", "git"]);
    until(LONG_TIMEOUT, "the port is closed", || admin.connect(&ingress, 22).err().ok_or_else(String::new));
    cluster.wait_job("thief", "it runs", |status| status["allocs"][0]["state"] == "running");
}

#[test]
fn deployments_and_other_routes_refuse_no_connection() {
    let cluster = start_pair(|_| {});
    let shop = |version, order| {
        cluster.web_job("shop", "{tcp: 8000}", &format!("node: n1\n{}", jobs::version(version, order)))
    };
    cluster.deploy(&[shop(1, ""), cluster.web_job("chat", "{tcp: 8001}", "node: n1")]);

    let (admin, ingress) = (cluster.net.admin_netns(), cluster.hosts[0].address());
    let mut session = admin.connect(&ingress, 8001).expect("the port is open");
    session
        .write_all(b"GET / HTTP/1.1\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a\r\n\r\n")
        .expect("writable");
    read_until(&mut session, "\x02hi");
    let load = admin.within(|| Load::start(&format!("{ingress}:8000"), "shop.example.com"));

    cluster.deploy(&[shop(2, "order: start_first")]);
    cluster.deploy(&[shop(3, "order: stop_first")]);
    // A new port needs a new ingress process.
    cluster.deploy(&[cluster.web_job("mail", "{tcp: 25}", "")]);
    assert_eq!(cluster.wait_page(0, &["http://mail.example.com:25/"]), "0");

    session.write_all(b"ping").expect("the connection is open");
    read_until(&mut session, "ping");
    let report = load.finish();
    assert!(report.failed == 0 && report.pages.keys().eq(["1", "2", "3"]), "{report:?}");
}
