//! Tasks survive the death or upgrade of the agent, the executor and the reaper.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::time::Duration;

use client::drivers::process::Status;
use client::drivers::{Driver, EndCause, KnownState, StartSpec};
use executor::protocol::{Answer, Ask, Hello, Leave, List, Request, Say, VERSION, Welcome, frame};
use executor::{Choice, Config, EnsureError};

use crate::support::{self, Host, STUBBORN, alive, children, ended, kill, start, wait_for};

#[tokio::test]
async fn a_killed_agent_costs_its_tasks_nothing() {
    let host = Host::new("auto");
    let (driver, spec) = (host.connect(), host.script("echo begun; read x < gate; echo over; exit 7"));
    nix::unistd::mkfifo(&host.dir.path().join("gate"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let spec = StartSpec { workdir: Some(host.dir.path().into()), ..spec };
    let started = start(&driver, &spec).await;
    host.printed(&spec, "begun").await;
    drop(driver);
    let (executor, reaper) = (host.executor, host.reaper);
    let host = host.restart_agent();
    assert_eq!((host.executor, host.reaper, host.found), (executor, reaper, true));
    let driver = host.connect();
    let known = driver.list().await.unwrap();
    assert_eq!((known.len(), known[0].pid), (1, started.pid));
    assert!(alive(started.pid));
    // It ends while no agent is there.
    drop(driver);
    fs::write(host.dir.path().join("gate"), "go\n").unwrap();
    wait_for("the end of the task", || (!alive(started.pid)).then_some(())).await;
    let end = ended(&host.connect(), &spec).await;
    assert_eq!((end.cause, end.tail.as_str()), (EndCause::Exit(7), "begun\nover\n"));
    assert_eq!(host.stdout(&spec), "begun\nover\n");
}

test_cgroup_modes!(a_killed_executor_costs_no_task_and_no_status: auto, off);
async fn a_killed_executor_costs_no_task_and_no_status(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    let dir = host.dir.path();
    nix::unistd::mkfifo(&dir.join("gate"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let at = |spec| StartSpec { workdir: Some(dir.into()), ..spec };
    let long = at(host.script("echo one; read x < gate; echo two; exit 9"));
    let early = at(host.script("echo last words >&2; exit 5"));
    let short = at(host.script("sleep 0.3; exit 3"));
    let stubborn = host.script(STUBBORN);
    let pids = [start(&driver, &long).await.pid, start(&driver, &short).await.pid];
    start(&driver, &early).await;
    let early_end = ended(&driver, &early).await;
    let stubborn_pid = start(&driver, &stubborn).await.pid;
    host.printed(&stubborn, "ready").await;
    driver.stop(stubborn.id.clone(), libc::SIGTERM, Duration::from_millis(800)).await.unwrap().unwrap();
    host.printed(&long, "one").await;
    kill(host.executor);
    // The stop's deadline and both ends are the next executor's.
    let end = ended(&driver, &short).await;
    assert_eq!(end.cause, EndCause::Exit(3), "{cgroups}");
    let end = ended(&driver, &stubborn).await;
    assert_eq!((end.cause, end.stopped_by_us), (EndCause::Killed, true), "{cgroups}");
    assert!(!alive(stubborn_pid));
    let known = driver.list().await.unwrap();
    assert_eq!(known.len(), 4);
    assert!(pids.iter().all(|pid| known.iter().any(|known| known.pid == *pid)));
    assert!(alive(pids[0]));
    fs::write(dir.join("gate"), "go\n").unwrap();
    let end = ended(&driver, &long).await;
    assert_eq!((end.cause, end.tail.as_str()), (EndCause::Exit(9), "two\n"), "{cgroups}");
    assert_eq!(host.stdout(&long), "one\ntwo\n");
    assert_eq!(
        ended(&host.connect(), &early).await,
        early_end,
        "an end the old executor knew, with its tail"
    );
    let new = wait_for("one executor", || children(host.reaper).first().cloned()).await;
    assert_ne!(new.0, host.executor);
}

test_cgroup_modes!(a_killed_reaper_is_replaced_by_the_executor: auto, off);
async fn a_killed_reaper_is_replaced_by_the_executor(cgroups: &'static str) {
    let host = Host::new(cgroups);
    let driver = host.connect();
    let running = host.script("trap 'exit 4' TERM; echo ready; while :; do sleep 0.02; done");
    let pid = start(&driver, &running).await.pid;
    host.printed(&running, "ready").await;
    kill(host.reaper);
    wait_for("the reaper's end", || (!alive(host.reaper)).then_some(())).await;
    // New work is taken at once, by the same process in its new place or the executor beneath it.
    let next = host.script("sleep 0.1; exit 6");
    let mut status = driver.status();
    let wanted = |status: &client::drivers::process::Status| matches!(status, client::drivers::process::Status::Connected { executor_pid, .. } if *executor_pid != host.executor);
    tokio::time::timeout(support::TIMEOUT, status.wait_for(wanted)).await.expect("another executor").unwrap();
    start(&driver, &next).await;
    assert_eq!(ended(&driver, &next).await.cause, EndCause::Exit(6), "{cgroups}");
    assert!(alive(pid), "the task goes on");
    driver.stop(running.id.clone(), libc::SIGTERM, Duration::from_secs(10)).await.unwrap().unwrap();
    let end = ended(&driver, &running).await;
    // Its status is known where the kernel tells it of other people's children.
    assert!(matches!(end.cause, EndCause::Exit(4) | EndCause::Lost), "{end:?}");
    assert!(!alive(pid));
}

test_cgroup_modes!(when_reaper_and_executor_die_ends_are_kept_and_nothing_runs_twice: auto, v1, off);
async fn when_reaper_and_executor_die_ends_are_kept_and_nothing_runs_twice(cgroups: &'static str) {
    let mut host = Host::new(cgroups);
    let driver = host.connect();
    let done = host.script("echo fine; exit 3");
    let running = host.script("trap '' PIPE; (setsid sleep 1000 &) ; sleep 1000");
    start(&driver, &done).await;
    ended(&driver, &done).await;
    let pid = start(&driver, &running).await.pid;
    kill(host.reaper);
    kill(host.executor);
    wait_for("both ends", || (!alive(host.reaper) && !alive(host.executor)).then_some(())).await;
    host.kill_agent();
    // Between the two kills the executor may have become a reaper and made another executor: then that one is found.
    let host = Host::at(Arc::clone(&host.dir), cgroups).expect("a new executor");
    let end = ended(&driver, &done).await;
    assert_eq!((end.cause, end.tail.as_str()), (EndCause::Exit(3), "fine\n"));
    if !host.found {
        assert_eq!(ended(&driver, &running).await.cause, EndCause::Lost);
        assert!(!alive(pid), "{cgroups}: what was lost does not run any more");
    }
}

#[tokio::test]
async fn in_dev_nothing_is_left_behind() {
    let mut host = Host::new("auto");
    let driver = host.connect();
    let spec = host.script("(setsid sleep 1000 &) ; exec sleep 1000");
    let pid = start(&driver, &spec).await.pid;
    drop(driver);
    host.kill_agent();
    wait_for("the end of all", || (![pid, host.reaper, host.executor].into_iter().any(alive)).then_some(()))
        .await;
    assert!(!host.data().join("keeper.sock").exists());
    let name = fs::read_to_string(host.data().join("keeper/name")).unwrap();
    for mount in ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"] {
        assert!(
            !std::path::Path::new(mount).join("minijob").join(&name).exists(),
            "control groups are removed"
        );
    }
}

#[tokio::test]
async fn there_is_never_a_second_executor() {
    let host = Host::new("auto");
    let second = Host::at(Arc::clone(&host.dir), "auto").unwrap();
    assert_eq!((second.executor, second.found), (host.executor, true));
    // Somebody holds the lock and answers nothing.
    let dir = Arc::new(tempfile::tempdir().unwrap());
    fs::create_dir(dir.path().join("data")).unwrap();
    let lock = fs::File::create(dir.path().join("data/keeper.lock")).unwrap();
    lock.lock().unwrap();
    let refused = Host::at(Arc::clone(&dir), "auto").err().expect("must be refused");
    assert!(refused.contains("another keeper holds"), "{refused}");
}

#[test]
fn a_process_with_threads_is_not_forked() {
    let config = Config { cgroups: Choice::Off, ..Config::new("/nonexistent") };
    assert!(matches!(executor::ensure(&config), Err(EnsureError::Threads { count: 2.. })));
}

#[tokio::test]
async fn a_fence_is_kept_when_agent_and_executor_are_dead() {
    let mut host = Host::new("auto");
    let driver = host.connect();
    let spec = host.script(STUBBORN);
    let pid = start(&driver, &spec).await.pid;
    let deadline = executor::clock::boot_ms() + 700;
    driver.set_deadline(spec.id.clone(), Some(deadline)).await.unwrap().unwrap();
    host.kill_agent();
    kill(host.executor);
    drop(driver);
    wait_for("the fence", || (!alive(pid)).then_some(())).await;
    let late = executor::clock::boot_ms().saturating_sub(deadline);
    assert!(executor::clock::boot_ms() >= deadline && late < 500, "{late} ms after the deadline");
    assert_eq!(ended(&host.connect(), &spec).await.cause, EndCause::Lease);
}

#[tokio::test]
async fn an_agent_that_does_not_read_delays_nobody() {
    let host = Host::new("auto");
    let deaf = UnixStream::connect(host.data().join("keeper.sock")).unwrap();
    let hello = Request { seq: 1, ask: Some(Ask::Hello(Hello { version: VERSION, watch: true })) };
    let mut bytes = Vec::new();
    frame::encode(&hello, &mut bytes).unwrap();
    (&deaf).write_all(&bytes).unwrap();
    let driver = host.connect();
    let text = "x".repeat(3000);
    for _ in 0..500 {
        let spec = host.script(&format!("echo {text}; exit 0"));
        start(&driver, &spec).await;
        assert_eq!(ended(&driver, &spec).await.cause, EndCause::Exit(0));
    }
    let known = driver.list().await.unwrap();
    assert!(known.iter().all(|known| matches!(known.state, KnownState::Ended(_))));
    assert_eq!(known.len(), 500);
}

/// Starts 200 attempts while a process of the executor's is killed again and again; each must have run once. Returns their ends.
async fn start_under_fire(host: &Host, rounds: u64, victim: impl Fn(u32) -> u32) -> Vec<EndCause> {
    let driver = host.connect();
    let mut status = driver.status();
    let killer = async {
        for round in 0..rounds {
            let connected =
                status.wait_for(|status| matches!(status, Status::Connected { .. })).await.unwrap().clone();
            let Status::Connected { executor_pid, .. } = connected else { unreachable!() };
            // Different distances into whatever it is doing.
            tokio::time::sleep(Duration::from_micros(700 * round + 100)).await;
            kill(victim(executor_pid));
            status.wait_for(|status| matches!(status, Status::Away { .. })).await.unwrap();
        }
    };
    let runs = host.dir.path().join("runs");
    let script = |number| format!("echo {number} >> {}; exit {}", runs.display(), number % 100);
    let specs: Vec<StartSpec> = (0..200).map(|number| host.script(&script(number))).collect();
    let starter = async {
        for spec in &specs {
            // A start that meets the reaper's death may fail, and leaves nothing then: the agent tries again.
            while let Err(failure) = driver.start(spec.clone()).await.expect("reached") {
                assert!(!failure.hopeless, "{failure:?}");
            }
        }
    };
    tokio::join!(killer, starter);
    let mut causes = Vec::new();
    for spec in &specs {
        causes.push(ended(&driver, spec).await.cause);
    }
    let text = fs::read_to_string(&runs).unwrap();
    let mut ran: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
    ran.sort_unstable();
    assert_eq!(ran, (0..200).collect::<Vec<u32>>(), "each ran, and ran once");
    causes
}

#[tokio::test]
async fn killing_the_executor_at_any_moment_runs_every_attempt_once() {
    let causes = start_under_fire(&Host::new("auto"), 8, |executor| executor).await;
    for (number, cause) in causes.into_iter().enumerate() {
        assert_eq!(cause, EndCause::Exit(number as i32 % 100), "attempt {number}");
    }
}

test_cgroup_modes!(killing_the_reaper_at_any_moment_runs_every_attempt_once: auto, off);
async fn killing_the_reaper_at_any_moment_runs_every_attempt_once(cgroups: &'static str) {
    let causes =
        start_under_fire(&Host::new(cgroups), 5, |executor| support::stat(executor).unwrap().1).await;
    for (number, cause) in causes.into_iter().enumerate() {
        let expected = EndCause::Exit(number as i32 % 100);
        // Only a reaper knows the status of what ended as it died.
        assert!(cause == expected || cause == EndCause::Lost, "attempt {number}: {cause:?}");
    }
}

#[tokio::test]
async fn an_upgraded_agent_uses_a_busy_executor_and_replaces_an_empty_one() {
    let host = Host::new("auto");
    let newer = host.dir.path().join("newer");
    fs::copy(support::host_binary(), &newer).unwrap();
    let driver = host.connect();
    let spec = host.script("exec sleep 1000");
    let pid = start(&driver, &spec).await.pid;
    let upgraded = Host::of(&newer, Arc::clone(&host.dir), "auto").unwrap();
    assert_eq!((upgraded.found, upgraded.executor), (true, host.executor));
    assert!(alive(pid));
    driver.stop(spec.id.clone(), libc::SIGTERM, Duration::from_secs(5)).await.unwrap().unwrap();
    ended(&driver, &spec).await;
    driver.collect(spec.id.clone()).await.unwrap().unwrap();
    let upgraded = Host::of(&newer, Arc::clone(&host.dir), "auto").unwrap();
    assert!(!upgraded.found && upgraded.executor != host.executor);
    wait_for("the old ones to be gone", || (!alive(host.executor) && !alive(host.reaper)).then_some(()))
        .await;
    // The driver of the running agent finds the new one by itself.
    let next = host.script("exit 2");
    start(&driver, &next).await;
    assert_eq!(ended(&driver, &next).await.cause, EndCause::Exit(2));
}

fn send(mut stream: &UnixStream, message: &impl prost::Message) {
    let mut bytes = Vec::new();
    frame::encode(message, &mut bytes).unwrap();
    stream.write_all(&bytes).unwrap();
}

fn receive<M: prost::Message + Default>(mut stream: &UnixStream) -> M {
    let (mut buffer, mut byte) = (bytes::BytesMut::new(), [0]);
    loop {
        if let Some(message) = frame::decode(&mut buffer).unwrap() {
            return message;
        }
        stream.read_exact(&mut byte).unwrap();
        buffer.extend_from_slice(&byte);
    }
}

#[tokio::test]
async fn an_agent_with_another_protocol_version_can_only_dismiss_the_executor() {
    let host = Host::new("auto");
    let _keep_alive = host.connect();
    let stream = UnixStream::connect(host.data().join("keeper.sock")).unwrap();
    let call = |ask| {
        send(&stream, &Request { seq: 1, ask: Some(ask) });
        receive::<Answer>(&stream).say.unwrap()
    };
    let welcome = call(Ask::Hello(Hello { version: VERSION + 1, watch: false }));
    assert!(matches!(welcome, Say::Welcome(Welcome { version: VERSION, .. })), "{welcome:?}");
    assert!(matches!(call(Ask::List(List { after: 0 })), Say::Refused(_)));
    assert!(matches!(call(Ask::Leave(Leave {})), Say::Done(_)));
    wait_for("the executor to exit", || (!alive(host.executor)).then_some(())).await;
}

#[test]
fn an_agent_refuses_a_busy_executor_with_another_protocol_version() {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    fs::create_dir(dir.path().join("data")).unwrap();
    let listener = UnixListener::bind(dir.path().join("data/keeper.sock")).unwrap();
    std::thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        let Request { seq, .. } = receive(&stream);
        let welcome = Welcome { version: VERSION + 1, attempts: 3, ..Welcome::default() };
        send(&stream, &Answer { seq, say: Some(Say::Welcome(welcome)) });
    });
    let error = Host::at(dir, "auto").err().expect("it must be refused");
    assert!(error.contains(&format!("protocol {} and has 3 tasks", VERSION + 1)), "{error}");
}

#[tokio::test]
async fn a_sigterm_ends_the_executor_only_with_its_last_task_and_agent() {
    let host = Host::new("auto");
    let driver = host.connect();
    let spec = host.script("exec sleep 1000");
    let pid = start(&driver, &spec).await.pid;
    for pid in [host.reaper, host.executor] {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid as i32), nix::sys::signal::Signal::SIGTERM)
            .unwrap();
    }
    assert_eq!(driver.list().await.unwrap().len(), 1);
    assert!(alive(pid) && alive(host.executor) && alive(host.reaper));
    kill(pid);
    // As long as an agent is connected it needs its executor.
    ended(&driver, &spec).await;
    assert_eq!(driver.list().await.unwrap().len(), 1);
    assert!(alive(host.executor) && alive(host.reaper));
    drop(driver);
    wait_for("reaper and executor to leave", || (!alive(host.executor) && !alive(host.reaper)).then_some(()))
        .await;
    // The end was journaled: the next executor still has it.
    let next = Host::at(Arc::clone(&host.dir), "auto").unwrap();
    assert!(!next.found);
    assert_eq!(ended(&next.connect(), &spec).await.cause, EndCause::Signal(libc::SIGKILL));
}

#[tokio::test]
async fn a_long_data_directory_is_no_obstacle() {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let deep = dir.path().join("d".repeat(120));
    fs::create_dir(&deep).unwrap();
    std::os::unix::fs::symlink(&deep, dir.path().join("data")).unwrap();
    let host = Host::at(dir, "auto").unwrap();
    let driver = client::drivers::process::Processes::at(deep.join("keeper.sock"));
    let spec = host.script("exit 5");
    start(&driver, &spec).await;
    assert_eq!(ended(&driver, &spec).await.cause, EndCause::Exit(5));
}

#[tokio::test]
async fn garbage_and_crowds_on_the_socket_disturb_nobody() {
    let host = Host::new("auto");
    let driver = host.connect();
    let spec = host.script("exec sleep 1000");
    start(&driver, &spec).await;
    let open = || UnixStream::connect(host.data().join("keeper.sock")).unwrap();
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 64], &[3, 0, 0, 0, 0xff, 0xff, 0xff]] {
        let mut stream = open();
        stream.write_all(garbage).unwrap();
        stream.set_read_timeout(Some(support::TIMEOUT)).unwrap();
        assert_eq!(stream.read(&mut [0; 16]).unwrap_or(0), 0, "{garbage:?} must be hung up on");
    }
    let crowd: Vec<_> = (0..40).map(|_| open()).collect();
    assert_eq!(driver.list().await.unwrap().len(), 1);
    drop(crowd);
    driver.stop(spec.id.clone(), libc::SIGTERM, Duration::from_secs(5)).await.unwrap().unwrap();
    assert_eq!(ended(&driver, &spec).await.cause, EndCause::Signal(libc::SIGTERM));
    assert_eq!(fs::read_to_string(format!("/proc/{}/comm", host.executor)).unwrap(), "minijob keeper\n");
}

#[tokio::test]
async fn the_socket_and_its_directory_are_for_their_owner_alone() {
    use std::os::unix::fs::PermissionsExt;
    let host = Host::new("auto");
    let mode = |name: &str| fs::metadata(host.data().join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("keeper.sock"), mode("keeper"), mode("keeper.lock")), (0o600, 0o700, 0o600));
}

#[tokio::test]
async fn an_executor_without_tasks_leaves_with_its_data_directory() {
    let mut host = Host::staying();
    host.kill_agent();
    fs::remove_dir_all(host.data()).unwrap();
    wait_for("reaper and executor to leave", || (!alive(host.executor) && !alive(host.reaper)).then_some(()))
        .await;
}
