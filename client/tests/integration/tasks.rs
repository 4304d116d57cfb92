//! The environment that a task starts in, its output, and the cleanup after it.

use std::fs;
use std::time::Duration;

use client::drivers::{Driver, ExitCause, Limits, Program, StartSpec, UserIds};
use executor::logs::{Policy, Stream};

use crate::support::{self, Host, alive, assert_root, await_exit, children, start, wait_for};

test_cgroup_modes!(stop_kills_daemonized_processes: v2, v1, off);
async fn stop_kills_daemonized_processes(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    let script = "(setsid sh -c 'trap \"\" TERM; echo daemon $$; while :; do sleep 0.02; done' &) ; \
                      exec sleep 1000";
    let spec = host.script(script);
    start(&driver, &spec).await;
    host.wait_for_output(&spec, "daemon").await;
    let daemon: u32 = host.stdout(&spec).split_whitespace().nth(1).unwrap().parse().unwrap();
    assert!(alive(daemon));
    driver.stop(spec.id.clone(), libc::SIGTERM, Duration::from_millis(300)).await.unwrap().unwrap();
    let end = await_exit(&driver, &spec).await;
    assert_eq!(end.cause, ExitCause::Signal(libc::SIGTERM), "{cgroups}: the main process exits on SIGTERM");
    assert!(end.stop_requested && end.ran_ms >= 290);
    assert!(!alive(daemon), "{cgroups}: the attempt exits only after all of its processes");
}

test_cgroup_modes!(children_are_killed_when_main_process_exits: v2, off);
async fn children_are_killed_when_main_process_exits(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    let spec = host.script("sleep 1000 & echo $!; exit 0");
    start(&driver, &spec).await;
    let end = await_exit(&driver, &spec).await;
    assert_eq!((end.cause, end.stop_requested), (ExitCause::Exit(0), false));
    let (left, note) = end.tail.split_once('\n').unwrap();
    assert!(note.contains("background processes were stopped"), "{note}");
    let left: u32 = left.parse().unwrap();
    assert!(!alive(left), "{cgroups}");
}

test_cgroup_modes!(two_hundred_quick_starts_leave_no_zombie: v2, off);
async fn two_hundred_quick_starts_leave_no_zombie(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    let mut ends = driver.exits();
    let specs: Vec<StartSpec> =
        (0..200).map(|number| host.script(&format!("exit {}", number % 100))).collect();
    for spec in &specs {
        start(&driver, spec).await;
    }
    for (number, spec) in specs.iter().enumerate() {
        let end = await_exit(&driver, spec).await;
        assert_eq!(end.cause, ExitCause::Exit(number as i32 % 100));
        driver.collect(spec.id.clone()).await.unwrap().unwrap();
    }
    assert!(driver.list().await.unwrap().is_empty());
    let left = wait_for("only the executor beneath the reaper", || {
        let children = children(host.reaper);
        (children.len() == 1).then_some(children)
    });
    assert_eq!(left.await[0].0, host.executor);
    assert!(tokio::time::timeout(Duration::from_millis(50), ends.next()).await.is_err(), "all are collected");
}

#[tokio::test]
async fn unlimited_output_does_not_affect_other_tasks() {
    let host = Host::new("auto");
    let driver = host.connect();
    let mut noisy = host.script("exec yes 'a line of some length, to fill files faster'");
    noisy.logs = Policy { files: 3, file_bytes: 1 << 20 };
    start(&driver, &noisy).await;
    wait_for("three files", || {
        let numbers = executor::logs::files::numbers(&host.logs(), &noisy.id.task, Stream::Stdout).ok()?;
        (numbers.len() >= 3 && *numbers.last()? > 10).then_some(())
    })
    .await;
    let mut slowest = Duration::ZERO;
    for _ in 0..20 {
        let quiet = host.script("echo here; exit 0");
        let started = std::time::Instant::now();
        start(&driver, &quiet).await;
        assert_eq!(await_exit(&driver, &quiet).await.tail, "here\n");
        slowest = slowest.max(started.elapsed());
    }
    assert!(slowest < Duration::from_secs(2), "another task took {slowest:?}");
    let kept = executor::logs::files::numbers(&host.logs(), &noisy.id.task, Stream::Stdout).unwrap();
    assert!(kept.len() <= 4, "{kept:?}");
    let status = fs::read_to_string(format!("/proc/{}/status", host.executor)).unwrap();
    let anonymous: u64 = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok())
        .unwrap();
    assert!(anonymous < 8192, "the executor grew to {anonymous} kB");
}

#[tokio::test]
async fn task_inherits_only_the_configured_environment() {
    check_task_environment(None, "id -u", &nix::unistd::geteuid().to_string()).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn task_gets_its_user_and_groups_as_root() {
    assert_root();
    let user = UserIds { uid: 65534, gid: 65533, groups: vec![65533, 7] };
    check_task_environment(Some(user), "id -u; id -G", "65534\n65533 7").await;
}

/// Checks everything that a task inherits. The script `print_ids` must print `ids`.
async fn check_task_environment(user: Option<UserIds>, print_ids: &str, ids: &str) {
    let host = Host::new("auto");
    let driver = host.connect();
    let script = format!(
        "pwd; umask; {print_ids}; ls /proc/self/fd | wc -l; readlink /proc/self/fd/0; \
         grep -E 'SigBlk|SigIgn' /proc/self/status; cat /proc/self/oom_score_adj; ulimit -n; env | sort"
    );
    let spec = StartSpec {
        env: vec![("PATH".into(), "/usr/bin:/bin".into()), ("GREETING".into(), "hello world".into())],
        workdir: Some("/usr".into()),
        user,
        ..host.script(&script)
    };
    // The executor writes the logs, so the task needs no access to the log directory.
    start(&driver, &spec).await;
    let end = await_exit(&driver, &spec).await;
    let own = |name: &str| fs::read_to_string(format!("/proc/self/{name}")).unwrap();
    let limit = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE).unwrap().0;
    let oom = own("oom_score_adj");
    let expected = format!(
        "/usr\n0022\n{ids}\n4\n/dev/null\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000000000\n{oom}{limit}\n"
    );
    let (head, env) = end.tail.split_at(expected.len().min(end.tail.len()));
    assert_eq!(head, expected);
    let env: Vec<&str> = env.lines().filter(|line| !line.starts_with("MINIJOB_MARK=")).collect();
    // The shell itself adds PWD.
    assert_eq!(env, ["GREETING=hello world", "PATH=/usr/bin:/bin", "PWD=/usr"]);
}

#[tokio::test]
async fn failed_start_reports_step_and_cause() {
    let host = Host::new("auto");
    let driver = host.connect();
    let fail = async |change: &dyn Fn(&mut StartSpec)| {
        let mut spec = host.script("exit 0");
        change(&mut spec);
        driver.start(spec).await.unwrap().expect_err("must fail")
    };
    let failure = fail(&|spec| spec.workdir = Some("/no/such/dir".into())).await;
    assert_eq!((failure.step.as_str(), failure.job_fault), ("workdir", true));
    assert_eq!(failure.message, "workdir /no/such/dir: No such file or directory");
    let failure = fail(&|spec| spec.program = Program::Command("nothing-of-that-name".into())).await;
    assert_eq!(failure.message, "exec nothing-of-that-name (searched in PATH): No such file or directory");
    let failure = fail(&|spec| spec.program = Program::Command("/etc/passwd".into())).await;
    assert_eq!((failure.step.as_str(), failure.errno), ("exec", Some(libc::EACCES)));
    let failure = fail(&|spec| spec.args.push("a\0b".into())).await;
    assert_eq!((failure.step.as_str(), failure.job_fault), ("args", true));
    let failure = fail(&|spec| spec.deadline_boot_ms = Some(1)).await;
    assert_eq!((failure.step.as_str(), failure.job_fault), ("lease", false));
    assert!(driver.list().await.unwrap().is_empty());
    let none = wait_for("no zombie", || (children(host.reaper).len() == 1).then_some(())).await;
    assert_eq!(none, ());
}

test_cgroup_modes!(stop_kills_a_continuously_forking_tree: v2, v1, off);
async fn stop_kills_a_continuously_forking_tree(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    // Every process forks a successor and exits as fast as it can.
    let script =
        "trap '' TERM; echo ready; hop() { sh -c \"$HOP\" & }; for i in 1 2 3; do hop; done; sleep 1000";
    let mut spec = host.script(script);
    let hop = "trap '' TERM; sleep 0.01; sh -c \"$HOP\" & exit";
    spec.env = vec![("HOP".into(), hop.into()), ("PATH".into(), "/usr/bin:/bin".into())];
    let pid = start(&driver, &spec).await.pid;
    host.wait_for_output(&spec, "ready").await;
    driver.stop(spec.id.clone(), libc::SIGTERM, Duration::from_millis(100)).await.unwrap().unwrap();
    let end = await_exit(&driver, &spec).await;
    assert_eq!((end.cause, end.stop_requested), (ExitCause::Killed, true), "{cgroups}");
    assert!(!alive(pid));
    wait_for("only the executor beneath the reaper", || (children(host.reaper).len() == 1).then_some(()))
        .await;
}

#[tokio::test]
async fn full_log_disk_only_drops_output() {
    let host = Host::new("auto");
    let driver = host.connect();
    let spec = host.script("for i in 1 2 3; do echo lost $i; sleep 0.02; done; echo kept >&2; exit 5");
    fs::create_dir_all(host.logs()).unwrap();
    // Every write to /dev/full fails with ENOSPC.
    let path = executor::logs::files::path(&host.logs(), &spec.id.task, Stream::Stdout, 0);
    std::os::unix::fs::symlink("/dev/full", path).unwrap();
    start(&driver, &spec).await;
    let end = await_exit(&driver, &spec).await;
    assert_eq!((end.cause, end.dropped_bytes), (ExitCause::Exit(5), 21));
    assert_eq!(host.output(&spec, Stream::Stderr), "kept\n");
    assert!(end.tail.contains("lost 3"), "the dropped output is still in the tail: {}", end.tail);
}

#[tokio::test]
async fn log_file_copy_continues_after_executor_restart() {
    let host = Host::new("auto");
    let driver = host.connect();
    let log_file = host.data().join("all.log");
    fs::write(&log_file, "before\n").unwrap();
    let go = host.data().join("go");
    let mut spec = host.script(&format!(
        "echo out; echo err >&2; while ! test -e {}; do sleep 0.02; done; echo later",
        go.display()
    ));
    spec.log_sinks.file = Some(log_file.clone());
    let read = || fs::read_to_string(&log_file).unwrap();
    start(&driver, &spec).await;
    wait_for("both streams", || (read().contains("out\n") && read().contains("err\n")).then_some(())).await;
    support::kill(host.executor);
    fs::write(&go, "").unwrap();
    wait_for("output from after the executor was killed", || read().contains("later\n").then_some(())).await;
    assert!(read().starts_with("before\n"));
    assert_eq!(await_exit(&driver, &spec).await.dropped_bytes, 0);

    let mut refused = host.script("exit 0");
    refused.log_sinks.file = Some("/no/such/folder/x.log".into());
    let failure = driver.start(refused.clone()).await.unwrap().expect_err("the log file cannot be written");
    assert_eq!(failure.step, "logs.file");
    assert!(failure.message.contains("/no/such/folder/x.log"), "{failure}");
}

#[tokio::test]
async fn unenforceable_limit_fails_the_start() {
    let host = Host::new("off");
    let driver = host.connect();
    for (limits, name) in [
        (Limits { memory_bytes: Some(1 << 20), ..Limits::default() }, "memory"),
        (Limits { cpu_millis: Some(100), ..Limits::default() }, "cpu"),
        (Limits { pids: Some(9), ..Limits::default() }, "pids"),
    ] {
        let spec = StartSpec { limits, ..host.script("exit 0") };
        let failure = driver.start(spec).await.unwrap().expect_err("it must not start");
        assert_eq!((failure.step.as_str(), failure.job_fault), ("cgroup", false));
        assert!(failure.message.contains(&format!("cannot limit {name}")), "{failure}");
    }
    assert!(driver.list().await.unwrap().is_empty());
}
