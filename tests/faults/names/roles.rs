//! Groups with a `primary` check. A shared file stands for the election, so that a test can choose every outcome.

use std::time::Duration;

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::services::{Caller, jobs};
use support::wait::until;

use super::{deploy_with_caller, sample};

/// Returns two copies on `n1` and `n2`. Each runs the command in the file of its slot as its check.
fn database(cluster: &Cluster, more: &str) -> String {
    let script = format!(". {}/role-$MINIJOB_ALLOC_INDEX", cluster.shared_dir().display());
    let primary = format!("primary: {{script: [/bin/sh, -c, '{script}'], interval: 300ms}}");
    jobs::server("db", &format!("count: 2\ndistinct: node\n{primary}\n{}\n{more}", jobs::OFF_N0))
}

fn set_checks(cluster: &Cluster, commands: [&str; 2]) {
    let dir = cluster.shared_dir();
    for (slot, command) in commands.iter().enumerate() {
        // An empty script would pass, so the file is replaced in one step.
        std::fs::write(dir.join("new"), command).expect("writable");
        std::fs::rename(dir.join("new"), dir.join(format!("role-{slot}"))).expect("writable");
    }
}

fn start(job: impl Fn(&Cluster) -> String) -> (Cluster, Caller) {
    let cluster = Cluster::start_for_names(3);
    cluster.run_ok(&["operator", "settings", "set", "node_timeout=15s"]);
    cluster.run_ok(&["alert", "add", "command", "/bin/true"]);
    set_checks(&cluster, ["true", "false"]);

    let caller = deploy_with_caller(&cluster, &[job(&cluster)]);
    wait_for_slot(&caller, "db:80", 0);
    (cluster, caller)
}

fn wait_for_slot(caller: &Caller, target: &str, slot: u32) {
    until(LONG_TIMEOUT, "the name follows the role", || sample(caller, target, |peer| peer.slot == slot));
}

fn host_of(node: &str) -> usize {
    node[1..].parse().expect("a number")
}

#[test]
fn names_follow_the_roles_without_servers() {
    // While both copies pass, a check that times out on a busy machine would make the other copy the primary.
    let (mut cluster, caller) =
        start(|cluster| database(cluster, "").replace("interval: 300ms", "interval: 300ms, timeout: 30s"));
    wait_for_slot(&caller, "db-replicas:80", 1);
    cluster.wait_output(&["status", "db"], &["healthy, primary", "healthy, replica"]);
    cluster.wait_output(&["service", "list"], &["primary db.0", "db-replicas.default.internal"]);

    let mut pooled = caller.open("db:80", |_| true);
    set_checks(&cluster, ["true", "true"]);
    cluster.wait_output(&["alert", "list", "--json"], &["multiple_primaries", "db.0 on", "db.1 on"]);
    assert_eq!(pooled.echo(), Ok(()));

    cluster.kill_server(0);
    set_checks(&cluster, ["false", "true"]);
    assert!(pooled.wait_closed().contains("reset"));
    wait_for_slot(&caller, "db:80", 1);
    wait_for_slot(&caller, "db-replicas:80", 0);

    cluster.start_server(0);
    cluster.wait_output(&["alert", "list"], &["failed over from db.0"]);
}

#[test]
fn forwarded_port_accepts_the_names_of_roles_and_slots() {
    let (cluster, _caller) = start(|cluster| database(cluster, ""));
    cluster.wait_output(&["status", "db"], &["healthy, primary", "healthy, replica"]);

    for (name, copy) in [("db-replicas.default.internal", "db.1 port 80"), ("db-0", "db.0 port 80")] {
        let forward =
            support::daemon::Daemon::spawn(cluster.user().command(&["port-forward", name, "8080:80"]));
        until(LONG_TIMEOUT, "the service answers", || {
            let socket = cluster.net.admin_netns().connect("127.0.0.1", 8080);
            socket.and_then(|socket| socket.peek(&mut [0])).map_err(|error| error.to_string())
        });

        cluster.wait_output(&["audit"], &[copy]);
        forward.kill(nix::sys::signal::Signal::SIGKILL);
    }
}

#[test]
fn claim_without_confirmation_lasts_until_another_copy_has_one() {
    let (mut cluster, caller) = start(|cluster| database(cluster, ""));
    let mut pooled = caller.open("db:80", |_| true);

    set_checks(&cluster, ["sleep 60", "false"]);
    cluster.wait_output(&["status", "db"], &["unconfirmed primary"]);
    let host = host_of(&pooled.peer.node);
    cluster.kill_agent(host);
    cluster.start_agent(host);
    cluster.wait_output(&["exec", "db.0", "--", "echo", "connected"], &["connected\n"]);
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(pooled.echo(), Ok(()));
    assert_eq!(caller.get("db:80").map(|peer| peer.slot), Ok(0));

    set_checks(&cluster, ["sleep 60", "true"]);
    assert!(pooled.wait_closed().contains("reset"));

    // Without its agent, a node cannot notice a demotion.
    let pooled = caller.open("db:80", |peer| peer.slot == 1);
    cluster.kill_agent(host_of(&pooled.peer.node));
    set_checks(&cluster, ["true", "false"]);
    assert!(pooled.wait_closed().contains("reset"));
    wait_for_slot(&caller, "db:80", 0);
}

#[test]
fn servers_learn_the_role_of_a_lost_copy_from_the_other_nodes() {
    let (mut cluster, caller) = start(|cluster| database(cluster, "disconnect: {replace: false}"));
    let host = host_of(&caller.reach("db-1:80").node);
    cluster.cut(0, host);
    cluster.wait_output(&["alert", "list", "--json"], &["node_lost"]);

    set_checks(&cluster, ["false", "true"]);
    cluster.wait_output(&["service", "list"], &["primary db.1"]);
    set_checks(&cluster, ["false", "false"]);
    cluster.wait_output(&["service", "list"], &["no single primary"]);
}

#[test]
fn restart_takes_the_primary_last_and_waits_for_a_bounded_handover() {
    let (cluster, _) = start(|cluster| {
        let stops = cluster.shared_dir().join("stops");
        let script = format!("echo $MINIJOB_ALLOC_INDEX >>{}; sleep 600", stops.display());
        let handover = format!("before_stop: [/bin/sh, -c, '{script}']\nstop_timeout: 3s");
        database(cluster, &format!("{handover}\n{}", jobs::version(1, "order: stop_first")))
    });

    cluster.run_ok(&["restart", "db"]);
    let stops = std::fs::read_to_string(cluster.shared_dir().join("stops")).expect("the commands have run");
    assert_eq!(stops, "1\n0\n");
    cluster.wait_output(&["alert", "list"], &["before_stop of db"]);
}

#[test]
fn new_check_is_tried_first_and_then_applied_in_place() {
    let (cluster, caller) = start(|cluster| database(cluster, ""));
    let mut pooled = caller.open("db:80", |_| true);
    let file = cluster.file("db.yml");
    let run_with = |prefix: &str| {
        let job = database(&cluster, "").replace("-c, '. ", &format!("-c, '{prefix}; . "));
        std::fs::write(&file, job).expect("writable");
        cluster.user().run(&["run", &file])
    };

    for (prefix, reason) in [
        ("echo typo; exit 1", "no running copy passes it"),
        ("exit 0", "several copies pass it"),
        ("exit $((1 - MINIJOB_ALLOC_INDEX))", "a replica passes it"),
    ] {
        let output = run_with(prefix);
        assert!(output.code != 0 && output.stderr.contains(reason), "{output:?}");
    }

    let mark = cluster.shared_dir().join("checked-$MINIJOB_ALLOC_INDEX");
    assert_eq!(run_with(&format!("touch {}", mark.display())).code, 0);
    let mark = cluster.shared_dir().join("checked-0");
    std::fs::remove_file(&mark).expect("the trial has run");
    until(LONG_TIMEOUT, "the new check runs", || std::fs::metadata(&mark).map_err(|error| error.to_string()));
    assert_eq!(pooled.echo(), Ok(()));
}

#[test]
fn route_leads_only_to_the_primary() {
    let cluster = Cluster::start_for_names(2);
    cluster.run_ok(&["ingress", "enable", "n0"]);
    set_checks(&cluster, ["true", "false"]);

    let serve = "echo $MINIJOB_ALLOC_INDEX >index.html; exec busybox httpd -f -p $MINIJOB_PORT_HTTP";
    let check = format!(". {}/role-$MINIJOB_ALLOC_INDEX", cluster.shared_dir().display());
    cluster.deploy(&[format!(
        "name: db\ncount: 2\ncommand: /bin/sh\nargs: [-c, '{serve}']\nports: {{http: {{}}}}\n{}\n\
         routes: [{{host: db.example.com, tls: none}}]\nprimary: {{script: [/bin/sh, -c, '{check}']}}",
        jobs::SMALL
    )]);

    for (checks, slot) in [(["true", "false"], "0"), (["false", "true"], "1")] {
        set_checks(&cluster, checks);
        until(LONG_TIMEOUT, "the route follows the role", || {
            (0..6).try_for_each(|_| {
                let page = cluster.curl(0, &["http://db.example.com"])?;
                if page.trim() == slot { Ok(()) } else { Err(page) }
            })
        });
    }
}

#[test]
fn host_name_of_a_container_hides_no_service_name() {
    let mut cluster = Cluster::for_names(1);
    cluster.start_docker(&[0]);
    cluster.bootstrap();

    let caller = cluster.caller(0);
    let replicated = "count: 2\nprimary: {script: [sh, -c, 'test $MINIJOB_ALLOC_INDEX = 1']}";
    cluster.deploy(&[
        jobs::container("db", &format!("namespace: prod\n{replicated}")),
        jobs::container("web", "namespace: prod"),
        caller.job("caller", jobs::Driver::Container, "namespace: prod"),
    ]);

    for name in ["db", "db-0", "web"] {
        let address = caller.resolve(&format!("{name}.prod.internal")).expect("a virtual address");
        assert_eq!(caller.resolve(name), Ok(address));
    }
    let from_replica = cluster.run_ok(&["exec", "prod/db.0", "--", "probe", "get", "db", "80"]);
    assert!(from_replica.contains(&caller.reach("db-1:80").alloc), "{from_replica}");
}
