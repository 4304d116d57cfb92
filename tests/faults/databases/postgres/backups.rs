//! Backups, restores and their alerts.

use nix::sys::signal::Signal;

use super::stack::{MEMBER_HOSTS, Stack};
use super::writers::now;

const RESTORE_HA: &str = "volume restore db --from postgres-ha/restore.yml --yes --backup";
const CURRENT_TIME: &str = "select replace(now()::text, ' ', 'T')";

/// benbjohnson/litestream#582: replication looks fine, but the restore is corrupt.
#[test]
#[ignore = "four minutes: tests/run --long databases"]
fn restore_returns_all_members_to_a_point_in_time_and_can_be_undone() {
    let mut stack = Stack::start("postgres-ha");
    stack.cut_power_until_failover(stack.primary_host());
    stack.wait_until_replicated();
    stack.ok("stop --wait writer");

    let checksum = "select count(*), md5(string_agg(key, '' order by key)) from writes";
    let before_mistake = (stack.sql(checksum), stack.sql(CURRENT_TIME));
    stack.sql("delete from writes where key < '8'");
    let after_mistake = (stack.sql(checksum), stack.sql(CURRENT_TIME));
    assert_ne!(before_mistake.0, after_mistake.0);

    for ((rows, time), slot) in [(before_mistake, 0), (after_mistake, 1)] {
        stack.ok(&format!("{RESTORE_HA} {time} --var slot={slot}"));
        for host in ["db", "db-0", "db-1", "db-2"] {
            assert_eq!(stack.sql_on(host, checksum).as_ref(), Ok(&rows), "{host} at {time}");
        }
        stack.sql("insert into writes values ('after the restore')");
    }

    let volumes = stack.ok("volume list");
    let old_copy = volumes.split_whitespace().find(|word| word.contains('@')).expect("an old copy");
    stack.refused(&format!("volume restore db.0 --from {old_copy} --yes"), "is replicated");
}

#[test]
#[ignore = "three minutes: tests/run --long databases"]
fn host_that_was_down_during_a_restore_follows_the_restored_data() {
    let mut stack = Stack::start("postgres-ha");
    stack.ok("stop --wait writer");
    let (keys, time) = (stack.stored_keys(), stack.sql(CURRENT_TIME));
    stack.sql("delete from writes");

    // `run` returns before `min_healthy_time` has passed, and a first deployment cannot end without one of its members.
    stack.cluster.wait_job("db", "it is deployed", |status| status["deployment"]["status"] == "successful");

    let (_, host) = stack.member("name", "db.0");
    stack.cluster.cut_power(&[host]);
    stack.cluster.wait_for_nodes(3);
    stack.primary_host();

    stack.ok(&format!("{RESTORE_HA} {time} --var slot=1"));
    assert_eq!(stack.stored_keys(), keys);

    stack.boot(host);
    stack.wait_until_replicated();
    assert_eq!(stack.sql_on("db-0", "select count(*) from writes"), Ok(keys.len().to_string()));
}

#[test]
#[ignore = "two minutes: tests/run --long databases"]
fn bad_input_is_refused_before_a_member_stops() {
    let stack = Stack::start("postgres-ha");
    let before = start_times(&stack);

    stack.refused("secret set --generate db-password", "would replace db-password");
    stack.refused(&format!("{RESTORE_HA} 2020-01-01T00:00:00Z"), "before the oldest backup");
    stack.refused(&format!("{RESTORE_HA} 2999-01-01T00:00:00Z"), "in the future");
    stack.refused(&format!("{RESTORE_HA} 2020-01-01"), "a time with a zone");

    stack.refused("volume import db.1 --replace", "is replicated");

    stack.edit("pgbackrest.conf", "bucket=backups", "bucket=misspelled");
    stack.refused(&format!("{RESTORE_HA} latest"), "cannot read the bucket");
    let since = now();
    stack.refused("run postgres-ha/db.yml", "cannot read the bucket");
    assert!(now() - since < 60.0, "the error must not wait for a timeout");

    stack.edit("patroni.conf", "shared_buffers", "shared_bufers");
    stack.refused("run postgres-ha/db.yml", "shared_bufers");

    assert_eq!(start_times(&stack), before);
}

#[test]
#[ignore = "three minutes: tests/run --long databases"]
fn mistyped_secret_reaches_no_member() {
    let stack = Stack::start("postgres-ha");
    let password = stack.ok("secret get db-replication");

    for (secret, correct, reason) in [
        ("s3-key", "minioadmin", "cannot read the bucket"),
        ("db-replication", password.trim(), "is not the password of the role replicator"),
    ] {
        let before = start_times(&stack);
        let output = stack.set_secret(secret, "mistyped");
        assert!(output.code != 0 && output.stderr.contains(reason), "{output:?}");
        // A deployment would have replaced the first replica by now.
        std::thread::sleep(std::time::Duration::from_secs(15));
        assert_eq!(start_times(&stack), before);

        assert_eq!(stack.set_secret(secret, correct).code, 0);
    }
}

fn start_times(stack: &Stack) -> [String; 3] {
    ["db-0", "db-1", "db-2"].map(|host| stack.sql_on(host, "select pg_postmaster_start_time()").expect(host))
}

#[test]
#[ignore = "four minutes: tests/run --long databases"]
fn lagging_replica_and_failed_archiving_raise_alerts() {
    let mut stack = Stack::start("postgres-ha");
    let (replica, _) = stack.member("replication_role", "replica");

    // Patroni would undo `pg_wal_replay_pause`, so the test suspends the process that replays the WAL.
    let query = "select pid from pg_stat_activity where backend_type = 'startup'";
    let pid = stack.sql_on(&replica.replace('.', "-"), query).expect("a process ID");
    stack.cluster.run_ok(&["exec", &replica, "--", "sh", "-c", &format!("kill -STOP {pid}")]);
    stack.minio.take().expect("it runs").kill(Signal::SIGKILL);

    // Each switch advances the WAL by up to 16 MiB.
    for _ in 0..6 {
        stack.sql("insert into writes values (random()); select pg_switch_wal()");
    }
    stack.wait_for_notification("lag=64MB");
    stack.wait_for_notification("WAL archiving is");
    stack.assert_nothing_lost();
}

#[test]
#[ignore = "three minutes: tests/run --long databases"]
fn lost_cluster_does_not_start_empty_over_its_backups() {
    let stack = Stack::start("postgres-ha");
    stack.ok("stop --wait writer");
    for (job, volume) in [("db", "db_postgres"), ("db-etcd", "db-etcd_etcd")] {
        stack.ok(&format!("stop --wait --purge {job}"));
        stack.delete_volumes(volume, &MEMBER_HOSTS);
    }

    stack.refused("run postgres-ha/db.yml", "the bucket has backups");
    stack.ok(&format!("{RESTORE_HA} latest"));
    stack.ok("start writer");
    stack.assert_nothing_lost();
}

#[test]
#[ignore = "three minutes: tests/run --long databases"]
fn single_server_loses_about_a_minute_with_its_host() {
    let mut stack = Stack::start("postgres");
    // Without WAL archiving, the loss would exceed the limit below.
    std::thread::sleep(std::time::Duration::from_secs(90));

    let lost_at = now();
    stack.cluster.cut_power(&[stack.member("name", "db.0").1]);
    stack.cluster.wait_for_nodes(3);
    stack.ok("volume restore db --from postgres/restore.yml --yes --backup latest");

    let (rows, stored) = (stack.acknowledged(""), stack.stored_keys());
    let first_lost = rows.iter().find(|(key, _)| !stored.contains(key));
    let lost_seconds = first_lost.map_or(0.0, |(_, time)| lost_at - time);
    eprintln!("lost the writes of {lost_seconds:.0} s");
    assert!(lost_seconds < 70.0);
}

#[test]
#[ignore = "one minute: tests/run --long databases"]
fn unreadable_or_missing_wal_does_not_pass_for_the_end_of_the_archive() {
    let stack = Stack::prepare("postgres", &[0]);
    stack.ok("run postgres/db.yml");
    stack.sql("create table writes (key text)");
    let [_, second, third] = ["a", "b", "c"].map(|key| {
        stack.sql(&format!("insert into writes values ('{key}')"));
        stack.sql("select pg_walfile_name(pg_switch_wal())")
    });

    let list = ["exec", "db", "--", "pgbackrest", "repo-ls", "--recurse"];
    let files = stack.cluster.wait_output(&list, &[&third]);
    let file = files.lines().find(|path| path.contains(&second)).expect("the file is archived");
    stack.ok("trigger db-rehearse --wait");
    assert!(stack.ok("logs db-rehearse").contains("postgres: writes has 3 rows"));

    let damage = format!("echo damaged | pgbackrest repo-put --raw {file}");
    stack.cluster.run_ok(&["exec", "db", "--", "sh", "-c", &damage]);
    stack.refused("trigger db-rehearse --wait", "PostgreSQL did not start");

    let restore = "volume restore db --from postgres/restore.yml --yes --backup";
    stack.ok(&format!("exec db -- pgbackrest repo-rm {file}"));
    stack.refused(&format!("{restore} latest"), "the WAL has a gap");
    stack.ok(&format!("{restore} before-gap"));
    assert_eq!(stack.sql("table writes"), "a");
}
