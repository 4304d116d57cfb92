//! The start order after a reboot.

use super::*;

fn running_shop() -> Simulation {
    let mut sim = shop();
    sim.exit("migrate", 0);
    sim.exit("notify", 0);
    sim
}

#[test]
fn hooks_run_again_in_order_after_a_reboot_but_not_after_an_agent_restart() {
    let mut sim = running_shop();
    sim.reboot();
    assert_eq!(sim.starts, ["migrate", "proxy"]);
    sim.kill();
    sim.advance(30_000);
    assert_eq!(sim.starts, ["migrate", "proxy"], "the main task waits for the hook");
    sim.exit("migrate", 0);
    sim.exit("notify", 0);
    sim.kill();
    assert_eq!(sim.starts, ["migrate", "proxy", "work", "notify", "shipper"]);
}

#[test]
fn second_reboot_during_a_prestart_task_begins_again() {
    let mut sim = running_shop();
    sim.reboot();
    sim.reboot();
    assert_eq!(sim.starts, ["migrate", "proxy"]);
    sim.exit("migrate", 0);
    assert_eq!(sim.starts[2..], ["work", "notify", "shipper"]);
}

#[test]
fn work_that_completed_unseen_before_the_reboot_runs_no_hook_again() {
    let mut sim = running_shop();
    sim.attempts.insert(("work".into(), 1), FakeAttempt::Ended(ExitReason::Exit(0)));
    sim.reboot();
    assert_eq!((sim.outcome("work"), &sim.starts[..]), (Some(Outcome::Complete), &["clean".to_owned()][..]));
}

#[test]
fn stopping_allocation_runs_only_poststop_after_a_reboot() {
    let mut sim = running_shop();
    sim.stop();
    sim.reboot();
    assert_eq!(sim.starts, ["clean"]);
}

#[test]
fn dependencies_apply_again_and_completed_main_task_stays_complete() {
    let mut sim = Simulation::new(JobType::Batch, &[("api", MAIN), ("db", MAIN), ("seed", MAIN)]);
    let after = |task: &str, condition| After { task: task.into(), condition };
    sim.group.tasks.get_mut("api").expect("the task exists").after =
        vec![after("db", Condition::Healthy), after("seed", Condition::Completed)];
    sim.start();
    sim.exit("seed", 0);
    sim.advance(2_000);
    assert_eq!(sim.starts, ["db", "seed", "api"]);
    sim.reboot();
    assert_eq!(sim.starts, ["db"]);
    sim.advance(2_000);
    assert_eq!(sim.starts, ["db", "api"]);
}
