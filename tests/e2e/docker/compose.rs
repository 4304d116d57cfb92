use serde_json::{Value, json};
use support::cluster::Cluster;
use support::docker::DockerDaemon;
use support::wait::{DEFAULT_TIMEOUT, until};

const IMAGE: &str = "e2e/box:1";

/// A compose project with a database on a volume, a one-time migration that waits for the database, and a
/// site that waits for the migration.
const SHOP: &str = r#"name: my_shop
services:
  db:
    image: ${IMAGE:?the test image}
    command: sh -c 'echo "$$MOTTO" > /data/index.html; exec httpd -f -h /data -p 5432'
    environment: [MOTTO]
    volumes: [data:/data]
    restart: always
    stop_grace_period: 100ms
  migrate:
    image: ${IMAGE}
    command: sh -c 'wget -qO- http://db:5432/ && echo migrated'
    depends_on: {db: {condition: service_healthy}}
  web:
    image: ${IMAGE}
    command: [sh, -c, 'cat /etc/greeting; wget -qO- http://the_db:5432/; exec httpd -f -h /etc -p 80']
    volumes: ['./greeting:/etc/greeting:ro', './uploads:/uploads']
    links: ['db:the_db']
    depends_on: {migrate: {condition: service_completed_successfully}}
    ports: ['18080:80']
    restart: unless-stopped
    stop_grace_period: 100ms
volumes:
  data:
"#;

/// Services resolve each other by name and start in dependency order. Bind mounts are real and cannot be
/// moved by accident, and the volume keeps its name.
#[test]
fn compose_project_runs_unmodified() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start(0);
    let project_dir = tempfile::tempdir().expect("a directory");
    let dir = project_dir.path().to_str().expect("valid UTF-8");
    let socket = docker.socket().to_str().expect("valid UTF-8");
    cluster.add_agent_with(&["--docker-socket", socket, "--allow-path", dir]);
    cluster.wait_for_nodes(1);
    let file = project_dir.path().join("docker-compose.yml");
    let write =
        |name: &str, text: &str| std::fs::write(project_dir.path().join(name), text).expect("writable");
    write("docker-compose.yml", SHOP);
    write("greeting", "hello\n");
    write(".env", "IMAGE=e2e/box:1\nMOTTO=kept # by the volume\n");
    let run = cluster.run(&["run", file.to_str().expect("valid UTF-8")]);
    assert!(run.code == 0 && run.stderr.contains("does not fail over"), "{run:?}");
    assert!(project_dir.path().join("uploads").is_dir() && !run.stderr.contains("allow_paths"), "{run:?}");
    let log_lines = |task: &str| {
        let logs = cluster.run(&["logs", &format!("my-shop/{task}")]).stdout;
        logs.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(
        (log_lines("migrate"), log_lines("web")),
        (vec!["kept".into(), "migrated".into()], vec!["hello".into(), "kept".into()])
    );
    let page = std::process::Command::new("busybox")
        .args(["wget", "-qO-", "http://127.0.0.1:18080/greeting"])
        .output();
    assert_eq!(page.expect("run busybox").stdout, b"hello\n");

    let copy = project_dir.path().join("copy");
    std::fs::create_dir(&copy).expect("writable");
    for name in ["docker-compose.yml", "greeting", ".env"] {
        std::fs::copy(project_dir.path().join(name), copy.join(name)).expect("writable");
    }
    let copy = copy.to_str().expect("valid UTF-8");
    let refused = cluster.run(&["run", copy]);
    assert!(refused.code != 0 && refused.stderr.contains("without that data"), "{refused:?}");
    let plan = cluster.run(&["plan", "--project-directory", dir, &format!("{copy}/docker-compose.yml")]);
    assert!(plan.code == 0 && plan.stdout.contains("version 1") && !plan.stdout.contains("->"), "{plan:?}");

    assert_eq!(cluster.run(&["stop", "my-shop"]).code, 0);
    until(DEFAULT_TIMEOUT, "the job's containers are removed", || {
        // Other tests share the Docker daemon.
        let all =
            docker.call("GET /containers/json?all=1&filters={\"label\":[\"minijob.name\"]}", &Value::Null)?;
        let belongs_to_job =
            |it: &&Value| it["Labels"]["minijob.name"].as_str().is_some_and(|it| it.starts_with("my-shop."));
        let left: Vec<_> = all.as_array().into_iter().flatten().filter(belongs_to_job).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
    let volume = docker.call("GET /volumes/my_shop_data", &Value::Null).expect("the volume is kept");
    assert_eq!(volume["Name"], "my_shop_data");
    docker.call("DELETE /volumes/my_shop_data", &Value::Null).expect("Docker deletes the object");
}
