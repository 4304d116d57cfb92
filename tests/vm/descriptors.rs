//! The seccomp filters and hidden directories that keep descriptors from passing between processes and containers.

use std::process::Command;

use crate::job::{IDLE, container, process};
use crate::machine::Machine;
use crate::minijob::assert_contains;

#[test]
#[ignore = "needs the virtual machine of `tests/run --long vm`"]
fn processes_and_containers_share_no_unix_socket() {
    let dir = tempfile::tempdir().expect("a directory");
    let (source, tool) =
        (concat!(env!("CARGO_MANIFEST_DIR"), "/../e2e/security/descriptors.c"), dir.path().join("tool"));
    assert!(
        Command::new("cc").args(["-static", source, "-o"]).arg(&tool).status().expect("cc runs").success()
    );
    let machine = Machine::with_cluster();
    machine.upload(&tool, "tool");
    machine.run_ok(
        "for dir in of-process of-container; do install -D tool /srv/$dir/tool; done
         echo 'allow_paths: [/srv]' >>/etc/minijob/agent.yml; systemctl reload minijob-agent",
    );
    let mount = |dir: &str, read_only: bool| {
        format!(
            "volumes: {{v: {{path: /srv/{dir}}}}}\nmounts: [{{volume: v, to: /mnt, read_only: {read_only}}}]"
        )
    };
    let (listen, probe) = ("exec /mnt/tool receive /mnt/s", &format!("/mnt/tool probe; {IDLE}"));
    machine.deploy(&[
        process("p1", listen, &mount("of-process", false)),
        container("c1", listen, &mount("of-container", false)),
    ]);
    machine.deploy(&[
        process("p2", probe, &mount("of-container", true)),
        container("c2", probe, &mount("of-process", true)),
    ]);

    for job in ["p2", "c2"] {
        assert_eq!(machine.wait_log(job, "end"), "tcp stream-pair end");
        assert_eq!(machine.run_ok(&format!("minijob exec {job} -- /mnt/tool probe")), "tcp stream-pair end");
    }
    let by_path =
        machine.run("test -S /srv/of-container/s; minijob exec p1 -- /mnt/tool send /srv/of-container/s");
    assert_contains(&by_path.stderr, "connect: No such file");
}
