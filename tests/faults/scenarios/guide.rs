use std::fs;
use std::path::Path;

use support::wait::until;

use crate::booted::Booted;
use crate::cluster::{LONG, turn};
use crate::net::{Net, address};

/// The guide that newcomers follow.
const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/three-servers/README.md");

/// What a step of the guide has typed on a machine, with the addresses of this network. Root needs no sudo.
fn typed(step: u32, on: &str) -> Vec<String> {
    let text = fs::read_to_string(GUIDE).expect("the guide");
    let step = text.split("\n## ").find(|part| part.starts_with(&format!("{step}. "))).expect("a step");
    let here = |line: &str| {
        (1..=4).fold(line.replace("sudo ", ""), |line, number| {
            line.replace(&format!("10.0.0.{number}"), &address(number))
        })
    };
    let lines = step.lines().filter_map(|line| line.strip_prefix(&format!("    {on}$ ")));
    lines.map(here).collect()
}

/// `examples/three-servers`, word for word: its steps 2, 4, 5 and 9, and the reboot of the machine whose server leads.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn three_machines_become_a_cluster_as_the_guide_has_it() {
    let _turn = turn();
    let net = Net::make();
    let mut machines: Vec<Booted> =
        (0..3).map(|number| Booted::boot(&net, number, &format!("s{}", number + 1))).collect();
    let key = net.dir().join("cluster.key");
    let made = support::command::bare(&["operator", "key"]).arg(&key).output().expect("it runs");
    assert!(made.status.success(), "{made:?}");
    for machine in &machines {
        fs::copy(&key, machine.path("/root/cluster.key")).expect("an own disk");
    }
    let first = &typed(2, "s1");
    assert_eq!(first[0], typed(2, "s3")[0], "the same command on all");
    for machine in &machines[..2] {
        let said = machine.must(&first[0]);
        assert!(said.contains("and waits for the others\nnext: the same command on "), "{said}");
    }
    let said = machines[2].must(&first[0]);
    assert!(said.contains("node s3 is up; the server is at "), "{said}");
    let members = || {
        let answer = machines[0].run(&first[1]);
        let there = ["s1 ", "s2 ", "s3 ", "leader"].iter().all(|word| answer.stdout.contains(word));
        let well = answer.code == 0 && there && !answer.stdout.contains("QUORUM");
        if well { Ok(()) } else { Err(format!("{answer:?}")) }
    };
    until(LONG, "three servers answer", members);

    for (number, machine) in machines.iter().enumerate() {
        for line in typed(4, "s1") {
            machine.must(&line.replace("rack1", &format!("rack{}", number + 1)));
        }
    }
    until(LONG, "the servers know what fails together", || {
        let known = machines[0].must("minijob node --json");
        if (1..4).all(|number| known.contains(&format!("rack{number}"))) { Ok(()) } else { Err(known) }
    });

    let example = Path::new(GUIDE).with_file_name("web.yml");
    fs::copy(example, machines[0].path("/root/web.yml")).expect("an own disk");
    let [validate, run, plan] = &typed(5, "s1")[..] else { panic!("three lines") };
    assert_eq!(machines[0].must(validate), "web.yml: ok (1 job, 1 group, 3 allocations)\n");
    let said = machines[0].must(run);
    assert!(
        said.contains("web: 3 placed on s1 (1), s2 (1), s3 (1)") && said.contains("web: healthy"),
        "{said}"
    );
    machines[0].run(plan);

    let before = machines[0].wait_tasks("web", 3);
    fs::copy(support::command::program(), machines[0].path("/root/minijob")).expect("there is room");
    for line in typed(9, "s1") {
        until(LONG, "the line is done", || {
            let answer = machines[0].run(&line);
            if answer.code == 0 { Ok(()) } else { Err(format!("{line}: {answer:?}")) }
        });
    }
    until(LONG, "three servers answer", members);
    assert_eq!(machines[0].wait_tasks("web", 3), before, "tasks did not notice the upgrade");

    let all = machines[0].run("minijob server members --json").json();
    let mut all = all["items"].as_array().into_iter().flatten();
    let leader = all.position(|one| one["leader"] == true).expect("one leads");
    machines[leader].reboot();
    until(LONG, "the machine is back, and all of it runs", || {
        let (node, web) = (machines[0].run("minijob node"), machines[0].run("minijob status web --json"));
        let up = node.stdout.lines().filter(|line| line.contains(" up ")).count();
        if up == 3 && web.code == 0 && web.json()["healthy"] == 3 {
            Ok(())
        } else {
            Err(format!("{node:?} {web:?}"))
        }
    });
    for machine in machines.iter().rev() {
        machine.must("minijob down --purge --yes");
    }
}
