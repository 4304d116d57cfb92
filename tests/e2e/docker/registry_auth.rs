//! An image comes from a registry that lets only some in: with what the node knows, and where that is nothing, the registry says so at once.

use serde_json::json;
use support::cluster::Cluster;
use support::docker::{Engine, Registry};

#[test]
fn an_image_is_pulled_as_the_node_knows_how_and_else_refused_at_once() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    let registry = Registry::start(engine, true);
    engine.image("private:1", &json!({ "Cmd": ["sleep", "1000"] }));
    let (image, _) = registry.push(engine, "private:1", "private:1");
    engine.forget_image("private:1");

    let dir = tempfile::tempdir().expect("a scratch folder");
    let (auth_file, config) = (dir.path().join("registries.json"), dir.path().join("agent.yml"));
    let engine_keys = json!({ "socket": engine.socket(), "auth_file": auth_file });
    std::fs::write(&config, format!("docker: {engine_keys}\n")).expect("writable");
    std::fs::write(&auth_file, "{}").expect("writable");
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--config", config.to_str().expect("plain characters")]);
    cluster.wait_for_nodes(1);

    let job = format!(
        "name: web\nimage: {image}\nrestart: {{attempts: 3, delay: 60s}}\nreschedule: {{attempts: 0}}\n"
    );
    let refused = cluster.submit_with(&job, &[]);
    assert!(refused.code == 1 && refused.stderr.contains("no basic auth credentials"), "{refused:?}");
    assert!(refused.stderr.contains(&format!("cannot pull {image}")), "{refused:?}");

    // `minijob:open sesame`, as `docker login` writes it. The next pull reads it.
    let entry = json!({ "auths": { registry.addr(): { "auth": "bWluaWpvYjpvcGVuIHNlc2FtZQ==" } } });
    std::fs::write(&auth_file, entry.to_string()).expect("writable");
    assert_eq!(cluster.run(&["restart", "web"]).code, 0);
    cluster.wait_job("web", "it runs", |status| status["healthy"] == 1);
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
}

/// Promise: who waits for an image sees how far it is. Method: a registry that takes calls and answers none.
#[test]
fn an_image_on_its_way_is_seen_in_status() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let image = format!("{}/far:1", silent.local_addr().expect("it has one"));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", engine.socket().to_str().expect("plain characters")]);
    cluster.wait_for_nodes(1);
    cluster.submit(&format!("name: web\nimage: {image}\n"));
    let is_asked = |status: &serde_json::Value| status["allocs"][0]["tasks"][0]["pull"]["layers"] == 0;
    cluster.wait_job("web", "the registry is asked", is_asked);
    let shown = cluster.run(&["status", "web"]).stdout;
    assert!(shown.contains("pulls its image: asking the registry"), "{shown}");
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
}
