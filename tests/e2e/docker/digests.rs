use std::io::{Read as _, Write as _};

use serde_json::{Value, json};
use support::cluster::Cluster;
use support::docker::{DockerDaemon, Registry};
use support::wait::{DEFAULT_TIMEOUT, until};

/// A tag stays pinned to one digest until the operator requests a pull. The test moves the tag in the
/// registry and removes the node's cached image.
#[test]
fn tag_stays_pinned_to_digest_until_pull() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let registry = Registry::start(docker, false);
    let publish = |word: &str| {
        let made = format!("{word}:1");
        docker.image(&made, &json!({ "Cmd": ["sh", "-c", format!("echo {word}; exec sleep 1000")] }));
        let pushed = registry.push(docker, &made, "app:1");
        docker.remove_image(&made);
        pushed
    };
    let (image, first) = publish("first");
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    until(DEFAULT_TIMEOUT, "the node detects Docker", || {
        let nodes = cluster.http("/v1/nodes")?;
        let has_engine = nodes["items"][0]["attributes"]["driver.docker"].is_string();
        if has_engine { Ok(()) } else { Err(nodes.to_string()) }
    });
    let file = format!("name: web\nimage: {image}\nupdate: {{min_healthy_time: 500ms}}\n");
    // Each image prints its own name. Only the newest allocation is checked.
    let assert_running = |word: &str, digest: &str, version: u64| {
        let status = cluster.wait_job("web", &format!("{word} runs"), |status| {
            let newest = &status["allocs"][0];
            status["healthy"] == 1 && newest["version"] == version && newest["state"] == "running"
        });
        assert_eq!(status["images"][&image], digest, "{status}");
        let id = status["allocs"][0]["id"].as_str().expect("the value is set").to_owned();
        until(DEFAULT_TIMEOUT, "the logs name the image", || {
            let output = cluster.run(&["logs", &id]).stdout;
            if output == format!("{word}\n") { Ok(()) } else { Err(output) }
        });
    };

    let run = cluster.submit_with(&file, &[]);
    assert!(run.code == 0 && !run.stdout.contains("is not pinned to a digest"), "{run:?}");
    assert_running("first", &first, 1);

    let (_, second) = publish("second");
    assert_ne!(first, second);
    let same = cluster.submit(&file).stdout;
    assert!(same.contains("nothing changed") && same.contains("the tag has moved in the registry"), "{same}");
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    cluster.wait_ended(DEFAULT_TIMEOUT, "web");
    let repository = image.rsplit_once(':').expect("the image has a tag").0;
    let exact = format!("{repository}@{first}");
    docker.remove_image(&exact);
    assert!(
        docker.call(&format!("GET /images/{exact}/json"), &Value::Null).is_err(),
        "the image must be removed"
    );
    assert_eq!(cluster.run(&["start", "web"]).code, 0);
    assert_running("first", &first, 1);
    let shown = cluster.run(&["status", "web"]).stdout;
    assert!(shown.contains(&format!("image {image} ({})", &first[..19])), "{shown}");

    let pulled = cluster.run(&["restart", "web", "--pull"]);
    assert!(pulled.stdout.contains("newer images"), "{pulled:?}");
    assert_running("second", &second, 2);
    let again = cluster.run(&["restart", "web", "--pull"]);
    assert!(again.code == 0 && again.stdout.contains("not restarted, images are up to date"), "{again:?}");

    assert_eq!(cluster.run(&["revert", "web", "1"]).code, 0);
    assert_running("first", &first, 3);

    // With the registry down, a new job is accepted without a digest.
    drop(registry);
    let other = cluster.submit(&format!("name: other\nimage: {repository}:2\n"));
    assert!(other.stdout.contains("is not pinned to a digest"), "{other:?}");
    let refused = cluster.run(&["restart", "web", "--pull"]);
    assert!(refused.code != 0 && refused.stderr.contains("nothing was restarted"), "{refused:?}");
    for job in ["web", "other"] {
        assert_eq!(cluster.run(&["stop", job]).code, 0);
    }
}

/// A cluster with one Docker node, and a registry that has the tag `app:1`.
struct Site<'d> {
    cluster: Cluster,
    docker: &'d DockerDaemon,
    registry: Option<Registry>,
    image: String,
}

impl<'d> Site<'d> {
    fn start(docker: &'d DockerDaemon) -> Self {
        let registry = Registry::start(docker, false);
        let mut cluster = Cluster::start(0);
        cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
        until(DEFAULT_TIMEOUT, "the node detects Docker", || {
            let nodes = cluster.http("/v1/nodes")?;
            nodes["items"][0]["attributes"]["driver.docker"].as_str().map(drop).ok_or(nodes.to_string())
        });
        Self { cluster, docker, image: format!("{}/app:1", registry.addr()), registry: Some(registry) }
    }

    /// Builds an image that prints `word`.
    fn build(&self, name: &str, word: &str) {
        self.docker.image(name, &json!({ "Cmd": ["sh", "-c", format!("echo {word}; exec sleep 1000")] }));
    }

    /// Moves the tag in the registry, removes it from the node, and returns the digest.
    fn publish(&self, word: &str) -> String {
        self.build("made:1", word);
        let (_, digest) = self.registry.as_ref().expect("it runs").push(self.docker, "made:1", "app:1");
        self.docker.remove_image("made:1");
        digest
    }

    fn write_project(&self, keys: &str) {
        let service = format!("image: '{}', stop_grace_period: 100ms, {keys}", self.image);
        let text = format!(
            "name: web\nvolumes: {{data: }}\nservices: {{web: {{{service} deploy: {{update_config: {{monitor: 100ms}}}}}}}}"
        );
        std::fs::write(self.cluster.dir().join("web.yml"), text).expect("writable");
    }

    /// Checks that `plan` and `run` agree on whether the job changes, and that the job then prints `word`.
    #[track_caller]
    fn deploy(&self, flags: &[&str], is_change: bool, word: &str) {
        let plan = self.cluster.run(&[&["plan", "--exit-code", "web.yml"], flags].concat());
        assert_eq!(plan.code, if is_change { 10 } else { 0 }, "{plan:?}");
        let run = self.cluster.run(&[&["run", "--wait", "web.yml"], flags].concat());
        assert!(run.code == 0 && run.stdout.contains("nothing changed") != is_change, "{run:?}");
        self.assert_prints(word);
    }

    #[track_caller]
    fn assert_prints(&self, word: &str) {
        until(DEFAULT_TIMEOUT, &format!("the newest allocation prints {word}"), || {
            let id = self.cluster.status("web")?["allocs"][0]["id"].as_str().unwrap_or_default().to_owned();
            let output = self.cluster.run(&["logs", &id]).stdout;
            if output.trim() == word { Ok(()) } else { Err(output) }
        });
    }
}

#[test]
fn compose_project_is_deployed_when_its_local_image_changes() {
    let docker = DockerDaemon::start(&[]);
    let _netns = docker.enter();
    let site = Site::start(&docker);
    site.publish("first");
    site.write_project("");
    site.deploy(&[], true, "first");
    site.publish("second");
    site.deploy(&[], false, "first");
    docker.pull(&site.image, false).expect("the tag exists");
    site.deploy(&[], true, "second");
    for word in ["third", "fourth"] {
        site.build(&site.image, word);
        site.deploy(&[], true, word);
    }
    assert_eq!(site.cluster.run(&["revert", "web", "3"]).code, 0);
    site.assert_prints("third");
    site.deploy(&["--pull"], true, "second");
    site.deploy(&[], false, "second");
}

#[test]
fn stack_ignores_a_stale_tag_on_its_node_and_reports_a_missing_login() {
    let docker = DockerDaemon::start(&[]);
    let _netns = docker.enter();
    let site = Site::start(&docker);
    site.publish("stale");
    docker.pull(&site.image, false).expect("the tag exists");
    // Publishing removes the tag from the node, so another tag keeps the pulled image meanwhile.
    let kept = site.image.replace("app:1", "app:kept");
    let tag = |from: &str, to: &str| {
        docker.call(&format!("POST /images/{from}/tag?repo={to}"), &Value::Null).expect(from)
    };
    tag(&site.image, &kept);
    site.publish("current");
    tag(&kept, &site.image);
    site.write_project("");

    let host = site.image.replace("/app:1", "");
    std::fs::write(site.cluster.dir().join("config.json"), json!({"auths": {&host: {}}}).to_string())
        .expect("writable");
    let mut command = site.cluster.command(&["run", "--wait", "--stack", "web", "web.yml"]);
    command.env("DOCKER_CONFIG", site.cluster.dir());

    let run = support::command::run_with_stdin(command, "");
    assert!(run.code == 0 && run.stderr.contains(&format!("minijob registry login {host}")), "{run:?}");
    site.assert_prints("current");
}

#[test]
fn pull_always_follows_the_registry_and_a_dropped_digest_names_the_remedy() {
    let docker = DockerDaemon::start(&[]);
    let _netns = docker.enter();
    let mut site = Site::start(&docker);
    let first = site.publish("first");
    site.write_project("pull_policy: always,");
    site.deploy(&[], true, "first");
    site.publish("second");
    site.deploy(&[], true, "second");
    site.publish("third");
    assert_eq!(site.cluster.run(&["restart", "web"]).code, 0);
    site.assert_prints("third");

    let (addr, repository) = (site.image.replace("/app:1", ""), site.image.replace("/app:1", "/app"));
    let mut registry = std::net::TcpStream::connect(addr).expect("the registry listens");
    write!(registry, "DELETE /v2/app/manifests/{first} HTTP/1.0\r\n\r\n").expect("sent");
    let mut response = String::new();
    registry.read_to_string(&mut response).expect("the registry responds");
    assert!(response.contains("202 Accepted"), "{response}");
    let removal = format!("DELETE /images/{repository}@{first}?force=true");
    docker.call(&removal, &Value::Null).expect("the image is unused");
    assert_eq!(site.cluster.run(&["stop", "--wait", "web"]).code, 0);
    assert_eq!(site.cluster.run(&["revert", "web", "1"]).code, 1);
    for command in ["status", "why"] {
        let shown = site.cluster.run(&[command, "web"]).stdout;
        assert!(shown.contains("`minijob restart web --pull`"), "{shown}");
    }
    assert_eq!(site.cluster.run(&["restart", "web", "--pull"]).code, 0);
    site.assert_prints("third");

    site.registry = None;
    let refused = site.cluster.run(&["run", "web.yml"]);
    assert!(refused.code == 1 && refused.stderr.contains("cannot resolve image"), "{refused:?}");
}

#[test]
fn long_port_range_and_unknown_volume_mode_run() {
    // A proxy process and firewall rules for each port would take minutes.
    let docker = DockerDaemon::start(&["--userland-proxy=false", "--iptables=false"]);
    let _netns = docker.enter();
    let site = Site::start(&docker);
    site.publish("first");
    site.write_project("ports: ['10000-11000:10000-11000/udp'], volumes: ['data:/data:roz'],");
    site.deploy(&[], true, "first");
    let containers = docker.call("GET /containers/json", &Value::Null).expect("Docker responds");
    let ports = containers[0]["Ports"].as_array().expect("a list");
    assert!(
        [10000, 11000].iter().all(|port| ports.iter().any(|it| it["PublicPort"] == *port)),
        "{containers}"
    );
}
