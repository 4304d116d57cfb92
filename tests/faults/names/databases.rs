//! Unmodified PostgreSQL and Redis, and their clients.

use faults::cluster::Cluster;
use faults::services::jobs::{Driver, FIRST_ON_N1, SMALL};
use faults::services::{DATABASES_IMAGE, IMAGE, POSTGRES_BIN};

use super::deploy_with_caller;

/// PostgreSQL is a container with process clients, and Redis is a process with a container client.
#[test]
#[ignore = "half a minute: tests/run --long faults"]
fn postgres_and_redis_clients_follow_a_drain() {
    let mut cluster = Cluster::for_names(3);
    cluster.start_docker(&[1, 2]);
    let postgres = cluster.prepare_postgres(&[1, 2]);
    cluster.bootstrap();
    let redis = format!(
        "name: cache\ncommand: redis-server\nargs: [--port, \"${{port.main}}\", --protected-mode, 'no', --save, '']\n\
         ports: {{main: {{to: 6379}}}}\nservices: [{{port: main}}]\n{SMALL}\n{FIRST_ON_N1}"
    );
    let container = cluster.caller(2);
    let job = container.job("container", Driver::Container, "").replace(IMAGE, DATABASES_IMAGE);
    let process = deploy_with_caller(&cluster, &[postgres, redis, job]);

    let psql = |host: &str, query: &str| format!("{POSTGRES_BIN}/psql -h {host} -U postgres -Atc '{query}'");
    let pgbench = |host: &str, flags: &str| {
        process
            .run(&format!("{POSTGRES_BIN}/pgbench -h {host} -U postgres {flags} postgres"))
            .expect("pgbench succeeds")
    };
    process.wait_for(&psql("db", "select 1"), Ok("1"));
    pgbench("db", "--initialize --quiet");
    pgbench("db", "--client=4 --transactions=25");
    container.wait_for("redis-cli -h cache set key value", Ok("OK"));
    assert_eq!(process.run("redis-cli -h cache get key").as_deref(), Ok("value"));

    let (db, cache) =
        (process.resolve("db").expect("an address"), container.resolve("cache").expect("an address"));
    let clients = || ["caller", "container"].map(|job| cluster.pids_of(job));
    let before = clients();
    for job in ["db", "cache"] {
        cluster.wait_settled_elsewhere(job, &[1], 1);
    }
    cluster.run_ok(&["node", "drain", "n1"]);
    process.wait_for(&psql(&db, "select count(*) from pgbench_history"), Ok("100"));
    pgbench(&db, "--connect --client=4 --transactions=25");
    container.wait_for(&format!("redis-cli -h {cache} exists key"), Ok("0"));
    assert_eq!(clients(), before, "no client may restart");
}
