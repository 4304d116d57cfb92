//! What tests of containers stand on is there: an engine with images, networks and registries, which can die and come back, and of which
//! nothing is left.

use std::path::Path;

use serde_json::{Value, json};
use support::docker::{Engine, Registry, http};
use support::wait::{SOON, until};

/// Starts a container of an image; `more` goes over what every one has.
fn run(engine: &Engine, name: &str, image: &str, command: &[&str], host: Value) -> Result<String, String> {
    let body =
        json!({ "Image": image, "Cmd": command, "ExposedPorts": { "80/tcp": {} }, "HostConfig": host });
    let made = engine.call(&format!("POST /containers/create?name={name}"), &body)?;
    engine.call(&format!("POST /containers/{name}/start"), &Value::Null)?;
    Ok(made["Id"].as_str().expect("a container has an id").to_owned())
}

fn fetch(addr: &str) -> Result<String, String> {
    let stream = std::net::TcpStream::connect(addr).map_err(|error| error.to_string())?;
    http::call(stream, "GET /", &[], b"").map(|body| String::from_utf8_lossy(&body).into_owned())
}

#[test]
fn containers_reach_each_other_by_name_and_are_reached_at_their_ports() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    engine.image("harness/web:1", &json!({ "StopSignal": "SIGKILL" }));
    engine.call("POST /networks/create", &json!({ "Name": "harness" })).expect("a network");
    let serve = "echo it answers > /tmp/index.html; exec httpd -f -h /tmp -p 80";
    let host = json!({ "NetworkMode": "harness", "PortBindings": { "80/tcp": [{ "HostIp": "127.0.0.1" }] } });
    run(engine, "harness-web", "harness/web:1", &["sh", "-c", serve], host).expect("it runs");

    let web = engine.call("GET /containers/harness-web/json", &Value::Null).expect("it is there");
    let port =
        web["NetworkSettings"]["Ports"]["80/tcp"][0]["HostPort"].as_str().expect("published").to_owned();
    assert_eq!(until(SOON, "its port answers", || fetch(&format!("127.0.0.1:{port}"))), "it answers\n");

    let ask = ["wget", "-qO-", "http://harness-web/"];
    run(engine, "harness-ask", "harness/web:1", &ask, json!({ "NetworkMode": "harness" })).expect("it runs");
    let ended = engine.call("POST /containers/harness-ask/wait", &Value::Null).expect("it ends");
    assert_eq!(ended["StatusCode"], 0, "the name is found and what has it answers");

    for name in ["harness-web", "harness-ask"] {
        engine.call(&format!("DELETE /containers/{name}?force=1"), &Value::Null).expect("it goes");
    }
    engine.call("DELETE /networks/harness", &Value::Null).expect("it goes");
}

#[test]
fn images_are_pushed_and_pulled_with_a_password_where_there_is_one() {
    let engine = Engine::shared();
    engine.image("harness/app:1", &json!({ "User": "nobody" }));
    let (open, closed) = (Registry::start(engine, false), Registry::start(engine, true));
    let (image, digest) = open.push(engine, "harness/app:1", "app:1");
    assert!(digest.starts_with("sha256:"), "{digest}");
    let pull = |image: &str| engine.pull(image, false);
    pull(&image).expect("anybody may pull");
    let pulled = engine.call(&format!("GET /images/{image}/json"), &Value::Null).expect("it is there");
    assert_eq!(pulled["Config"]["User"], "nobody");

    let (image, _) = closed.push(engine, "harness/app:1", "app:1");
    let refused = pull(&image).expect_err("it asks for a password");
    assert!(refused.contains("no basic auth credentials"), "{refused}");
    engine.pull(&image, true).expect("who knows it may pull");
    assert!(pull(&format!("{}/nothing:1", open.addr())).expect_err("there is none").contains("not found"));
}

#[test]
fn an_engine_dies_and_comes_back_and_leaves_nothing() {
    let engine = Engine::start(&["--live-restore"]);
    engine.image("harness/app:1", &json!({}));
    let id = run(&engine, "stays", "harness/app:1", &["sleep", "1000"], json!({})).expect("it runs");
    let state =
        || engine.call("GET /containers/stays/json", &Value::Null).expect("it is there")["State"].clone();
    let pid = state()["Pid"].as_u64().expect("a process") as u32;
    engine.kill();
    assert!(support::process::is_alive(pid), "a container outlives its engine");
    assert!(engine.call("GET /version", &Value::Null).is_err(), "nobody answers");
    engine.begin();
    assert_eq!(state()["Pid"], pid, "the engine has found it again");
    engine.stop();
    engine.begin();

    let dir = engine.socket().parent().expect("a directory").to_owned();
    drop(engine);
    assert!(!dir.exists() && !support::process::is_alive(pid));
    let mounts = std::fs::read_to_string("/proc/self/mounts").expect("readable");
    assert!(!mounts.contains(&id), "{mounts}");
    let group = dir.file_name().expect("a name");
    let left = std::fs::read_dir("/sys/fs/cgroup").expect("readable").flatten();
    let left: Vec<_> = left.map(|root| root.path().join(group)).filter(|path| path.exists()).collect();
    assert_eq!(left, Vec::<&Path>::new());
}
