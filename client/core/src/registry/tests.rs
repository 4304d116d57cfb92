use std::time::Duration;

use proto::model::{Check, Container, JobType, Network, Port, RoleCheck, Task};
use proto::time::Timestamp;

use super::*;
use crate::checks::task_checks;
use crate::task_machine::Outcome;
use crate::testing::spec;

const NOW: Now = Now { boot: BootTime(1_000_000), wall: Timestamp(1_700_000_000_000) };
const LOCAL_NODE: LocalNode<'static> = LocalNode { node: NodeId(7), address: "10.0.0.7", public: None };

fn running() -> TaskState {
    TaskState { phase: Phase::Running, attempt: 1, started_at: Some(NOW.wall), ..TaskState::default() }
}

/// Returns the entries of a group with one task `web` and one service on its port. `change` modifies the spec
/// first.
fn entries_for(state: TaskState, flags: AllocLifecycle, change: impl Fn(&mut Spec)) -> Vec<Entry> {
    let mut spec = spec(JobType::Service, &["web"]);
    spec.group.ports.insert("http".into(), Port::DYNAMIC);
    spec.group.services.push(Service { port: Some("http".into()), ..Service::new("web") });
    change(&mut spec);
    let checks: Vec<(TaskCheck, CheckState)> = task_checks(&spec.group, "web", false)
        .into_iter()
        .map(|task_check| {
            let state = CheckState::new(&task_check.check, true, 0.5, NOW.boot);
            (task_check, state)
        })
        .collect();
    let tasks = BTreeMap::from([("web".to_owned(), state)]);
    let containers = BTreeMap::from([("web".to_owned(), "172.17.0.5".to_owned())]);
    let view = AllocView { alloc: AllocId(1), spec: &spec, tasks: &tasks, flags, containers: &containers };
    entries(LOCAL_NODE, view, |_| checks.iter().map(|(task_check, state)| (task_check, state)).collect(), NOW)
}

#[test]
fn entry_has_port_tags_and_metadata_from_job_file() {
    let entry = entries_for(running(), AllocLifecycle::default(), |spec| {
        let service = &mut spec.group.services[0];
        service.tags = vec!["v2".into(), "traefik.enable=true".into()];
        service.meta = BTreeMap::from([("team".to_owned(), "a".to_owned())]);
        service.checks = vec![Check::new(Probe::Tcp)];
    })
    .remove(0);
    let ServiceInfo { name, tags, meta, address, port, checks } = &entry.service;
    assert_eq!((name.as_str(), address.as_str(), *port), ("shop-api", "10.0.0.7", 20_001));
    assert_eq!((tags.len(), meta["team"].as_str(), meta["minijob_job"].as_str()), (2, "a", "shop"));
    assert_eq!(meta[NODE], NodeId(7).to_string());
    assert_eq!(
        (checks.as_slice(), entry.health.as_slice()),
        (&["tcp".to_owned()][..], &[CheckHealth::Critical(String::new())][..])
    );
    assert!(entry.id.starts_with(&prefix(NodeId(7))), "{}", entry.id);
}

#[test]
fn role_is_a_tag() {
    let tags = ReplicationRole::ALL.map(|replication_role| {
        let task = TaskState { replication_role, pid: 1, ..running() };
        let check = RoleCheck::new(Probe::Tcp, "web".into(), Some("http".into()));
        let entries = entries_for(task, AllocLifecycle::default(), |spec| {
            spec.group.primary = Some(check.clone().into())
        });
        entries[0].service.tags.concat()
    });
    assert_eq!(tags, ["", "replica", "primary", "primary"]);
}

#[test]
fn service_address_overrides_port_and_node_addresses() {
    let address = |change: &dyn Fn(&mut Spec)| {
        entries_for(running(), AllocLifecycle::default(), change).remove(0).service.address
    };
    let at_port = |spec: &mut Spec| {
        spec.group.ports.insert("http".into(), Port { address: "10.1.0.1".parse().ok(), ..Port::DYNAMIC });
    };
    assert_eq!(address(&at_port), "10.1.0.1");
    let at_service = |spec: &mut Spec| {
        at_port(spec);
        spec.group.services[0].address = Address::At("fd00::1".parse().expect("an address"));
    };
    assert_eq!(address(&at_service), "fd00::1");
}

#[test]
fn container_address_uses_container_port() {
    let registered = |network| {
        let entry = entries_for(running(), AllocLifecycle::default(), |spec| {
            let container = Container { network, ..Container::new("nginx") };
            spec.group.tasks.insert("web".into(), Task::from_container(container).into());
            spec.group.ports.insert("http".into(), Port { to: Some(80), ..Port::DYNAMIC });
            spec.ports.insert("http".into(), 20_001);
            spec.group.services[0].address = Address::Container;
        });
        (entry[0].service.address.clone(), entry[0].service.port)
    };
    assert_eq!(registered(Network::Bridge), ("172.17.0.5".to_owned(), 80));
    assert_eq!(registered(Network::Host).1, 20_001, "`to` applies only under the group's name");
}

#[test]
fn runtime_additions_merge_with_job_file() {
    let entry = entries_for(running(), AllocLifecycle::default(), |spec| {
        spec.group.services[0].tags = vec!["v2".into()]
    });
    let meta = BTreeMap::from([("role".to_owned(), "rw".to_owned())]);
    let info = entry[0].service.with(&ServiceOverlay { tags: vec!["v2".into(), "primary".into()], meta });
    assert_eq!((info.tags, info.meta["role"].as_str()), (vec!["v2".into(), "primary".to_owned()], "rw"));
}

#[test]
fn public_service_is_critical_without_public_address() {
    let entry = entries_for(running(), AllocLifecycle::default(), |spec| {
        spec.group.services[0].address = Address::Public
    });
    assert!(
        matches!(&entry[0].health[0], CheckHealth::Critical(message) if message.contains("networks")),
        "{:?}",
        entry[0].health
    );
}

#[test]
fn task_in_backoff_can_stay_registered_as_critical() {
    let down = TaskState { phase: Phase::Backoff(BootTime(1)), ..running() };
    let entries_with = |on_down| {
        entries_for(down.clone(), AllocLifecycle::default(), |spec| spec.group.services[0].on_down = on_down)
    };
    assert!(entries_with(OnDown::Remove).is_empty());
    assert!(matches!(&entries_with(OnDown::Critical)[0].health[..], [CheckHealth::Critical(_)]));
}

#[test]
fn only_running_tasks_are_registered() {
    let count = |phase: Phase, flags| entries_for(TaskState { phase, ..running() }, flags, |_| ()).len();
    assert_eq!(count(Phase::Running, AllocLifecycle::default()), 1);
    for phase in [
        Phase::Waiting,
        Phase::Starting,
        Phase::Backoff(NOW.boot),
        Phase::Stopping,
        Phase::Ended(Outcome::Failed),
    ] {
        assert_eq!(count(phase, AllocLifecycle::default()), 0, "{phase:?}");
    }
    let stopped = AllocLifecycle { stop_requested: true, ..AllocLifecycle::default() };
    assert_eq!(count(Phase::Running, stopped), 0, "the task is about to be stopped");
}

#[test]
fn service_without_checks_passes_after_one_second() {
    let health = |started_at| {
        let state = TaskState { started_at: Some(started_at), ..running() };
        entries_for(state, AllocLifecycle::default(), |_| ()).remove(0).health.remove(0)
    };
    assert_eq!(health(NOW.wall), CheckHealth::PassingFrom(NOW.boot.plus(HEALTHY_AFTER)));
    let long_ago = Timestamp(NOW.wall.0 - 60_000);
    let CheckHealth::PassingFrom(since) = health(long_ago) else { panic!("the service has no checks") };
    assert!(since < NOW.boot);
}

#[test]
fn docker_health_check_applies_to_every_service() {
    let own = TaskCheck { check: Check::new(Probe::Docker), service: None, port: None, restart: None };
    let tcp = TaskCheck { check: Check::new(Probe::Tcp), service: Some(1), port: None, restart: None };
    let state = |task_check: &TaskCheck| CheckState::new(&task_check.check, false, 0.5, NOW.boot);
    let states = [state(&own), state(&tcp)];
    let checks = [(&own, &states[0]), (&tcp, &states[1])];
    let names =
        |service| service_health(service, &checks).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
    assert_eq!(names(0), ["the container's health check"]);
    assert_eq!(names(1), ["tcp", "the container's health check"]);
    assert!(
        service_health(1, &checks).iter().all(|(_, health)| *health == CheckHealth::Unknown),
        "the agent has just restarted"
    );
}

#[test]
fn check_result_sets_service_health() {
    let task_check = TaskCheck { check: Check::new(Probe::Tcp), service: Some(0), port: None, restart: None };
    let initial = CheckState::new(&task_check.check, true, 0.5, NOW.boot);
    let (good, _) = initial.clone().record(&task_check.check, None, None, NOW.boot);
    assert_eq!(service_health(0, &[(&task_check, &good)]), [("tcp".to_owned(), CheckHealth::Passing)]);
    let later = NOW.boot.plus(Duration::from_secs(60));
    let (bad, _) = initial.record(&task_check.check, None, Some("refused".into()), later);
    assert_eq!(service_health(0, &[(&task_check, &bad)])[0].1, CheckHealth::Critical("refused".into()));
}
