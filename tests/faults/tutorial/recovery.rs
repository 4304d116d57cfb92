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

fn back_up(world: &World) {
    world.type_on(0, "sudo minijob trigger prod/backup --wait");
}

/// Begins with one order, and ends with two. The newest backup has both.
pub(super) fn restore_data(world: &mut World) {
    back_up(world);
    add_order(world, 2);
    back_up(world);
    add_order(world, 3);

    // The earlier backup of the same day must still exist.
    for (backup, orders) in [(-2, 1), (-1, 2)] {
        world.backup = backup;
        follow(world, 0, "Restore");
        expect_orders(world, PROD, orders);
        follow(world, 0, "Rehearse");
        expect_orders(world, STAGING, orders);
    }
}

/// Loses the host of the database. Its first successor has the same name, and the second one has another.
pub(super) fn replace_hosts(world: &mut World) {
    for (name, orders) in [("s3", 3), ("s4", 4)] {
        world.type_on(
            0,
            "sudo minijob volume move staging/db s1 --yes && sudo minijob volume move prod/db s3 --yes",
        );
        add_order(world, orders);
        back_up(world);

        world.machines[2].cut_power();
        wait_for("node s3 is lost", || world.webhook.logs());
        wait_for("failed   quorum", || world.type_on(0, "sudo minijob doctor || true"));

        world.reinstall(2, name);
        follow(world, 2, "On each new host");
        if name != "s3" {
            follow(world, 2, "If the name differs");
        }
        follow(world, 2, "Restore");

        expect_orders(world, PROD, orders);
        wait_for("is fine", || world.type_on(2, "sudo minijob doctor && echo is fine || true"));
    }
}

pub(super) fn rebuild_cluster(world: &mut World) {
    for (tag, orders) in [("1", 5), ("2", 6)] {
        add_order(world, orders);
        back_up(world);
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
        assert_eq!(run_pipeline(world, tag).code, 0, "the token and the CA of the pipeline still work");
    }
}
