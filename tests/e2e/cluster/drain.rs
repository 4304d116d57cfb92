use std::time::Duration;

use serde_json::Value;
use support::cluster::{Cluster, live};
use support::wait::{DEFAULT_TIMEOUT, until};

const LONG: Duration = Duration::from_secs(60);

fn allocs_on<'s>(status: &'s Value, node: &'s str) -> impl Iterator<Item = &'s Value> {
    live(status).filter(move |alloc| alloc["node_name"] == node)
}

fn node(cluster: &Cluster, name: &str) -> Value {
    cluster.http(&format!("/v1/nodes/{name}")).expect("the request succeeds")
}

fn wait_drained(cluster: &Cluster, name: &str) {
    until(LONG, "the node is drained", || {
        let view = node(cluster, name);
        if view["drain"]["state"] == "drained" { Ok(()) } else { Err(view.to_string()) }
    });
}

/// A drain migrates allocations at the rate set by `migrate`, and each replacement is healthy before the next
/// allocation stops. Batch jobs may finish. The drain completes only when the node is empty.
#[test]
fn drain_empties_the_node_without_downtime() {
    let cluster = Cluster::start(3);
    let pace = "migrate: {max_parallel: 1, min_healthy_time: 2s}";
    cluster.submit(&support::job::with("web", "service", 6, "exec sleep 100000", pace));
    cluster.wait_job("web", "all are healthy", |status| status["healthy"] == 6);
    let gate = cluster.dir().join("gate");
    let script = format!("while ! test -e {}; do sleep 0.05; done", gate.display());
    cluster.submit(&support::job::with("sum", "batch", 1, &script, "node: n0"));
    cluster.submit(&support::job::with("log", "system", 1, "exec sleep 100000", ""));
    cluster.wait_job("sum", "the job is running", |status| status["running"] == 1);
    cluster.wait_job("log", "the job runs on every node", |status| status["healthy"] == 3);

    let mut drain = cluster.command(&["node", "drain", "n0", "-m", "new kernel"]);
    let drain = drain.stdout(std::process::Stdio::piped()).spawn().expect("the program runs");
    let saw_overlap = std::cell::Cell::new(false);
    cluster.wait_job_within(LONG, "web", "all allocations have left n0", |status| {
        assert_eq!(
            (&status["healthy"], &status["running"]),
            (&6.into(), &6.into()),
            "the job stays healthy throughout: {status}"
        );
        assert!(live(status).count() <= 7, "one at a time: {status}");
        saw_overlap.set(saw_overlap.get() || live(status).count() == 7);
        allocs_on(status, "n0").count() == 0 && live(status).count() == 6
    });
    assert!(saw_overlap.get(), "the replacement starts before the old allocation stops");
    let view = node(&cluster, "n0");
    assert_eq!(
        (&view["drain"]["state"], &view["drain"]["message"]),
        (&"draining".into(), &"new kernel".into())
    );
    assert_eq!(view["drain"]["remaining"], 2, "the batch job may finish, and system jobs stop last: {view}");
    let reason = cluster.run(&["why", "sum.0"]).stdout;
    assert!(reason.contains("it is allowed to finish before the drain deadline"), "{reason}");
    assert!(reason.contains("it is migrating because n0 is being drained by"), "{reason}");

    std::fs::write(&gate, "").expect("writable");
    let drained = drain.wait_with_output().expect("the process exits");
    let drained = (drained.status.code(), String::from_utf8_lossy(&drained.stdout).into_owned());
    assert_eq!(drained.0, Some(0), "{drained:?}");
    assert!(drained.1.contains("drain complete"), "{drained:?}");
    let sum = cluster.status("sum").expect("the request succeeds");
    assert_eq!(sum["health"], "complete", "the batch job was not interrupted: {sum}");
    assert_eq!(allocs_on(&cluster.status("log").expect("the request succeeds"), "n0").count(), 0);
    let listed = cluster.run(&["node"]).stdout;
    assert!(listed.contains("n0    drained"), "{listed}");
    let audit = cluster.run(&["audit"]).stdout;
    assert!(audit.contains("reason: new kernel"), "{audit}");

    assert_eq!(cluster.run(&["node", "uncordon", "n0"]).code, 0);
    cluster.wait_job("log", "the system job returns to the uncordoned node", |status| {
        allocs_on(status, "n0").count() == 1
    });
    let web = cluster.status("web").expect("the request succeeds");
    assert_eq!(allocs_on(&web, "n0").count(), 0, "migrated allocations do not move back");
}

/// An allocation that cannot be placed elsewhere keeps running until the deadline. Canceling the drain leaves
/// it in place and makes the node eligible again.
#[test]
fn unmovable_allocation_runs_until_the_drain_deadline() {
    let cluster = Cluster::start(2);
    cluster.submit(&support::job::with("pinned", "service", 1, "exec sleep 100000", "node: n0"));
    let before = cluster.wait_job("pinned", "the job is healthy", |status| status["healthy"] == 1);
    assert_eq!(cluster.run(&["node", "drain", "n0", "--no-deadline", "--detach"]).code, 0);
    let reason = until(DEFAULT_TIMEOUT, "`why` explains the blocked migration", || {
        let reason = cluster.run(&["why", "pinned.0"]).stdout;
        if reason.contains("it will keep running until a replacement can be placed") {
            Ok(reason)
        } else {
            Err(reason)
        }
    });
    assert!(reason.contains("its node is draining, and no other node can take it"), "{reason}");
    let refused = cluster.run(&["node", "uncordon", "n0"]);
    assert!(refused.code == 1 && refused.stderr.contains("minijob node drain n0 --cancel"), "{refused:?}");
    assert_eq!(cluster.run(&["node", "drain", "n0", "--cancel"]).code, 0);
    let after = cluster.wait_job("pinned", "the job is healthy", |status| status["health"] == "healthy");
    assert_eq!(
        live(&after).next().expect("a live allocation")["id"],
        live(&before).next().expect("a live allocation")["id"],
        "the allocation was not replaced"
    );
    assert_eq!(node(&cluster, "n0")["eligibility"], "eligible");

    assert_eq!(cluster.run(&["node", "drain", "n0", "--deadline", "2s", "--detach"]).code, 0);
    wait_drained(&cluster, "n0");
    let status = cluster.status("pinned").expect("the request succeeds");
    assert_eq!((live(&status).count(), &status["health"]), (0, &"waiting".into()), "{status}");
    let events = cluster.run(&["events", "n0"]).stdout;
    assert!(events.contains("drain of node n0 reached its deadline: stopping 1 allocation"), "{events}");
}

/// `--force` stops all allocations immediately, and they are rescheduled on other nodes.
#[test]
fn forced_drain_does_not_wait() {
    let cluster = Cluster::start(2);
    cluster.serve("web", 2, "exec sleep 100000");
    let answer = cluster.run(&["node", "drain", "n1", "--force", "--json"]);
    assert_eq!((answer.code, &answer.json()["changed"]), (0, &true.into()), "{answer:?}");
    cluster.wait_job("web", "both allocations run on n0", |status| {
        allocs_on(status, "n0").count() == 2 && status["healthy"] == 2
    });
    let again = cluster.run(&["node", "drain", "n1", "--force", "--json"]);
    assert_eq!((again.code, &again.json()["changed"]), (0, &false.into()), "{again:?}");
}

/// The next node checks the tasks before any of them has run there.
#[test]
fn colocated_job_moves_although_its_hook_installs_its_program() {
    let cluster = Cluster::start_with_long_timeout(2);
    let program = support::markers::Markers::new(cluster.dir()).path("sleep");
    assert_eq!(cluster.run(&["node", "cordon", "n1"]).code, 0);
    cluster.submit(&format!(
        "name: shop\ncolocate: true\nupdate: {{min_healthy_time: 100ms}}\ngroups:\n  web:\n    tasks:
      install: {{command: /bin/cp, args: [/bin/sleep, '{program}'], lifecycle: {{hook: prestart}}}}
      server: {{command: '{program}', args: ['1000']}}\n"
    ));
    cluster.wait_job("shop", "it is healthy", |status| status["healthy"] == 1);
    assert_eq!(cluster.run(&["node", "uncordon", "n1"]).code, 0);

    std::fs::remove_file(&program).expect("the hook has installed the program");
    assert_eq!(cluster.run(&["node", "drain", "--detach", "n0"]).code, 0);
    cluster.wait_job("shop", "it is healthy on n1", |status| {
        allocs_on(status, "n1").any(|alloc| alloc["healthy"] == true)
    });
}

#[test]
fn colocated_job_moves_although_its_step_installs_its_program() {
    let cluster = Cluster::start_with_long_timeout(2);
    let program = support::markers::Markers::new(cluster.dir()).path("sleep");
    assert_eq!(cluster.run(&["node", "cordon", "n1"]).code, 0);
    cluster.submit(&format!(
        "name: shop\ncolocate: true\ngroups:
  install:
    type: batch
    tasks: {{copy: {{command: /bin/cp, args: [/bin/sleep, '{program}']}}}}
  web:
    depends_on: [{{group: install, condition: completed}}]
    tasks: {{server: {{command: '{program}', args: ['1000']}}}}\n"
    ));
    cluster.wait_job("shop", "it is healthy", |status| status["healthy"] == 1);
    assert_eq!(cluster.run(&["node", "uncordon", "n1"]).code, 0);

    std::fs::remove_file(&program).expect("the step has installed the program");
    assert_eq!(cluster.run(&["node", "drain", "--detach", "n0"]).code, 0);
    cluster.wait_job("shop", "it is healthy on n1", |status| {
        allocs_on(status, "n1").any(|alloc| alloc["group"] == "web" && alloc["healthy"] == true)
    });
}
