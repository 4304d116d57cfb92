//! `postgres-ha` under faults. A comment names the report if another project has had the failure.

use faults::services::POSTGRES_BIN;

use super::stack::{MEMBER_HOSTS, Stack};
use super::writers::{OBSERVER, now};

/// The longest pause of the writes in an update or a drain, in seconds.
const SWITCHOVER_LIMIT: f64 = 3.0;

#[test]
#[ignore = "one minute: tests/run --long databases"]
fn every_port_needs_credentials() {
    let stack = Stack::start("postgres-ha");
    let curl = |args: &str| stack.client.run(&format!("curl -fsSk -m 10 {args}")).unwrap_err();

    for port in [2379, 2380] {
        let error = curl(&format!("--tls-max 1.2 https://db-etcd-0:{port}/version"));
        assert!(error.contains("alert"), "{error}");
    }
    assert!(curl("-X POST http://db:8008/restart").contains("401"));

    for login in ["user=postgres", "user=replicator replication=true"] {
        let psql = format!("{POSTGRES_BIN}/psql 'host=db password=wrong {login}' -c ''");
        assert!(stack.client.run(&psql).unwrap_err().contains("password authentication failed"));
    }
    assert_eq!(stack.sql_on("db-replicas", "select pg_is_in_recovery()").as_deref(), Ok("t"));
}

/// LINBIT/linstor-server#75: a split brain is shown as up to date.
#[test]
#[ignore = "two minutes: tests/run --long databases"]
fn primary_returns_from_a_power_cut_as_an_identical_replica() {
    let mut stack = Stack::start("postgres-ha");
    let pgbench = format!("PGUSER=postgres {POSTGRES_BIN}/pgbench -h db");
    stack.client.run(&format!("{pgbench} --initialize")).expect("pgbench creates its tables");
    let mut load =
        stack.client.start(&format!("{pgbench} -n --client 4 --rate 100 --time 300 --progress 2 2>&1"));
    while !load.line().expect("pgbench runs").starts_with("progress") {}

    let old = stack.primary_host();
    stack.cut_power_until_failover(old);
    stack.wait_until_replicated();
    assert_ne!(stack.primary_host(), old);
    stack.assert_nothing_lost();

    let total = stack.sql("select sum(delta) from pgbench_history");
    for member in ["db-0", "db-1", "db-2"] {
        assert_eq!(stack.sql_on(member, "select sum(abalance) from pgbench_accounts").as_ref(), Ok(&total));
    }

    // A member can be left with its own version of an archived segment of the old timeline. The oldest segment need not
    // be in the archive: a replica that was cloned early has the incomplete last segment of the first timeline.
    let (primary, _) = stack.member("replication_role", "primary");
    let leftover = "cd $PGDATA; for file in $(cd pg_wal; ls ????????????????????????); do
                      pgbackrest archive-get $file /tmp/segment && break
                    done
                    rm /tmp/segment; cd pg_wal
                    echo other | dd of=$file seek=32000 conv=notrunc; touch archive_status/$file.ready";
    stack.cluster.run_ok(&["exec", &primary, "--", "sh", "-ec", leftover]);
    stack.wait_until_archived();
    assert!(stack.ok("logs db --tail 1000").contains("because its timeline has ended"));

    let sent = stack.notifications();
    eprintln!("notifications: {sent:#?}");
    assert_eq!(sent.iter().filter(|alert| alert.contains(r#""kind":"failover""#)).count(), 1);
}

/// cloudnative-pg/cloudnative-pg#7407: an isolated primary stays writable.
/// mariadb-operator/mariadb-operator#1509: pools stay on the demoted primary.
#[test]
#[ignore = "three minutes: tests/run --long databases"]
fn client_beside_an_isolated_or_frozen_primary_loses_nothing_and_follows_the_new_one() {
    let mut stack = Stack::start("postgres-ha");
    let faults: [fn(&mut Stack, usize); 2] =
        [Stack::isolate_until_failover, |stack, host| stack.freeze_until_failover(host)];

    for fault in faults {
        let old = stack.primary_host();
        fault(&mut stack, old);
        stack.wait_until_replicated();

        assert_ne!(stack.primary_host(), old);
        stack.wait_for_write(&format!("db.n{old}"));
        stack.assert_nothing_lost();
    }
}

/// zalando/postgres-operator#354: an outage of the control plane makes databases read-only.
/// superfly/litefs#76: no primary after a reboot.
#[test]
#[ignore = "three minutes: tests/run --long databases"]
fn database_fails_over_without_servers_and_recovers_from_a_power_cut_of_all_hosts() {
    let mut stack = Stack::start("postgres-ha");
    stack.fail_over_without_servers(stack.primary_host());
    stack.wait_until_replicated();
    stack.assert_nothing_lost();

    stack.cluster.cut_power(&MEMBER_HOSTS);
    for host in MEMBER_HOSTS {
        stack.boot(host);
    }
    stack.wait_until_replicated();
    stack.assert_nothing_lost();
}

/// apecloud/kubeblocks#10753: an empty primary wipes its replicas.
#[test]
#[ignore = "three minutes: tests/run --long databases"]
fn empty_members_replace_the_dead_host_of_slot_zero() {
    let mut stack = Stack::prepare("postgres-ha", &[0, 1, 2, 3]);
    stack.ok("node cordon n3");
    stack.ok("run postgres-ha/db.yml");
    stack.ok("node uncordon n3");
    stack.start_writers();

    stack.cluster.cut_power(&[stack.member("name", "db.0").1]);
    stack.cluster.wait_output(&["why", "db"], &["minijob volume release db.0"]);
    stack.cluster.wait_output(&["why", "db-etcd"], &["minijob volume release db-etcd."]);
    stack.ok("volume release db-etcd db");
    stack.wait_until_replicated();
    assert_eq!(stack.member("name", "db.0").1, 3);

    // Another election succeeds only if both new members take part.
    stack.cluster.cut_power(&[stack.primary_host()]);
    stack.assert_nothing_lost();
}

#[test]
#[ignore = "two minutes: tests/run --long databases"]
fn members_wait_for_an_operator_after_etcd_has_lost_its_data() {
    let stack = Stack::start("postgres-ha");
    let (primary, _) = stack.member("replication_role", "primary");
    stack.ok("stop --wait db-etcd");
    stack.ok("stop --wait db");
    stack.refused("volume release db", "would give up data");
    stack.delete_volumes("db-etcd_etcd", &MEMBER_HOSTS);

    stack.ok("start db-etcd");
    stack.ok("start db --detach");
    stack.cluster.wait_output(&["logs", &primary], &["member.py elect"]);
    stack.ok(&format!("exec {primary} -- python3 /recipe/member.py elect"));

    stack.wait_until_replicated();
    stack.assert_nothing_lost();
}

#[test]
#[ignore = "four minutes: tests/run --long databases"]
fn update_and_reboots_with_drains_interrupt_writes_briefly_and_notify_nobody() {
    let mut stack = Stack::start("postgres-ha");
    let timeline = |stack: &Stack| {
        let file = stack.sql("select pg_walfile_name(pg_current_wal_lsn())");
        u32::from_str_radix(&file[..8], 16).expect("a timeline")
    };

    let (since, before) = (now(), timeline(&stack));
    stack.update();
    assert_eq!(timeline(&stack), before + 1, "an update needs one switchover");
    let mut steps = vec![stack.interruptions(OBSERVER, since)];

    for host in MEMBER_HOSTS {
        let since = now();
        stack.drain_and_reboot(host);
        stack.wait_until_replicated();
        steps.push(stack.interruptions(OBSERVER, since));
    }

    eprintln!("interruptions in seconds: {steps:.1?}");
    stack.assert_nothing_lost();
    assert_eq!(stack.notifications(), [""; 0]);
    assert!(steps.iter().all(|pauses| pauses.len() <= 1 && pauses.iter().sum::<f64>() <= SWITCHOVER_LIMIT));
}

#[test]
#[ignore = "two minutes: tests/run --long databases"]
fn replica_repeats_an_interrupted_copy() {
    let mut stack = Stack::start("postgres-ha");
    let (replica, host) = stack.member("replication_role", "replica");

    // A copy of this small database is too short to interrupt, so the test creates its traces.
    let traces = "cd $PGDATA; touch backup_label; rm global/pg_control";
    stack.cluster.run_ok(&["exec", &replica, "--", "sh", "-c", traces]);
    stack.cut_power_until_failover(host);

    stack.wait_until_replicated();
    stack.assert_nothing_lost();
}
