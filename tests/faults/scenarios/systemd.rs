use std::fs;
use std::path::Path;
use std::time::Duration;

use faults::cluster::{LONG_TIMEOUT, guard};
use faults::net::Net;
use faults::systemd_host::SystemdHost;
use support::wait::until;

/// Two jobs. The service's main task takes three seconds to stop, and both it and its sidecar record their
/// exit times. The batch job exits with code 0 on SIGTERM.
const JOBS: &str = r#"
name: shop
count: 2
restart: {attempts: -1, delay: 100ms}
tasks:
  web:
    command: /bin/sh
    args: [-c, 'trap "sleep 3; date +%s%N > /var/notes/web.$MINIJOB_ALLOC_INDEX; exit" TERM; while :; do sleep 0.1; done']
  proxy:
    command: /bin/sh
    args: [-c, 'trap "date +%s%N > /var/notes/proxy.$MINIJOB_ALLOC_INDEX; exit" TERM; while :; do sleep 0.1; done']
    lifecycle: {hook: prestart, sidecar: true}
---
name: count
type: batch
command: /bin/sh
args: [-c, 'trap "exit 0" TERM; echo run >> /var/notes/runs; while :; do sleep 0.1; done']
"#;

/// A job that exceeds its memory limit.
const GREEDY: &str = "
name: greedy
type: batch
command: /bin/sh
args: [-c, 'text=x; while true; do text=$text$text; done']
resources: {cpu: 1m, memory: 16MiB}
restart: {attempts: 0}
reschedule: {attempts: 0}
";

/// Starts a Docker daemon on a non-default socket. It uses no bridge and no layered storage, so that it works
/// on any host.
const START_DOCKERD: &str = "systemd-run --quiet --unit work-engine -p Type=notify dockerd --host unix:///run/work.sock --data-root /var/work \
    --exec-root /run/work --pidfile /run/work.pid --storage-driver vfs --bridge none --iptables=false --ip-forward=false";

/// Boots a host and installs the services.
fn set_up(net: &Net) -> SystemdHost {
    let host = SystemdHost::boot(net, 0, "vm1");
    let text = host.run_ok("minijob up");
    assert!(text.contains("node vm1 is up; the server is at "), "{text}");
    host
}

/// Runs [`JOBS`] and returns the PIDs of all tasks.
fn run_jobs(host: &SystemdHost) -> Vec<u64> {
    fs::write(host.path("/root/jobs.yml"), JOBS).expect("writable");
    host.run_ok("minijob run jobs.yml --detach");
    wait_running(host)
}

fn wait_running(host: &SystemdHost) -> Vec<u64> {
    [("shop", 4), ("count", 1)].into_iter().flat_map(|(job, tasks)| host.wait_tasks(job, tasks)).collect()
}

#[test]
fn up_installs_services_once_and_down_leaves_nothing() {
    let _lock = guard();
    let net = Net::create();
    let host = set_up(&net);
    assert!(host.run_ok("minijob up").contains("node vm1 is already up, nothing changed"));
    assert!(host.run_ok("systemctl stop minijob-agent && minijob up").contains("node vm1 is up"));
    run_jobs(&host);
    host.run_ok("minijob down --purge --yes");
    for remaining in
        ["pgrep -af '[m]inijob|/var/[n]otes'", "systemctl cat 'minijob-*'", "ls /var/lib/minijob/*"]
    {
        let remaining = host.run(remaining);
        assert_eq!(remaining.stdout, "", "nothing is left: {remaining:?}");
    }
}

#[test]
fn container_on_the_configured_socket_survives_power_loss_and_is_removed_by_down() {
    let _lock = guard();
    let net = Net::create();
    let mut host = SystemdHost::boot(&net, 0, "vm1");
    host.run_ok(START_DOCKERD);
    let at = |line: &str| format!("docker -H unix:///run/work.sock {line}");
    host.run_ok(&format!(
        "mkdir -p box/bin && cp $(command -v busybox) box/bin/sh && tar -C box -c . | {}",
        at("import - box:1")
    ));
    host.run_ok("mkdir -p /etc/minijob && echo '{docker: {socket: /run/work.sock}, allow_root: true}' > /etc/minijob/agent.yml");
    host.run_ok("minijob up");
    let job =
        "name: web\nimage: box:1\nargs: [sh, -c, 'while :; do sleep 1; done']\ndocker: {network: host}\n";
    fs::write(host.path("/root/web.yml"), job).expect("writable");
    host.run_ok("minijob run web.yml --detach");
    host.wait_tasks("web", 1);
    host.cut_power();
    host.power_on();
    host.run_ok(START_DOCKERD);
    let status = until(LONG_TIMEOUT, "the container runs again", || match host.run("minijob status web") {
        output
            if output.stdout.contains("the node rebooted") && output.stdout.starts_with("web  healthy") =>
        {
            Ok(output.stdout)
        }
        output => Err(format!("{output:?}")),
    });
    assert!(status.contains("1 of 4"), "a reboot uses no restart attempt: {status}");
    assert!(!status.contains("exit code"), "the program did not exit by itself: {status}");
    assert_eq!(host.run_ok(&at("ps -q")).lines().count(), 1);
    let refusal = host.run_ok("! minijob down --purge 2>&1 </dev/null");
    for text in [".0; those with local data", "loses its quorum", "delete /var/lib/minijob/server", "--yes"] {
        assert!(refusal.contains(text), "{refusal}");
    }
    host.run_ok("! minijob down </dev/null && systemctl is-active minijob-agent && minijob down --yes");
    assert_eq!(host.run_ok(&at("ps -aq")), "", "{}", host.logs());
}

#[test]
fn tasks_survive_service_restarts_and_upgrades() {
    let _lock = guard();
    let net = Net::create();
    let host = set_up(&net);
    let before = run_jobs(&host);
    let both = "minijob-agent minijob-server";
    for command in [
        format!("systemctl restart {both}"),
        "systemctl kill --kill-whom=main --signal=KILL minijob-agent minijob-server".to_owned(),
        "systemctl stop minijob-agent && sleep 1 && systemctl start minijob-agent".to_owned(),
        // Simulate an upgrade. `install` replaces the file instead of overwriting the running binary.
        format!(
            "cp /usr/local/bin/minijob new && install new /usr/local/bin/minijob && systemctl restart {both}"
        ),
    ] {
        host.run_ok(&command);
        until(LONG_TIMEOUT, "both services are active again", || {
            let up = host.run(&format!("systemctl is-active {both} && minijob node"));
            if up.code == 0 && up.stdout.contains(" up ") { Ok(()) } else { Err(format!("{up:?}")) }
        });
        assert_eq!(wait_running(&host), before, "{command}: {}", host.logs());
    }
    assert_eq!(host.run_ok("systemctl --failed --quiet"), "");
}

#[test]
fn reboot_stops_tasks_in_order_and_waits_for_servers() {
    let _lock = guard();
    let net = Net::create();
    let mut host = set_up(&net);
    run_jobs(&host);
    // Make systemd's stop timeout shorter than the time that the tasks need to stop.
    let unit = "/etc/systemd/system/minijob-agent.service.d";
    host.run_ok(&format!("mkdir {unit} && printf '[Service]\nTimeoutStopSec=2s\n' > {unit}/short.conf && systemctl daemon-reload"));
    host.run_ok("systemctl disable minijob-server");
    wait_runs(&host, 1);
    host.reboot();
    for index in 0..2 {
        let exit_time = |task: &str| read_number(&host.path(&format!("/var/notes/{task}.{index}")));
        assert!(
            exit_time("web") < exit_time("proxy"),
            "the sidecar must stop after the main task: {}",
            host.logs()
        );
    }
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(host.run_ok("systemctl is-active minijob-agent"), "active\n");
    assert_eq!(
        host.run("pgrep -af /var/[n]otes").stdout,
        "",
        "no task may start before a server is reachable"
    );
    host.run_ok("systemctl enable --now minijob-server");
    wait_running(&host);
    // The batch job runs again, because an exit caused by the shutdown does not count as completion.
    wait_runs(&host, 2);

    host.cut_power();
    host.power_on();
    wait_running(&host);
    wait_runs(&host, 3);
}

/// Waits until the batch job has started `expected` times, and asserts that it has not started more often.
fn wait_runs(host: &SystemdHost, expected: usize) {
    until(LONG_TIMEOUT, "the batch job has started again", || {
        let runs = fs::read_to_string(host.path("/var/notes/runs")).unwrap_or_default().lines().count();
        assert!(runs <= expected, "too many runs ({runs}): {}", host.logs());
        if runs == expected { Ok(()) } else { Err(format!("{runs} runs")) }
    });
}

/// Uses cgroup v2 if the real host has only v2, as on Debian, and cgroup v1 otherwise.
#[test]
fn memory_limit_is_enforced_under_systemd_cgroups() {
    let _lock = guard();
    let net = Net::create();
    let host = set_up(&net);
    fs::write(host.path("/root/greedy.yml"), GREEDY).expect("writable");
    let greedy = host.run("minijob run greedy.yml --wait --exit-code");
    assert_eq!(greedy.code, 137, "{greedy:?} {}", host.logs());
    let status = host.run("minijob status greedy --json").json();
    assert_eq!(
        status["allocs"][0]["tasks"][0]["last_exit"]["reason"]["oom"]["node_exhausted"], false,
        "{status}"
    );
}

fn read_number(path: &Path) -> u64 {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    text.trim().parse().expect("a number")
}

/// A watched systemd unit appears in `status`, and its exit is reported promptly with the reason.
#[test]
fn watched_unit_failure_is_reported_with_reason() {
    let _lock = guard();
    let net = Net::create();
    let host = SystemdHost::boot(&net, 0, "vm1");
    host.run_ok("mkdir -p /etc/minijob && echo 'watch: {systemd: [shop, typo]}' > /etc/minijob/agent.yml");
    host.run_ok("systemd-run --quiet --unit shop -p Restart=no sh -c 'while [ ! -e /run/end ]; do sleep 0.1; done; exit 3'");
    host.run_ok("minijob up");
    let status = |expected: &str| {
        until(LONG_TIMEOUT, expected, || {
            let shown = host.run("minijob status").stdout;
            let line = shown.lines().find(|line| line.contains("shop.service")).unwrap_or_default();
            if line.contains(expected) { Ok(shown) } else { Err(shown) }
        })
    };
    let shown = status("running");
    assert!(shown.contains("unit not found"), "{shown}");
    host.run_ok("touch /run/end");
    status("exited with code 3");
    let explanation = host.run_ok("minijob why shop.service");
    assert!(
        explanation.contains("unit shop.service on vm1 is down: exited with code 3")
            && explanation.contains("journalctl -u shop"),
        "{explanation}"
    );
}

#[test]
fn journal_has_the_output_of_tasks_and_daemons_with_its_priority() {
    let _lock = guard();
    let net = Net::create();
    let host = set_up(&net);
    let expect_entry = |filter: &str, text: &str| {
        until(LONG_TIMEOUT, &format!("`journalctl {filter}` shows `{text}`"), || {
            let entries = host.run(&format!("journalctl --output cat {filter}")).stdout;
            if entries.contains(text) { Ok(()) } else { Err(host.logs()) }
        });
    };

    let job = support::job::with("talk", "batch", 1, "echo fine; echo broken >&2", "logs: {to: journald}");
    fs::write(host.path("/root/talk.yml"), job).expect("writable");
    host.run_ok("minijob run talk.yml --wait");
    expect_entry("--identifier talk.0/talk --priority info..info", "fine");
    expect_entry("--identifier talk.0/talk --priority warning", "broken");

    host.run_ok("systemctl stop minijob-server");
    expect_entry("--unit minijob-agent --priority warning..warning", "WARN");
}
