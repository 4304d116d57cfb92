//! Tests of the Docker test harness: images, networks, registries, daemon restarts and cleanup.

use std::path::Path;

use serde_json::{Value, json};
use support::docker::{DockerDaemon, Registry, http};
use support::wait::{DEFAULT_TIMEOUT, until};

/// Starts a container with `host` as its `HostConfig`, and returns its ID.
fn run(
    docker: &DockerDaemon,
    name: &str,
    image: &str,
    command: &[&str],
    host: Value,
) -> Result<String, String> {
    let body =
        json!({ "Image": image, "Cmd": command, "ExposedPorts": { "80/tcp": {} }, "HostConfig": host });
    let made = docker.call(&format!("POST /containers/create?name={name}"), &body)?;
    docker.call(&format!("POST /containers/{name}/start"), &Value::Null)?;
    Ok(made["Id"].as_str().expect("a container has an id").to_owned())
}

fn fetch(addr: &str) -> Result<String, String> {
    let stream = std::net::TcpStream::connect(addr).map_err(|error| error.to_string())?;
    http::call(stream, "GET /", &[], b"").map(|body| String::from_utf8_lossy(&body).into_owned())
}

#[test]
fn containers_resolve_names_and_publish_ports() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image("harness/web:1", &json!({ "StopSignal": "SIGKILL" }));
    docker.call("POST /networks/create", &json!({ "Name": "harness" })).expect("a network");
    let serve = "echo it answers > /tmp/index.html; exec httpd -f -h /tmp -p 80";
    let host = json!({ "NetworkMode": "harness", "PortBindings": { "80/tcp": [{ "HostIp": "127.0.0.1" }] } });
    run(docker, "harness-web", "harness/web:1", &["sh", "-c", serve], host).expect("Docker request succeeds");

    let web = docker.call("GET /containers/harness-web/json", &Value::Null).expect("Docker request succeeds");
    let port =
        web["NetworkSettings"]["Ports"]["80/tcp"][0]["HostPort"].as_str().expect("published").to_owned();
    assert_eq!(
        until(DEFAULT_TIMEOUT, "the published port responds", || fetch(&format!("127.0.0.1:{port}"))),
        "it answers\n"
    );

    let ask = ["wget", "-qO-", "http://harness-web/"];
    run(docker, "harness-ask", "harness/web:1", &ask, json!({ "NetworkMode": "harness" }))
        .expect("Docker request succeeds");
    let ended = docker.call("POST /containers/harness-ask/wait", &Value::Null).expect("wait for exit");
    assert_eq!(ended["StatusCode"], 0, "the name must resolve and the server must respond");

    for name in ["harness-web", "harness-ask"] {
        docker
            .call(&format!("DELETE /containers/{name}?force=1"), &Value::Null)
            .expect("Docker deletes the object");
    }
    docker.call("DELETE /networks/harness", &Value::Null).expect("Docker deletes the object");
}

#[test]
fn registry_supports_anonymous_and_authenticated_pulls() {
    let docker = DockerDaemon::shared();
    docker.image("harness/app:1", &json!({ "User": "nobody" }));
    let (open, closed) = (Registry::start(docker, false), Registry::start(docker, true));
    let (image, digest) = open.push(docker, "harness/app:1", "app:1");
    assert!(digest.starts_with("sha256:"), "{digest}");
    let pull = |image: &str| docker.pull(image, false);
    pull(&image).expect("anonymous pull succeeds");
    let pulled =
        docker.call(&format!("GET /images/{image}/json"), &Value::Null).expect("Docker request succeeds");
    assert_eq!(pulled["Config"]["User"], "nobody");

    let (image, _) = closed.push(docker, "harness/app:1", "app:1");
    let refused = pull(&image).expect_err("the registry requires a password");
    assert!(refused.contains("no basic auth credentials"), "{refused}");
    docker.pull(&image, true).expect("authenticated pull succeeds");
    assert!(
        pull(&format!("{}/nothing:1", open.addr()))
            .expect_err("the image does not exist")
            .contains("not found")
    );
}

#[test]
fn daemon_restarts_and_cleans_up_on_drop() {
    let docker = DockerDaemon::start(&["--live-restore"]);
    docker.image("harness/app:1", &json!({}));
    let id = run(&docker, "stays", "harness/app:1", &["sleep", "1000"], json!({}))
        .expect("Docker request succeeds");
    let state = || {
        docker.call("GET /containers/stays/json", &Value::Null).expect("Docker request succeeds")["State"]
            .clone()
    };
    let pid = state()["Pid"].as_u64().expect("a process") as u32;
    docker.kill();
    assert!(support::process::is_alive(pid), "the container must outlive the Docker daemon");
    assert!(docker.call("GET /version", &Value::Null).is_err(), "the killed daemon must not respond");
    docker.ensure_running();
    assert_eq!(state()["Pid"], pid, "the restarted daemon must recover the container");
    docker.stop();
    docker.ensure_running();

    let dir = docker.socket().parent().expect("a directory").to_owned();
    drop(docker);
    assert!(!dir.exists() && !support::process::is_alive(pid));
    let mounts = std::fs::read_to_string("/proc/self/mounts").expect("readable");
    assert!(!mounts.contains(&id), "{mounts}");
    let group = dir.file_name().expect("a name");
    let v1_roots = std::fs::read_dir("/sys/fs/cgroup").expect("readable").flatten().map(|root| root.path());
    let roots = v1_roots.chain(["/sys/fs/cgroup".into()]);
    let left: Vec<_> = roots.map(|root| root.join(group)).filter(|path| path.exists()).collect();
    assert_eq!(left, Vec::<&Path>::new());
}
