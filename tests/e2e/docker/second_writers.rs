//! Containers that write to a job's volumes beside the job.

use serde_json::{Value, json};
use support::cluster::Cluster;
use support::docker::DockerDaemon;
use support::receivers::webhook::Webhook;
use support::wait::{DEFAULT_TIMEOUT, until};

const IMAGE: &str = "e2e/writers:1";

fn wait_for_text(cluster: &Cluster, args: &[&str], text: &str, is_present: bool) -> String {
    until(DEFAULT_TIMEOUT, &format!("{args:?} shows `{text}`: {is_present}"), || {
        let output = cluster.run(args).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        if output.contains(text) == is_present { Ok(output) } else { Err(output) }
    })
}

#[test]
fn foreign_writer_raises_a_critical_alert_until_it_ends() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image(IMAGE, &json!({"Volumes": {"/kept": {}}}));
    let (mut cluster, files) = (Cluster::start(0), tempfile::tempdir().expect("a directory"));
    let (socket, dir) = (docker.socket().display().to_string(), files.path().display().to_string());
    cluster.add_agent_with(&["--docker-socket", &socket, "--allow-path", &dir]);
    cluster.wait_for_nodes(1);
    let hook = Webhook::start();
    assert_eq!(cluster.run(&["alert", "add", "webhook", &hook.url("/hook")]).code, 0);
    cluster.submit(&format!(
        "name: ledger\nimage: {IMAGE}\nargs: [sleep, '600']\n\
         volumes: {{a: {{docker: ledger-data}}, b: {{path: {dir}}}}}\n\
         mounts: [{{volume: a, to: /a}}, {{volume: b, to: /b}}]\n"
    ));
    let volumes = wait_for_text(&cluster, &["volume", "list"], "minijob_ledger_", true);
    let kept =
        volumes.split([' ', ',']).find(|word| word.starts_with("minijob_ledger_")).expect("it is listed");

    let options = json!({"type": "none", "o": "bind", "device": dir});
    docker.call("POST /volumes/create", &json!({"Name": "fw-via", "DriverOpts": options})).expect("a volume");
    let create = |name: &str, command: &[&str], bind: &str| {
        let body = json!({"Image": IMAGE, "Cmd": command, "HostConfig": {"Binds": [bind], "AutoRemove": command == ["true"], "NetworkMode": "none"}});
        docker.call(&format!("POST /containers/create?name={name}"), &body).expect("create a container");
    };
    let run = |name: &str, command: &[&str], bind: &str| {
        create(name, command, bind);
        docker.call(&format!("POST /containers/{name}/start"), &Value::Null).expect("start the container");
    };
    let remove = |name: &str| {
        docker.call(&format!("DELETE /containers/{name}?force=1&v=1"), &Value::Null).expect("remove it");
    };
    create("fw-created", &["sleep", "600"], "ledger-data:/x");
    let mounts = [
        ("fw-reader", "ledger-data:/x:ro".to_owned()),
        ("fw-monitor", "/:/host".to_owned()),
        ("fw-socket", format!("{socket}:/docker.sock")),
        ("fw-named", "ledger-data:/x".to_owned()),
        ("fw-kept", format!("{kept}:/x")),
        ("fw-via", "fw-via:/x".to_owned()),
        ("fw-bind", format!("{dir}:/x")),
    ];
    mounts.iter().for_each(|(name, bind)| run(name, &["sleep", "600"], bind));
    let status = wait_for_text(&cluster, &["status", "ledger"], "container fw-bind can write to", true);
    for (index, (name, _)) in mounts.iter().enumerate() {
        assert_eq!(status.contains(name), index >= 3, "{name}: {status}");
    }
    assert!(!status.contains("fw-created"), "{status}");
    wait_for_text(&cluster, &["why", "ledger"], "docker stop fw-kept", true);
    let notified = |parts: &[&str]| {
        hook.wait_for(parts[0], |it| {
            parts.iter().all(|part| String::from_utf8_lossy(&it.body).contains(part))
        });
    };
    notified(&["fw-named can write to volume ledger-data of job ledger", "foreign_writer", "critical"]);

    mounts.iter().map(|(name, _)| *name).chain(["fw-created"]).for_each(remove);
    notified(&["resolved", "fw-named"]);
    wait_for_text(&cluster, &["status", "ledger"], "second writer", false);

    let short = ["fw-short-1", "fw-short-2", "fw-short-3", "fw-short-4"];
    short.iter().for_each(|name| run(name, &["true"], "ledger-data:/x"));
    short.iter().for_each(|name| notified(&[&format!("{name} can write to"), "critical"]));

    assert_eq!(cluster.run(&["stop", "--wait", "ledger"]).code, 0);
    for (bind, script) in [("ledger-data", "touch /b/x && ! touch /a/x"), (kept, "! touch /kept/x")] {
        run("fw-late", &["sleep", "600"], &format!("{bind}:/x"));
        let one_off = cluster.run(&["exec", "--new", "ledger", "--", "sh", "-c", script]);
        assert!(
            one_off.code == 0 && one_off.stderr.contains("container fw-late can write to"),
            "{one_off:?}"
        );
        remove("fw-late");
    }
}
