use serde_json::{Value, json};
use support::cluster::Cluster;
use support::docker::DockerDaemon;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Returns a job whose container adds a line to a file in its image's `VOLUME` at every start.
fn job(revision: u32, extra: &str) -> String {
    format!(
        "name: kept\nimage: e2e/volume:1\nargs: [sh, -c, 'echo {revision} >> /data/rows; exec sleep 600']\n\
         resources: {{cpu: 1m}}\nupdate: {{order: start_first, min_healthy_time: 1s}}\n{extra}\n"
    )
}

#[test]
fn image_volume_is_kept_until_it_is_deleted_by_name() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image("e2e/volume:1", &json!({"Volumes": {"/data": {}}}));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    let deploy = |revision, extra| {
        let run = cluster.submit_with(&job(revision, extra), &[]);
        (run.code, run.stdout + &run.stderr)
    };
    let rows = || cluster.run(&["exec", "kept", "--", "cat", "/data/rows"]).stdout;
    let exists = |name: &str| docker.call(&format!("GET /volumes/{name}"), &Value::Null).is_ok();

    for (revision, expected) in [(1, "1\n"), (2, "1\n2\n")] {
        let (code, output) = deploy(revision, "");
        assert!(code == 0 && output.contains("does not fail over"), "{output}");
        assert_eq!(rows(), expected);
    }
    let external = "volumes: {x: {docker: absent, external: true}}\nmounts: [{volume: x, to: /x}]";
    let (code, output) = deploy(3, external);
    assert!(code != 0 && output.contains("docker volume create absent"), "{output}");
    docker.call("POST /volumes/create", &json!({"Name": "plain"})).expect("create a volume");
    let other =
        "volumes: {x: {docker: plain, options: {type: tmpfs, device: tmpfs}}}\nmounts: [{volume: x, to: /x}]";
    let (code, output) = deploy(3, other);
    assert!(code != 0 && output.contains("minijob volume rm plain"), "{output}");
    assert_eq!(rows(), "1\n2\n", "the old allocation was not stopped");
    let list = cluster.run(&["volume", "list"]).stdout;
    let name =
        list.split_whitespace().find(|word| word.starts_with("minijob_kept_")).expect(&list).to_owned();
    assert!(cluster.run(&["volume", "rm", &name]).stderr.contains("in use by kept.0"));

    let remove = |volume: &str| {
        assert_eq!(cluster.run(&["stop", "--purge", "kept"]).code, 0);
        assert!(exists(volume));
        until(DEFAULT_TIMEOUT, "the volume can be deleted", || {
            let removal = cluster.run(&["volume", "rm", "--yes", volume]);
            if removal.code == 0 { Ok(()) } else { Err(removal.stderr) }
        });
        assert!(!exists(volume) && !exists(&name));
    };
    remove(&name);

    let alias = json!({"Name": name, "Labels": {"minijob.alias-of": "adopted"}});
    for volume in [json!({"Name": "adopted"}), alias] {
        docker.call("POST /volumes/create", &volume).expect("create a volume");
    }
    assert_eq!(deploy(4, "").0, 0);
    assert!(cluster.run(&["volume", "list"]).stdout.contains("adopted"));
    let (code, output) = deploy(5, "docker: {ephemeral: true}");
    assert!(code == 0 && !output.contains("does not fail over"), "{output}");
    assert_eq!(rows(), "5\n");
    remove("adopted");
}

#[test]
fn ephemeral_volume_survives_a_new_container_and_outlasts_four_allocations() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image("e2e/volume:1", &json!({"Volumes": {"/data": {}}}));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);

    let file = job(1, "docker: {ephemeral: true, recreate: true}\nrestart: {delay: 100ms}");
    assert_eq!(cluster.submit_with(&file.replace("name: kept", "name: cache"), &[]).code, 0);
    let exec = |script| cluster.run(&["exec", "cache", "--", "sh", "-c", script]).stdout;
    exec("echo old >/tmp/layer");

    assert_eq!(cluster.run(&["signal", "cache", "-s", "KILL"]).code, 0);
    until(DEFAULT_TIMEOUT, "a new container has both rows", || match exec("cat /data/rows /tmp/layer") {
        rows if rows == "1\n1\n" => Ok(()),
        rows => Err(rows),
    });

    let mount = exec("grep ' /data ' /proc/self/mountinfo");
    let volume = mount.split('/').skip_while(|part| *part != "volumes").nth(1).expect(&mount);
    let inspect = || docker.call(&format!("GET /volumes/{volume}"), &Value::Null);
    for _ in 0..4 {
        assert_eq!(cluster.run(&["restart", "cache"]).code, 0);
    }
    assert_eq!(exec("cat /data/rows"), "1\n", "a new allocation starts empty");
    let retired = inspect().expect("the volume is kept");
    assert!(format!("{retired:?}").contains("default/cache.0/cache:/data"), "{retired:?}");

    assert_eq!(cluster.run(&["stop", "--wait", "cache"]).code, 0);
    until(DEFAULT_TIMEOUT, "the volume is deleted", || inspect().err().ok_or("it exists".to_owned()));
}
