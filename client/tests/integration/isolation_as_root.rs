//! The executor enforces limits and isolation, and fails the start if it cannot.

use std::fs;
use std::time::{Duration, Instant};

use client::drivers::isolation::Rlimit;
use client::drivers::{Bind, Driver, ExitCause, Limits, Program, StartFailure, StartSpec, UserIds};
use proto::model::Isolate;

use crate::support::{self, Host, alive, assert_root, await_exit, kill, start, wait_for};

async fn start_failure(driver: &impl Driver, spec: &StartSpec) -> StartFailure {
    driver.start(spec.clone()).await.expect("the executor is reachable").expect_err("it must not start")
}

/// Runs a script that must succeed and returns its output.
async fn output(host: &Host, spec: StartSpec) -> String {
    let driver = host.connect();
    start(&driver, &spec).await;
    let end = await_exit(&driver, &spec).await;
    assert_eq!(end.cause, ExitCause::Exit(0), "{end:?}");
    end.tail
}

fn path() -> Vec<(String, String)> {
    vec![("PATH".into(), "/usr/sbin:/usr/bin:/sbin:/bin".into())]
}

fn nobody() -> Option<UserIds> {
    Some(UserIds { uid: 65534, gid: 65534, groups: vec![65534] })
}

fn memory(bytes: u64) -> Limits {
    Limits { memory_bytes: Some(bytes), ..Limits::default() }
}

/// A script whose main process allocates memory without limit.
const HOG: &str = "exec tail /dev/zero";

test_cgroup_modes!(exceeding_memory_limit_reports_oom: v2, v1);
async fn exceeding_memory_limit_reports_oom(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    let spec = StartSpec { limits: memory(24 << 20), ..host.script(HOG) };
    start(&driver, &spec).await;
    let end = await_exit(&driver, &spec).await;
    assert_eq!((end.cause, end.stop_requested), (ExitCause::Oom, false), "{cgroups}");
    let used = driver.stats(spec.id.clone()).await.unwrap().unwrap();
    let peak = used.memory_peak_bytes.unwrap();
    assert!((20 << 20..=24 << 20).contains(&peak), "{cgroups}: {used:?}");
    // The OOM kill of a child process does not count as an OOM exit of the task.
    let spec = StartSpec { limits: memory(24 << 20), ..host.script("tail /dev/zero; exit 3") };
    start(&driver, &spec).await;
    assert_eq!(await_exit(&driver, &spec).await.cause, ExitCause::Exit(3), "{cgroups}");
}

test_cgroup_modes!(sigkill_is_not_reported_as_oom: v2, v1);
async fn sigkill_is_not_reported_as_oom(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    let spec = StartSpec { limits: memory(64 << 20), ..host.script("kill -9 $$") };
    start(&driver, &spec).await;
    assert_eq!(await_exit(&driver, &spec).await.cause, ExitCause::Signal(libc::SIGKILL), "{cgroups}");
    let spec = StartSpec { limits: memory(64 << 20), ..host.script(support::IGNORES_SIGTERM) };
    start(&driver, &spec).await;
    host.wait_for_output(&spec, "ready").await;
    driver.stop(spec.id.clone(), libc::SIGTERM, Duration::from_millis(100)).await.unwrap().unwrap();
    let end = await_exit(&driver, &spec).await;
    assert_eq!((end.cause, end.stop_requested), (ExitCause::Killed, true), "{cgroups}");
}

test_cgroup_modes!(fork_bomb_is_limited_and_can_be_stopped: v2, v1);
async fn fork_bomb_is_limited_and_can_be_stopped(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    // The shell prints "Cannot fork" when it reaches the limit.
    let script = "b() { b & b & sleep 1000; }; b & exec sleep 1000";
    let limits = Limits { pids: Some(20), ..Limits::default() };
    let spec = StartSpec { limits, env: path(), ..host.script(script) };
    start(&driver, &spec).await;
    wait_for("the limit", || {
        let text = host.output(&spec, executor::logs::Stream::Stderr).to_lowercase();
        text.contains("fork").then_some(())
    })
    .await;
    let used = driver.stats(spec.id.clone()).await.unwrap().unwrap();
    assert!((1..=20).contains(&used.processes), "{cgroups}: {used:?}");
    driver.stop(spec.id.clone(), libc::SIGTERM, Duration::from_millis(500)).await.unwrap().unwrap();
    await_exit(&driver, &spec).await;
    assert_eq!(driver.stats(spec.id.clone()).await.unwrap().unwrap().processes, 0, "{cgroups}");
}

test_cgroup_modes!(cpu_limit_is_enforced: v2, v1);
async fn cpu_limit_is_enforced(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    let limits = Limits { cpu_millis: Some(100), ..Limits::default() };
    let spec = StartSpec { limits, ..host.script("while :; do :; done") };
    start(&driver, &spec).await;
    let started = Instant::now();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let used = driver.stats(spec.id.clone()).await.unwrap().unwrap();
    let share = used.cpu_us.unwrap() as f64 / started.elapsed().as_micros() as f64;
    assert!((0.02..0.25).contains(&share), "{cgroups}: used {share:.2} cores with a limit of 0.1");
    driver.stop(spec.id.clone(), libc::SIGTERM, Duration::from_secs(1)).await.unwrap().unwrap();
    await_exit(&driver, &spec).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn cgroups_are_removed_from_every_hierarchy_on_exit() {
    assert_root();
    let host = Host::new("auto");
    let driver = host.connect();
    let name = fs::read_to_string(host.data().join("executor/name")).unwrap();
    let groups = || -> Vec<String> {
        let mounts = fs::read_to_string("/proc/mounts").unwrap();
        let mounts = mounts.lines().filter(|line| line.contains(" cgroup"));
        let bases = mounts.map(|line| line.split(' ').nth(1).unwrap());
        bases
            .flat_map(|mount| [format!("{mount}/minijob"), format!("{mount}/minijob.slice")])
            .flat_map(|parent| fs::read_dir(parent).into_iter().flatten().flatten())
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(&format!("{name}.t")))
            .map(|entry| entry.path().display().to_string())
            .collect()
    };
    let limits = Limits { memory_bytes: Some(64 << 20), cpu_millis: Some(500), pids: Some(50) };
    let spec = StartSpec { limits, ..host.script("exec sleep 1000") };
    start(&driver, &spec).await;
    assert!(!groups().is_empty());
    driver.stop(spec.id.clone(), libc::SIGTERM, Duration::from_secs(5)).await.unwrap().unwrap();
    await_exit(&driver, &spec).await;
    wait_for("the cgroups to be removed", || groups().is_empty().then_some(())).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn rlimits_nice_and_oom_score_are_applied() {
    assert_root();
    let host = Host::new("auto");
    let mut spec = host.script(
        "ulimit -S -n; ulimit -H -n; ulimit -c; ulimit -H -c; nice; cat /proc/self/oom_score_adj; \
         grep NoNewPrivs /proc/self/status",
    );
    spec.env = path();
    spec.user = nobody();
    spec.isolation.rlimits = vec![
        Rlimit { resource: 7, soft: Some(100), hard: Some(200) },
        Rlimit { resource: 4, soft: Some(0), hard: None },
    ];
    spec.isolation.nice = Some(-3);
    spec.isolation.oom_score_adj = Some(321);
    assert_eq!(output(&host, spec).await, "100\n200\n0\nunlimited\n-3\n321\nNoNewPrivs:\t1\n");
}

#[tokio::test]
#[ignore = "needs root"]
async fn no_new_privs_is_set_unless_disabled() {
    assert_root();
    let host = Host::new("auto");
    for (allowed, seen) in [(false, "NoNewPrivs:\t1\n"), (true, "NoNewPrivs:\t0\n")] {
        let mut spec = host.script("grep NoNewPrivs /proc/self/status");
        spec.env = path();
        spec.isolation.new_privileges = allowed;
        assert_eq!(output(&host, spec).await, seen);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn task_has_exactly_the_configured_capabilities() {
    assert_root();
    let host = Host::new("auto");
    let net_bind = 1u64 << 10;
    for (user, capabilities, expected) in [
        (nobody(), None, Some(0)),
        (nobody(), Some(0), Some(0)),
        (nobody(), Some(net_bind), Some(net_bind)),
        (None, Some(net_bind | 1), Some(net_bind | 1)),
        (None, Some(0), Some(0)),
        (None, None, None),
    ] {
        let mut spec = host.script("exec cat /proc/self/status");
        spec.env = path();
        spec.user = user.clone();
        spec.isolation.capabilities = capabilities;
        let status = output(&host, spec).await;
        let set = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            u64::from_str_radix(line.trim(), 16).unwrap()
        };
        let case = format!("{user:?} {capabilities:?}");
        match expected {
            Some(expected) => assert_eq!((set("CapEff:"), set("CapPrm:")), (expected, expected), "{case}"),
            None => assert_ne!(set("CapEff:") & 1 << 21, 0, "{case}: root keeps CAP_SYS_ADMIN"),
        }
        if let Some(bounded) = capabilities {
            assert_eq!(set("CapBnd:"), bounded, "{case}");
        }
    }
}

test_cgroup_modes!(pid_namespace_isolates_task_and_preserves_exit_status: v2, v1, off_as_root);
async fn pid_namespace_isolates_task_and_preserves_exit_status(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    let isolated = |script: &str| {
        let mut spec = StartSpec { env: path(), ..host.script(script) };
        spec.isolation.isolate.pid = true;
        spec
    };
    let spec = isolated("echo $$; ls /proc | grep -c '^[0-9]'; kill -TERM $$; sleep 10");
    let pid = start(&driver, &spec).await.pid;
    assert!(pid > 2, "the reported PID is from the host's namespace");
    let end = await_exit(&driver, &spec).await;
    assert_eq!(
        end.cause,
        ExitCause::Signal(libc::SIGTERM),
        "{cgroups}: init must not turn the signal into an exit code"
    );
    let seen: Vec<u32> = end.tail.lines().map(|line| line.parse().unwrap()).collect();
    assert!(
        seen[0] > 2,
        "{cgroups}: the task's PID differs between attempts, or it would match a stale PID file"
    );
    assert!(seen[1] <= 4, "{cgroups}: only the task, init, ls and grep are visible: {seen:?}");

    // Leftover processes get the stop signal and the grace period. Then all processes exit, including init.
    let spec = isolated(
        "trap 'exit 5' TERM; (setsid sh -c 'trap \"\" TERM; sleep 1000' &) ; echo ready; while :; do sleep 0.02; done",
    );
    let pid = start(&driver, &spec).await.pid;
    host.wait_for_output(&spec, "ready").await;
    let inits = || support::children(host.reaper).into_iter().filter(|(pid, _)| comm(*pid) == "minijob init");
    assert_eq!(inits().count(), 1, "{cgroups}");
    wait_for("the init discards its heap", || inits().all(|(pid, _)| !has_heap(pid)).then_some(())).await;
    driver.stop(spec.id.clone(), libc::SIGTERM, Duration::from_millis(500)).await.unwrap().unwrap();
    assert_eq!(await_exit(&driver, &spec).await.cause, ExitCause::Exit(5), "{cgroups}");
    assert!(!alive(pid));
    wait_for("no init", || (inits().count() == 0).then_some(())).await;
}

/// Returns whether any page of the process's heap is in memory.
fn has_heap(pid: u32) -> bool {
    let maps = fs::read_to_string(format!("/proc/{pid}/smaps")).unwrap();
    let mut sizes = maps.split("[heap]").skip(1).filter_map(|heap| heap.split_once("Rss:"));
    sizes.any(|(_, size)| !size.trim_start().starts_with("0 kB"))
}

fn comm(pid: u32) -> String {
    fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim().to_owned()
}

test_cgroup_modes!(pid_namespace_outlives_executor_and_ends_with_task: v2, off_as_root);
async fn pid_namespace_outlives_executor_and_ends_with_task(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    let mut spec = StartSpec { env: path(), ..host.script("sleep 1000 & echo ready; wait; exit 4") };
    spec.isolation.isolate.pid = true;
    let pid = start(&driver, &spec).await.pid;
    host.wait_for_output(&spec, "ready").await;
    kill(host.executor);
    let known = driver.list().await.unwrap();
    assert_eq!(known[0].pid, pid);
    // The next executor starts tasks outside that namespace.
    let mut plain = StartSpec { env: path(), ..host.script("readlink /proc/self/ns/pid") };
    plain.user = None;
    let own = fs::read_link("/proc/self/ns/pid").unwrap().display().to_string();
    assert_eq!(output(&host, plain).await.trim(), own);
    kill(pid);
    assert_eq!(await_exit(&driver, &spec).await.cause, ExitCause::Signal(libc::SIGKILL), "{cgroups}");
    wait_for("only the executor beneath the reaper", || {
        (support::children(host.reaper).len() == 1).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn failed_start_leaves_no_init_process() {
    assert_root();
    let host = Host::new("off");
    let driver = host.connect();
    let mut spec = host.script("exit 0");
    spec.program = Program::Command("/no/such/program".into());
    spec.isolation.isolate.pid = true;
    assert_eq!(start_failure(&driver, &spec).await.step, "exec");
    wait_for("only the executor", || (support::children(host.reaper).len() == 1).then_some(())).await;
    assert!(alive(host.executor));
}

#[tokio::test]
#[ignore = "needs root"]
async fn network_isolation_leaves_only_a_working_loopback() {
    assert_root();
    let host = Host::new("auto");
    let mut spec = host.script("cut -d: -f1 -s /proc/net/dev; cat /sys/class/net/lo/flags 2>/dev/null; cat /proc/net/fib_trie | grep -c 127.0.0.1; exit 0");
    spec.env = path();
    spec.isolation.isolate = Isolate { network: true, ipc: true, ..Isolate::default() };
    let text = output(&host, spec).await;
    let names: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    assert_eq!(names[0], "lo", "{text}");
    assert!(!text.contains("eth"), "{text}");
    assert_ne!(names.last(), Some(&"0"), "the loopback has its address, so it is up: {text}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn mount_isolation_hides_tmp_and_keeps_task_directories() {
    assert_root();
    let host = Host::new("auto");
    let dir = host.dir.path().join("alloc/tasks/web");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("mine"), "kept").unwrap();
    // Use the system's temporary directory, which may or may not be below /tmp.
    let outside = std::env::temp_dir().join(format!("minijob-test-{}", std::process::id()));
    fs::write(&outside, "hidden").unwrap();
    let inside = outside.with_extension("inside");
    let script = format!(
        "cat {}/mine; echo; ls -A /tmp | grep -c minijob-test; mkdir -p {} && stat -c %a /tmp; echo new > {}/made",
        dir.display(),
        inside.display(),
        dir.display()
    );
    let mut spec = StartSpec { env: path(), workdir: Some(dir.clone()), ..host.script(&script) };
    spec.isolation.isolate.mount = true;
    spec.dirs = vec![dir.clone()];
    let text = output(&host, spec).await;
    fs::remove_file(outside).unwrap();
    assert_eq!(text, "kept\n0\n1777\n");
    assert_eq!(fs::read_to_string(dir.join("made")).unwrap(), "new\n");
    assert!(!inside.exists());
}

#[tokio::test]
#[ignore = "needs root"]
async fn volume_that_is_or_contains_a_hidden_directory_writes_to_the_disk() {
    assert_root();
    let host = Host::new("auto");
    // The private /tmp would cover a directory below it.
    let parent = tempfile::tempdir_in("/var/tmp").unwrap();
    let data = parent.path().join("data");
    fs::create_dir(&data).unwrap();
    let script = format!("echo 1 >/tmp/same/a; echo 2 >/tmp/parent/data/b; ls -A {}", data.display());
    let mut spec = StartSpec { env: path(), ..host.script(&script) };
    spec.isolation.hidden = vec![data.clone()];
    spec.binds = vec![Bind::new(&data, "/tmp/same"), Bind::new(parent.path(), "/tmp/parent")];
    assert_eq!(output(&host, spec).await, "", "the directory is hidden at its own path");
    assert!(data.join("a").exists() && data.join("b").exists());
}

#[tokio::test]
#[ignore = "needs root"]
async fn unprivileged_task_can_traverse_created_mount_points() {
    assert_root();
    use std::os::unix::fs::PermissionsExt;
    let host = Host::new("auto");
    let dir = host.dir.path().join("alloc/tasks/web");
    let data = host.dir.path().join("data-volume");
    for made in [&dir, &data] {
        fs::create_dir_all(made).unwrap();
    }
    fs::set_permissions(host.dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(data.join("row"), "1").unwrap();
    for own_tmp in [true, false] {
        let script = "pwd; cat deep/data/row; id -u";
        let mut spec = StartSpec { env: path(), workdir: Some(dir.clone()), ..host.script(script) };
        spec.user = Some(UserIds { uid: 65534, gid: 65534, groups: vec![65534] });
        spec.isolation.isolate.mount = own_tmp;
        spec.dirs = vec![dir.clone()];
        spec.binds = vec![Bind::new(&data, dir.join("deep/data"))];
        assert_eq!(output(&host, spec).await, format!("{}\n165534\n", dir.display()), "{own_tmp}");
        proto::fs::remove_tree(&dir.join("deep")).unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn volumes_are_mounted_at_their_targets_with_correct_access() {
    assert_root();
    let host = Host::new("auto");
    let dir = host.dir.path().join("alloc/tasks/web");
    let (data, fixed) = (host.dir.path().join("data-volume"), host.dir.path().join("fixed"));
    for made in [&dir, &data, &fixed] {
        fs::create_dir_all(made).unwrap();
    }
    fs::write(data.join("row"), "1").unwrap();
    fs::write(host.dir.path().join("one.conf"), "conf").unwrap();
    let bind = |source: &std::path::Path, target: &std::path::Path, read_only| Bind {
        read_only,
        ..Bind::new(source, target)
    };
    let mut spec = StartSpec { env: path(), workdir: Some(dir.clone()), ..host.script("") };
    spec.dirs = vec![dir.clone()];
    spec.binds = vec![
        bind(&data, &dir.join("deep/data"), false),
        bind(&data, "/tmp/ro".as_ref(), true),
        bind(&host.dir.path().join("one.conf"), &dir.join("one.conf"), true),
        bind(&data, "/mnt".as_ref(), true),
    ];
    spec.args[1] = "cat deep/data/row one.conf; echo; echo 2 > deep/data/row; cat /tmp/ro/row /mnt/row; \
                    for f in /tmp/ro/row one.conf /mnt/row; do echo 3 2>/dev/null > $f && echo writable $f; done; exit 0"
        .into();
    assert_eq!(output(&host, spec.clone()).await, "1conf\n2\n2\n");
    assert_eq!(fs::read_to_string(data.join("row")).unwrap(), "2\n");
    assert!(!std::path::Path::new("/mnt/row").exists(), "the mount is not visible on the host");
    // A symlink left by a task must not redirect the mounts of its next start.
    let driver = host.connect();
    proto::fs::remove_tree(&dir.join("deep")).unwrap();
    std::os::unix::fs::symlink("/etc", dir.join("deep")).unwrap();
    let redirected = StartSpec { binds: spec.binds[..1].to_vec(), ..host.script("exit 0") };
    let failure = start_failure(&driver, &StartSpec { dirs: spec.dirs.clone(), ..redirected }).await;
    assert_eq!((failure.step.as_str(), failure.errno), ("mount", Some(libc::ELOOP)), "{failure}");
    for (source, target, named) in
        [("/no/such/volume", "/mnt", "/no/such/volume"), ("/mnt", "/no/such/target", "/no/such/target")]
    {
        let spec =
            StartSpec { binds: vec![bind(source.as_ref(), target.as_ref(), false)], ..host.script("exit 0") };
        let failure = start_failure(&driver, &spec).await;
        assert_eq!(
            (failure.step.as_str(), failure.errno, failure.job_fault),
            ("mount", Some(libc::ENOENT), true)
        );
        assert!(failure.message.contains(named), "{failure}");
    }
}
