//! Ports that another program holds. The test process is that program.

use std::net::{TcpListener, UdpSocket};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, live, pids};
use support::consul::Consul;
use support::docker::DockerDaemon;
use support::wait::{DEFAULT_TIMEOUT, until};

const IMAGE: &str = "e2e/box:1";
const STATIC: u16 = 18080;

/// Returns a task that serves its port number, as a template has rendered it, once the file `go` exists in the
/// cluster's directory.
fn server(cluster: &Cluster) -> Value {
    let go = cluster.dir().join("go");
    let script = format!(
        "until [ -e {} ]; do sleep 0.05; done; exec busybox httpd -f -p $MINIJOB_PORT_HTTP",
        go.display()
    );
    json!({
        "command": "/bin/sh",
        "args": ["-c", script],
        "templates": [{"to": "index.html", "content": "{{ port.http }}"}],
        "resources": {"cpu": "1m", "memory": "1MiB", "memory_limit": "none"},
    })
}

fn web(tasks: Value, port: Value) -> String {
    let group = json!({
        "tasks": tasks,
        "ports": {"http": port},
        "services": [{"name": "web", "task": "web", "port": "http", "checks": [{"tcp": true, "interval": "1s"}]}],
        "restart": {"attempts": -1, "delay": "200ms", "backoff": "constant"},
        "shutdown_delay": "0s",
    });
    json!({"name": "web", "groups": {"web": group}}).to_string()
}

fn let_listen(cluster: &Cluster) {
    std::fs::write(cluster.dir().join("go"), "").expect("write the file");
}

fn port(status: &Value) -> u16 {
    let alloc = live(status).next().expect("an allocation");
    alloc["ports"]["http"].as_u64().unwrap_or_else(|| panic!("no port: {status}")) as u16
}

fn task<'s>(status: &'s Value, name: &str) -> &'s Value {
    let tasks = status["allocs"][0]["tasks"].as_array().into_iter().flatten();
    tasks.into_iter().find(|task| task["name"] == name).unwrap_or(&Value::Null)
}

fn wait_running(cluster: &Cluster, attempt: u32) -> Value {
    cluster.wait_job("web", "the attempt is running", |status| {
        task(status, "web")["attempt"] == attempt && task(status, "web")["phase"] == "running"
    })
}

fn wait_page(port: u16) -> String {
    until(DEFAULT_TIMEOUT, "the task answers", || support::http::page(&format!("127.0.0.1:{port}"), "web"))
}

fn kill_web(status: &Value) {
    support::process::signal(task(status, "web")["pid"].as_u64().expect("a PID") as u32, Signal::SIGKILL);
}

fn wait_refused(cluster: &Cluster, port: u16) {
    let (start, end) =
        (format!("port {port} (`http`) is in use by "), format!("(pid {})", std::process::id()));
    let status = cluster.wait_job("web", "the start fails and names the holder", |status| {
        task(status, "web")["last_exit_text"]
            .as_str()
            .is_some_and(|it| it.contains(&start) && it.contains(&end))
    });
    assert_eq!(status["healthy"], 0, "{status}");
}

#[test]
fn dynamic_ports_avoid_other_programs_and_each_other() {
    let cluster = Cluster::start(1);
    let taken = 20_000..20_200;
    let _tcp: Vec<_> = taken.clone().step_by(2).map(|port| TcpListener::bind(("127.0.0.1", port))).collect();
    let _udp: Vec<_> = taken.clone().skip(1).step_by(2).map(|port| UdpSocket::bind(("::1", port))).collect();
    cluster.submit(&support::job::with("web", "service", 20, "exec sleep 1000", "ports: {http: {}}"));
    let status = cluster.wait_job("web", "all allocations run", |status| status["running"] == 20);
    let ports: std::collections::BTreeSet<u16> =
        live(&status).filter_map(|alloc| Some(alloc["ports"]["http"].as_u64()? as u16)).collect();
    assert!(ports.len() == 20 && ports.iter().all(|port| (taken.end..=32_000).contains(port)), "{ports:?}");
}

/// The environment, the templates, the check, the registration and the status all follow the new port.
#[test]
fn dynamic_port_is_kept_across_restarts_and_replaced_when_it_is_taken() {
    let consul = Consul::start();
    let mut cluster = Cluster::start(0);
    let flags = ["--consul", &consul.addr()];
    cluster.add_agent_with(&flags);
    cluster.submit(&web(json!({"web": server(&cluster)}), json!({})));
    let status = wait_running(&cluster, 1);
    let first = port(&status);

    let foreign = TcpListener::bind(("127.0.0.1", first)).expect("the task does not listen yet");
    kill_web(&status);
    let second = port(&wait_running(&cluster, 2));
    assert_ne!(second, first);
    drop(foreign);
    let_listen(&cluster);
    assert_eq!(wait_page(second), second.to_string());
    let status = cluster.wait_job("web", "the job is healthy", |status| status["healthy"] == 1);
    until(DEFAULT_TIMEOUT, "the new port is registered", || {
        let found = consul.get("/v1/health/service/web")?;
        if found[0]["Service"]["Port"] == second { Ok(()) } else { Err(found.to_string()) }
    });

    // The task's own socket is not a conflict for a restarted agent, nor are its closed connections.
    cluster.kill_agent(0);
    cluster.start_agent_with(0, &flags);
    kill_web(&status);
    assert_eq!(port(&wait_running(&cluster, 3)), second);
    assert_eq!(wait_page(second), second.to_string());
}

#[test]
fn static_port_of_another_program_fails_the_start_until_it_is_free() {
    let cluster = Cluster::start(1);
    let foreign = TcpListener::bind(("::", STATIC)).expect("the port is free");
    let run = cluster
        .submit_with(&web(json!({"web": server(&cluster)}), json!({"static": STATIC})), &["--timeout", "4s"]);
    assert!(run.code != 0 && run.stderr.contains("port 18080 (`http`) is in use by"), "{run:?}");
    wait_refused(&cluster, STATIC);

    // Neither of these prevents the task from serving.
    drop(foreign);
    let _udp = UdpSocket::bind(("0.0.0.0", STATIC)).expect("the port is free");
    let _other_address = TcpListener::bind(("::1", STATIC)).expect("the port is free");
    cluster.wait_job("web", "the task runs", |status| status["running"] == 1);
}

/// The sidecar keeps the allocation's ports fixed, so even a dynamic port fails the start.
#[test]
fn taken_port_fails_a_restart_beside_a_running_sidecar() {
    let cluster = Cluster::start(1);
    let sidecar =
        json!({"command": "sleep", "args": ["1000"], "lifecycle": {"hook": "prestart", "sidecar": true}});
    cluster.submit(&web(json!({"web": server(&cluster), "side": sidecar}), json!({})));
    let status = wait_running(&cluster, 1);
    let _foreign = TcpListener::bind(("0.0.0.0", port(&status))).expect("the task does not listen yet");
    kill_web(&status);
    wait_refused(&cluster, port(&status));
}

#[test]
fn sidecar_may_listen_on_the_port_of_a_restarting_task() {
    let cluster = Cluster::start(1);
    let_listen(&cluster);
    let mut proxy = server(&cluster);
    proxy["lifecycle"] = json!({"hook": "prestart", "sidecar": true});
    let tasks = json!({"web": {"command": "sleep", "args": ["1000"]}, "proxy": proxy});
    cluster.submit(&web(tasks, json!({"static": STATIC})));
    let status = wait_running(&cluster, 1);
    wait_page(STATIC);
    kill_web(&status);
    wait_running(&cluster, 2);
}

/// With `network: shared`, a sandbox container publishes the port, and it outlasts the task's container.
#[test]
fn container_is_refused_a_taken_port_but_not_its_own() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start(0);
    let socket = docker.socket().to_str().expect("valid UTF-8");
    cluster.add_agent_with(&["--docker-socket", socket, "--allow-root"]);
    for network in ["host", "shared"] {
        let foreign = TcpListener::bind("0.0.0.0:0").expect("a port is free");
        let number = foreign.local_addr().expect("an address").port();
        let args = ["httpd", "-f", "-p", &number.to_string()];
        let container = json!({"image": IMAGE, "args": args, "docker": {"network": network}});
        cluster.submit(&web(json!({"web": container}), json!({"static": number})).replace("200ms", "100ms"));
        wait_refused(&cluster, number);
        drop(foreign);
        let status = cluster.wait_job("web", "the job is healthy", |status| status["healthy"] == 1);
        support::process::signal(pids(&status)[0], Signal::SIGKILL);
        let next = task(&status, "web")["attempt"].as_u64().expect("a number") as u32 + 1;
        wait_running(&cluster, next);
        assert_eq!(cluster.run(&["stop", "--purge", "web"]).code, 0);
        until(DEFAULT_TIMEOUT, "the job is purged", || {
            cluster.status("web").map_or(Ok(()), |it| Err(it.to_string()))
        });
    }
}
