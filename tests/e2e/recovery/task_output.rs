//! Output and values reach their destination unchanged.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::json;
use support::cluster::Cluster;
use support::disk::with_own_mounts;
use support::docker::DockerDaemon;
use support::job;
use support::markers::Markers;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Reopens the standard streams by path, and prints the variables that describe the user.
const REOPEN: &str = "set -e; echo a; echo b > /dev/stdout; echo c >> /proc/self/fd/1; cat /dev/stdin; \
    echo $USER $LOGNAME $HOME > /dev/stdout; echo d >> /dev/stderr";

/// Waits until `minijob logs` prints exactly these bytes.
fn wait_for_logs(cluster: &Cluster, job: &str, expected: &[u8]) {
    until(DEFAULT_TIMEOUT, "the logs are complete", || {
        let printed = cluster.command(&["logs", job]).output().expect("the program runs").stdout;
        let end = printed[printed.len().saturating_sub(200)..].escape_ascii();
        if printed == expected { Ok(()) } else { Err(format!("{job}: {} bytes: {end}", printed.len())) }
    });
}

fn log_dir(cluster: &Cluster, job: &str) -> PathBuf {
    let status = cluster.wait_job(job, "the job is running", |status| status["running"] == 1);
    cluster.agent_dir(0).join("allocs").join(status["allocs"][0]["id"].as_str().expect("an ID")).join("logs")
}

#[test]
fn any_user_can_reopen_the_standard_streams_in_tasks_exec_and_checks() {
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--allow-user", "daemon,4711"]);
    let isolated = "user: daemon\nisolate: {pid: true, ipc: true, mount: true}\ncapabilities: []";
    for (name, extra, login) in [
        ("plain", "user: nobody", "nobody nobody /nonexistent"),
        ("isolated", isolated, "daemon daemon /usr/sbin"),
        ("numeric", "user: '4711:4711'", "4711 4711 /"),
    ] {
        let extra = format!("{extra}\nservices: [{{checks: [{{script: {}}}]}}]", json!(["sh", "-c", REOPEN]));
        cluster.submit(&job::with(name, "service", 1, &format!("{REOPEN}; exec sleep 1000"), &extra));
        cluster.wait_job(name, "the script check passes", |status| status["healthy"] == 1);
        let expected = format!("a\nb\nc\n{login}\n");
        wait_for_logs(&cluster, name, format!("{expected}d\n").as_bytes());
        let exec = cluster.run(&["exec", "-i", name, "--", "sh", "-c", REOPEN]);
        assert_eq!((exec.code, &exec.stdout, exec.stderr.as_str()), (0, &expected, "d\n"), "{exec:?}");
    }
    let other = cluster.run(&["exec", "--user", "daemon", "plain", "--", "sh", "-c", REOPEN]);
    assert_eq!(other.stdout, "a\nb\nc\ndaemon daemon /usr/sbin\n", "{other:?}");
}

/// nginx also overwrites its environment, from which checks and `exec` would otherwise copy theirs.
#[test]
fn nginx_logs_to_dev_stderr_and_its_checks_get_the_environment() {
    let cluster = Cluster::start(1);
    cluster.submit(
        "name: web
command: /bin/sh
args: [-c, 'exec /usr/sbin/nginx -p . -c nginx.conf -e /dev/stderr']
env: {COLOR: red}
files: [{to: nginx.conf, content: 'daemon off; pid pid; error_log /dev/stderr notice; events {}'}]
services: [{checks: [{script: [sh, -c, 'sleep 0.5; test $COLOR$USER = red$(id -u)'], interval: 1s}]}]
",
    );
    cluster.wait_job("web", "the script check passes", |status| status["healthy"] == 1);
    assert!(cluster.run(&["logs", "web"]).stdout.contains("start worker process"));
    let exec = cluster.run(&["exec", "web", "--", "sh", "-c", "echo $COLOR $USER"]);
    let uid = &cluster.status("web").expect("the job exists")["uid"];
    assert_eq!(exec.stdout, format!("red {uid}\n"), "{exec:?}");
}

/// Runs the same jobs as a process and as a container.
fn with_both_drivers(test: impl Fn(&Cluster, &str, &dyn Fn(&[&str]) -> String)) {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image("e2e/box:1", &json!({}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    test(&cluster, "process", &|args| format!("name: process\ncommand: /bin/sh\nargs: {}\n", json!(args)));
    test(&cluster, "container", &|args| {
        format!("name: container\nimage: e2e/box:1\nargs: {}\n", json!([&["sh"], args].concat()))
    });
}

#[test]
fn values_binary_output_and_long_lines_are_unchanged() {
    with_both_drivers(|cluster, name, job| {
        let script = r#"printf '[%s]' "$@" "$A" "$B" "$C" "$D"; printf '\377\0\r\n'
            for n in 16384 200000; do head -c $n /dev/zero | tr '\0' x; echo; done; seq 10000; printf end"#;
        let odd = " $x $$ %s 'a' \"b\" \\n c=d\ne ";
        let env = format!("env: {{A: 1.10, B: 010, C: yes, D: {}}}", json!(odd));
        let text = format!("{}type: batch\n{env}\n", job(&["-c", script, "sh", odd, ""]));
        let result = cluster.submit_with(&text, &["--wait"]);
        assert_eq!(result.code, 0, "{result:?}");
        let values = format!("[{odd}][][1.10][010][yes][{odd}]");
        let numbers: String = (1..=10_000).map(|number| format!("{number}\n")).collect();
        let lines = format!("{}\n{}\n{numbers}end", "x".repeat(16_384), "x".repeat(200_000));
        wait_for_logs(cluster, name, &[values.as_bytes(), b"\xff\0\r\n", lines.as_bytes()].concat());
    });
}

/// Prints each line that `say` appends to a file in the task's directory.
const ECHO: &str = "cd $MINIJOB_TASK_DIR; touch said; exec tail -n +1 -f said";

fn say(cluster: &Cluster, job: &str, line: &str) {
    until(DEFAULT_TIMEOUT, "the task has the line", || {
        let result =
            cluster.run(&["exec", job, "--", "sh", "-c", &format!("echo {line} >> $MINIJOB_TASK_DIR/said")]);
        if result.code == 0 { Ok(()) } else { Err(format!("{result:?}")) }
    });
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir)
        .expect("the directory exists")
        .map(|entry| entry.expect("readable").path())
        .collect()
}

/// After each accident, the next line reaches `logs`, a running `logs -f` and `logs.file`.
#[test]
fn output_continues_whatever_happens_to_the_log_files() {
    type Accident = fn(&Path);
    let accidents: [(&str, Accident); 5] = [
        ("nothing", |_| {}),
        ("truncated", |dir| {
            files_in(dir).iter().for_each(|file| std::fs::write(file, "").expect("truncate"))
        }),
        ("deleted", |dir| files_in(dir).iter().for_each(|file| std::fs::remove_file(file).expect("delete"))),
        ("renamed", |dir| {
            let rename = |file: &PathBuf| std::fs::rename(file, format!("{}-old", file.display()));
            files_in(dir).iter().for_each(|file| rename(file).expect("rename"));
        }),
        ("no-directory", |dir| std::fs::remove_dir_all(dir).expect("delete the directory")),
    ];
    with_both_drivers(|cluster, name, job| {
        let parent = cluster.dir().join(name);
        std::fs::create_dir(&parent).expect("writable");
        std::fs::set_permissions(&parent, std::os::unix::fs::PermissionsExt::from_mode(0o777))
            .expect("chmod");
        let file = Markers::new(&parent).path("out.log");
        cluster.submit(&format!("{}logs: {{file: {file}}}\n", job(&["-c", ECHO])));
        let dirs = [log_dir(cluster, name), parent.join("notes")];
        let mut follow = cluster.command(&["logs", "-f", name]).stdout(Stdio::piped()).spawn().expect("run");
        let mut followed = BufReader::new(follow.stdout.take().expect("piped")).lines().map_while(Result::ok);
        for (line, accident) in accidents {
            dirs.iter().for_each(|dir| accident(dir));
            say(cluster, name, line);
            wait_for_logs(cluster, name, format!("{line}\n").as_bytes());
            assert_eq!(followed.next().as_deref(), Some(line), "{name}");
            until(DEFAULT_TIMEOUT, "`logs.file` has the line", || {
                let text = std::fs::read_to_string(&file).unwrap_or_default();
                if text == format!("{line}\n") { Ok(()) } else { Err(text) }
            });
        }
        follow.kill().ok();
        follow.wait().ok();
    });
}

#[test]
fn gap_from_a_full_disk_is_marked_and_output_resumes() {
    with_own_mounts(|| {
        let cluster = Cluster::start_with_long_timeout(1);
        let disk = support::disk::Disk::mount(&cluster.dir().join("small"), 64 << 10);
        let file = Markers::new(&cluster.dir().join("small")).path("out.log");
        cluster.submit(&job::with("talk", "service", 1, ECHO, &format!("logs: {{file: {file}}}")));
        cluster.wait_job("talk", "the job is running", |status| status["running"] == 1);
        disk.fill();
        say(&cluster, "talk", "lost");
        let cause = format!("[minijob: cannot append to {file}: No space left on device (os error 28)]");
        wait_for_logs(&cluster, "talk", format!("lost\n{cause}\n").as_bytes());
        disk.empty();
        say(&cluster, "talk", "kept");
        until(DEFAULT_TIMEOUT, "the file marks the gap", || {
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            if text.contains("5 bytes of output were dropped") && text.ends_with("]\nkept\n") {
                Ok(())
            } else {
                Err(text)
            }
        });
    });
}
