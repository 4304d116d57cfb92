//! Everyday trouble on a host. Each test replays a public bug report against a similar program.

use std::process::Command;

use nix::sys::signal::Signal;
use support::cluster::{Cluster, pids};
use support::command::program;
use support::daemon::Daemon;
use support::markers::Markers;
use support::wait::{DEFAULT_TIMEOUT, until};
use support::{job, process};

/// Starts a cluster whose agent is launched by `bash -c "LAUNCHER minijob agent ..."` in the cluster's directory.
fn cluster_with_launcher(launcher: &str) -> (Cluster, Daemon) {
    let cluster = Cluster::start_with_long_timeout(0);
    let mut command = Command::new("bash");
    command.args(["-c", &format!("{launcher} \"$@\""), "bash"]).arg(program());
    command.args(["agent", "--servers", cluster.addr(), "--data-dir"]).arg(cluster.dir().join("new/agent"));
    command.current_dir(cluster.dir()).env("MINIJOB_TOKEN", cluster.token());
    command.env("MINIJOB_TEST_DIR", cluster.dir()).env("MINIJOB_NAMES", "false").env_remove("RUST_LOG");
    let agent = Daemon::spawn(command);
    cluster.wait_for_nodes(1);
    (cluster, agent)
}

/// Starts a service, kills its task, and waits for the restart.
fn assert_supervises(cluster: &Cluster, name: &str) {
    let first = cluster.serve(name, 1, "exec sleep 1000");
    process::signal(first[0], Signal::SIGKILL);
    cluster.wait_job(name, "the task is restarted", |status| pids(status).iter().any(|pid| *pid != first[0]));
}

fn wait_numbers(markers: &Markers, name: &str, count: usize) -> Vec<u64> {
    until(DEFAULT_TIMEOUT, "the task has written its marker", || {
        let numbers = markers.numbers(name);
        if numbers.len() >= count { Ok(numbers) } else { Err(format!("{numbers:?}")) }
    })
}

fn wait_gone(pid: u64) {
    until(DEFAULT_TIMEOUT, "the process is gone", || {
        if process::is_alive(pid as u32) { Err(format!("{pid} is alive")) } else { Ok(()) }
    });
}

/// <https://github.com/hashicorp/nomad/issues/2723>
#[test]
fn tasks_start_under_a_restrictive_umask() {
    let (cluster, _agent) = cluster_with_launcher("umask 077; exec");
    let job = job::batch("read", "cat conf/file");
    cluster.submit(&format!("{job}files: [{{to: conf/file, content: hello}}]\n"));
    cluster.wait_job("read", "the task has read its file", |status| status["health"] == "complete");
}

/// <https://github.com/sudo-project/sudo/pull/98>
#[test]
fn inherited_signal_settings_hide_neither_exits_nor_sigterm() {
    let (cluster, agent) = cluster_with_launcher("exec env --ignore-signal=CHLD --block-signal=TERM");
    assert_supervises(&cluster, "web");
    process::signal(agent.pid(), Signal::SIGTERM);
    wait_gone(agent.pid().into());
}

/// <https://github.com/moby/moby/issues/19728>
#[test]
fn agent_works_when_its_log_cannot_be_written() {
    for launcher in ["exec 2> >(true); exec", "exec 2>/dev/full; exec"] {
        let (cluster, _agent) = cluster_with_launcher(launcher);
        assert_supervises(&cluster, "web");
    }
}

/// <https://github.com/moby/moby/issues/22502>
#[test]
fn agent_works_when_nobody_reads_its_log() {
    let fill = "mkfifo log; exec 2<>log; dd if=/dev/zero of=log bs=4096 oflag=nonblock 2>/dev/null; exec";
    let (cluster, _agent) = cluster_with_launcher(fill);
    assert_supervises(&cluster, "web");
}

/// <https://github.com/hashicorp/consul/issues/7307>
#[test]
fn daemon_raises_its_open_file_limit_but_not_that_of_tasks() {
    let (cluster, agent) = cluster_with_launcher("ulimit -Sn 1024; ulimit -Hn 4096; exec");
    let soft_limit = |pid: u32| {
        let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).expect("the process is running");
        let line = limits.lines().find_map(|line| line.strip_prefix("Max open files")).expect("a limit");
        line.split_whitespace().next().expect("a value").to_owned()
    };
    let task = cluster.serve("web", 1, "exec sleep 1000")[0];
    assert_eq!([soft_limit(agent.pid()), soft_limit(task)], ["4096", "1024"]);
}

/// <https://github.com/moby/moby/issues/15853>
#[test]
fn suspended_task_stops_gracefully() {
    let cluster = Cluster::start_with_long_timeout(1);
    let markers = Markers::new(cluster.dir());
    let file = markers.path("steps");
    let script =
        format!("trap 'echo 2 >> {file}; exit 0' TERM; echo 1 >> {file}; while :; do sleep 0.1; done");
    let task = cluster.serve("db", 1, &script)[0];
    wait_numbers(&markers, "steps", 1);
    process::signal(task, Signal::SIGSTOP);
    assert_eq!(cluster.run(&["stop", "db"]).code, 0);
    cluster.wait_ended(DEFAULT_TIMEOUT, "db");
    assert_eq!(markers.numbers("steps"), [1, 2]);
}

/// <https://github.com/Supervisor/supervisor/issues/1710>
#[test]
fn agent_reattaches_after_the_executor_socket_was_deleted() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    let before = cluster.serve("web", 1, "exec sleep 1000");
    cluster.kill_agent(0);
    std::fs::remove_file(cluster.agent_dir(0).join("executor.sock")).expect("the socket exists");
    cluster.start_agent(0);
    assert_supervises(&cluster, "second");
    // The next executor inherits the deleted socket from the reaper.
    cluster.kill_executor(0);
    assert_supervises(&cluster, "third");
    assert!(process::is_alive(before[0]));
}

/// <https://github.com/hashicorp/consul/issues/3597>
#[test]
fn script_checks_leave_no_processes() {
    let cluster = Cluster::start_with_long_timeout(1);
    let markers = Markers::new(cluster.dir());
    for (name, end) in [("passes", "true"), ("hangs", "wait")] {
        let script = format!("sleep 1000 & echo $! >> {}; {end}", markers.path(name));
        let check = format!("{{script: [sh, -c, '{script}'], interval: 1s, timeout: 1s}}");
        cluster.submit(&format!(
            "{}services: [{{checks: [{check}]}}]\n",
            job::shell(name, 1, "exec sleep 1000")
        ));
        wait_gone(wait_numbers(&markers, name, 1)[0]);
    }
}

/// <https://github.com/Supervisor/supervisor/issues/578>
#[test]
fn program_that_daemonizes_is_stopped_and_explained() {
    let cluster = Cluster::start_with_long_timeout(1);
    let markers = Markers::new(cluster.dir());
    let script = |name| format!("setsid sleep 1000 & echo $! >> {}", markers.path(name));
    cluster.submit(&job::with("web", "service", 1, &script("web"), "restart: {delay: 1m}"));
    cluster.submit(&job::batch("once", &script("once")));
    for name in ["web", "once"] {
        wait_gone(wait_numbers(&markers, name, 1)[0]);
        until(DEFAULT_TIMEOUT, "`why` names the cause", || {
            let why = cluster.run(&["why", name]).stdout;
            if why.contains("its background processes were stopped") { Ok(()) } else { Err(why) }
        });
    }
}

/// <https://github.com/hashicorp/nomad/issues/14079>
#[test]
fn tasks_start_after_the_agent_binary_was_deleted() {
    let (cluster, _agent) = cluster_with_launcher("cp \"$1\" copy; shift; exec ./copy");
    std::fs::remove_file(cluster.dir().join("copy")).expect("the copy exists");
    assert_supervises(&cluster, "web");
}

/// <https://github.com/hashicorp/nomad/issues/2560>
#[test]
fn empty_allocation_record_leaves_exactly_one_task() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    let old = cluster.serve("web", 1, "exec sleep 1000")[0];
    cluster.kill_agent(0);
    for alloc in std::fs::read_dir(cluster.agent_dir(0).join("allocs")).expect("the directory exists") {
        std::fs::write(alloc.expect("an entry").path().join("record"), "").expect("truncate the record");
    }
    cluster.start_agent(0);
    wait_gone(old.into());
    cluster.wait_job("web", "a new task runs", |status| matches!(pids(status)[..], [pid] if pid != old));
}

/// <https://github.com/hashicorp/nomad/issues/1193> and <https://github.com/hashicorp/nomad/issues/27495>
#[test]
fn maintenance_restores_system_jobs_and_repeats_no_batch_job() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    let markers = Markers::new(cluster.dir());
    cluster.submit(&job::batch("once", &format!("echo 1 >> {}", markers.path("runs"))));
    cluster.submit("name: each\ntype: system\ncommand: /bin/sleep\nargs: ['1000']\n");
    cluster.wait_job("once", "the job is complete", |status| status["health"] == "complete");
    cluster.add_agent();
    cluster.wait_job("each", "both nodes run the job", |status| status["running"] == 2);
    assert_eq!(cluster.run(&["node", "drain", "n0"]).code, 0);
    cluster.wait_job("each", "one node runs the job", |status| status["running"] == 1);
    cluster.kill_server(Signal::SIGKILL);
    cluster.start_server();
    cluster.wait_for_nodes(2);
    assert_eq!(cluster.run(&["node", "uncordon", "n0"]).code, 0);
    cluster.wait_job("each", "both nodes run the job again", |status| status["running"] == 2);
    assert_eq!(cluster.status("once").expect("the job exists")["health"], "complete");
    assert_eq!(markers.numbers("runs"), [1]);
}
