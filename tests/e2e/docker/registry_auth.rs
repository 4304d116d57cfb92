//! Pulling images from private and unresponsive registries.

use serde_json::json;
use support::cluster::Cluster;
use support::docker::{DockerDaemon, Registry};

#[test]
fn pull_uses_node_credentials_and_fails_fast_without_them() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let registry = Registry::start(docker, true);
    docker.image("private:1", &json!({ "Cmd": ["sleep", "1000"] }));
    let (image, _) = registry.push(docker, "private:1", "private:1");
    docker.remove_image("private:1");

    let dir = tempfile::tempdir().expect("a temporary directory");
    let (auth_file, config) = (dir.path().join("registries.json"), dir.path().join("agent.yml"));
    let docker_config = json!({ "socket": docker.socket(), "auth_file": auth_file });
    std::fs::write(&config, format!("docker: {docker_config}\n")).expect("writable");
    std::fs::write(&auth_file, "{}").expect("writable");
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--config", config.to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);

    let job = format!(
        "name: web\nimage: {image}\nrestart: {{attempts: 3, delay: 60s}}\nreschedule: {{attempts: 0}}\n"
    );
    let refused = cluster.submit_with(&job, &[]);
    assert!(refused.code == 1 && refused.stderr.contains("no basic auth credentials"), "{refused:?}");
    assert!(refused.stderr.contains(&format!("cannot pull {image}")), "{refused:?}");

    // The credentials `minijob:open sesame`, encoded as `docker login` writes them. The file is read on every
    // pull.
    let entry = json!({ "auths": { registry.addr(): { "auth": "bWluaWpvYjpvcGVuIHNlc2FtZQ==" } } });
    std::fs::write(&auth_file, entry.to_string()).expect("writable");
    assert_eq!(cluster.run(&["restart", "web"]).code, 0);
    cluster.wait_job("web", "the job is running", |status| status["healthy"] == 1);
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
}

#[test]
fn login_of_a_namespace_or_of_the_cluster_reaches_a_new_node() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let registry = Registry::start(docker, true);
    docker.image("login:1", &json!({ "Cmd": ["sleep", "1001"] }));
    let (image, _) = registry.push(docker, "login:1", "login:1");
    docker.remove_image("login:1");

    let mut cluster = Cluster::start(0);
    let host = registry.addr().to_string();
    for (flags, password) in [(&[][..], "open sesame\n"), (&["--namespace", "other"], "wrong")] {
        let command = cluster.command(&[&["registry", "login", &host, "-u", "minijob"], flags].concat());
        assert_eq!(support::command::run_with_stdin(command, password).code, 0);
    }
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);

    let job = format!("name: web\nimage: {image}\nreschedule: {{attempts: 0}}\n");
    let refused = cluster.submit_with(&job, &["--namespace", "other"]);
    assert!(refused.code == 1 && refused.stderr.contains("cannot pull"), "{refused:?}");
    let started = cluster.submit_with(&job, &[]);
    assert_eq!(started.code, 0, "{started:?}");

    let listed = cluster.run(&["registry", "list", "--json"]).stdout;
    assert!(listed.contains(&host) && !listed.contains("sesame"), "{listed}");
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
}

/// Uses a registry that accepts connections but never responds.
#[test]
fn status_shows_image_pull_progress() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let image = format!("{}/far:1", silent.local_addr().expect("the value is set"));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    cluster.submit(&format!("name: web\nimage: {image}\n"));
    let is_pulling = |status: &serde_json::Value| status["allocs"][0]["tasks"][0]["pull"]["layers"] == 0;
    cluster.wait_job("web", "the pull starts", is_pulling);
    let shown = cluster.run(&["status", "web"]).stdout;
    assert!(shown.contains("pulling image: contacting the registry"), "{shown}");
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
}
