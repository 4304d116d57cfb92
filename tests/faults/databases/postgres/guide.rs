//! The procedures of `docs/guides/databases.md` that involve no fault.

use support::command::run_with_stdin;

use super::stack::{MEMBER_HOSTS, Stack};
use super::writers::{OBSERVER, now};

#[test]
#[ignore = "two minutes: tests/run --long databases"]
fn single_server_becomes_replicated_and_loads_a_dump() {
    let mut stack = Stack::start("postgres");
    stack.sql("create database shop");
    stack.sql_on("db -d shop", "create table orders as select 'teapot'").expect("a table");
    let dump = stack.ok("exec db -- pg_dump -U postgres --create shop");
    stack.sql("drop database shop");

    stack.init("postgres-ha", &MEMBER_HOSTS);
    stack.ok("secret set --generate db-replication db-api db-etcd-key");
    stack.ok("stop --wait db");
    stack.ok("run postgres-ha/db.yml");
    stack.wait_until_replicated();
    stack.assert_nothing_lost();

    let load = Vec::from_iter("exec -i db.1 -- psql -h db -v ON_ERROR_STOP=1".split(' '));
    let loaded = run_with_stdin(stack.cluster.user().command(&load), &dump);
    assert_eq!(loaded.code, 0, "{loaded:?}");

    assert!(stack.ok("exec db.0 -- patronictl list").contains("Cluster: db "));
    assert!(stack.ok("exec db.0 -- patronictl reinit db db-2 --force --wait").contains("Success"));
    stack.wait_until_replicated();
    assert_eq!(stack.sql_on("db-2 -d shop", "table orders").as_deref(), Ok("teapot"));
}

#[test]
#[ignore = "three minutes: tests/run --long databases"]
fn each_password_changes_with_one_switchover() {
    let stack = Stack::start("postgres-ha");

    for (role, secret) in [("replicator", "db-replication"), ("postgres", "db-password")] {
        let since = now();
        stack.sql(&format!("alter role {role} password 'second'"));
        let output = stack.set_secret(secret, "second");
        assert_eq!(output.code, 0, "{output:?}");
        stack.wait_until_replicated();

        // The writers log in as `postgres`, so they also pause for their own deployment.
        let pauses = stack.interruptions(OBSERVER, since);
        eprintln!("interruptions for {role} in seconds: {pauses:.1?}");
        assert!(pauses.iter().all(|seconds| *seconds < 10.0), "the primary has not handed over");
    }
    stack.assert_nothing_lost();
}
