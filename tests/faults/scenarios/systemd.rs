use std::fs;
use std::path::Path;
use std::time::Duration;

use support::wait::until;

use crate::booted::Booted;
use crate::cluster::{LONG, turn};
use crate::net::Net;

/// A service whose main tasks take three seconds to end, and note when; its sidecar is to see that. A batch that exits with 0 when it is told to end.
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

/// Takes more memory than it may have.
const GREEDY: &str = "
name: greedy
type: batch
command: /bin/sh
args: [-c, 'text=x; while true; do text=$text$text; done']
resources: {cpu: 1m, memory: 16MiB}
restart: {attempts: 0}
reschedule: {attempts: 0}
";

/// An engine that is not where engines usually listen. It has no bridge and no layers, so that it runs on any machine.
const ENGINE: &str = "systemd-run --quiet --unit work-engine -p Type=notify dockerd --host unix:///run/work.sock --data-root /var/work \
    --exec-root /run/work --pidfile /run/work.pid --storage-driver vfs --bridge none --iptables=false --ip-forward=false";

/// Boots a machine and installs the services.
fn set_up(net: &Net) -> Booted {
    let machine = Booted::boot(net, 0, "vm1");
    let said = machine.must("minijob up");
    assert!(said.contains("node vm1 is up; the server is at "), "{said}");
    machine
}

/// Runs [`JOBS`], and returns the processes of all tasks.
fn run_jobs(machine: &Booted) -> Vec<u64> {
    fs::write(machine.path("/root/jobs.yml"), JOBS).expect("an own disk");
    machine.must("minijob run jobs.yml --detach");
    wait_running(machine)
}

fn wait_running(machine: &Booted) -> Vec<u64> {
    [("shop", 4), ("count", 1)].into_iter().flat_map(|(job, tasks)| machine.wait_tasks(job, tasks)).collect()
}

#[test]
fn up_installs_services_once_and_down_leaves_nothing() {
    let _turn = turn();
    let net = Net::make();
    let machine = set_up(&net);
    assert!(machine.must("minijob up").contains("node vm1 is up already, nothing changed"));
    run_jobs(&machine);
    machine.must("minijob down --purge --yes");
    for left in ["pgrep -af '[m]inijob|/var/[n]otes'", "systemctl cat 'minijob-*'", "ls /var/lib/minijob/*"] {
        let left = machine.run(left);
        assert_eq!(left.stdout, "", "nothing is left: {left:?}");
    }
}

#[test]
fn down_ends_containers_at_the_engine_that_the_agent_uses() {
    let _turn = turn();
    let net = Net::make();
    let machine = Booted::boot(&net, 0, "vm1");
    machine.must(ENGINE);
    let at = |line: &str| format!("docker -H unix:///run/work.sock {line}");
    machine.must(&format!(
        "mkdir -p box/bin && cp $(command -v busybox) box/bin/sh && tar -C box -c . | {}",
        at("import - box:1")
    ));
    machine.must("mkdir -p /etc/minijob && echo 'docker: {socket: /run/work.sock}' > /etc/minijob/agent.yml");
    machine.must("minijob up");
    let job =
        "name: web\nimage: box:1\nargs: [sh, -c, 'while :; do sleep 1; done']\ndocker: {network: host}\n";
    fs::write(machine.path("/root/web.yml"), job).expect("an own disk");
    machine.must("minijob run web.yml --detach");
    machine.wait_tasks("web", 1);
    assert_eq!(machine.must(&at("ps -q")).lines().count(), 1);
    machine.must("minijob down");
    assert_eq!(machine.must(&at("ps -aq")), "", "{}", machine.said());
}

#[test]
fn no_task_notices_what_happens_to_the_services() {
    let _turn = turn();
    let net = Net::make();
    let machine = set_up(&net);
    let before = run_jobs(&machine);
    let both = "minijob-agent minijob-server";
    for happens in [
        format!("systemctl restart {both}"),
        "systemctl kill --kill-whom=main --signal=KILL minijob-agent minijob-server".to_owned(),
        "systemctl stop minijob-agent && sleep 1 && systemctl start minijob-agent".to_owned(),
        // Another version: not written over the one that runs.
        format!(
            "cp /usr/local/bin/minijob new && install new /usr/local/bin/minijob && systemctl restart {both}"
        ),
    ] {
        machine.must(&happens);
        until(LONG, "both are there again", || {
            let up = machine.run(&format!("systemctl is-active {both} && minijob node"));
            if up.code == 0 && up.stdout.contains(" up ") { Ok(()) } else { Err(format!("{up:?}")) }
        });
        assert_eq!(wait_running(&machine), before, "{happens}: {}", machine.said());
    }
    assert_eq!(machine.must("systemctl --failed --quiet"), "");
}

#[test]
fn a_machine_goes_down_in_order_and_begins_nothing_before_its_servers_say_so() {
    let _turn = turn();
    let net = Net::make();
    let mut machine = set_up(&net);
    run_jobs(&machine);
    // Tasks take longer than systemd would wait by itself.
    let unit = "/etc/systemd/system/minijob-agent.service.d";
    machine.must(&format!("mkdir {unit} && printf '[Service]\nTimeoutStopSec=2s\n' > {unit}/short.conf && systemctl daemon-reload"));
    machine.must("systemctl disable minijob-server");
    wait_runs(&machine, 1);
    machine.reboot();
    for index in 0..2 {
        let ended = |task: &str| number(&machine.path(&format!("/var/notes/{task}.{index}")));
        assert!(
            ended("web") < ended("proxy"),
            "each has its time, the sidecar ends last: {}",
            machine.said()
        );
    }
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(machine.must("systemctl is-active minijob-agent"), "active\n");
    assert_eq!(machine.run("pgrep -af /var/[n]otes").stdout, "", "no server has said anything");
    machine.must("systemctl enable --now minijob-server");
    wait_running(&machine);
    // It was not complete because its machine went down.
    wait_runs(&machine, 2);

    machine.cut_power();
    machine.power_on();
    wait_running(&machine);
    wait_runs(&machine, 3);
}

/// Waits until the batch has begun for that time, and no more often.
fn wait_runs(machine: &Booted, wanted: usize) {
    until(LONG, "it has begun again", || {
        let runs = fs::read_to_string(machine.path("/var/notes/runs")).unwrap_or_default().lines().count();
        assert!(runs <= wanted, "{runs} runs are one too many: {}", machine.said());
        if runs == wanted { Ok(()) } else { Err(format!("{runs} runs")) }
    });
}

/// In version 2 alone where this machine has only that, as Debian does, else in those of version 1.
#[test]
fn limits_hold_in_the_control_groups_that_systemd_has_made() {
    let _turn = turn();
    let net = Net::make();
    let machine = set_up(&net);
    fs::write(machine.path("/root/greedy.yml"), GREEDY).expect("an own disk");
    let greedy = machine.run("minijob run greedy.yml --wait --exit-code");
    assert_eq!(greedy.code, 137, "{greedy:?} {}", machine.said());
    let status = machine.run("minijob status greedy --json").json();
    assert_eq!(status["allocs"][0]["tasks"][0]["last_end"]["reason"], "oom", "{status}");
}

fn number(path: &Path) -> u64 {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    text.trim().parse().expect("a number")
}

/// What an agent watches is seen like a job, and its end is told at once, with the reason.
#[test]
fn a_unit_that_minijob_does_not_run_is_seen_when_it_dies() {
    let _turn = turn();
    let net = Net::make();
    let machine = Booted::boot(&net, 0, "vm1");
    machine.must("mkdir -p /etc/minijob && echo 'watch: {systemd: [shop, typo]}' > /etc/minijob/agent.yml");
    machine.must("systemd-run --quiet --unit shop -p Restart=no sh -c 'while [ ! -e /run/end ]; do sleep 0.1; done; exit 3'");
    machine.must("minijob up");
    let status = |wanted: &str| {
        until(LONG, wanted, || {
            let shown = machine.run("minijob status").stdout;
            let line = shown.lines().find(|line| line.contains("shop.service")).unwrap_or_default();
            if line.contains(wanted) { Ok(shown) } else { Err(shown) }
        })
    };
    let shown = status("running");
    assert!(shown.contains("there is no such unit"), "{shown}");
    machine.must("touch /run/end");
    status("exited with 3");
    let why = machine.must("minijob why shop.service");
    assert!(
        why.contains("unit shop.service on vm1 is down: exited with 3") && why.contains("journalctl -u shop"),
        "{why}"
    );
}
