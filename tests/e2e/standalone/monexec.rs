use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Child;

use nix::sys::signal::Signal;
use support::cluster::{Cluster, live};
use support::command::{CommandOutput, clean_command};
use support::process;
use support::wait::{DEFAULT_TIMEOUT, until};

/// A monexec file with a service that crashes, and one that handles SIGINT and reads environment files.
const SHOP: &str = r#"services:
  - label: crasher
    command: /bin/sh
    args: [-c, "date +%s%N; exit 3"]
    restart_delay: 700ms
  - label: polite one
    command: ./polite
    args: ["${HOME}"]
    environment: {MAIL: of the file, OWN: "1"}
    envFiles: [dev.env, gone.env]
    stop_timeout: 15s
consul:
  permanent: [crasher]
"#;

const DEV_ENV: &str = "# overrides\nMAIL=of dev.env\n";

const POLITE: &str = "#!/bin/sh\ntrap 'echo got SIGINT; exit 0' INT\ntrap 'echo got SIGTERM; exit 0' TERM\n\
                      echo \"MAIL=$MAIL OWN=$OWN OUTSIDE=$OUTSIDE $1 in $(pwd)\"\nwhile :; do sleep 0.05; done\n";

/// Writes the monexec file, its environment file and its script to `dir`, readable by all users.
fn write_shop(dir: &Path) {
    use std::os::unix::fs::PermissionsExt;
    let write = |name: &str, text: &str, mode| {
        std::fs::write(dir.join(name), text).expect("writable");
        std::fs::set_permissions(dir.join(name), PermissionsExt::from_mode(mode)).expect("set permissions");
    };
    write("shop.yaml", SHOP, 0o644);
    write("dev.env", DEV_ENV, 0o644);
    write("polite", POLITE, 0o755);
}

/// Returns the timestamps that `crasher` printed, in milliseconds, from lines such as `shop.crasher.0 |
/// 1700000000000000000`.
fn start_times(output: &str) -> Vec<u64> {
    let crasher_lines = output.lines().filter(|line| line.contains("crasher"));
    let nanos = crasher_lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
    nanos.map(|nanos| nanos / 1_000_000).collect()
}

/// Asserts that the restart delay is constant, with slack for a busy host. With exponential backoff, the
/// fourth delay would be eight times the first.
fn assert_constant_delay(stamps: &[u64], delay: u64) {
    assert!(stamps.len() >= 5, "{stamps:?}");
    for pair in stamps.windows(2) {
        let between = pair[1] - pair[0];
        assert!((delay..4 * delay + 500).contains(&between), "{between} ms: {stamps:?}");
    }
}

/// A running `minijob supervise` and its working directory.
struct Supervised {
    child: Child,
    dir: tempfile::TempDir,
}

impl Supervised {
    fn start(dir: tempfile::TempDir, files: &[&str]) -> Self {
        let file = |name: &str| File::create(dir.path().join(name)).expect("writable");
        let mut command = clean_command(&[&["supervise"], files].concat());
        command.env("TMPDIR", dir.path()).env("OUTSIDE", "yes").current_dir(dir.path()).process_group(0);
        let child = command.stdout(file("out")).stderr(file("err")).spawn().expect("run the command");
        Self { child, dir }
    }

    fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.dir.path().join(file)).unwrap_or_default()).into_owned()
    }

    /// Waits until stdout satisfies `is_done`, and returns it.
    fn wait(&self, description: &str, is_done: impl Fn(&str) -> bool) -> String {
        until(DEFAULT_TIMEOUT, description, || {
            let out = self.read("out");
            if is_done(&out) { Ok(out) } else { Err(format!("{out}\n{}", self.read("err"))) }
        })
    }

    fn wait_for_exit(&mut self) -> i32 {
        let ended = until(DEFAULT_TIMEOUT, "supervise has exited", || {
            self.child.try_wait().ok().flatten().ok_or_else(|| self.read("err"))
        });
        ended.code().unwrap_or(-1)
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}\n{}", self.read("out"), self.read("err"));
        }
        self.child.kill().ok();
        process::kill_mentioning(self.dir.path());
        self.child.wait().ok();
    }
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("minijob-e2e-monexec-").tempdir().expect("a directory")
}

/// `supervise` keeps monexec's semantics: constant restart delays, environment files overriding
/// `environment`, an inherited environment, and SIGINT as the stop signal. Ignored keys are reported.
#[test]
fn supervise_runs_monexec_file_unmodified() {
    let dir = temp_dir();
    write_shop(dir.path());
    let here = dir.path().canonicalize().expect("resolve the path");
    let mut supervisor = Supervised::start(dir, &["shop.yaml"]);
    let out = supervisor.wait("`crasher` has started five times and `polite` once", |out| {
        start_times(out).len() >= 5 && out.contains("MAIL=")
    });
    assert_constant_delay(&start_times(&out), 700);
    let expected =
        format!("shop.polite-one.0 | MAIL=of dev.env OWN=1 OUTSIDE=yes ${{HOME}} in {}\n", here.display());
    assert!(out.contains(&expected), "{expected:?} is missing: {out}");
    let notes = supervisor.read("err");
    for part in [
        "minijob: shop.yaml: read as a monexec file\n",
        "minijob: shop.yaml:6: the label `polite one` becomes the name `polite-one`\n",
        "minijob: shop.yaml:10: file `gone.env` does not exist and is ignored\n",
        "minijob: registering services in Consul at localhost:8500, with the address of Consul's node\n",
    ] {
        assert!(notes.contains(part), "{part:?} is missing: {notes}");
    }
    process::signal(supervisor.child.id(), Signal::SIGTERM);
    assert_eq!(supervisor.wait_for_exit(), 0);
    let out = supervisor.read("out");
    assert!(out.contains("shop.polite-one.0 | got SIGINT\n") && !out.contains("got SIGTERM"), "{out}");
}

/// When a critical service exhausts its restarts, `supervise` stops all services and exits with that
/// service's code. A non-critical service has no such effect.
#[test]
fn critical_service_failure_stops_all_services() {
    let dir = temp_dir();
    let file = r#"services:
  - {label: brief, command: /bin/sh, args: [-c, "echo start; exit 4"], restart: 1, restart_delay: 100ms}
  - {label: vital, command: /bin/sh, args: [-c, "sleep 1; echo start; exit 5"], restart: 1, restart_delay: 500ms}
  - {label: other, command: /bin/sleep, args: [1000]}
critical: [vital]
"#;
    std::fs::write(dir.path().join("critical.yml"), file).expect("writable");
    let mut supervisor = Supervised::start(dir, &["critical.yml"]);
    assert_eq!(supervisor.wait_for_exit(), 5);
    let out = supervisor.read("out");
    assert_eq!(
        out.matches("critical.vital.0 | start\n").count(),
        2,
        "expected the first attempt and one restart: {out}"
    );
    assert_eq!(out.matches("critical.brief.0 | start\n").count(), 2, "{out}");
    assert!(
        supervisor.read("err").contains("minijob: critical.other.0: stopped after running for "),
        "{}",
        supervisor.read("err")
    );
    // The executor exits shortly after `supervise`.
    until(DEFAULT_TIMEOUT, "all processes have exited", || {
        match process::mentioning(supervisor.dir.path()) {
            left if left.is_empty() => Ok(()),
            left => Err(format!("{left:?}")),
        }
    });
}

/// On a cluster, the file runs with the same delays, variables and stop signal. A note explains that
/// `critical` does not stop other services there.
#[test]
fn run_submits_monexec_file_to_cluster() {
    let cluster = Cluster::start(1);
    write_shop(cluster.dir());
    let critical = "  - {label: vital, command: /bin/false, restart: 1, restart_delay: 100ms}\ncritical: [vital]\nconsul:";
    let file = SHOP.replace("consul:", critical);
    std::fs::write(cluster.dir().join("shop.yaml"), file).expect("writable");
    let answer = cluster.run(&["run", "--detach", "shop.yaml"]);
    assert_eq!(answer.code, 0, "{answer:?}");
    assert!(answer.stderr.contains("shop.yaml:13: when `vital` exhausts its restart attempts"), "{answer:?}");

    let logs = || cluster.run(&["logs", "shop"]).stdout;
    let out = until(DEFAULT_TIMEOUT, "`crasher` has started five times and `polite` once", || {
        let out = logs();
        if start_times(&out).len() >= 5 && out.contains("MAIL=") { Ok(out) } else { Err(out) }
    });
    assert_constant_delay(&start_times(&out), 700);
    assert!(out.contains("MAIL=of dev.env OWN=1 OUTSIDE= ${HOME} in "), "{out}");

    let vital = |status: &serde_json::Value| {
        let allocs = status["allocs"].as_array().cloned().unwrap_or_default();
        allocs.into_iter().find(|alloc| alloc["group"] == "vital").unwrap_or_default()
    };
    let status = cluster
        .wait_job("shop", "the critical service has failed", |status| vital(status)["state"] == "failed");
    assert_eq!(vital(&status)["tasks"][0]["attempt"], 2, "{status}");
    assert_eq!(live(&status).count(), 2, "the other services must keep running: {status}");

    let stopped = cluster.run(&["stop", "shop"]);
    assert_eq!(stopped.code, 0, "{stopped:?}");
    until(DEFAULT_TIMEOUT, "the service receives SIGINT", || {
        let out = logs();
        if out.contains("got SIGINT") { Ok(()) } else { Err(out) }
    });
    assert!(!logs().contains("got SIGTERM"), "{}", logs());
}

/// Submitting the converted file after the original changes nothing.
#[test]
fn converted_monexec_file_equals_original_job() {
    let cluster = Cluster::start(1);
    write_shop(cluster.dir());
    let converted = cluster.run(&["convert", "monexec", "shop.yaml"]);
    assert_eq!(converted.code, 0, "{converted:?}");
    assert_eq!(cluster.run(&["run", "--detach", "shop.yaml"]).code, 0);
    let again = cluster.submit(&converted.stdout);
    assert!(again.stdout.starts_with("shop: nothing changed, version 1"), "{again:?}");
    cluster.wait_job("shop", "the job is running", |status| status["groups"]["polite-one"]["running"] == 1);
    let plan = cluster.run(&["plan", "shop.yaml", "--exit-code"]);
    assert_eq!(plan.code, 0, "{plan:?}");
}

/// Errors include the file, line and value, and no process is started.
#[test]
fn monexec_errors_report_their_location() {
    let dir = temp_dir();
    let file = "services:\n  - command: echo hello\n  - label: late\n    command: /bin/late\n    \
                stop_timeout: soon\n    restart: 2000000\ncritical: late\n";
    std::fs::write(dir.path().join("bad.yml"), file).expect("writable");
    for command in ["supervise", "run", "plan", "validate"] {
        let answer =
            clean_command(&[command, "bad.yml"]).current_dir(dir.path()).output().expect("run the command");
        let answer = CommandOutput::from(answer);
        assert_eq!((answer.code, answer.stdout.as_str()), (2, ""), "{answer:?}");
        for part in [
            "bad.yml:5:19: `stop_timeout` is `soon`, expected a duration",
            "bad.yml:6:14: `restart` is `2000000`, expected a whole number from -1 to 1000000",
            "bad.yml:7:11: `critical` is `late`, expected a list of labels",
        ] {
            assert!(answer.stderr.contains(part), "{part:?} is missing: {answer:?}");
        }
    }
    let fixed =
        file.replace("soon", "5s").replace("2000000", "2").replace("critical: late", "critical: [late]");
    std::fs::write(dir.path().join("bad.yml"), fixed).expect("writable");
    let answer =
        clean_command(&["validate", "bad.yml"]).current_dir(dir.path()).output().expect("run the command");
    let answer = CommandOutput::from(answer);
    assert!(
        answer.stderr.contains("bad.yml:2:5: the converted job is invalid: `command` is `echo hello`"),
        "{answer:?}"
    );
    assert_eq!(answer.code, 2);
    assert!(process::mentioning(dir.path()).is_empty());
}
