use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use nix::sys::signal::Signal;
use support::command::{CommandOutput, clean_command, program};
use support::process;
use support::wait::{DEFAULT_TIMEOUT, until};

/// A running `minijob supervise` and the directory with its job files.
struct Supervised {
    child: Child,
    dir: tempfile::TempDir,
}

fn jobs_dir(files: &[(&str, String)]) -> tempfile::TempDir {
    let dir = tempfile::Builder::new().prefix("minijob-e2e-supervise-").tempdir().expect("a directory");
    std::fs::create_dir(dir.path().join("jobs")).expect("writable");
    for (name, text) in files {
        std::fs::write(dir.path().join("jobs").join(name), text).expect("writable");
    }
    dir
}

impl Supervised {
    fn with_files(with_files: &[(&str, String)]) -> Self {
        Self::start(jobs_dir(with_files), |dir| {
            clean_command(&["supervise", &dir.join("jobs").to_string_lossy()])
        })
    }

    fn start(dir: tempfile::TempDir, command: impl FnOnce(&Path) -> Command) -> Self {
        let out = File::create(dir.path().join("out")).expect("writable");
        Self::start_with(dir, out.into(), command)
    }

    fn start_with(dir: tempfile::TempDir, out: Stdio, command: impl FnOnce(&Path) -> Command) -> Self {
        let err = File::create(dir.path().join("err")).expect("writable");
        let mut command = command(dir.path());
        command.env("TMPDIR", dir.path()).current_dir(dir.path()).process_group(0);
        let child = command.stdout(out).stderr(err).spawn().expect("run the command");
        Self { child, dir }
    }

    fn out(&self) -> String {
        self.read("out")
    }

    fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.path(file)).unwrap_or_default()).into_owned()
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    fn write_job(&self, file: &str, text: &str) {
        std::fs::write(self.path("jobs").join(file), text).expect("writable");
    }

    /// Waits until a line of `file` contains `text`, and returns that line.
    fn wait_for_line(&self, file: &str, text: &str) -> String {
        until(DEFAULT_TIMEOUT, &format!("`{text}` in {file}"), || {
            let all = self.read(file);
            all.lines().find(|line| line.contains(text)).map(str::to_owned).ok_or(all.clone())
        })
    }

    /// Waits until the task with this label has started `times` times, and returns its latest PID.
    fn pid(&self, label: &str, times: usize) -> u32 {
        let prefix = format!("minijob: {label}: started, pid ");
        until(DEFAULT_TIMEOUT, &format!("{label} started {times} times"), || {
            let all = self.read("err");
            let starts: Vec<&str> = all.lines().filter_map(|line| line.strip_prefix(&prefix)).collect();
            let last = starts.last().filter(|_| starts.len() >= times).map(|rest| rest.split(',').next());
            last.flatten().and_then(|pid| pid.parse().ok()).ok_or(all.clone())
        })
    }

    fn signal(&self, signal: Signal) {
        process::signal(self.child.id(), signal);
    }

    fn wait_for_exit(&mut self) -> i32 {
        let ended = until(DEFAULT_TIMEOUT, "supervise has exited", || {
            self.child.try_wait().ok().flatten().ok_or_else(|| self.read("err"))
        });
        ended.code().unwrap_or(-1)
    }

    fn wait_for_cleanup(&self, timeout: Duration) {
        until(timeout, "all processes have exited and the directory is removed", || {
            let left = process::mentioning(self.dir.path());
            let names = std::fs::read_dir(self.dir.path()).into_iter().flatten().flatten();
            let names: Vec<_> = names.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
            let is_gone = !names.iter().any(|name| name.starts_with("minijob-supervise-"));
            if left.is_empty() && is_gone { Ok(()) } else { Err(format!("{left:?} {names:?}")) }
        });
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}\n{}", self.out(), self.read("err"));
        }
        self.child.kill().ok();
        process::kill_mentioning(self.dir.path());
        self.child.wait().ok();
    }
}

fn service(name: &str, script: &str) -> String {
    support::job::shell(name, 1, script)
}

const SLEEP_SCRIPT: &str = "exec sleep 1000";

/// Once the restart attempts are exhausted, `supervise` exits with the task's exit code.
#[test]
fn crashing_task_restarts_with_delay_and_sets_exit_code() {
    let restart = "restart: {attempts: 2, delay: 500ms, backoff: constant, jitter: 0%}";
    let script = "date +%s%N; echo to-stderr >&2; exit 7";
    let mut supervisor =
        Supervised::with_files(&[("crash.yml", support::job::with("crash", "service", 1, script, restart))]);
    assert_eq!(supervisor.wait_for_exit(), 7);
    let out = supervisor.out();
    let stamps: Vec<u64> = out
        .lines()
        .filter_map(|line| line.strip_prefix("crash | ")?.parse::<u64>().ok())
        .map(|nanos| nanos / 1_000_000)
        .collect();
    assert_eq!(stamps.len(), 3, "{out}");
    for pair in stamps.windows(2) {
        let delay = pair[1] - pair[0];
        assert!((500..3000).contains(&delay), "{delay} ms");
    }
    assert_eq!(out.matches("crash | to-stderr").count(), 3, "{out}");
    let stderr = supervisor.read("err");
    assert!(stderr.contains("minijob: crash: exited with code 7 after "), "{stderr}");
    assert!(stderr.contains("; next attempt (2 of 3) in 5"), "{stderr}");
    assert!(stderr.contains("; gave up after 3 attempts"), "{stderr}");
    supervisor.wait_for_cleanup(DEFAULT_TIMEOUT);
}

/// Without a critical task, the other tasks keep running, and the final exit code shows whether any task
/// failed.
#[test]
fn exit_code_reports_failure_after_all_tasks_finish() {
    let files = [
        ("good.yml", support::job::batch("good", "sleep 1; echo good is done")),
        ("bad.yml", support::job::batch("bad", "exit 9")),
    ];
    let mut both = Supervised::with_files(&files);
    assert_eq!(both.wait_for_exit(), 1);
    assert!(both.out().contains("good | good is done"), "{}", both.out());
    let mut good = Supervised::with_files(&files[..1]);
    assert_eq!(good.wait_for_exit(), 0);
}

/// On SIGTERM, every task gets its stop signal, and a task that ignores it is killed at its stop timeout.
/// `supervise` waits for all of them.
#[test]
fn sigterm_stops_all_tasks_gracefully() {
    let polite = "trap 'sleep 0.5; echo bye; exit 0' TERM; echo ready; while :; do sleep 0.05; done";
    let deaf = "trap '' TERM; echo ready; while :; do sleep 0.05; done";
    let deaf = support::job::with("deaf", "service", 1, deaf, "stop_timeout: 1s");
    let mut supervisor =
        Supervised::with_files(&[("polite.yml", service("polite", polite)), ("deaf.yml", deaf)]);
    supervisor.wait_for_line("out", "polite | ready");
    supervisor.wait_for_line("out", "deaf | ready");
    let deaf = supervisor.pid("deaf", 1);
    let start = Instant::now();
    supervisor.signal(Signal::SIGTERM);
    supervisor.wait_for_line("out", "polite | bye");
    assert!(process::is_alive(deaf), "the task was killed before its stop timeout");
    assert_eq!(supervisor.wait_for_exit(), 0);
    assert!(start.elapsed() >= Duration::from_secs(1), "{:?}", start.elapsed());
    assert!(!process::is_alive(deaf));
    assert!(
        supervisor.read("err").contains("minijob: deaf: stopped after running for "),
        "{}",
        supervisor.read("err")
    );
    supervisor.wait_for_cleanup(DEFAULT_TIMEOUT);
}

#[test]
fn second_sigterm_kills_tasks_immediately() {
    let deaf = "trap '' TERM; echo ready; while :; do sleep 0.05; done";
    let deaf = support::job::with("deaf", "service", 1, deaf, "stop_timeout: 1h");
    let mut supervisor = Supervised::with_files(&[("deaf.yml", deaf)]);
    supervisor.wait_for_line("out", "deaf | ready");
    supervisor.signal(Signal::SIGTERM);
    supervisor.wait_for_line("err", "deaf: stopping");
    supervisor.signal(Signal::SIGTERM);
    assert_eq!(supervisor.wait_for_exit(), 128 + 15);
    supervisor.wait_for_cleanup(DEFAULT_TIMEOUT);
}

/// SIGHUP reloads the job files. If any file is invalid, nothing changes.
#[test]
fn sighup_restarts_only_changed_jobs() {
    let files = [
        ("stays.yml", service("stays", SLEEP_SCRIPT)),
        ("changes.yml", service("changes", SLEEP_SCRIPT)),
        ("goes.yml", service("goes", SLEEP_SCRIPT)),
    ];
    let mut supervisor = Supervised::with_files(&files);
    let before = [supervisor.pid("stays", 1), supervisor.pid("changes", 1), supervisor.pid("goes", 1)];

    supervisor.write_job("new.yml", "name: new\ncomand: /bin/true\n");
    supervisor.signal(Signal::SIGHUP);
    supervisor.wait_for_line("err", "nothing was changed");
    assert!(before.iter().all(|pid| process::is_alive(*pid)));

    supervisor.write_job("new.yml", &service("new", SLEEP_SCRIPT));
    supervisor.write_job("changes.yml", &service("changes", "exec sleep 2000"));
    std::fs::remove_file(supervisor.path("jobs/goes.yml")).expect("remove the file");
    supervisor.signal(Signal::SIGHUP);
    let after = [supervisor.pid("new", 1), supervisor.pid("changes", 2)];
    until(DEFAULT_TIMEOUT, "the removed job's task has exited", || {
        if process::is_alive(before[2]) { Err("still running".to_owned()) } else { Ok(()) }
    });
    assert!(process::is_alive(before[0]) && !process::is_alive(before[1]));
    assert!(after.iter().all(|pid| process::is_alive(*pid)));
    assert_eq!(supervisor.pid("stays", 1), before[0]);
    supervisor.signal(Signal::SIGINT);
    assert_eq!(supervisor.wait_for_exit(), 0);
}

/// As in a shell, the exit code is 127 for a missing program and 126 for a file that is not executable.
#[test]
fn unrunnable_program_uses_shell_exit_codes() {
    for (program, code) in [("no-such-program", 127), ("./no-such-program", 127), ("/etc/passwd", 126)] {
        let mut supervisor = Supervised::start(jobs_dir(&[]), |_| {
            clean_command(&["supervise", "--restart-delay", "100ms", "--", program])
        });
        assert_eq!(supervisor.wait_for_exit(), code, "{program}");
        supervisor.wait_for_line("err", "gave up after 4 attempts");
        supervisor.wait_for_line("err", "could not start");
    }
}

/// A task's exit is reported after its output. With `--json`, the exit has structured fields.
#[test]
fn exit_is_reported_after_output_and_as_json() {
    let script = "echo first; printf last; exit 3";
    let dir = jobs_dir(&[]);
    // Send both streams to one file to get the order that a terminal would show.
    let both = std::fs::File::create(dir.path().join("out")).expect("writable");
    let mut command = clean_command(&["supervise", "--restart", "no", "--", "/bin/sh", "-c", script]);
    command.stdout(both.try_clone().expect("a copy")).stderr(both);
    assert_eq!(command.status().expect("run the command").code(), Some(3));
    let shown = std::fs::read_to_string(dir.path().join("out")).expect("text");
    let lines: Vec<&str> = shown.lines().filter(|line| !line.contains("started, pid")).collect();
    assert_eq!(lines[..2], ["sh | first", "sh | last"], "{shown}");
    assert!(lines[2].ends_with("; gave up"), "{shown}");

    let mut supervisor = Supervised::start(dir, |_| {
        clean_command(&["supervise", "--json", "--restart", "no", "--", "/bin/sh", "-c", script])
    });
    assert_eq!(supervisor.wait_for_exit(), 3);
    let ended: serde_json::Value =
        serde_json::from_str(&supervisor.wait_for_line("err", "\"ended\"")).expect("a document");
    assert_eq!(
        (&ended["task"], &ended["attempt"], &ended["exit_code"]),
        (&"sh".into(), &1.into(), &3.into())
    );
    assert_eq!((&ended["reason"], &ended["then"]), (&"exit".into(), &"gave_up".into()));
    let time = ended["time"].as_str().and_then(|time| time.parse::<Timestamp>().ok());
    assert!(
        time.is_some_and(|time| Timestamp::now().duration_since(time).unsigned_abs() < DEFAULT_TIMEOUT),
        "{ended}"
    );
}

/// With `--json`, each attempt has one `ended` event. A stop during backoff produces a note about the signal
/// and one `stopped` event.
#[test]
fn stop_during_backoff_is_reported_once() {
    let mut supervisor = Supervised::start(jobs_dir(&[]), |_| {
        clean_command(&["supervise", "--json", "--", "/bin/sh", "-c", "exit 3"])
    });
    supervisor.wait_for_line("err", "\"retry\"");
    process::signal(supervisor.child.id(), Signal::SIGTERM);
    supervisor.wait_for_line("err", "stopping all tasks");
    supervisor.wait_for_exit();
    let stderr = std::fs::read_to_string(supervisor.dir.path().join("err")).expect("text");
    let events: Vec<serde_json::Value> =
        stderr.lines().map(|line| serde_json::from_str(line).expect("a document")).collect();
    let events_of = |event: &str| events.iter().filter(|stderr| stderr["event"] == event).collect::<Vec<_>>();
    let attempts: Vec<_> = events_of("ended").iter().map(|end| end["attempt"].as_u64()).collect();
    assert!(attempts.windows(2).all(|two| two[0] < two[1]), "{stderr}");
    assert!(
        events_of("note")
            .iter()
            .any(|note| note["message"].as_str().is_some_and(|text| text.starts_with("stopping"))),
        "{stderr}"
    );
    assert_eq!(events_of("stopped").len(), 1, "{stderr}");
}

#[test]
fn successful_batch_command_is_not_restarted() {
    let mut supervisor =
        Supervised::start(jobs_dir(&[]), |_| clean_command(&["supervise", "--batch", "--", "echo", "hi"]));
    assert_eq!(supervisor.wait_for_exit(), 0);
    assert_eq!(supervisor.out(), "echo | hi\n");
}

#[test]
fn placement_rules_are_ignored_with_notice() {
    let job = support::job::with("once", "batch", 1, "echo here", "constraints: [meta.rack == \"r9\"]");
    let mut supervisor = Supervised::with_files(&[("once.yml", job)]);
    assert_eq!(supervisor.wait_for_exit(), 0);
    assert!(supervisor.out().contains("here"), "{}", supervisor.out());
    let stderr = supervisor.read("err");
    assert_eq!(stderr.matches("once: placement rules are ignored").count(), 1, "{stderr}");
}

/// With a single task, signals that `supervise` does not handle are forwarded to the task.
#[test]
fn signal_is_forwarded_to_single_task() {
    let script = "trap 'echo got it; exit 4' USR1; echo ready; while :; do sleep 0.05; done";
    let mut supervisor = Supervised::start(jobs_dir(&[]), |_| {
        clean_command(&["supervise", "--raw", "--restart", "no", "--", "/bin/sh", "-c", script])
    });
    supervisor.wait_for_line("out", "ready");
    supervisor.signal(Signal::SIGUSR1);
    assert_eq!(supervisor.wait_for_exit(), 4);
    assert_eq!(supervisor.out(), "ready\ngot it\n");
}

/// After `supervise` is killed, the executor stops the tasks and cleans up.
#[test]
fn kill_9_leaves_nothing_behind() {
    let mut supervisor = Supervised::with_files(&[("a.yml", service("a", SLEEP_SCRIPT))]);
    supervisor.pid("a", 1);
    supervisor.signal(Signal::SIGKILL);
    supervisor.child.wait().ok();
    supervisor.wait_for_cleanup(Duration::from_secs(30));
}

/// With `--data-dir`, logs and task files remain after exit.
#[test]
fn data_directory_is_kept() {
    let script = "echo printed; echo written > file; exit 0";
    let dir = jobs_dir(&[("a.yml", support::job::batch("a", script))]);
    let mut supervisor = Supervised::start(dir, |dir| {
        clean_command(&[
            "supervise",
            "--data-dir",
            &dir.join("data").to_string_lossy(),
            &dir.join("jobs").to_string_lossy(),
        ])
    });
    assert_eq!(supervisor.wait_for_exit(), 0);
    let mut grep = Command::new("grep");
    grep.args(["-rlE", "printed|written", "data"]).current_dir(supervisor.dir.path());
    let found = CommandOutput::from(grep.output().expect("grep")).stdout;
    assert!(found.contains("logs/a.stdout.0") && found.contains("tasks/a/file"), "{found}");
}

/// Unread output must not block tasks or restarts.
#[test]
fn blocked_reader_does_not_stall_tasks() {
    let dir = jobs_dir(&[]);
    let starts = dir.path().join("starts");
    let script = format!("echo $$ >> {}; yes | head -c 2000000; exit 1", starts.display());
    std::fs::write(dir.path().join("jobs/loud.yml"), service("loud", &script)).expect("writable");
    let (reader, writer) = std::io::pipe().expect("a pipe");
    let mut supervisor = Supervised::start_with(dir, writer.into(), |dir| {
        clean_command(&["supervise", &dir.join("jobs").to_string_lossy()])
    });
    until(DEFAULT_TIMEOUT, "the task has started ten times", || {
        let count = std::fs::read_to_string(&starts).unwrap_or_default().lines().count();
        if count >= 10 { Ok(()) } else { Err(count.to_string()) }
    });
    supervisor.signal(Signal::SIGTERM);
    assert_eq!(supervisor.wait_for_exit(), 0);
    drop(reader);
}

#[test]
fn generated_job_file_is_valid_and_short() {
    let dir = jobs_dir(&[]);
    let run = |args: &[&str]| CommandOutput::from(clean_command(args).output().expect("run the command"));
    let flags =
        ["--env", "A=x y", "--port", "http", "--port", "admin=8081", "--restart", "-1", "--count", "2"];
    let command = ["--", "/bin/sh", "-c", "echo ${port.http} ${HOME} 'it''s'\nnext"];
    let generated = run(&[&["run", "--generate"], &flags[..], &command[..]].concat());
    assert_eq!(generated.code, 0, "{generated:?}");
    let file = dir.path().join("generated.yml");
    std::fs::write(&file, &generated.stdout).expect("writable");
    let explained = run(&["validate", "--explain", &file.to_string_lossy()]);
    assert_eq!(explained.code, 0, "{explained:?}");
    assert!(explained.stdout.contains("count: 2\n"), "{explained:?}");
    assert!(generated.stdout.lines().count() < 20, "no defaults: {generated:?}");
}

/// Returns a command that runs `script` as PID 1 in new PID and mount namespaces.
fn as_pid_1(dir: &tempfile::TempDir, script: &str) -> Command {
    let mut command = Command::new("unshare");
    if !nix::unistd::Uid::effective().is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    command.args(["--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "/bin/sh", "-c", script]);
    command.env("MINIJOB", program()).env("JOBS", dir.path().join("jobs")).env("DIR", dir.path());
    command
}

/// As PID 1, `supervise` reaps the orphans of its tasks and of any other process.
#[test]
fn as_pid_1_reaps_all_orphans() {
    let orphans =
        "for i in $(seq 100); do (sleep 0.1 & ) ; done; sleep 0.5; echo orphans made; exec sleep 1000";
    let dir = jobs_dir(&[("a.yml", service("a", orphans))]);
    let command = as_pid_1(&dir, r#"exec "$MINIJOB" supervise "$JOBS""#);
    let mut supervisor = Supervised::start(dir, |_| command);
    supervisor.wait_for_line("out", "a | orphans made");
    let children = format!("/proc/{0}/task/{0}/children", supervisor.child.id());
    let first = std::fs::read_to_string(children).expect("a child of unshare");
    let first = first.split_whitespace().next().expect("process 1").to_owned();
    // Orphans of a process that enters the namespace, as `docker exec` does, are reparented to PID 1.
    let entered = Command::new("nsenter")
        .args(["-t", &first, "-m", "-p", "/bin/sh", "-c", "for i in $(seq 100); do (sleep 0.1 & ) ; done"])
        .status()
        .expect("nsenter");
    assert!(entered.success());
    let inside = |script: &str| {
        let mut command = Command::new("nsenter");
        command.args(["-t", &first, "-m", "-p", "/bin/sh", "-c", script]);
        String::from_utf8_lossy(&command.output().expect("nsenter").stdout).into_owned()
    };
    until(DEFAULT_TIMEOUT, "no zombies", || {
        let states = inside("cat /proc/[0-9]*/stat");
        let zombies: Vec<&str> = states.lines().filter(|line| line.contains(") Z ")).collect();
        let sleeps = states.lines().filter(|line| line.contains("(sleep)")).count();
        // The one remaining `sleep` is the task itself.
        if zombies.is_empty() && sleeps == 1 { Ok(()) } else { Err(format!("{sleeps} {zombies:?}")) }
    });
    assert!(inside("cat /proc/1/cmdline").contains("supervise"));
    process::signal(first.parse().expect("a pid"), Signal::SIGTERM);
    assert_eq!(supervisor.wait_for_exit(), 0);
    assert!(supervisor.read("err").contains("a: stopped after running for "), "{}", supervisor.read("err"));
}

/// Simulates a minimal container: a read-only root, no user database, no cgroups and an unprivileged user.
#[test]
fn supervise_works_unprivileged_in_minimal_container() {
    support::process::require_root();
    let dir =
        jobs_dir(&[("a.yml", support::job::batch("a", "id -u; touch /no 2>&1; ls /etc | wc -l; exit 0"))]);
    // The job files and the binary are readable by all users and writable by none.
    let script = r#"
        set -e
        mount --make-rprivate /
        mount -t tmpfs -o ro none /etc
        if [ -d /sys/fs/cgroup ]; then mount -t tmpfs -o ro none /sys/fs/cgroup; fi
        mount -t tmpfs -o mode=755 none /mnt
        cp "$MINIJOB" /mnt/minijob
        cp -r "$JOBS" /mnt/jobs
        mount -o remount,ro /mnt
        mount -t tmpfs -o mode=1777 none /dev/shm
        for busy in /tmp /var/tmp /run; do mount -t tmpfs -o ro none $busy; done
        mount -o remount,bind,ro /
        exec setpriv --reuid 12345 --regid 12345 --clear-groups --no-new-privs /mnt/minijob supervise /mnt/jobs"#;
    let command = as_pid_1(&dir, script);
    let mut supervisor = Supervised::start(dir, |_| command);
    assert_eq!(supervisor.wait_for_exit(), 0);
    let out = supervisor.out();
    assert!(
        out.contains("a | 12345\n") && out.contains("Read-only file system") && out.contains("a | 0\n"),
        "{out}"
    );
}

#[test]
fn groups_start_and_stop_in_dependency_order() {
    let job = |migrate: &str| {
        let group = |name: &str, keys: &str, script: &str| {
            format!("  {name}: {{{keys} tasks: {{t: {{command: /bin/sh, args: [-c, '{script}']}}}}}}\n")
        };
        let log = |line: &str| format!("echo {line} >> $TRACE");
        let serve = |name: &str, delay: &str| {
            let stop = format!("sleep {delay}; {}; exit", log(&format!("-{name}")));
            format!("trap \"{stop}\" TERM; {}; while :; do sleep 0.1; done", log(name))
        };
        let step = "type: batch, restart: {attempts: 0}, depends_on: {group: db, condition: healthy},";
        let api = "count: 2, depends_on: {group: migrate, condition: completed},";
        let groups = [
            group("db", "", &serve("db", "0")),
            group("migrate", step, &format!("sleep 0.2; {}; {migrate}", log("migrate"))),
            group("api", api, &serve("api", "0.5")),
        ];
        format!("name: shop\ngroups:\n{}", groups.concat())
    };
    for (migrate, code, expected) in
        [("exit 0", 0, "db migrate api api -api -api -db"), ("exit 3", 1, "db migrate -db")]
    {
        let mut supervisor = Supervised::start(jobs_dir(&[("shop.yml", job(migrate))]), |dir| {
            let mut command = clean_command(&["supervise", "--inherit-env", "jobs"]);
            command.env("TRACE", dir.join("trace"));
            command
        });
        if code == 0 {
            until(DEFAULT_TIMEOUT, "both replicas", || {
                let trace = supervisor.read("trace");
                if trace.matches("api").count() == 2 { Ok(()) } else { Err(trace) }
            });
            supervisor.signal(Signal::SIGINT);
        }
        assert_eq!(supervisor.wait_for_exit(), code, "{}", supervisor.read("err"));
        assert_eq!(supervisor.read("trace").split_whitespace().collect::<Vec<_>>().join(" "), expected);
    }
}

#[test]
fn unchanged_service_starts_again_after_a_power_cut() {
    support::disk::with_own_mounts(|| {
        let web = support::job::with("web", "service", 1, "exec sleep 1000", "restart: {attempts: 0}");
        let first = jobs_dir(&[("web.yml", web.clone())]);
        let data = first.path().join("data");
        let command = |_: &Path| clean_command(&["supervise", "jobs", "--data-dir", &data.to_string_lossy()]);
        let before = Supervised::start(first, command);
        before.wait_for_line("err", "started, pid");
        process::kill_mentioning(&data);
        support::cluster::change_boot_id(before.dir.path());
        let after = Supervised::start(jobs_dir(&[("web.yml", web)]), command);
        after.wait_for_line("err", "started, pid");
        process::kill_mentioning(&data);
    });
}
