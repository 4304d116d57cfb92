use serde_json::{Value, json};
use support::cluster::Cluster;
use support::docker::Engine;
use support::wait::{SOON, until};

const IMAGE: &str = "story/box:1";

/// A database that keeps its data, work that is done once when it is there, and a site that waits for that.
const SHOP: &str = r#"name: my_shop
services:
  db:
    image: ${IMAGE:?the image of the story}
    command: sh -c 'echo "$$MOTTO" > /data/index.html; exec httpd -f -h /data -p 5432'
    environment: [MOTTO]
    volumes: [data:/data]
    restart: always
  migrate:
    image: ${IMAGE}
    command: sh -c 'wget -qO- http://db:5432/ && echo migrated'
    depends_on: {db: {condition: service_healthy}}
  web:
    image: ${IMAGE}
    command: [sh, -c, 'cat /etc/greeting; wget -qO- http://the_db:5432/; exec httpd -f -h /etc -p 80']
    volumes: ['./greeting:/etc/greeting:ro']
    links: ['db:the_db']
    depends_on: {migrate: {condition: service_completed_successfully}}
    ports: ['18080:80']
    restart: unless-stopped
volumes:
  data:
"#;

/// A project of docker-compose runs as it is: its services find each other by name and wait for each other, what lies beside it travels, its volume keeps its name.
#[test]
fn a_project_of_compose_runs_as_it_is() {
    let engine = Engine::shared();
    let _inside = engine.enter();
    engine.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", engine.socket().to_str().expect("plain characters")]);
    cluster.wait_for_nodes(1);
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("docker-compose.yml");
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).expect("writable");
    write("docker-compose.yml", SHOP);
    write("greeting", "hello\n");
    write(".env", "IMAGE=story/box:1\nMOTTO=kept # by the volume\n");
    let run = cluster.run(&["run", file.to_str().expect("plain characters")]);
    assert_eq!(run.code, 0, "{run:?}");
    let said = |task: &str| {
        let logs = cluster.run(&["logs", "my-shop", task]).stdout;
        logs.lines().filter_map(|line| Some(line.split_once(" | ")?.1.to_owned())).collect::<Vec<_>>()
    };
    assert_eq!(
        (said("migrate"), said("web")),
        (vec!["kept".into(), "migrated".into()], vec!["hello".into(), "kept".into()])
    );
    let page = std::process::Command::new("busybox")
        .args(["wget", "-qO-", "http://127.0.0.1:18080/greeting"])
        .output();
    assert_eq!(page.expect("busybox is there").stdout, b"hello\n");
    let status = cluster.status("my-shop").expect("it is there");
    assert_eq!(
        (&status["healthy"], &status["allocs"][0]["state"]),
        (&1.into(), &"running".into()),
        "{status}"
    );

    assert_eq!(cluster.run(&["stop", "my-shop"]).code, 0);
    until(SOON, "the engine has nothing of it but its volume", || {
        // Other stories share the engine.
        let all =
            engine.call("GET /containers/json?all=1&filters={\"label\":[\"minijob.name\"]}", &Value::Null)?;
        let is_of_it =
            |it: &&Value| it["Labels"]["minijob.name"].as_str().is_some_and(|it| it.starts_with("my-shop."));
        let left: Vec<_> = all.as_array().into_iter().flatten().filter(is_of_it).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
    let volume = engine.call("GET /volumes/my_shop_data", &Value::Null).expect("it is kept");
    assert_eq!(volume["Name"], "my_shop_data");
    engine.call("DELETE /volumes/my_shop_data", &Value::Null).expect("it goes");
}
