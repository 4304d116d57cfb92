//! Deployment tests. Simulated agents run each allocation according to the name of its program.

mod counts;
mod crash_loops;
mod failures;
mod first;
mod image_copies;
mod kept_volumes;
mod orders;
mod renames;
mod roles;
mod secrets;
mod services;
mod unavailable_nodes;

use std::time::Duration;

use proto::ids::{AllocId, JobKey, JobVersion, ServerId};
use proto::model::{
    AllocState, AllocStatus, CheckResult, CheckStatus, Condition, Dependency, DeploymentStatus, Desired,
    ExitReason, Group, Health, Job, Mount, Port, Program, TaskExit, TaskPhase, TaskStatus, Update, Volume,
    VolumeSource,
};
use proto::view::DeploymentView;

use crate::controllers::{AllocHealthController, Controller, DrainController};
use crate::health::{deployment_view, group_counts, job_health};
use crate::state::{
    Alloc, DeploymentAction, JobRecord, Kind, NodeRecord, Outcome, read_snapshot, write_snapshot,
};
use crate::testing::{CLUSTER_EPOCH, World, job};

/// Returns the job `web` with a dynamic port and the default update policy.
///
/// `crash` exits at once, `late` exits after four seconds, `sick` never passes its check, `missing` cannot be
/// prepared or started, and `offline` needs a registry that is down. `flaky` crashes for its first four seconds.
/// `quit` exits with code 0 and `dead` with code 1, and neither is restarted. Any other program works.
fn web(program: &str, count: u32) -> Job {
    with(job("web", count), |group| {
        group.update = Update::default();
        group.ports.insert("http".into(), Port::DYNAMIC);
        group.tasks.values_mut().for_each(|task| task.program = Program::Command(program.into()));
    })
}

fn with(mut job: Job, change: impl FnOnce(&mut Group)) -> Job {
    change(job.groups.get_mut("web").unwrap());
    job
}

fn static_port(job: Job) -> Job {
    with(job, |group| group.ports = [("http".into(), Port::fixed(80))].into())
}

fn volume(job: Job) -> Job {
    with(job, |group| {
        group.volumes.insert("data".into(), Volume::new(VolumeSource::Docker("data".into())));
        let mount =
            Mount { volume: "data".into(), to: "/data".into(), read_only: false, options: Vec::new() };
        group.tasks.values_mut().for_each(|task| task.mounts.push(mount.clone()));
    })
}

fn key() -> JobKey {
    JobKey::new("default", "web")
}

struct Cluster {
    world: World,
    /// The allocations whose checks fail.
    sick: Vec<AllocId>,
    /// The allocations whose templates have changed.
    stale: Vec<AllocId>,
    /// The allocations that keep running when they are asked to stop.
    slow_to_stop: Vec<AllocId>,
    /// The primaries that the engine has elected, oldest first.
    primaries: Vec<AllocId>,
    /// The fewest serving and the most running allocations of `web` since the last submission.
    fewest: usize,
    most: usize,
    /// The worst health of the job since the last submission.
    worst: Health,
}

impl Cluster {
    /// Returns a cluster in which `job` is stable.
    fn new(nodes: u64, job: Job) -> Self {
        let mut world = World::new(nodes);
        world.advance(1000);
        let mut cluster = Self {
            world,
            sick: vec![],
            stale: vec![],
            slow_to_stop: vec![],
            primaries: vec![],
            fewest: 0,
            most: 0,
            worst: Health::Healthy,
        };
        cluster.put(job);
        cluster.run(20);
        assert_eq!(cluster.status(1), DeploymentStatus::Successful);
        cluster.reset();
        cluster
    }

    fn reset(&mut self) {
        (self.fewest, self.most, self.worst) = (usize::MAX, 0, Health::Healthy);
    }

    fn put(&mut self, job: Job) {
        self.reset();
        assert!(matches!(self.world.put(job), Outcome::Written { changed: true, .. }));
    }

    fn act(&mut self, action: DeploymentAction) -> Outcome {
        self.world.apply(Kind::ChangeDeployment { key: key(), version: None, action }).outcome
    }

    fn record(&self) -> &JobRecord {
        self.world.state.jobs.get(&key()).unwrap()
    }

    fn view(&self, version: u64) -> DeploymentView {
        let (state, record) = (&self.world.state, self.record());
        deployment_view(state, record, record.version(JobVersion(version)).unwrap(), state.now)
    }

    fn status(&self, version: u64) -> DeploymentStatus {
        self.view(version).status
    }

    fn program(&self, alloc: &Alloc) -> String {
        let spec = self.record().spec_of(alloc).unwrap();
        let task = spec.tasks.values().next().unwrap();
        task.command().or(task.container().map(|it| it.image.as_str())).unwrap().to_owned()
    }

    fn occupants(&self) -> Vec<&Alloc> {
        let all = self.world.state.active_allocs(self.record(), "web");
        let mut occupants: Vec<&Alloc> = all.filter(|alloc| alloc.is_occupant()).collect();
        occupants.sort_by_key(|alloc| alloc.index);
        occupants
    }

    fn ids(&self) -> Vec<AllocId> {
        self.occupants().iter().map(|alloc| alloc.id).collect()
    }

    /// Returns the programs of the occupants, in slot order.
    fn programs(&self) -> String {
        self.occupants().iter().map(|alloc| self.program(alloc)).collect::<Vec<_>>().join(" ")
    }

    /// Returns how many allocations of `program` were ever placed.
    fn placed(&self, program: &str) -> usize {
        self.world.state.allocs.iter().filter(|(_, alloc)| self.program(alloc) == program).count()
    }

    /// Runs the scheduler, the controllers and the agents twice per simulated second.
    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 2 {
            self.tick();
        }

        // Continue from a snapshot, as a new leader may.
        let mut bytes = Vec::new();
        write_snapshot(&self.world.state, &mut bytes).unwrap();
        self.world.state = read_snapshot(&mut &bytes[..]).unwrap();
    }

    /// Runs for half a second.
    fn tick(&mut self) {
        self.world.settle();
        self.measure();
        self.elect_primary();
        let live = self.world.live("web").into_iter().map(|id| self.world.alloc(id).clone());
        for alloc in live.filter(|alloc| !alloc.lost).collect::<Vec<_>>() {
            let status = self.next_status(&alloc);
            self.world.report_on(alloc.node, status);
        }
        self.world.advance(500);
        for controller in [&AllocHealthController as &dyn Controller, &DrainController] {
            for kind in controller.decide(&self.world.state, self.world.state.now).proposals {
                self.world.apply(kind);
            }
        }
        self.measure();
    }

    fn measure(&mut self) {
        self.world.check();
        let (state, record) = (&self.world.state, self.record());
        let serving =
            state.active_allocs(record, "web").filter(|alloc| alloc.passing_since.is_some()).count();
        let live = self.world.live("web").into_iter().map(|id| self.world.alloc(id));
        let running =
            live.filter(|alloc| &*alloc.group == "web" && alloc.state == AllocState::Running).count();
        let health = job_health(state, record, &group_counts(state, record), state.now).health;
        (self.fewest, self.most, self.worst) =
            (self.fewest.min(serving), self.most.max(running), self.worst.min(health));
    }

    fn next_status(&self, alloc: &Alloc) -> AllocStatus {
        let (program, now) = (self.program(alloc), self.world.state.now);
        let age = now.since(alloc.created_at);
        let is_batch = self.record().spec_of(alloc).unwrap().kind.is_batch();
        let start_failed = |job_fault| {
            Some(ExitReason::StartFailed {
                step: "exec".into(),
                errno: 0,
                message: program.clone(),
                job_fault,
            })
        };
        let (state, phase, exit) = match program.as_str() {
            _ if alloc.desired != Desired::Run && !self.slow_to_stop.contains(&alloc.id) => {
                (AllocState::Stopped, TaskPhase::Ended, None)
            }
            "missing" => (AllocState::Failed, TaskPhase::Ended, start_failed(true)),
            "offline" => (AllocState::Failed, TaskPhase::Ended, start_failed(false)),
            _ if alloc.is_held() => (AllocState::Prepared, TaskPhase::Waiting, None),
            "crash" => (AllocState::Running, TaskPhase::Backoff(now), Some(ExitReason::Exit(1))),
            "flaky" if age < Duration::from_secs(4) => {
                (AllocState::Running, TaskPhase::Backoff(now), Some(ExitReason::Exit(1)))
            }
            "quit" => (AllocState::Complete, TaskPhase::Ended, Some(ExitReason::Exit(0))),
            "dead" => (AllocState::Failed, TaskPhase::Ended, Some(ExitReason::Exit(1))),
            "late" if age >= Duration::from_secs(4) => {
                (AllocState::Running, TaskPhase::Backoff(now), Some(ExitReason::Exit(1)))
            }
            _ if is_batch && age >= Duration::from_secs(3) => {
                (AllocState::Complete, TaskPhase::Ended, Some(ExitReason::Exit(0)))
            }
            _ => (AllocState::Running, TaskPhase::Running, None),
        };
        // Every image declares a `VOLUME`.
        let has_volume =
            state == AllocState::Running && self.record().spec_of(alloc).unwrap().keeps_anonymous_volumes();
        let is_sick = program == "sick" || self.sick.contains(&alloc.id);
        let failing =
            CheckResult { status: CheckStatus::Failing, since: now, message: "tcp: refused".into() };
        let task = TaskStatus {
            name: "web".into(),
            attempt: 1 + u32::from(program == "flaky" && phase == TaskPhase::Running),
            restart_attempt: 1,
            max_attempts: Some(4),
            pid: 1,
            started_at: None,
            last_exit: exit.map(|reason| TaskExit { reason, at: now, ran: age, tail: "boom\n".into() }),
            health: (is_sick && phase == TaskPhase::Running).then_some(failing),
            templates_changed: self.stale.contains(&alloc.id),
            kept_volumes: Vec::from_iter(has_volume.then(|| format!("kept-{}", alloc.index))),
            oom_kills: None,
            phase,
        };
        let replication_role = self.role_of(alloc);
        AllocStatus {
            replication_role,
            ..AllocStatus::new(alloc.id, alloc.reported.1 + 1, state, vec![task])
        }
    }

    fn elect_leader(&mut self) {
        self.world.apply(Kind::EstablishLeadership {
            server: ServerId(2),
            boot_nonce: 2,
            cluster_epoch: CLUSTER_EPOCH,
        });
    }

    fn register_agents(&mut self) {
        for number in 0..self.world.state.nodes.len() as u64 {
            let live = self.world.live("web").into_iter().map(|id| self.world.alloc(id));
            let here = live.filter(|alloc| alloc.node == self.world.node(number));
            let reported = here.map(|alloc| (CLUSTER_EPOCH, self.next_status(alloc))).collect();
            self.world.register(number, reported);
        }
    }

    fn node_of(&self, slot: usize) -> &NodeRecord {
        self.world.state.nodes.get(&self.occupants()[slot].node).unwrap()
    }
}

#[test]
fn first_deployment_is_stable_only_after_the_minimum_healthy_time() {
    let mut cluster = Cluster::new(1, web("good", 0));
    assert!(cluster.record().last_stable().is_none(), "a version that ran nothing is not stable");
    assert!(cluster.view(1).message.ends_with("not stable"));
    cluster.world.apply(Kind::StopJob { key: key(), purge: true });
    cluster.put(web("good", 2));
    cluster.run(5);
    assert_eq!((cluster.status(1), cluster.view(1).health_gated), (DeploymentStatus::Running, false));
    cluster.run(6);
    assert_eq!(cluster.status(1), DeploymentStatus::Successful);
}

#[test]
fn replacement_counts_only_after_its_agent_registers_with_the_new_leader() {
    let mut cluster = Cluster::new(1, web("old", 1));
    cluster.put(web("new", 1));
    cluster.run(5);
    cluster.elect_leader();
    cluster.run(20);
    assert_eq!(cluster.programs(), "old");
    cluster.register_agents();
    cluster.run(2);
    assert_eq!((cluster.programs().as_str(), cluster.status(2)), ("new", DeploymentStatus::Successful));
}

#[test]
fn handover_is_dropped_if_the_replacement_fails_before_it_is_applied() {
    let mut cluster = Cluster::new(1, web("old", 1));
    cluster.put(web("new", 1));
    cluster.run(10);
    cluster.world.advance(1000);
    let plan = cluster.world.decide();
    assert_eq!(plan.steps.len(), 1, "{plan:?}");
    let new = cluster.world.alloc(cluster.record().replacement_of("web", 0).unwrap()).clone();
    cluster.sick.push(new.id);
    let status = cluster.next_status(&new);
    cluster.world.report_on(new.node, status);
    cluster.world.apply(Kind::ApplyPlan(plan));
    assert_eq!(cluster.programs(), "old");
}

#[test]
fn last_stable_version_is_never_pruned() {
    let mut cluster = Cluster::new(1, web("good", 1));
    cluster.world.apply(Kind::StopJob { key: key(), purge: false });
    cluster.run(1);
    cluster.world.state.settings.job_history_limit = 1;
    for count in 1..5 {
        cluster.world.put(web("crash", count));
    }
    let versions: Vec<u64> = cluster.record().versions.iter().map(|it| it.version.0).collect();
    assert_eq!(versions, [1, 5]);
}

#[test]
fn revert_without_a_number_skips_versions_that_only_scale() {
    let mut cluster = Cluster::new(2, web("old", 1));
    cluster.put(web("new", 1));
    cluster.run(20);
    cluster.world.apply(Kind::ScaleJob { key: key(), group: String::new(), count: 2 });
    cluster.run(20);
    cluster.world.apply(Kind::RevertJob { key: key(), to: None });
    cluster.run(40);
    assert_eq!((cluster.programs().as_str(), cluster.status(4)), ("old old", DeploymentStatus::Successful));
}

#[test]
fn revert_replaces_only_the_allocations_that_differ() {
    let mut cluster = Cluster::new(3, web("old", 3));
    cluster.put(web("new", 3));
    cluster.run(15);
    assert_eq!(cluster.programs(), "new old old");
    let before = cluster.ids();
    cluster.world.apply(Kind::RevertJob { key: key(), to: None });
    cluster.run(20);
    assert_eq!(cluster.programs(), "old old old");
    assert_eq!(cluster.ids()[1..], before[1..]);
    assert_eq!(
        (cluster.status(2), cluster.status(3)),
        (DeploymentStatus::Superseded, DeploymentStatus::Successful)
    );
}

#[test]
fn canaries_wait_for_the_promotion_without_a_deadline() {
    let canary = |program| with(web(program, 3), |group| group.update.canary = 2);
    let mut cluster = Cluster::new(2, canary("old"));
    cluster.put(canary("new"));
    cluster.run(5);
    assert!(matches!(cluster.act(DeploymentAction::Promote), Outcome::Rejected(_)));
    cluster.run(700);
    assert_eq!((cluster.programs().as_str(), cluster.most), ("old old old", 5));
    assert_eq!(cluster.view(2).message, "deploying v2: 2 of 2 canaries healthy, waiting for promotion");
    cluster.elect_leader();
    cluster.run(2);
    cluster.register_agents();
    cluster.act(DeploymentAction::Promote);
    cluster.run(20);
    assert_eq!((cluster.programs().as_str(), cluster.placed("new")), ("new new new", 3));

    cluster.put(with(canary("newer"), |group| group.update.auto_promote = true));
    cluster.run(40);
    assert_eq!(cluster.status(3), DeploymentStatus::Successful);
}

#[test]
fn paused_deployment_replaces_nothing_until_it_is_resumed() {
    let mut cluster = Cluster::new(2, web("old", 2));
    cluster.put(web("new", 2));
    cluster.run(2);
    cluster.act(DeploymentAction::Pause);
    cluster.run(700);
    assert_eq!((cluster.programs().as_str(), cluster.status(2)), ("old old", DeploymentStatus::Paused));
    cluster.act(DeploymentAction::Resume);
    cluster.run(20);
    assert_eq!((cluster.programs().as_str(), cluster.status(2)), ("new new", DeploymentStatus::Successful));
}

#[test]
fn canary_moves_off_a_draining_node() {
    let canary = |program| with(web(program, 1), |group| group.update.canary = 1);
    let mut cluster = Cluster::new(2, canary("old"));
    cluster.put(canary("new"));
    cluster.run(700);
    let node = cluster.world.alloc(cluster.record().replacement_of("web", 0).unwrap()).node;
    let number = cluster.world.index_of(node);
    cluster.world.drain(number, None);
    cluster.run(30);
    assert_eq!((cluster.world.allocs_on(number), cluster.programs().as_str()), (vec![], "old"));
    assert!(cluster.view(2).awaiting_promotion, "{:?}", cluster.view(2));
}

#[test]
fn other_jobs_may_depend_on_the_old_allocations() {
    let mut cluster = Cluster::new(1, web("old", 1));
    cluster.put(web("sick", 1));
    cluster.run(2);
    let mut client = job("client", 1);
    let dependency = Dependency { job: Some("web".into()), group: None, condition: Condition::Healthy };
    client.groups.values_mut().for_each(|group| group.depends_on.push(dependency.clone()));
    cluster.world.put(client);
    cluster.run(1);
    assert_eq!(cluster.world.live("client").len(), 0, "the client may need the new version");
    cluster.act(DeploymentAction::Pause);
    cluster.run(1);
    assert_eq!(cluster.world.live("client").len(), 1);
}

#[test]
fn auto_promotion_is_never_reported_as_waiting_for_a_user() {
    let job = |program| with(web(program, 2), |it| (it.update.canary, it.update.auto_promote) = (1, true));
    let mut cluster = Cluster::new(2, job("old"));
    cluster.put(job("new"));
    cluster.run(5);
    cluster.world.advance(10_000);
    assert!(cluster.world.state.awaits_promotion(cluster.record(), cluster.world.state.now));
    assert!(!cluster.view(2).awaiting_promotion);
}

#[test]
fn group_without_canaries_waits_for_the_promotion_of_another() {
    let job = |program| {
        let mut job = web(program, 2);
        let mut front = job.groups["web"].clone();
        front.update.canary = 1;
        front.depends_on.push(Dependency {
            job: None,
            group: Some("web".into()),
            condition: Condition::Healthy,
        });
        job.groups.insert("front".into(), front);
        job
    };
    let mut cluster = Cluster::new(2, job("old"));
    cluster.put(job("new"));
    cluster.run(60);
    assert_eq!((cluster.programs().as_str(), cluster.view(2).awaiting_promotion), ("old old", true));
    cluster.act(DeploymentAction::Promote);
    cluster.run(60);
    assert_eq!((cluster.programs().as_str(), cluster.status(2)), ("new new", DeploymentStatus::Successful));
}

#[test]
fn canary_beside_a_fenced_copy_is_refused() {
    let mut cluster = Cluster::new(2, with(web("old", 1), |group| group.singleton = true));
    let outcome = cluster.world.put(with(web("new", 1), |group| group.update.canary = 1));
    assert!(matches!(outcome, Outcome::Rejected(it) if it.message.contains("fenced")));
}

#[test]
fn replacement_from_an_earlier_deployment_waits_for_the_promotion() {
    let job = |program, front| {
        let mut job = web(program, 1);
        let front = with(web(front, 1), |group| group.update.canary = 1);
        job.groups.insert("front".into(), front.groups["web"].clone());
        job
    };
    let mut cluster = Cluster::new(2, job("old", "old"));
    cluster.put(job("new", "old"));
    cluster.run(3);
    cluster.put(job("new", "new"));
    cluster.run(30);
    assert_eq!((cluster.programs().as_str(), cluster.view(3).awaiting_promotion), ("old", true));
}
