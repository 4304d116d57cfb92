//! A pipeline with a token for `pr-*` deploys a preview, and removes it.

use serde_json::{Value, json};
use support::cluster::Cluster;
use support::docker::DockerDaemon;

const JOB: &str = "name: app\nimage: e2e/preview:1\nargs: [sh, -c, 'echo row >/up/file; exec sleep 600']\n\
                   resources: {cpu: 1m}\nsecrets: [DB_PASSWORD]\n";

#[test]
fn preview_is_removed_with_its_own_data_and_nothing_else() {
    let docker = DockerDaemon::start(&[]);
    let _netns = docker.enter();
    docker.image("e2e/preview:1", &json!({"Volumes": {"/data": {}}}));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);

    let run = |line: &str, code| {
        let output = cluster.run(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.code, code, "{line}: {output:?}");
        output
    };
    let token = run("token create ci --role operator --scope pr-*", 0).stdout;
    let in_ci = |line: &str, code| run(&format!("--token {} {line}", token.trim()), code);
    let write = |name, text: &str| std::fs::write(cluster.dir().join(name), text).expect("writable");
    let volumes = || {
        docker.call("GET /volumes", &Value::Null).expect("Docker responds")["Volumes"]
            .as_array()
            .map(Vec::len)
    };

    write(".env", "DB_PASSWORD='pa$$ #1'\nUNUSED=\n");
    write("app.yml", &format!("{JOB}volumes: ['uploads:/up']"));
    run("secret import -n prod .env", 0);
    run("run -n prod app.yml", 0);
    in_ci("secret import -n pr-1 .env", 0);
    in_ci("run -n pr-1 app.yml", 0);
    assert!(in_ci("exec pr-1/app.app -- busybox env", 0).stdout.contains("DB_PASSWORD=pa$$ #1\n"));

    for command in
        ["events", "top", "history", "export", "uptime", "service list", "deployment status", "alloc status"]
    {
        run(&format!("{command} prod/app.app"), 0);
    }

    in_ci("run -n prod app.yml", 5);
    in_ci("namespace rm prod --yes", 5);
    run("namespace rm default --yes", 2);
    let shown = in_ci("namespace rm pr-1", 1).stderr;
    assert!(
        ["job app", "secret db-password", "pr-1.app_uploads"].iter().all(|it| shown.contains(it)),
        "{shown}"
    );
    assert_eq!(volumes(), Some(4));

    in_ci("namespace rm pr-1 --yes", 0);
    assert_eq!(volumes(), Some(2));
    assert!(in_ci("namespace rm pr-1", 0).stdout.contains("nothing to remove"));
    for list in ["ls", "secret ls", "volume ls"] {
        let listed = run(list, 0).stdout;
        assert!(listed.contains("prod") && !listed.contains("pr-1"), "{listed}");
    }

    // Naming a volume of another namespace must not be a way to delete it.
    run("stop --purge --wait prod/app", 0);
    write(
        "app.yml",
        &format!("{JOB}volumes: {{up: {{docker: prod.app_uploads}}}}\nmounts: [{{volume: up, to: /up}}]"),
    );
    in_ci("secret import -n pr-2 .env", 0);
    assert!(in_ci("run -n pr-2 app.yml", 1).stderr.contains("another namespace may need"));
    run("run -n pr-2 app.yml", 1);

    write(
        "compose.yml",
        "name: shop\nservices: {web: {image: 'e2e/preview:1', command: sleep 600, init: true}}",
    );
    assert!(in_ci("run -n pr-2 compose.yml", 1).stderr.contains("--project-name pr-2-shop"));
    in_ci("run -n pr-2 --project-name pr-2-shop compose.yml", 0);

    in_ci("namespace rm pr-2 --yes", 0);
    assert_eq!(volumes(), Some(2));
}
