//! Reservations and preemption: no feasible job starves, and an infeasible job blocks no other.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::model::{Condition, Dependency, JobType, Update};

use super::volumes::db;
use super::*;
use crate::scheduler::SchedulingQueue;
use crate::scheduler::{SchedulerState, schedule_with};
use crate::testing::system;

const HALF_A_MINUTE: u64 = 30_000;

/// The leader's scheduler without its event loop.
struct Leader {
    world: World,
    queue: SchedulingQueue,
    memory: SchedulerState,
}

impl Leader {
    fn new(world: World) -> Self {
        Self { world, queue: SchedulingQueue::default(), memory: SchedulerState::default() }
    }

    /// Submits and schedules a job that requests `cores` cores per allocation.
    fn put(&mut self, mut job: Job, cores: u64, priority: u8) {
        job.priority = priority;
        for task in job.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
            task.resources = Resources { cpu_millis: cores * 1000, memory_bytes: 1 << 20 };
        }
        let key = job.key.clone();
        self.world.put(job);
        self.run_scheduler([key].into(), BTreeSet::new());
    }

    /// Schedules until the queue is empty and returns the number of decisions.
    fn run_scheduler(&mut self, jobs: BTreeSet<JobKey>, gained: BTreeSet<proto::ids::NodeId>) -> usize {
        let now = self.world.state.now;
        self.queue.enqueue_changed(&self.world.state, jobs, gained, now);
        let mut decisions = 0;
        loop {
            self.queue.enqueue_due(&self.world.state, now, &mut self.memory);
            let jobs = self.queue.take(100);
            if jobs.is_empty() {
                return decisions;
            }
            decisions += 1;
            let decision = schedule_with(&self.world.state, &jobs, now, &mut self.memory);
            self.queue.record_decision(&jobs, &decision);
            let applied = self.world.plan(decision.plan);
            let (jobs, gained) = (applied.changes.jobs, applied.changes.freed_nodes);
            self.queue.enqueue_changed(&self.world.state, jobs, gained, now);
        }
    }

    /// Reports the job's oldest allocation as complete, or as stopped if a stop was requested.
    fn finish_oldest(&mut self, job: &str) {
        let id = self.world.live(job)[0];
        let state = match self.world.alloc(id).desired {
            proto::model::Desired::Run => AllocState::Complete,
            proto::model::Desired::Stop(_) => AllocState::Stopped,
        };
        self.report_oldest(job, state);
    }

    /// Reports the job's oldest allocation as failed.
    fn fail_oldest(&mut self, job: &str) {
        self.report_oldest(job, AllocState::Failed);
    }

    fn report_oldest(&mut self, job: &str, state: AllocState) {
        let id = self.world.live(job)[0];
        let node = self.world.alloc(id).node;
        let status = AllocStatus::new(id, 9000, state, vec![]);
        let generation = self.world.state.nodes.get(&node).expect("a node").generation;

        let applied = self.world.apply(Kind::AllocStatus { node, generation, statuses: vec![status] });
        self.run_scheduler(applied.changes.jobs, applied.changes.freed_nodes);
    }

    fn live(&self, job: &str) -> usize {
        self.world.live(job).len()
    }

    /// Advances time. The scheduler runs only at the times that it requested.
    fn advance(&mut self, ms: u64) {
        let end = Timestamp(self.world.state.now.0 + ms);
        while let Some(due) = self.queue.next_due().filter(|due| *due <= end) {
            self.world.state.now = due.max(self.world.state.now);
            self.run_scheduler(BTreeSet::new(), BTreeSet::new());
        }
        self.world.state.now = end;
    }
}

/// Creates one four-core node that is filled by small jobs, and a waiting job that needs the whole node.
fn crowded(kind: fn(&str, u32) -> Job) -> Leader {
    let mut leader = Leader::new(World::new(1));
    for number in 0..4 {
        leader.put(kind(&format!("small{number}"), 1), 1, 50);
    }
    leader.put(job("big", 1), 4, 50);
    assert_eq!(leader.live("big"), 0);
    leader
}

#[test]
fn later_small_jobs_do_not_starve_a_large_job() {
    let mut leader = crowded(batch);
    leader.advance(HALF_A_MINUTE);
    for number in 0..4 {
        leader.finish_oldest(&format!("small{number}"));
        leader.put(batch(&format!("later{number}"), 1), 1, 50);
        leader.advance(2000);
    }
    assert_eq!(leader.live("big"), 1, "the freed capacity went to the large job");
    assert_eq!((0..4).map(|number| leader.live(&format!("later{number}"))).sum::<usize>(), 0);
    let later = leader.world.state.jobs.get(&JobKey::new("default", "later0")).expect("the job");
    let wait = later.group("later0").and_then(|group| group.wait.clone()).expect("the group is waiting");
    assert_eq!(wait.message, "the only node lacks cpu (1 requested)");
    // The blocked jobs are placed once the large job stops.
    let applied = leader.world.apply(Kind::StopJob { key: JobKey::new("default", "big"), purge: false });
    leader.run_scheduler(applied.changes.jobs, applied.changes.freed_nodes);
    leader.finish_oldest("big");
    leader.advance(2000);
    assert_eq!((0..4).map(|number| leader.live(&format!("later{number}"))).sum::<usize>(), 4);
}

#[test]
fn wait_message_names_the_job_with_the_reservation() {
    let mut leader = crowded(batch);
    leader.advance(HALF_A_MINUTE);
    leader.finish_oldest("small0");
    leader.put(batch("later", 1), 1, 50);
    let later = leader.world.state.jobs.get(&JobKey::new("default", "later")).expect("the job");
    let wait = later.group("later").and_then(|group| group.wait.clone()).expect("the group is waiting");
    assert_eq!(wait.message, "the only node is reserved for job `big`, which takes precedence");
}

#[test]
fn reservation_does_not_block_higher_priority_jobs() {
    let mut leader = crowded(batch);
    leader.advance(HALF_A_MINUTE);
    leader.finish_oldest("small0");
    leader.put(batch("urgent", 1), 1, 60);
    assert_eq!(leader.live("urgent"), 1, "a higher priority comes first");
}

#[test]
fn no_reservation_before_the_starvation_threshold() {
    let mut leader = crowded(batch);
    leader.advance(HALF_A_MINUTE - 5000);
    leader.finish_oldest("small0");
    leader.put(batch("later", 1), 1, 50);
    assert_eq!(leader.live("later"), 1);
}

#[test]
fn no_reservation_when_capacity_will_not_be_freed() {
    let mut leader = crowded(job);
    leader.advance(HALF_A_MINUTE);
    let applied = leader.world.apply(Kind::StopJob { key: JobKey::new("default", "small0"), purge: false });
    leader.run_scheduler(applied.changes.jobs, applied.changes.freed_nodes);
    leader.finish_oldest("small0");
    leader.put(batch("later", 1), 1, 50);
    assert_eq!(leader.live("later"), 1, "the remaining services never exit, so a reservation would not help");
}

#[test]
fn infeasible_job_reserves_nothing_and_causes_no_writes() {
    let mut leader = Leader::new(World::new(2));
    for number in 0..10 {
        leader.put(job(&format!("huge{number}"), 1), 1000, 90);
    }
    leader.advance(HALF_A_MINUTE);
    let revision = leader.world.state.revision;
    leader.put(job("web", 8), 1, 10);
    assert_eq!(leader.live("web"), 8);
    assert_eq!(leader.world.state.revision.0 - revision.0, 2, "only the new job and its plan are written");
    leader.finish_oldest("web");
    leader.advance(HALF_A_MINUTE);
    let events = leader.world.state.all_events();
    let count = events.filter(|event| event.kind == proto::model::EventKind::Unplaceable).count();
    assert_eq!(count, 10, "each job is reported once");
}

/// Fails `db` on a node that is reserved for the older job `big`, and waits until the slot is due. `big` needs three
/// of the four cores, and `db` has one.
fn fail_on_reserved_node(db: Job, batch_cores: u64, big_priority: u8) -> Leader {
    let mut leader = Leader::new(World::new(1));
    leader.put(job("big", 0), 3, big_priority);
    leader.put(db, 1, 50);
    leader.put(batch("report", 1), batch_cores, 50);
    leader.world.settle_healthy();

    leader.put(job("big", 1), 3, big_priority);
    leader.advance(HALF_A_MINUTE);
    leader.run_scheduler(BTreeSet::new(), BTreeSet::new());
    assert!(leader.memory.has_reservations());

    leader.fail_oldest("db");
    leader.advance(4 * HALF_A_MINUTE);
    leader
}

#[test]
fn reservation_neither_takes_nor_blocks_held_capacity() {
    // With one core for the batch job, `big` would fit in the place of `db`. With two, the node stays reserved.
    for batch_cores in [1, 2] {
        for colocate in [false, true] {
            let leader = fail_on_reserved_node(Job { colocate, ..db(1) }, batch_cores, 50);

            let live = (leader.live("db"), leader.live("big"));
            assert_eq!(live, (1, 0), "{batch_cores} cores, colocate: {colocate}");
        }
    }
}

#[test]
fn reservation_lasts_while_a_held_slot_is_empty() {
    let mut slow = db(1);
    for group in slow.groups.values_mut() {
        group.reschedule.delay = Duration::from_secs(600);
        group.reschedule.max_delay = Duration::from_secs(600);
    }
    let mut leader = fail_on_reserved_node(slow, 1, 50);

    leader.put(job("later", 1), 1, 50);
    assert_eq!((leader.live("db"), leader.live("later")), (0, 0));

    leader.finish_oldest("report");
    leader.advance(2000);
    assert_eq!(leader.live("big"), 1);
}

#[test]
fn reservation_for_a_higher_priority_blocks_held_capacity() {
    let leader = fail_on_reserved_node(db(1), 2, 51);
    assert_eq!(leader.live("db"), 0);
}

#[test]
fn deployment_continues_when_another_job_takes_the_capacity_of_its_empty_slot() {
    let web = || {
        let mut web = job("web", 2);
        web.groups.values_mut().for_each(|group| group.update = Update::default());
        web
    };
    let mut leader = Leader::new(World::new(2));
    leader.put(web(), 3, 50);
    leader.world.settle_healthy();
    leader.world.advance(60_000);
    leader.world.settle_healthy();

    leader.world.lose(leader.world.node(1));
    leader.world.advance(600_000);
    leader.world.settle();

    let web = put_unscheduled(&mut leader, web(), 1, 50);
    let other = put_unscheduled(&mut leader, job("other", 1), 1, 90);
    leader.run_scheduler([web.clone(), other].into(), BTreeSet::new());
    leader.advance(2000);

    let record = leader.world.state.jobs.get(&web).expect("the job");
    assert!((0..2).any(|index| record.replacement_of("web", index).is_some()));
}

/// Creates a leader with preemption enabled.
fn preempting(nodes: u64) -> Leader {
    let mut world = World::new(nodes);
    let settings = crate::state::Settings { preemption: true, ..world.state.settings.clone() };
    world.apply(Kind::PutSettings(settings));
    Leader::new(world)
}

/// Returns the job name of each allocation that is stopping because it was preempted.
fn preempted_jobs(leader: &Leader) -> Vec<String> {
    let all = leader.world.state.allocs.iter().map(|(_, alloc)| alloc);
    let preempted = proto::model::Desired::Stop(proto::model::StopReason::Preempted);
    let victims = all.filter(|alloc| !alloc.is_terminal() && alloc.desired == preempted);
    victims.map(|alloc| alloc.job.name.clone()).collect()
}

#[test]
fn preempts_lowest_priority_and_no_more_than_needed() {
    let mut leader = preempting(2);
    leader.put(job("shop", 1), 4, 40);
    leader.put(job("report", 1), 2, 10);
    leader.put(job("cache", 1), 1, 20);
    leader.put(job("index", 1), 1, 20);
    leader.put(job("urgent", 1), 3, 50);
    assert_eq!(
        preempted_jobs(&leader),
        ["report", "index"],
        "the victims free 2 and 1 of 4 cores; the newer allocation loses the tie"
    );
    leader.advance(2000);
    assert_eq!(preempted_jobs(&leader).len(), 2, "deciding again stops nothing more");
    leader.finish_oldest("report");
    assert_eq!((leader.live("urgent"), leader.live("report")), (0, 0), "the freed capacity stays reserved");
    leader.finish_oldest("index");
    leader.advance(100);
    assert_eq!(leader.live("urgent"), 1);
    leader.world.check();
}

#[test]
fn preempted_allocation_gets_no_replacement_in_the_same_plan() {
    let mut leader = preempting(2);
    leader.put(job("vital", 1), 3, 90);
    leader.put(job("report", 1), 2, 10);
    let mut world = leader.world;
    world.settle_healthy();
    world.put(Job { priority: 10, ..with_resources(job("report", 1), 1000, 1 << 20) });
    let report = JobKey::new("default", "report");
    let decide = |world: &World, jobs: &[JobKey]| schedule(&world.state, jobs, world.state.now).plan;
    assert!(decide(&world, std::slice::from_ref(&report)).items[0].replacement.is_some());

    world.put(Job { priority: 50, ..with_resources(job("urgent", 1), 4000, 1 << 20) });
    let plan = decide(&world, &[JobKey::new("default", "urgent"), report]);
    assert_eq!(plan.stops.iter().map(|stop| stop.alloc).collect::<Vec<_>>(), world.live("report"));
    assert_eq!(plan.items, []);
}

#[test]
fn preemption_requires_a_priority_gap_of_ten() {
    let mut leader = preempting(1);
    leader.put(job("shop", 1), 4, 50);
    leader.put(job("other", 1), 4, 59);
    assert_eq!(preempted_jobs(&leader), [] as [String; 0]);
    leader.put(job("urgent", 1), 4, 60);
    assert_eq!(preempted_jobs(&leader), ["shop"]);
}

#[test]
fn no_preemption_when_insufficient_or_disabled() {
    let mut leader = preempting(1);
    leader.put(job("shop", 1), 2, 10);
    leader.put(job("vital", 1), 2, 90);
    leader.put(job("urgent", 1), 4, 80);
    assert_eq!(
        preempted_jobs(&leader),
        [] as [String; 0],
        "half of the required capacity cannot be preempted"
    );
    let mut leader = Leader::new(World::new(1));
    leader.put(job("shop", 1), 4, 10);
    leader.put(job("urgent", 1), 4, 90);
    assert_eq!(preempted_jobs(&leader), [] as [String; 0], "the setting is off");
}

#[test]
fn job_does_not_preempt_its_dependency() {
    let mut leader = preempting(2);
    leader.put(job("db", 1), 3, 40);
    leader.world.settle_healthy();
    leader.put(job("cache", 1), 3, 45);
    leader.world.settle_healthy();
    let mut urgent = job("urgent", 1);
    let on = Dependency { job: Some("db".into()), group: None, condition: Condition::Started };
    urgent.groups.values_mut().for_each(|group| group.depends_on = vec![on.clone()]);
    leader.put(urgent, 4, 80);
    assert_eq!(preempted_jobs(&leader), ["cache"], "the database is spared despite its lower priority");
}

#[test]
fn stopping_allocations_are_awaited_instead_of_preempting() {
    let mut leader = preempting(2);
    leader.put(job("first", 1), 4, 10);
    leader.put(job("second", 1), 4, 10);
    let applied = leader.world.apply(Kind::StopJob { key: JobKey::new("default", "first"), purge: false });
    leader.run_scheduler(applied.changes.jobs, applied.changes.freed_nodes);
    leader.put(job("urgent", 1), 4, 50);
    assert_eq!(preempted_jobs(&leader), [] as [String; 0]);
    leader.put(job("another", 1), 4, 50);
    assert_eq!(preempted_jobs(&leader), ["second"], "the capacity of `first` is already reserved");
}

#[test]
fn no_more_nodes_are_reserved_than_needed() {
    let mut leader = preempting(2);
    for (name, cores) in [("first", 4), ("second", 2), ("third", 2)] {
        leader.put(job(name, 1), cores, 50);
    }
    for name in ["first", "second", "third"] {
        let applied = leader.world.apply(Kind::StopJob { key: JobKey::new("default", name), purge: false });
        leader.run_scheduler(applied.changes.jobs, applied.changes.freed_nodes);
    }
    leader.put(job("urgent", 1), 4, 80);
    leader.put(job("small", 1), 1, 10);
    leader.finish_oldest("second");
    leader.advance(100);
    assert_eq!((leader.live("urgent"), leader.live("small")), (0, 1), "only the node of `first` is reserved");
}

#[test]
fn preempted_job_is_rescheduled_when_capacity_is_free() {
    let mut leader = preempting(1);
    leader.put(job("report", 1), 4, 10);
    leader.put(job("urgent", 1), 4, 50);
    leader.finish_oldest("report");
    leader.advance(100);
    assert_eq!((leader.live("urgent"), leader.live("report")), (1, 0));
    let applied = leader.world.apply(Kind::StopJob { key: JobKey::new("default", "urgent"), purge: false });
    leader.run_scheduler(applied.changes.jobs, applied.changes.freed_nodes);
    leader.finish_oldest("urgent");
    leader.advance(2000);
    assert_eq!(leader.live("report"), 1);
}

/// Submits a job without running the scheduler.
fn put_unscheduled(leader: &mut Leader, mut job: Job, cores: u64, priority: u8) -> JobKey {
    job.priority = priority;
    for task in job.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.resources = Resources { cpu_millis: cores * 1000, memory_bytes: 1 << 20 };
    }
    let key = job.key.clone();
    leader.world.put(job);
    key
}

/// Adds a static port to every group of the job.
fn with_port(mut job: Job, port: u16) -> Job {
    let port = proto::model::Port::fixed(port);
    job.groups.values_mut().for_each(|group| group.ports.extend([("web".to_owned(), port)]));
    job
}

#[test]
fn preemption_accounts_for_placements_in_the_same_decision() {
    let mut leader = preempting(1);
    leader.put(job("report", 1), 2, 10);
    leader.put(job("urgent", 2), 2, 50);
    assert_eq!((leader.live("urgent"), preempted_jobs(&leader)), (1, vec!["report".to_owned()]));
}

#[test]
fn preemption_accounts_for_stops_in_the_same_decision() {
    let mut leader = preempting(2);
    leader.put(job("first", 1), 4, 20);
    leader.put(job("second", 1), 4, 10);
    let applied = leader.world.apply(Kind::StopJob { key: JobKey::new("default", "first"), purge: false });
    let urgent = put_unscheduled(&mut leader, job("urgent", 1), 4, 50);
    let mut jobs = applied.changes.jobs;
    jobs.insert(urgent);
    leader.run_scheduler(jobs, applied.changes.freed_nodes);
    assert_eq!(preempted_jobs(&leader), [] as [String; 0]);
}

#[test]
fn later_job_in_decision_cannot_take_reserved_capacity() {
    let mut leader = preempting(1);
    leader.put(job("report", 1), 2, 10);
    let jobs = [
        put_unscheduled(&mut leader, job("urgent", 1), 4, 50),
        put_unscheduled(&mut leader, job("small", 1), 2, 40),
    ];
    leader.run_scheduler(jobs.into(), BTreeSet::new());
    assert_eq!((leader.live("small"), preempted_jobs(&leader)), (0, vec!["report".to_owned()]));
    leader.finish_oldest("report");
    leader.advance(2000);
    assert_eq!(leader.live("urgent"), 1);
    // The blocked job is evaluated again, even though the reservation did not exist when its decision began.
    let applied = leader.world.apply(Kind::StopJob { key: JobKey::new("default", "urgent"), purge: false });
    leader.run_scheduler(applied.changes.jobs, applied.changes.freed_nodes);
    leader.finish_oldest("urgent");
    leader.advance(2000);
    assert_eq!(leader.live("small"), 1);
}

#[test]
fn job_cannot_claim_port_of_another_jobs_victim() {
    let mut leader = preempting(2);
    leader.put(with_port(job("report", 1), 81), 4, 10);
    leader.put(job("index", 1), 3, 10);
    leader.put(with_port(job("vital", 1), 81), 1, 90);
    let first = put_unscheduled(&mut leader, with_port(job("first", 1), 81), 2, 50);
    let second = put_unscheduled(&mut leader, job("second", 1), 2, 50);
    leader.run_scheduler([first.clone(), second.clone()].into(), BTreeSet::new());
    assert_eq!(
        preempted_jobs(&leader),
        ["report"],
        "preempted for `second`, because a port never causes preemption"
    );
    leader.run_scheduler([first, second].into(), BTreeSet::new());
    assert_eq!(
        preempted_jobs(&leader),
        ["report"],
        "`first` does not claim the victim, so `second` needs no other"
    );
}

#[test]
fn sibling_group_cannot_take_reserved_capacity() {
    let mut leader = preempting(1);
    leader.put(job("report", 1), 2, 10);
    let mut urgent = job("urgent", 1);
    let group = urgent.groups.remove("urgent").expect("its group");
    urgent.groups.insert("a".to_owned(), group.clone());
    urgent.groups.insert("b".to_owned(), group);
    let cores = |name: &str| if name == "a" { 4000 } else { 2000 };
    for (name, group) in &mut urgent.groups {
        let resources = Resources { cpu_millis: cores(name), memory_bytes: 1 << 20 };
        group.tasks.values_mut().for_each(|task| task.resources = resources);
    }
    urgent.priority = 50;
    let key = urgent.key.clone();
    leader.world.put(urgent);
    leader.run_scheduler([key].into(), BTreeSet::new());
    assert_eq!((leader.live("urgent"), preempted_jobs(&leader)), (0, vec!["report".to_owned()]));
}

#[test]
fn no_preemption_when_the_same_decision_frees_enough() {
    let system = |cores: &[(&str, u64)]| {
        let mut system = system("agents", JobType::System);
        system.priority = 50;
        let group = system.groups.remove("agents").expect("its group");
        for (name, cores) in cores {
            let mut group = group.clone();
            let resources = Resources { cpu_millis: cores * 1000, memory_bytes: 1 << 20 };
            group.tasks.values_mut().for_each(|task| task.resources = resources);
            system.groups.insert((*name).to_owned(), group);
        }
        system
    };
    let mut leader = preempting(2);
    leader.put(job("vital", 1), 4, 90);
    let key = JobKey::new("default", "agents");
    leader.world.put(system(&[("b", 2)]));
    leader.run_scheduler([key.clone()].into(), BTreeSet::new());
    leader.put(job("report", 1), 2, 10);
    leader.world.settle_healthy();
    assert_eq!(
        (leader.live("agents"), leader.live("report")),
        (1, 1),
        "both jobs run on the node with free capacity"
    );
    leader.world.put(system(&[("a", 2)]));
    leader.run_scheduler([key].into(), BTreeSet::new());
    assert_eq!(preempted_jobs(&leader), [] as [String; 0], "stopping `b` frees enough for `a`");
}

#[test]
fn one_victim_can_free_capacity_for_two_allocations() {
    let mut leader = preempting(2);
    leader.put(job("first", 1), 4, 10);
    leader.put(job("second", 1), 4, 10);
    leader.put(job("urgent", 2), 2, 50);
    assert_eq!(preempted_jobs(&leader).len(), 1);
}

#[test]
fn no_preemption_on_nodes_excluded_by_distinct() {
    let mut leader = preempting(2);
    leader.put(job("vital", 1), 4, 90);
    leader.put(job("report", 1), 2, 10);
    let mut urgent = job("urgent", 2);
    urgent.groups.values_mut().for_each(|group| group.placement.distinct = Some("node".to_owned()));
    leader.put(urgent, 2, 50);
    assert_eq!((leader.live("urgent"), preempted_jobs(&leader)), (1, vec![]));
}

#[test]
fn no_preemption_or_reservation_while_port_stays_in_use() {
    let mut leader = preempting(1);
    leader.put(with_port(job("web", 1), 80), 1, 90);
    leader.put(job("report", 1), 3, 10);
    leader.put(with_port(job("urgent", 1), 80), 3, 50);
    assert_eq!(preempted_jobs(&leader), [] as [String; 0]);
    let mut leader = Leader::new(World::new(1));
    leader.put(with_port(job("web", 1), 80), 1, 50);
    leader.put(batch("small0", 1), 1, 50);
    leader.put(batch("small1", 1), 2, 50);
    leader.put(with_port(job("big", 1), 80), 3, 50);
    leader.advance(HALF_A_MINUTE);
    leader.finish_oldest("small0");
    leader.put(batch("later", 1), 1, 50);
    assert_eq!(leader.live("later"), 1);
}

#[test]
fn port_of_stopping_allocation_is_awaited() {
    let mut leader = preempting(2);
    leader.put(with_port(job("web", 1), 80), 1, 90);
    leader.put(job("report", 1), 4, 10);
    let applied = leader.world.apply(Kind::StopJob { key: JobKey::new("default", "web"), purge: false });
    leader.run_scheduler(applied.changes.jobs, applied.changes.freed_nodes);
    leader.put(with_port(job("urgent", 1), 80), 3, 50);
    assert_eq!(preempted_jobs(&leader), [] as [String; 0]);
}
