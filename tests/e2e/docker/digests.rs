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
    assert!(cluster.submit(&file).stdout.contains("nothing changed"));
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
