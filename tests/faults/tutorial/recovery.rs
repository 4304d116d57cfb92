//! Runs each procedure of `docs/guides/recovery.md` twice in a row on the tutorial's stack, and compares the rows.

use super::world::World;
use super::{PROD, STAGING, document, run_pipeline, wait_for};

/// Types the commands of the guide's block with this leading comment, and returns the output of the last one.
fn follow(world: &World, machine: usize, comment: &str) -> String {
    let blocks = document::blocks_of("docs/guides/recovery.md", "sh");
    let (_, commands) = blocks.iter().find(|(found, _)| found == comment).expect("the guide has the block");
    assert!(commands.lines().count() <= 5, "{commands}");
    commands.lines().fold(String::new(), |_, line| world.type_on(machine, line))
}

fn expect_orders(world: &World, host: &str, count: usize) {
    for machine in 0..3 {
        wait_for(&format!("{count} orders, {count} shipped"), || world.request(machine, "GET", host));
    }
}

/// Adds the order with this number.
fn add_order(world: &World, count: usize) {
    assert!(world.request(0, "POST", PROD).starts_with("order "));
    expect_orders(world, PROD, count);
}

fn sql(world: &World, query: &str) -> String {
    let line = format!("sudo minijob exec prod/db-monitor -- psql -h db -Atc \"{query}\"");
    world.type_on(0, &line).trim().to_owned()
}

/// Saves the minute that the last transactions can wait for the archive.
fn archive_now(world: &World) {
    sql(world, "select pg_switch_wal()");
    wait_for("t", || {
        sql(world, "select count(*) = 0 from pg_ls_archive_statusdir() where name like '%.ready'")
    });
}

fn wait_for_doctor(world: &World) {
    wait_for("is fine", || world.type_on(2, "sleep 3; sudo minijob doctor && echo is fine || true"));
}

/// Begins with one order, and ends with two.
pub(super) fn restore_data(world: &mut World) {
    let times = [1, 2].map(|orders| {
        let time = sql(world, "select replace(now()::text, ' ', 'T')");
        add_order(world, orders + 1);
        (time, orders)
    });

    // The second time lies in the period that the first restore has undone.
    for (time, orders) in times {
        world.backup = time;
        follow(world, 0, "Restore");
        expect_orders(world, PROD, orders);

        archive_now(world);
        follow(world, 0, "Rehearse");
        let report = world.type_on(0, "sudo minijob logs prod/db-rehearse");
        assert!(report.contains(&format!("orders has {orders} rows")), "{report}");
    }
}

/// Loses a host of the database. Its first successor has the same name, and the second one has another.
pub(super) fn replace_hosts(world: &mut World) {
    world.type_on(0, "sudo minijob volume move staging/db s1 --yes");

    for (name, orders) in [("s3", 3), ("s4", 4)] {
        add_order(world, orders);

        world.machines[2].cut_power();
        wait_for("node s3 is lost", || world.webhook.logs());
        wait_for("failed   quorum", || world.type_on(0, "sudo minijob doctor || true"));
        wait_for(&format!("{orders} orders"), || world.request(0, "GET", PROD));

        world.reinstall(2, name);
        follow(world, 2, "On each new host");
        if name != "s3" {
            let advice = follow(world, 2, "If the name differs");
            assert!(advice.contains("prod/db-etcd.") && advice.contains("volume release"), "{advice}");
        }
        follow(world, 2, "Replace the replicas");

        expect_orders(world, PROD, orders);
        wait_for("2", || sql(world, "select count(*) from pg_stat_replication where sync_state = 'quorum'"));
        wait_for_doctor(world);
    }
}

pub(super) fn rebuild_cluster(world: &mut World) {
    for (tag, orders) in [("1", 5), ("2", 6)] {
        add_order(world, orders);
        archive_now(world);
        // The leader uploads a change within 15 seconds.
        std::thread::sleep(std::time::Duration::from_secs(20));

        world.machines.iter_mut().for_each(|machine| machine.cut_power());
        for (machine, name) in ["s1", "s2", "s4"].into_iter().enumerate() {
            world.reinstall(machine, name);
            follow(world, machine, "On each new host");
        }
        follow(world, 0, "Rebuild");

        expect_orders(world, PROD, orders);
        expect_orders(world, STAGING, 0);
        wait_for_doctor(world);
        assert_eq!(run_pipeline(world, tag).code, 0, "the token and the CA of the pipeline still work");
    }
}

/// Follows the advice about the image that was built again for the rebuilt cluster.
pub(super) fn deploy_rebuilt_image(world: &World) {
    let doctor = world.type_on(0, "sudo minijob doctor");
    assert!(doctor.contains("has this warning: prod/db,"), "{doctor}");

    world.type_on(0, "sudo minijob restart prod/db --pull");
    let status = world.type_on(0, "sudo minijob status prod/db");
    assert!(!status.contains("lost image"), "{status}");
}
