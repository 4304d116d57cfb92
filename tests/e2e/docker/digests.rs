use serde_json::{Value, json};
use support::cluster::Cluster;
use support::docker::{Engine, Registry};
use support::wait::{SOON, until};

/// Promise: a tag means one image, wherever and whenever the job runs, until a person wants a newer one. Method: the tag moves in its registry, and the node
/// forgets the image that it had.
#[test]
fn a_tag_means_one_image_until_somebody_wants_another() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    let registry = Registry::start(engine, false);
    let publish = |word: &str| {
        let made = format!("{word}:1");
        engine.image(&made, &json!({ "Cmd": ["sh", "-c", format!("echo {word}; exec sleep 1000")] }));
        let pushed = registry.push(engine, &made, "app:1");
        engine.forget_image(&made);
        pushed
    };
    let (image, first) = publish("first");
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", engine.socket().to_str().expect("plain characters")]);
    until(SOON, "the node has an engine", || {
        let nodes = cluster.http("/v1/nodes")?;
        let has_engine = nodes["items"][0]["attributes"]["driver.docker"].is_string();
        if has_engine { Ok(()) } else { Err(nodes.to_string()) }
    });
    let file = format!("name: web\nimage: {image}\n");
    // What runs says its name; only its newest allocation is asked.
    let runs = |word: &str, digest: &str, version: u64| {
        let status = cluster.wait_job("web", &format!("{word} runs"), |status| {
            let newest = &status["allocs"][0];
            status["healthy"] == 1 && newest["version"] == version && newest["state"] == "running"
        });
        assert_eq!(status["images"][&image], digest, "{status}");
        let id = status["allocs"][0]["id"].as_str().expect("it has one").to_owned();
        until(SOON, "it says so", || {
            let said = cluster.run(&["logs", &id]).stdout;
            if said == format!("{word}\n") { Ok(()) } else { Err(said) }
        });
    };

    let run = cluster.submit_with(&file, &[]);
    assert!(run.code == 0 && !run.stdout.contains("by its tag"), "{run:?}");
    runs("first", &first, 1);

    let (_, second) = publish("second");
    assert_ne!(first, second);
    assert!(cluster.submit(&file).stdout.contains("nothing changed"));
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    cluster.wait_ended(SOON, "web");
    let repository = image.rsplit_once(':').expect("it has a tag").0;
    let exact = format!("{repository}@{first}");
    engine.forget_image(&exact);
    assert!(engine.call(&format!("GET /images/{exact}/json"), &Value::Null).is_err(), "it is forgotten");
    assert_eq!(cluster.run(&["start", "web"]).code, 0);
    runs("first", &first, 1);
    let shown = cluster.run(&["status", "web"]).stdout;
    assert!(shown.contains(&format!("image {image} ({})", &first[..19])), "{shown}");

    let pulled = cluster.run(&["restart", "web", "--pull"]);
    assert!(pulled.stdout.contains("newer images"), "{pulled:?}");
    runs("second", &second, 2);
    let again = cluster.run(&["restart", "web", "--pull"]);
    assert!(again.code == 0 && again.stdout.contains("nothing restarts"), "{again:?}");

    assert_eq!(cluster.run(&["revert", "web", "1"]).code, 0);
    runs("first", &first, 3);

    // Nobody can be asked: it runs all the same.
    drop(registry);
    let other = cluster.submit(&format!("name: other\nimage: {repository}:2\n"));
    assert!(other.stdout.contains("runs by its tag"), "{other:?}");
    let refused = cluster.run(&["restart", "web", "--pull"]);
    assert!(refused.code != 0 && refused.stderr.contains("nothing was restarted"), "{refused:?}");
    for job in ["web", "other"] {
        assert_eq!(cluster.run(&["stop", job]).code, 0);
    }
}
