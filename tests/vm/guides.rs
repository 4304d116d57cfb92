//! The commands of the README, the production guide and the upgrade guide.

use support::cluster::pids;
use support::paths::repository;

use crate::job::{BOTH, IDLE, both};
use crate::machine::Machine;
use crate::minijob::{RAISE_TIMEOUTS, assert_contains};

const PRODUCTION_GUIDE: &str = "docs/guides/production-cluster.md";

/// Returns the first code block of a document that contains the text.
fn code_block(document: &str, text: &str) -> String {
    let markdown = std::fs::read_to_string(repository().join(document)).expect("the document exists");
    let block = markdown.split("```").skip(1).step_by(2).find(|block| block.contains(text));
    let block = block.unwrap_or_else(|| panic!("{document} has no code block with `{text}`"));
    block.split_once('\n').expect("the first line names the language").1.to_owned()
}

/// Runs a script as the user `ops`, in that user's home directory.
#[track_caller]
fn as_user(machine: &Machine, script: &str) -> String {
    machine.write("/tmp/script", script);
    machine.run_ok("runuser --login ops --command 'bash -e /tmp/script'")
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn readme_installs_and_deploys_and_down_leaves_nothing() {
    let machine = Machine::with_binary();
    machine.write(
        "/tmp/nginx",
        "#!/bin/sh\ntrap exit TERM; echo hello >/tmp/index.html; httpd -f -h /tmp & wait\n",
    );
    machine.run_ok(
        "chmod +x /tmp/nginx; docker create --name base busybox:1.36 /nginx; docker cp /tmp/nginx base:/
         docker commit base nginx:1.25; docker rm base",
    );
    let traces = "pgrep --list-full '^minijob|^httpd|^sleep' || true; systemctl list-unit-files --no-legend 'minijob*' || true
                  docker ps --all --quiet; docker network ls --quiet --filter type=custom
                  find /var/lib /run /sys/fs/cgroup -maxdepth 3 -path '*minijob*' -not -path /var/lib/minijob
                  grep minijob /proc/mounts || true";
    assert_eq!(machine.run_ok(traces), "");

    assert_contains(&as_user(&machine, "sudo minijob up"), "node s1 is up");
    assert_contains(&as_user(&machine, "sudo minijob up"), "nothing changed");
    machine.run_ok(RAISE_TIMEOUTS);
    machine.write("/home/ops/web.yml", &code_block("README.md", "image: nginx"));
    let output =
        as_user(&machine, "minijob validate web.yml; sudo minijob run web.yml; sudo minijob status web");
    assert_contains(&output, "web  healthy");
    let status = machine.json("status web");
    let port = &status["allocs"][0]["ports"]["http"];
    assert_eq!(machine.run_ok(&format!("curl -sS 10.0.0.1:{port}")), "hello");
    machine.deploy(&both(IDLE, "")[..1]);

    as_user(&machine, "sudo minijob down --keep-tasks --yes; sudo minijob up");
    machine.run_ok("minijob exec web.0 -- true");
    assert_eq!(pids(&machine.json("status web")), pids(&status));

    as_user(&machine, "sudo minijob down --purge --yes");
    assert_eq!(machine.run_ok(traces), "");
    assert_eq!(machine.run_ok("systemctl --failed --quiet"), "");
}

/// The cluster has one server instead of three, and the user's account on that host is the workstation.
#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn production_guide_sets_up_and_maintains_a_cluster() {
    let machine = Machine::with_binary();
    let step = |text: &str| {
        let block = code_block(PRODUCTION_GUIDE, text);
        let block = block.replace(",10.0.0.2,10.0.0.3", "").replace(", 10.0.0.2:4650, 10.0.0.3:4650", "");
        block.replace("ssh 10.0.0.1 ", "")
    };
    as_user(&machine, "minijob operator key cluster.key");
    assert_contains(&as_user(&machine, &step("minijob up")), "node s1 is up; the server is at 10.0.0.1:4650");
    machine.run_ok(RAISE_TIMEOUTS);
    assert_contains(&as_user(&machine, &step("join-token create")), "minijob up --join 10.0.0.1");

    as_user(&machine, &step("minijob login"));
    assert_contains(&as_user(&machine, "minijob server members"), "leader");
    machine.record_notifications();

    machine.write("/home/ops/web.yml", &step("http.server"));
    assert_contains(&as_user(&machine, "minijob run web.yml; minijob status web"), "web  healthy");
    let port = machine.json("status web")["allocs"][0]["ports"]["http"].clone();
    machine.wait_for(&format!("curl -fsS 10.0.0.1:{port}"));

    machine.write("more.yml", &step("failure_domain: rack1"));
    machine.run_ok("cat more.yml >>/etc/minijob/agent.yml; systemctl reload minijob-agent");
    machine.wait_until("minijob node status s1", |status| status.contains("rack1"));

    as_user(&machine, "minijob operator key rotate cluster.key");
    as_user(&machine, &step("systemctl reload minijob-server"));
    machine.wait_for("minijob operator key retire /home/ops/cluster.key");

    as_user(&machine, "minijob node drain s1 --force -m 'kernel update'");
    machine.reboot();
    machine.wait_json("node status s1", |node| {
        node["liveness"] == "up" && node["attributes"]["shutting_down"].is_null()
    });
    as_user(&machine, "minijob node uncordon s1");
    machine.wait_json("status web", |status| status["health"] == "healthy" && pids(status).len() == 3);
    assert_eq!(machine.notifications(), [] as [serde_json::Value; 0], "a maintenance raises no alert");
    as_user(&machine, "minijob stop --purge web");
}

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn upgrade_restarts_no_task() {
    let machine = Machine::with_cluster();
    machine.deploy(&both(IDLE, ""));
    let tasks = || BOTH.map(|job| machine.wait_task(job, 1)["pid"].clone());
    let before = tasks();

    // Trailing bytes make a different file that still runs.
    machine.run_ok("echo new >>minijob");
    machine.run_ok(&code_block("docs/guides/upgrades.md", "snapshot save"));
    machine.run_ok(&code_block("docs/guides/upgrades.md", "restart minijob-server"));
    // The old agent starts tasks and commands although its binary has been replaced.
    machine.wait_for("minijob exec process -- true");
    machine.run_ok(&code_block("docs/guides/upgrades.md", "restart minijob-agent"));
    for unit in ["minijob-server", "minijob-agent"] {
        machine.wait_for(&format!("cmp minijob /proc/$(systemctl show --value -p MainPID {unit})/exe"));
    }
    for job in BOTH {
        machine.wait_for(&format!("minijob exec {job} -- true"));
    }
    assert_eq!(tasks(), before);

    // The old executor starts and stops tasks for the new agent.
    machine.run_ok("minijob restart process");
    machine.wait_for(&format!("test ! -e /proc/{}", before[0]));
}
