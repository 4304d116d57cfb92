use proto::ids::JobKey;
use proto::ingress::CopyState::{self, Errors, Reachable, Serving, Unanswered};
use proto::ingress::Verdict;
use proto::model::{
    AlertSubject, AllocStatus, Desired, Health, Job, MonitoredKind, MonitoredResource, MonitoredState,
    NodeIdentity, Port, Route, StopReason,
};

use super::*;
use crate::alerts::conditions::{SubjectStatus, evaluate_cluster, node_lost};
use crate::health::{group_counts, health_interval, job_health};
use crate::state::{Alloc, JobRecord, Kind, LinkFault, NO_PROGRESS};
use crate::testing::{CLUSTER_EPOCH, World, job, node_identity};

fn site(version: u32) -> Job {
    let mut site = job("web", 1);
    for group in site.groups.values_mut() {
        group.ports.insert("http".into(), Port::DYNAMIC);
        group.routes.push(Route::new("shop.example.com"));
        group.update.min_healthy_time = Duration::from_secs(10);
        group.tasks.values_mut().for_each(|task| task.env = [("V".into(), version.to_string())].into());
    }
    site
}

struct Cluster {
    world: World,
    watchdog: Watchdog,
}

impl Cluster {
    /// Runs the job on `n0`, with the ingress on `n2`.
    fn start(site: Job) -> (Self, AllocId) {
        let (mut world, mut identity) = (World::new(2), node_identity(2));
        identity.attributes.insert(NodeIdentity::INGRESS_PORTS.into(), "80".into());
        std::sync::Arc::make_mut(&mut world.state.ingress.settings).nodes.insert(identity.id);
        world.apply(Kind::RegisterNode { identity, reported: Vec::new(), seen: None });
        world.put(site);

        let mut cluster = Self { world, watchdog: Watchdog::default() };
        cluster.run(20, |_| None);
        let id = cluster.world.live("web")[0];
        (cluster, id)
    }

    fn watch(&mut self, state_of: impl Fn(AllocId) -> Option<CopyState>) {
        let verdict = |id| Some((id, Verdict { failed_percent: 100, ..state_of(id)?.into() }));
        let verdicts = self.world.live("web").into_iter().filter_map(verdict).collect();
        let steps = self.watchdog.decide(&self.world.state, &verdicts, self.world.state.now);
        self.world.apply(Kind::Watchdog(steps));
        self.world.settle();
        self.world.check();
    }

    /// All agents work, and report that their allocations pass.
    fn run(&mut self, seconds: u32, state_of: impl Fn(AllocId) -> Option<CopyState>) {
        for _ in 0..seconds / 2 {
            self.world.settle_healthy();
            self.watch(&state_of);
        }
    }

    fn record(&self) -> &JobRecord {
        self.world.state.jobs.get(&JobKey::new("default", "web")).expect("the job")
    }

    fn health(&self) -> Health {
        health_interval(&self.world.state, self.record(), self.world.state.now).health
    }
}

#[test]
fn failing_requests_end_only_with_newer_evidence() {
    let (mut cluster, _) = Cluster::start(site(1));
    cluster.run(4, |_| Some(Errors));
    assert_eq!(cluster.health(), Health::Healthy);

    cluster.run(6, |_| Some(Errors));
    cluster.watchdog = Watchdog::default();
    cluster.run(600, |_| None);
    assert_eq!(cluster.health(), Health::Failing);

    cluster.run(2, |_| Some(Serving));
    assert_eq!(cluster.health(), Health::Healthy);
}

#[test]
fn hanging_copy_stops_only_after_its_replacement_has_worked() {
    let (mut cluster, old) = Cluster::start(site(1));
    cluster.run(40, |id| (id == old).then_some(Unanswered));
    let new = cluster.world.live("web")[1];
    assert!(
        cluster.world.alloc(old).is_active()
            && cluster.world.alloc(new).node != cluster.world.alloc(old).node
    );
    let state = &cluster.world.state;
    let health = job_health(state, cluster.record(), &group_counts(state, cluster.record()), state.now);
    assert!(health.message.contains("gets the requests, and takes over"), "{}", health.message);

    cluster.run(40, |id| (id == old).then_some(Unanswered));
    assert_eq!(cluster.world.alloc(old).desired, Desired::Stop(StopReason::Unresponsive));
    assert_eq!((cluster.world.live("web"), cluster.health()), (vec![new], Health::Healthy));
}

#[test]
fn hanging_dependency_stops_no_original() {
    let (mut cluster, old) = Cluster::start(site(1));
    cluster.run(1200, |_| Some(Unanswered));
    assert!(cluster.record().terminal.len() <= 3);

    cluster.run(6, |_| Some(Serving));
    assert_eq!(cluster.world.live("web"), [old]);
}

#[test]
fn singleton_gets_no_second_copy() {
    let mut site = site(1);
    site.groups.values_mut().for_each(|group| group.singleton = true);
    let (mut cluster, old) = Cluster::start(site);
    cluster.run(120, |_| Some(Unanswered));
    assert_eq!((cluster.world.live("web"), cluster.health()), (vec![old], Health::Failing));
}

#[test]
fn new_version_is_rolled_back_only_if_the_old_one_is_better() {
    for does_old_fail in [false, true] {
        let (mut cluster, old) = Cluster::start(site(1));
        cluster.world.put(site(2));
        cluster.run(40, |id| (id != old || does_old_fail).then_some(Errors));

        assert_eq!(cluster.record().failed_version.is_none(), does_old_fail);
        assert_eq!(cluster.world.alloc(old).is_active(), !does_old_fail);
    }
}

#[test]
fn job_is_not_healthy_without_an_ingress() {
    let (mut cluster, _) = Cluster::start(site(1));
    cluster.world.lose(cluster.world.node(2));
    cluster.run(40, |_| None);
    assert_eq!(cluster.health(), Health::Unknown);
}

#[test]
fn reachable_copy_on_a_lost_node_is_not_called_down() {
    let (mut cluster, old) = Cluster::start(site(1));
    let node = cluster.world.alloc(old).node;
    cluster.world.lose(node);

    for (seen, text) in [(Some(Reachable), "still serving"), (None, "still down")] {
        cluster.watch(|id| seen.filter(|_| id == old));
        let state = &cluster.world.state;
        let condition = node_lost(state, state.nodes.get(&node).expect("the node")).expect("it is lost");
        assert!(condition.alert.details[0].starts_with(text), "{condition:?}");
    }
}

#[test]
fn work_leaves_a_node_that_only_sends_heartbeats() {
    let mut cluster = Cluster { world: World::new(2), watchdog: Watchdog::default() };
    cluster.world.put(job("web", 1));
    for _ in 0..25 {
        cluster.world.advance(1000);
        cluster.watch(|_| None);
    }
    let is_stalled = |world: &World| world.state.nodes.values().any(|it| it.condition(NO_PROGRESS).is_some());
    assert!(is_stalled(&cluster.world));
    assert_eq!(cluster.world.allocs_on(1), [("web.0".to_owned(), true)]);

    cluster.run(4, |_| None);
    assert!(!is_stalled(&cluster.world) && cluster.world.allocs_on(0).is_empty());
}

#[test]
fn slow_starter_leaves_a_flapping_node_and_serves_until_then() {
    let (mut cluster, old) = Cluster::start(site(1));
    let Alloc { node, state, tasks, .. } = cluster.world.alloc(old).clone();
    let task = tasks[0].clone();

    for expected_copies in [1, 1, 2, 2] {
        cluster.world.lose(node);
        cluster.world.advance(3000);
        cluster.watch(|_| None);

        let status = AllocStatus::new(old, 1000, state, vec![task.clone()]);
        cluster.world.register(0, vec![(CLUSTER_EPOCH, status)]);
        cluster.watch(|_| None);

        let active = cluster.world.state.active_allocs(cluster.record(), "web").count();
        assert_eq!((active, cluster.record().occupant_of("web", 0)), (expected_copies, Some(old)));
    }
    assert_eq!(cluster.health(), Health::Unknown);

    cluster.run(8, |_| None);
    assert_eq!(cluster.world.alloc(old).desired, Desired::Stop(StopReason::Unresponsive));

    cluster.run(60, |_| None);
    assert_eq!(cluster.world.state.nodes.with_link_fault().count(), 0);
}

/// Lets the network process and the ingress of `peer` report that they cannot reach `nodes`.
fn report_unreachable(world: &mut World, peer: u64, nodes: &[&str]) {
    let (node, now) = (world.node(peer), world.state.now);
    let generation = world.state.nodes.get(&node).expect("the node").generation;

    let mut resources = Vec::new();
    for target in nodes {
        for process in ["", "ingress: "] {
            let name = format!("{process}{}{target}", proto::catalog::UNREACHABLE_PREFIX);
            let message = format!("cannot reach {target}");
            resources.push(MonitoredResource::new(
                MonitoredKind::Agent,
                name,
                MonitoredState::Down,
                message,
                now,
            ));
        }
    }
    world.apply(Kind::PutMonitored { node, generation, resources });
}

#[test]
fn node_that_is_cut_off_in_both_directions_is_one_alert() {
    let (mut cluster, _) = Cluster::start(site(1));
    report_unreachable(&mut cluster.world, 0, &["n1", "n2"]);
    report_unreachable(&mut cluster.world, 1, &["n0"]);
    report_unreachable(&mut cluster.world, 2, &["n0"]);
    cluster.run(20, |_| None);

    let mut summaries = Vec::new();
    for (_, status) in evaluate_cluster(&cluster.world.state, cluster.world.state.now) {
        if let SubjectStatus::Firing(condition) = status
            && condition.causes[0].caused_by.is_none()
        {
            summaries.push(condition.alert.summary);
        }
    }
    assert_eq!(summaries, ["n1, n2 cannot reach n0"]);
    assert_eq!(cluster.health(), Health::Healthy, "the service has moved to a node that works");
}

#[test]
fn alert_about_a_link_outlasts_the_loss_of_the_node_but_not_of_the_witness() {
    for (lost, stays_open) in [(0, true), (1, false)] {
        let mut world = World::new(3);
        report_unreachable(&mut world, 1, &["n0"]);
        world.lose(world.node(lost));

        let tunnel = AlertSubject::agent_condition("tunnel", "n0");
        let mut findings = evaluate_cluster(&world.state, world.state.now).into_iter();
        let is_unknown =
            findings.any(|(subject, status)| subject == tunnel && matches!(status, SubjectStatus::Unknown));
        assert_eq!(is_unknown, stays_open, "n{lost} is lost");
    }
}

#[test]
fn service_leaves_a_node_only_if_several_peers_cannot_reach_it() {
    let (mut cluster, old) = Cluster::start(site(1));

    report_unreachable(&mut cluster.world, 1, &["n0"]);
    cluster.run(10, |_| None);
    assert_eq!((cluster.world.live("web"), cluster.health()), (vec![old], Health::Unknown));

    report_unreachable(&mut cluster.world, 2, &["n0"]);
    cluster.run(10, |_| None);
    assert!(!cluster.world.alloc(old).is_active());

    cluster.world.put(job("other", 3));
    cluster.run(4, |_| None);
    assert_eq!(cluster.world.allocs_on(0), []);
}

#[test]
fn link_fault_moves_no_service_with_a_static_port() {
    for fault in LinkFault::ALL {
        let mut site = site(1);
        for group in site.groups.values_mut() {
            group.ports.insert("http".into(), Port::fixed(8080));
        }
        let (mut cluster, old) = Cluster::start(site);

        let node = cluster.world.alloc(old).node;
        cluster.world.apply(Kind::Watchdog(vec![WatchdogStep::SetLinkFault(node, Some(fault))]));
        cluster.world.settle();
        assert_eq!((cluster.world.live("web"), cluster.health()), (vec![old], Health::Unknown), "{fault:?}");
    }
}

#[test]
fn neighbors_suffice_to_isolate_a_node_of_a_large_cluster() {
    use crate::state::LinkFault;

    for (witnesses, fault) in [([2, 3, 4], LinkFault::Isolated), ([0, 4, 8], LinkFault::Partitioned)] {
        let mut cluster = Cluster { world: World::new(10), watchdog: Watchdog::default() };
        cluster.world.put(job("web", 10));
        cluster.world.settle_healthy();
        witnesses.into_iter().for_each(|peer| report_unreachable(&mut cluster.world, peer, &["n5"]));
        cluster.watch(|_| None);

        let node = cluster.world.state.nodes.get(&cluster.world.node(5)).expect("the node");
        assert_eq!(node.link_fault(), Some(fault));
    }
}
