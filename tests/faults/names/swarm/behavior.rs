//! What a stack does at run time, where a real Swarm would need IPVS or too much time.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use faults::cluster::Cluster;
use faults::services::IMAGE;
use serde_json::{Value, json};
use support::wait::until;

use super::{TIMEOUT, exec};

fn start() -> Cluster {
    let mut cluster = Cluster::for_names(2);
    cluster.start_docker(&[0, 1]);
    cluster.bootstrap();
    cluster
}

/// Runs the stack `shop`, and returns the notes of `run`.
fn deploy(cluster: &Cluster, services: &Value) -> String {
    let file = cluster.file("stack.yml");
    fs::write(&file, json!({"services": services}).to_string()).expect("writable");

    let output = cluster.run(&["run", "--wait", "--stack", "shop", &file]);
    assert_eq!(output.code, 0, "{output:?}");
    output.stderr
}

#[test]
#[ignore = "starts other Docker daemons"]
fn published_port_is_always_open_and_fails_no_request_in_an_update() {
    let cluster = start();
    let web = |version: &str| {
        let script = format!("sleep 2; cd /; printf {version} >index.html; exec busybox httpd -f -p 80");
        let deploy = json!({"update_config": {"order": "start-first"}});
        json!({"web": {"image": IMAGE, "command": ["sh", "-c", script], "stop_grace_period": "1s", "ports": ["8000:80"], "deploy": deploy}})
    };
    cluster.create_wildcard_certificate();
    let page = |node| cluster.curl(node, &["http://shop.example.com:8000/"]);

    let notes = deploy(&cluster, &web("v1"));
    assert!(notes.contains("the cluster has no ingress node"), "{notes}");
    assert_eq!(until(TIMEOUT, "the port is open", || page(0).or_else(|_| page(1))), "v1");

    cluster.run_ok(&["ingress", "enable", "n0", "n1"]);
    deploy(&cluster, &web("v1"));
    for node in [0, 1] {
        assert_eq!(cluster.wait_page(node, &["http://shop.example.com:8000/"]), "v1");
    }

    let is_deploying = AtomicBool::new(true);
    let pages: Vec<_> = std::thread::scope(|scope| {
        let requests = [0, 1].into_iter().cycle().take_while(|_| is_deploying.load(Ordering::Relaxed));
        let client = scope.spawn(|| requests.take(5000).map(page).collect());
        deploy(&cluster, &web("v2"));
        is_deploying.store(false, Ordering::Relaxed);
        client.join().expect("the client does not panic")
    });
    assert!(pages.len() > 10 && pages.iter().all(Result::is_ok), "{pages:?}");
    assert_eq!(page(0).as_deref(), Ok("v2"));
}

#[test]
#[ignore = "starts other Docker daemons"]
fn unhealthy_container_is_replaced_and_peers_resolve_by_node() {
    let cluster = start();
    let peer = json!({
        "image": IMAGE,
        "command": "probe serve 80",
        "stop_grace_period": "1s",
        "hostname": "on-{{.Node.ID}}",
        "environment": {"VERSION": "{{.Node.ID}}"},
        "healthcheck": {"test": "test ! -e /hung", "interval": "1s", "retries": 2},
        "deploy": {"mode": "global", "restart_policy": {"delay": "1s"}},
    });
    deploy(&cluster, &json!({"peer": peer}));

    for node in ["n0", "n1"] {
        // The fourth word is `VERSION`.
        let script = format!("probe get on-{node} 80 | cut -d ' ' -f 4");
        until(TIMEOUT, "each replica reaches that of the node", || {
            match exec(&cluster, "shop_peer", &script)? {
                reached if reached == [node.to_owned()].into() => Ok(()),
                reached => Err(format!("{reached:?}")),
            }
        });
    }

    exec(
        &cluster,
        "shop_peer",
        "probe resolve peer >/address; busybox nslookup name $(cat /address) || true",
    )
    .expect("it runs");
    cluster.wait_output(&["node", "status", "n0"], &["UDP to peer.shop.default.internal:53"]);

    exec(&cluster, "shop_peer", "echo >/hung").expect("writable");
    until(TIMEOUT, "new containers run", || exec(&cluster, "shop_peer", "test ! -e /hung"));
}

#[test]
#[ignore = "starts other Docker daemons"]
fn files_have_their_owner_and_templates_their_absolute_path() {
    let cluster = start();
    fs::write(cluster.file("password"), "sesame").expect("writable");
    cluster.run_ok(&["secret", "set", "password", "--from-file", &cluster.file("password")]);
    let job = json!({
        "name": "app",
        "image": IMAGE,
        "user": "1000",
        "args": ["sleep", "9999"],
        "docker": {"labels": {"com.docker.swarm.service.name": "app"}},
        "files": [{"to": "/etc/own", "content": "own ", "mode": "0400", "owner": "1000:50"}],
        "secrets": [{"name": "password", "file": "password", "mode": "0400", "owner": "1000:50"}],
        "templates": [
            {"to": "/etc/app/plain", "content": " {{ 1 + 1 }} "},
            {"to": "/etc/app/secret", "content": "{{ secret('password') }}"},
        ],
    });
    cluster.deploy(&[job.to_string()]);

    let script =
        "stat -c '%a %u %g' /etc/own /run/secrets/password; cat /etc/own /run/secrets/password /etc/app/*";
    let expected = "400 1000 50\n400 1000 50\nown sesame 2 sesame".to_owned();
    assert_eq!(exec(&cluster, "app", script), Ok([expected].into()));
}
