//! Hostile process jobs, and the host files of containers, on a root agent without `allow_root`.

use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use serde_json::{Value, json};
use support::cluster::{Cluster, pids};
use support::command::CommandOutput;
use support::docker::DockerDaemon;

/// Runs a shell script as a batch job with additional keys, and waits for the result.
fn run(cluster: &Cluster, name: &str, script: &str, keys: &Value) -> CommandOutput {
    let mut job = json!({
        "name": name, "type": "batch", "command": "/bin/sh", "args": ["-ec", script],
        "restart": {"attempts": 0}, "reschedule": {"attempts": 0},
    });
    job.as_object_mut().expect("an object").extend(keys.as_object().expect("an object").clone());
    cluster.submit_with(&job.to_string(), &[])
}

fn private_dir(path: &Path) {
    std::fs::create_dir(path).expect("create directory");
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o700)).expect("set permissions");
}

#[test]
fn settings_that_grant_privileges_are_refused() {
    support::process::require_root();
    let cluster = Cluster::start(1);
    let root_file = cluster.server_dir().join("token");
    let cases = [
        (json!({"capabilities": ["setuid"]}), "capabilities: requires root"),
        (json!({"new_privileges": true}), "new_privileges: requires root"),
        (json!({"nice": -1}), "nice: requires root"),
        (json!({"oom_score_adj": -1}), "oom_score_adj: requires root"),
        (json!({"rlimits": {"rtprio": 1}}), "rlimits.rtprio: requires root"),
        (json!({"rlimits": {"nofile": "unlimited"}}), "rlimits.nofile: requires root"),
        (json!({"user": "nobody:disk"}), "privileged group `disk`"),
        (json!({"logs": {"file": "/proc/sys/kernel/domainname"}}), "Permission denied"),
        (json!({"env_files": [{"path": root_file, "on_node": true}]}), "not readable by"),
    ];
    std::thread::scope(|scope| {
        for (number, (keys, expected)) in cases.iter().enumerate() {
            let cluster = &cluster;
            scope.spawn(move || {
                let output = run(cluster, &format!("j{number}"), "true", keys);
                let text = format!("{}{}", output.stdout, output.stderr);
                assert!(output.code == 1 && text.contains(expected), "{keys}: {output:?}");
            });
        }
    });
}

#[test]
fn jobs_are_separated_and_own_their_volumes() {
    support::process::require_root();
    let mut cluster = Cluster::start(0);
    let (data, hidden) = (cluster.dir().join("data"), cluster.dir().join("hidden"));
    private_dir(&data);
    private_dir(&hidden);
    cluster.add_agent_with(&["--volume", &format!("data={}", data.display())]);
    let volume = |mounts: Value| json!({"volumes": {"data": {"host": "data"}}, "mounts": mounts});

    let script = "test $HOME = $PWD; test $(stat -c %u:%a /mnt) = $(id -u):700; echo x > /mnt/file";
    let owner = run(&cluster, "owner", script, &volume(json!([{"volume": "data", "to": "/mnt"}])));
    assert_eq!(owner.code, 0, "{owner:?}");
    let on_disk =
        |path: &Path| path.metadata().map(|meta| (meta.uid(), meta.mode() & 0o777)).expect("exists");
    assert_eq!((on_disk(&data), on_disk(&data.join("file"))), ((0, 0o700), (0, 0o644)));

    // A volume over `/proc` must not redirect the next mount, and a read-only mount stays read-only.
    std::fs::create_dir_all(data.join("self/fd")).expect("create directory");
    (0..100).for_each(|fd| symlink(&hidden, data.join(format!("self/fd/{fd}"))).expect("create link"));
    let mounts =
        json!([{"volume": "data", "to": "/proc"}, {"volume": "data", "to": "/mnt", "read_only": true}]);
    let cover = run(&cluster, "cover", "cat /mnt/file; ! touch /mnt/new", &volume(mounts));
    assert_eq!(cover.code, 0, "{cover:?}");

    // The victim takes all capabilities in a user namespace of its own, which `exec` must not copy.
    cluster.serve("victim", 1, "echo x > $MINIJOB_ALLOC_DIR/file; exec unshare -U --keep-caps sleep 600");
    let status = cluster.status("victim").expect("the job exists");
    let pid = pids(&status)[0];
    support::wait::until(support::wait::DEFAULT_TIMEOUT, "the victim sleeps", || {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        if name == "sleep\n" { Ok(()) } else { Err(name) }
    });
    let script = "echo $(id -u) $(grep CapEff /proc/self/status); cat $MINIJOB_ALLOC_DIR/file; pwd";
    let inside = cluster.run(&["exec", "victim", "--", "sh", "-c", script]);
    let lines: Vec<&str> = inside.stdout.lines().collect();
    assert_eq!(lines[..2], [&format!("{} CapEff: 0000000000000000", status["uid"]), "x"], "{inside:?}");

    let (task, data) = (lines[2], data.display());
    let shared = task.split("/tasks/").next().expect("a first part").to_owned() + "/shared";
    let attacks = format!(
        "'kill -0 {pid}' 'cat /proc/{pid}/environ' 'ls {task}' 'cat {shared}/file' 'cat {data}/file'"
    );
    let script = format!("for attack in {attacks}; do if $attack; then echo $attack; exit 1; fi; done");
    for (name, keys) in [("thief", json!({})), ("named", json!({"user": "nobody"}))] {
        let output = run(&cluster, name, &format!("touch $MINIJOB_ALLOC_DIR/own; {script}"), &keys);
        assert_eq!(output.code, 0, "{output:?}");
    }
}

#[test]
fn container_uses_host_files_with_the_uid_of_its_job() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image("e2e/box:1", &json!({}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    let container = |name: &str, keys: String| {
        let job =
            "type: batch\nimage: e2e/box:1\nargs: [cat, /etc/key]\nfiles: [{to: /etc/key, content: private}]";
        let policy = "docker: {network: none}\nrestart: {attempts: 0}\nreschedule: {attempts: 0}";
        cluster.submit_with(&format!("name: {name}\n{job}\n{policy}\n{keys}\n"), &[])
    };
    let root_file = cluster.server_dir().join("token").display().to_string();
    for (name, keys, expected) in [
        ("append", format!("logs: {{file: {root_file}}}"), "Permission denied"),
        ("read", format!("env_files: [{{path: {root_file}, on_node: true}}]"), "not readable by"),
    ] {
        let output = container(name, keys);
        assert!(output.code == 1 && output.stderr.contains(expected), "{output:?}");
    }

    let markers = support::markers::Markers::new(cluster.dir());
    let log = markers.path("log");
    assert_eq!(container("box", format!("logs: {{file: {log}}}")).code, 0);
    let status = cluster.status("box").expect("the job exists");
    assert_eq!(std::fs::read_to_string(&log).expect("the log exists"), "private");
    assert_eq!(status["uid"], Path::new(&log).metadata().expect("the log exists").uid());

    let alloc = cluster.agent_dir(0).join("allocs").join(status["allocs"][0]["id"].as_str().expect("an ID"));
    let file = alloc.join("files/box/etc/key");
    let thief = run(&cluster, "thief", &format!("! cat {}", file.display()), &json!({}));
    assert!(file.exists() && thief.code == 0, "{thief:?}");
}
