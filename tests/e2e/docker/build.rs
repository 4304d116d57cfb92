use std::fs::write;

use serde_json::json;
use support::cluster::Cluster;
use support::docker::{DockerDaemon, Registry};

const IMAGE: &str = "e2e/box:1";

/// `run --build` builds a project's images locally. Without a registry, the job is pinned to this host; with
/// one, any node can pull the images. Unchanged files cause no restart.
#[test]
fn run_build_builds_images_before_submitting() {
    let docker = DockerDaemon::start(&[]);
    let _netns = docker.enter();
    docker.image(IMAGE, &json!({}));
    let socket = docker.socket().to_str().expect("valid UTF-8");
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", socket]);
    cluster.wait_for_nodes(1);
    let project_dir = cluster.dir().join("built");
    std::fs::create_dir(&project_dir).expect("writable");
    let put = |name: &str, text: &str| write(project_dir.join(name), text).expect("writable");
    put(
        "compose.yml",
        "services:\n  web:\n    build: {context: ., args: [WORD=one]}\n    restart: always\n    stop_grace_period: 100ms\n    deploy: {update_config: {monitor: 500ms}}\n",
    );
    put(
        "Dockerfile",
        &format!(
            "FROM {IMAGE}\nARG WORD\nCOPY . /site/\nRUN echo $WORD > /word\nCMD cat /word /site/*; exec sleep 1000\n"
        ),
    );
    put(".dockerignore", "Dockerfile\ncompose.yml\nsecret\n");
    put("page", "first\n");
    put("secret", "hidden\n");
    let run = |flags: &[&str]| {
        let args = [&["run", "--docker-socket", socket][..], flags, &["built/compose.yml"]].concat();
        cluster.run(&args)
    };
    let version = || cluster.status("built").expect("job status")["version"].clone();

    let refused = run(&[]);
    assert!(refused.code == 2 && refused.stderr.contains("minijob run --build"), "{refused:?}");
    let built = run(&["--build"]);
    assert!(built.code == 0 && built.stdout.contains("pinned to n0"), "{built:?}");
    assert_eq!(cluster.run(&["logs", "built"]).stdout, "one\nfirst\n");
    assert_eq!(run(&["--build"]).code, 0);
    assert_eq!(version(), 1, "unchanged files must not create a version");
    put("page", "second\n");
    let registry = Registry::start(&docker, false);
    let pushed = run(&["--build", "--push", registry.addr()]);
    assert!(pushed.code == 0 && pushed.stdout.contains("built and pushed"), "{pushed:?}");
    assert_eq!(version(), 2);
    let image = cluster.run(&["export", "built"]).stdout;
    assert!(image.contains(&format!("{}/built-web:", registry.addr())), "{image}");

    put("Dockerfile", &format!("FROM {IMAGE}\nRUN echo no compiler >&2; exit 3\n"));
    let broken = run(&["--build"]);
    assert!(
        broken.code == 1 && broken.stderr.contains("no compiler") && broken.stderr.contains("`web`"),
        "{broken:?}"
    );
    assert_eq!(version(), 2, "nothing was submitted");

    let images = || {
        let listed = docker.call("GET /images/json", &json!(null)).expect("Docker responds").to_string();
        listed.matches("built-web:").count() - listed.matches("built-web:latest").count()
    };
    put("Dockerfile", &format!("FROM {IMAGE}\nCMD exec sleep 1000\n"));
    assert_eq!((run(&["--build"]).code, images()), (0, 3), "a rollback needs the earlier images");
    assert_eq!(cluster.run(&["stop", "--purge", "--wait", "built"]).code, 0);
    let again = run(&["--build"]);
    assert_eq!((again.code, images()), (0, 1), "{again:?}");
}
