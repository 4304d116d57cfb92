//! A renamed group stays with its data, and never writes to it beside the old group.

use proto::ids::NodeId;
use proto::model::Order;

use super::*;

fn named(name: &str, mut job: Job) -> Job {
    let group = job.groups.remove("web").unwrap();
    job.groups.insert(name.into(), group);
    job
}

fn database(name: &str, program: &str, count: u32) -> Job {
    named(name, volume(web(program, count)))
}

/// Returns the slots and nodes of a group's allocations, including those that are stopping.
fn slots(cluster: &Cluster, group: &str) -> Vec<(u32, NodeId)> {
    let live = cluster.world.live("web").into_iter().map(|id| cluster.world.alloc(id));
    let mut slots: Vec<_> = live.filter(|it| *it.group == *group).map(|it| (it.index, it.node)).collect();
    slots.sort_unstable();
    slots
}

/// Checks that `new` waits while `old` is slow to stop, and then runs on the same nodes.
#[track_caller]
fn check_takeover(cluster: &mut Cluster, (old, new): (&str, &str), change: impl FnOnce(&mut Cluster)) {
    let before = slots(cluster, old);
    let live = cluster.world.live("web").into_iter();
    cluster.slow_to_stop = live.filter(|id| *cluster.world.alloc(*id).group == *old).collect();
    change(cluster);
    cluster.run(5);
    assert_eq!((slots(cluster, old), slots(cluster, new)), (before.clone(), vec![]));
    cluster.slow_to_stop.clear();
    cluster.run(40);
    assert_eq!((slots(cluster, old), slots(cluster, new)), (vec![], before));
    assert!(cluster.record().current().deployment.is_successful());
}

/// Moves the data of `group` to the last node, which the scheduler would not choose.
fn move_data(cluster: &mut Cluster, group: &str) {
    let job = Job::clone(&cluster.record().current().job);
    cluster.world.apply(Kind::StopJob { key: key(), purge: false });
    cluster.run(1);
    let to = Some(cluster.world.node(cluster.world.state.nodes.len() as u64 - 1));
    cluster.world.apply(Kind::RebindVolume { key: key(), group: Some(group.into()), index: Some(0), to });
    cluster.put(job);
    cluster.run(20);
    assert_eq!(Some(slots(cluster, group)[0].1), to);
}

#[test]
fn renamed_group_waits_for_the_old_one_and_keeps_its_nodes() {
    for (order, is_stopped) in [(None, false), (Some(Order::StartFirst), false), (None, true)] {
        let job = |name| named(name, with(volume(web("good", 2)), |group| group.update.order = order));
        let mut cluster = Cluster::new(4, job("db"));
        move_data(&mut cluster, "db");
        check_takeover(&mut cluster, ("db", "pg"), |cluster| {
            if is_stopped {
                cluster.world.apply(Kind::StopJob { key: key(), purge: false });
                cluster.run(1);
            }
            cluster.put(job("pg"));
        });
    }
}

#[test]
fn revert_of_a_rename_follows_the_data() {
    let mut cluster = Cluster::new(3, database("db", "good", 1));
    check_takeover(&mut cluster, ("db", "pg"), |cluster| cluster.put(database("pg", "good", 1)));
    move_data(&mut cluster, "pg");
    check_takeover(&mut cluster, ("pg", "db"), |cluster| {
        cluster.world.apply(Kind::RevertJob { key: key(), to: Some(JobVersion(1)) });
    });
}

#[test]
fn binding_is_inherited_across_a_version_without_the_volume() {
    let mut cluster = Cluster::new(3, database("db", "good", 1));
    move_data(&mut cluster, "db");
    let before = slots(&cluster, "db");
    for job in [web("good", 1), database("pg", "good", 1)] {
        cluster.put(job);
        cluster.run(20);
    }
    assert_eq!(slots(&cluster, "pg"), before);
}

#[test]
fn binding_is_inherited_if_the_old_group_starts_after_the_rename() {
    let mut cluster = Cluster::new(2, web("good", 0));
    cluster.put(database("db", "good", 1));
    cluster.world.settle();
    let node = slots(&cluster, "db")[0].1;
    cluster.slow_to_stop = cluster.world.live("web");
    cluster.put(database("pg", "good", 1));
    cluster.run(1);
    assert_eq!(cluster.record().bound_node("pg", 0), Some(node));
}

#[test]
fn existing_group_takes_over_the_volume_of_a_removed_one() {
    let mut both = web("good", 1);
    both.groups.extend(database("db", "good", 1).groups);
    let mut cluster = Cluster::new(3, both);
    move_data(&mut cluster, "db");
    let (data, ids) = (slots(&cluster, "db"), cluster.ids());
    cluster.slow_to_stop = cluster.world.live("web").into_iter().filter(|id| !ids.contains(id)).collect();
    cluster.put(volume(web("good", 1)));
    cluster.run(5);
    assert_eq!((cluster.ids(), slots(&cluster, "web").len()), (ids, 1));
    cluster.slow_to_stop.clear();
    cluster.run(40);
    assert_eq!(slots(&cluster, "web"), data);
}

/// Returns a database, and the group `web`, which has a canary.
fn with_canary(name: &str, program: &str, depends: bool) -> Job {
    let on = Dependency { job: None, group: Some(name.into()), condition: Condition::Healthy };
    let mut job = with(web(program, 1), |group| {
        group.update.canary = 1;
        group.depends_on.extend(depends.then_some(on));
    });
    job.groups.extend(database(name, "good", 1).groups);
    job
}

#[test]
fn old_group_runs_until_the_promotion_unless_a_canary_needs_the_new_one() {
    for (depends, running, absent) in [(false, "db", "pg"), (true, "pg", "db")] {
        let mut cluster = Cluster::new(2, with_canary("db", "old", false));
        let data = slots(&cluster, "db");
        cluster.put(with_canary("pg", "new", depends));
        cluster.run(40);
        assert_eq!((slots(&cluster, running), slots(&cluster, absent)), (data.clone(), vec![]));
        cluster.act(DeploymentAction::Promote);
        cluster.run(40);
        assert_eq!((cluster.status(2), slots(&cluster, "pg")), (DeploymentStatus::Successful, data));
    }
}

#[test]
fn step_that_depends_on_the_renamed_group_does_not_keep_the_old_one_running() {
    let job = |name: &str| {
        let on = |name: &str, condition| vec![Dependency { job: None, group: Some(name.into()), condition }];
        let mut job = with(web(name, 1), |group| group.depends_on = on("migrate", Condition::Completed));
        let step = with(web(name, 1), |group| {
            (group.kind, group.depends_on) = (proto::model::JobType::Batch, on(name, Condition::Started));
        });
        job.groups.extend(named("migrate", step).groups);
        job.groups.extend(database(name, "good", 1).groups);
        job
    };
    let mut cluster = Cluster::new(2, job("db"));
    check_takeover(&mut cluster, ("db", "pg"), |cluster| cluster.put(job("pg")));
}
