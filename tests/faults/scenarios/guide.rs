use std::fs;
use std::path::Path;

use faults::cluster::{LONG_TIMEOUT, guard};
use faults::net::{Net, address};
use faults::systemd_host::SystemdHost;
use support::wait::until;

/// The setup guide for a three-server cluster.
const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/three-servers/README.md");

/// Returns the commands that a step of the guide runs on `host`, with this network's addresses and without
/// `sudo`.
fn guide_commands(step: u32, host: &str) -> Vec<String> {
    let text = fs::read_to_string(GUIDE).expect("the guide");
    let step = text.split("\n## ").find(|part| part.starts_with(&format!("{step}. "))).expect("a step");
    let localize = |line: &str| {
        (1..=4).fold(line.replace("sudo ", ""), |line, number| {
            line.replace(&format!("10.0.0.{number}"), &address(number))
        })
    };
    let lines = step.lines().filter_map(|line| line.strip_prefix(&format!("    {host}$ ")));
    lines.map(localize).collect()
}

fn leader(server: &SystemdHost) -> usize {
    let all = server.run("minijob server members --json").json();
    all["items"]
        .as_array()
        .into_iter()
        .flatten()
        .position(|one| one["leader"] == true)
        .expect("there is a leader")
}

/// Runs step 3, and removes the worker again.
fn add_worker(net: &Net, server: &SystemdHost) {
    let worker = SystemdHost::boot(net, 3, "w1");
    let line = server.run_ok(&guide_commands(3, "s1")[0]);
    let text = worker.run_ok(line.trim().strip_prefix("sudo ").expect("a command"));
    assert!(text.contains("node w1 is up") && !worker.path("/etc/minijob/cluster.key").exists(), "{text}");
    worker.run_ok("minijob down --purge --yes");
    let (alone, status) = (worker.run("minijob up"), worker.run("minijob status"));
    assert!(alone.code != 0 && alone.stderr.contains("a worker of another cluster"), "{alone:?}");
    assert!(status.stderr.contains("on a server, run the command with sudo"), "{status:?}");
    until(LONG_TIMEOUT, "the worker is purged", || match server.run("minijob node purge w1") {
        output if output.code == 0 => Ok(()),
        output => Err(format!("{output:?}")),
    });
}

/// Runs steps 2 to 5 and 9 of `examples/three-servers` exactly as written, then reboots the leader's host.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn three_server_guide_works_as_written() {
    let _lock = guard();
    let net = Net::create();
    let mut hosts: Vec<SystemdHost> =
        (0..3).map(|number| SystemdHost::boot(&net, number, &format!("s{}", number + 1))).collect();
    let key = net.dir().join("cluster.key");
    let keygen = support::command::clean_command(&["operator", "key"]).arg(&key).output().expect("it runs");
    assert!(keygen.status.success(), "{keygen:?}");
    for host in &hosts {
        fs::copy(&key, host.path("/root/cluster.key")).expect("writable");
    }
    let first = &guide_commands(2, "s1");
    assert_eq!(first[0], guide_commands(2, "s3")[0], "all hosts run the same command");
    for host in &hosts[..2] {
        let text = host.run_ok(&first[0]);
        assert!(text.contains("and waiting for the other servers\nnext: run the same command on "), "{text}");
    }
    let text = hosts[2].run_ok(&first[0]);
    assert!(text.contains("node s3 is up; the server is at "), "{text}");
    let members = || {
        let output = hosts[0].run(&first[1]);
        let all_listed = ["s1 ", "s2 ", "s3 ", "leader"].iter().all(|word| output.stdout.contains(word));
        let is_healthy = output.code == 0 && all_listed && !output.stdout.contains("quorum");
        if is_healthy { Ok(()) } else { Err(format!("{output:?}")) }
    };
    until(LONG_TIMEOUT, "three servers answer", members);

    for (number, host) in hosts.iter().enumerate() {
        for line in guide_commands(4, "s1") {
            host.run_ok(&line.replace("rack1", &format!("rack{}", number + 1)));
        }
    }
    until(LONG_TIMEOUT, "the nodes report their failure domains", || {
        let nodes = hosts[0].run_ok("minijob node --json");
        if (1..4).all(|number| nodes.contains(&format!("rack{number}"))) { Ok(()) } else { Err(nodes) }
    });

    let example = Path::new(GUIDE).with_file_name("web.yml");
    fs::copy(example, hosts[0].path("/root/web.yml")).expect("writable");
    let [validate, run, plan] = &guide_commands(5, "s1")[..] else { panic!("three lines") };
    assert_eq!(hosts[0].run_ok(validate), "web.yml: ok (1 job, 1 group, 3 allocations)\n");
    let text = hosts[0].run_ok(run);
    assert!(
        text.contains("web: 3 placed on s1 (1), s2 (1), s3 (1)") && text.contains("web: healthy"),
        "{text}"
    );
    hosts[0].run(plan);

    let before = hosts[0].wait_tasks("web", 3);
    fs::copy(support::command::program(), hosts[0].path("/root/minijob")).expect("copy the binary");
    for line in guide_commands(9, "s1") {
        until(LONG_TIMEOUT, "the command succeeds", || {
            let output = hosts[0].run(&line);
            if output.code == 0 { Ok(()) } else { Err(format!("{line}: {output:?}")) }
        });
    }
    until(LONG_TIMEOUT, "three servers answer", members);
    assert_eq!(hosts[0].wait_tasks("web", 3), before, "the upgrade must not restart tasks");

    add_worker(&net, &hosts[0]);
    let leader = leader(&hosts[0]);
    hosts[leader].reboot();
    until(LONG_TIMEOUT, "all nodes are up and the job is healthy", || {
        let (node, web) = (hosts[0].run("minijob node"), hosts[0].run("minijob status web --json"));
        let up = node.stdout.lines().filter(|line| line.contains(" up ")).count();
        if up == 3 && web.code == 0 && web.json()["healthy"] == 3 {
            Ok(())
        } else {
            Err(format!("{node:?} {web:?}"))
        }
    });
    for host in hosts.iter().rev() {
        host.run_ok("minijob down --purge --yes");
    }
}
