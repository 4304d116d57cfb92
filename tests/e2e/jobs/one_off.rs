//! `exec --new`: one-off tasks of processes and containers.

use serde_json::{Value, json};
use support::cluster::{Cluster, pids};
use support::command::run_with_stdin;
use support::docker::DockerDaemon;
use support::job;
use support::wait::{DEFAULT_TIMEOUT, until};

use super::exec::{exec, in_terminal, read_pids, wait_for_exit};

const SHOP: &str = r#"name: oneoff
services:
  db:
    image: e2e/one-off:1
    command: sh -c 'echo row >> /data/rows; echo kept > /kept/row; exec httpd -f -h /data -p 5432'
    volumes: [data:/data]
    container_name: oneoff-db
    ports: ['18432:5432']
    restart: always
    stop_grace_period: 100ms
  backup:
    image: e2e/one-off:1
    profiles: [tools]
    command: sh -c 'wget -qO /dumps/dump http://db:5432/rows && cat /dumps/dump /data/rows && ! touch /data/x'
    volumes: [data:/data, dumps:/dumps]
  unused: {image: 'e2e/absent:1', profiles: [tools]}
volumes: {data: {}, dumps: {}}
"#;

#[test]
fn process_runs_beside_a_crashing_or_stopped_job_and_leaves_nothing() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    assert_eq!(run_with_stdin(cluster.command(&["secret", "set", "password"]), "swordfish").code, 0);
    let more = "singleton: true\nsecrets: [{name: password, env: PASSWORD}]\nports: {http: {static: 18433}}";
    cluster.submit(&job::with("app", "service", 1, "echo own ${job.name}; exit 3", more));
    let refused = cluster.run(&["exec", "--new", "app", "--", "true"]);
    assert!(refused.code == 1 && refused.stderr.contains("--yes"), "{refused:?}");
    let own = in_terminal(&cluster, &["exec", "--new", "app"], "wait [y/N]\nsend y\\n\n");
    assert!(own.code == 3 && own.stdout.contains("own app"), "{own:?}");

    assert_eq!(cluster.run(&["stop", "--wait", "app"]).code, 0);
    let script = "cat; echo ${PASSWORD} >&2; test $MINIJOB_PORT_HTTP != 18433 && exit 7";
    let run =
        run_with_stdin(cluster.command(&["exec", "--new", "-i", "app", "--", "sh", "-c", script]), "in");
    assert_eq!((run.code, run.stdout.as_str(), run.stderr.as_str()), (7, "in", "swordfish\n"));
    assert_eq!(cluster.run(&["exec", "--new", "app", "--", "absent"]).code, 127);
    assert!(cluster.run(&["audit"]).stdout.contains("app/app one-off task app on n0"));

    let before = cluster.status("app").expect("job status")["allocs"].as_array().map_or(0, Vec::len);
    for kills_agent in [false, true] {
        let script = "setsid sleep 1000 & echo $$ $!; wait";
        let mut client = exec(&cluster, &["--new", "app", "--", "sh", "-c", script]);
        let started = read_pids(&mut client);
        let drain = cluster.run(&["node", "drain", "n0"]);
        assert!(drain.code == 1 && drain.stderr.contains("a one-off task of job `app`"), "{drain:?}");

        if kills_agent {
            cluster.kill_agent(0);
            cluster.start_agent(0);
        } else {
            client.kill().expect("kill the client");
        }
        assert_eq!(client.wait().expect("the client exits").code(), kills_agent.then_some(6));
        wait_for_exit(&started, "the task is stopped");
        until(DEFAULT_TIMEOUT, "its directory is removed", || {
            let count = std::fs::read_dir(cluster.agent_dir(0).join("allocs")).expect("readable").count();
            if count == before { Ok(()) } else { Err(format!("{count} directories")) }
        });
    }
    let overview = cluster.run(&["status"]).stdout + &cluster.run(&["events"]).stdout;
    assert!(!overview.contains("orphan") && !overview.contains("unknown"), "{overview}");
}

#[test]
fn process_has_its_volume_writable_only_while_the_group_is_stopped() {
    let (mut cluster, files) =
        (Cluster::start_with_long_timeout(0), tempfile::tempdir().expect("a directory"));
    let dir = files.path().display().to_string();
    cluster.add_agent_with(&["--allow-path", &dir]);
    cluster.wait_for_nodes(1);
    assert!(cluster.agent_dir(0).starts_with("/tmp"), "the task's private /tmp must hide the data directory");
    let more = format!("volumes: {{d: {{path: {dir}}}}}\nmounts: [{{volume: d, to: /mnt}}]");
    cluster.submit(&job::with("app", "service", 1, "exec sleep 1000", &more));
    cluster.wait_job("app", "the job is healthy", |status| status["health"] == "healthy");
    let touch = || cluster.run(&["exec", "--new", "app", "--", "touch", "/mnt/file"]);
    let beside = touch();
    assert!(beside.code == 1 && beside.stderr.contains("Read-only file system"), "{beside:?}");
    assert_eq!(cluster.run(&["stop", "--wait", "app"]).code, 0);
    let alone = touch();
    assert!(alone.code == 0 && files.path().join("file").exists(), "{alone:?}");
}

#[test]
fn container_shares_the_volumes_and_networks_but_is_never_a_second_writer() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker
        .image("e2e/one-off:1", &json!({"Entrypoint": ["env", "VIA=entrypoint"], "Volumes": {"/kept": {}}}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    std::fs::write(cluster.dir().join("compose.yml"), SHOP).expect("writable");
    for expected in ["healthy", "nothing changed"] {
        let run = cluster.run(&["run", "compose.yml"]);
        assert!(run.code == 0 && format!("{run:?}").contains(expected), "{run:?}");
        assert!(!format!("{run:?}").contains("absent"), "{run:?}");
    }
    let db = pids(&cluster.status("oneoff").expect("job status"));
    let shell = |flags: &[&str], script| {
        run_with_stdin(
            cluster.command(&[&["exec", "--new"], flags, &["--", "sh", "-c", script]].concat()),
            "in\n",
        )
    };
    let one_offs = || {
        let all = docker.call("GET /containers/json?all=1", &Value::Null).expect("list the containers");
        let mut all = all.as_array().expect("a list").clone();
        all.retain(|it| it["Image"] == "e2e/one-off:1" && it["Names"][0] != "/oneoff-db");
        all
    };

    let backup = cluster.run(&["exec", "--new", "oneoff/backup"]);
    assert_eq!((backup.code, backup.stdout.as_str()), (0, "row\nrow\n"), "{backup:?}");
    assert!(backup.stderr.contains("oneoff_data; `--writable`"), "{backup:?}");
    let run =
        shell(&["-i", "oneoff"], "cat - /kept/row; echo $VIA; touch /kept/x || touch /data/x || exit 7");
    assert_eq!((run.code, run.stdout.as_str()), (7, "in\nkept\nentrypoint\n"), "{run:?}");
    let run =
        shell(&["--writable", "--entrypoint=", "oneoff/db"], "touch /kept/x /data/x && echo \"[$VIA]\"");
    assert_eq!((run.code, run.stdout.as_str()), (0, "[]\n"), "{run:?}");
    assert_eq!(cluster.run(&["exec", "--new", "--entrypoint=absent", "oneoff/db"]).code, 127);
    let script = "printf '\\1'; sleep 0.2; echo ready; read word; stty size; exit $word";
    let args = ["exec", "--new", "-it", "oneoff/db", "--", "sh", "-c", script];
    let run = in_terminal(&cluster, &args, "wait ready\nsend 5\\r\n");
    assert!(run.code == 5 && run.stdout.contains("41 83"), "{run:?}");
    assert_eq!((one_offs(), pids(&cluster.status("oneoff").expect("job status"))), (Vec::new(), db));

    assert_eq!(cluster.run(&["stop", "--wait", "oneoff"]).code, 0);
    let script = "nslookup db 2>&1 | grep -q '^Name' || { echo repaired >> /data/rows; echo 1; sleep 1000; }";
    let mut client = exec(&cluster, &["--new", "oneoff/db", "--", "sh", "-c", script]);
    read_pids(&mut client);
    assert!(one_offs()[0]["Ports"].as_array().is_none_or(Vec::is_empty), "{:?}", one_offs());
    assert_eq!(cluster.run(&["run", "--detach", "compose.yml"]).code, 0);
    until(DEFAULT_TIMEOUT, "the start waits", || {
        let status = cluster.run(&["status", "oneoff"]).stdout;
        if status.contains("one-off") { Ok(()) } else { Err(status) }
    });
    assert!(docker.call("GET /containers/oneoff-db/json", &Value::Null).is_err());
    client.kill().and_then(|()| client.wait()).expect("kill the client");
    cluster.wait_job("oneoff", "the job is healthy", |status| status["health"] == "healthy");
    assert_eq!(cluster.run(&["exec", "oneoff/db", "--", "cat", "/data/rows"]).stdout, "row\nrepaired\nrow\n");
    assert_eq!((one_offs(), cluster.run(&["stop", "--wait", "oneoff"]).code), (Vec::new(), 0));
}

#[test]
fn container_reaches_the_other_tasks_of_its_group() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image("e2e/siblings:1", &json!({"StopSignal": "SIGKILL"}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    for (network, host) in [("bridge", "db"), ("shared", "127.0.0.1")] {
        let common = format!("image: 'e2e/siblings:1', docker: {{network: {network}}}");
        cluster.submit(&format!(
            "name: {network}\ntasks:\n  app: {{{common}, args: [sleep, '600']}}\n  \
             db: {{{common}, args: [httpd, -f, -h, /etc, -p, '80']}}\n"
        ));
        cluster.wait_job(network, "the job is healthy", |status| status["health"] == "healthy");
        let url = format!("http://{host}/passwd");
        let fetch = || cluster.run(&["exec", "--new", network, "app", "--", "wget", "-qO-", &url]);
        assert!(fetch().stdout.contains("root"), "{:?}", fetch());
        assert!(cluster.run(&["exec", "--new", network]).stderr.contains("available tasks: app, db"));
        assert_eq!(cluster.run(&["stop", "--wait", network]).code, 0);
        assert!(fetch().stderr.contains("wget"), "it also runs without the group: {:?}", fetch());
    }
}
