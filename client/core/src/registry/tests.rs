use std::time::Duration;

use proto::model::{Check, JobType, Port};
use proto::time::Timestamp;

use super::*;
use crate::checks::questions;
use crate::task_machine::Outcome;
use crate::testing::spec;

const NOW: Now = Now { boot: BootTime(1_000_000), wall: Timestamp(1_700_000_000_000) };
const HERE: Here<'static> = Here { node: NodeId(7), address: "10.0.0.7", public: None };

fn running() -> TaskState {
    TaskState { phase: Phase::Running, attempt: 1, started_at: Some(NOW.wall), ..TaskState::default() }
}

/// What is shown of a group with a task `web` in this state, and a service at its port; `change` makes it another one.
fn shown(state: TaskState, course: AllocLifecycle, change: impl Fn(&mut Spec)) -> Vec<Entry> {
    let mut spec = spec(JobType::Service, &["web"]);
    spec.group.ports.insert("http".into(), Port::DYNAMIC);
    spec.group.services.push(Service { port: Some("http".into()), ..Service::of("web") });
    change(&mut spec);
    let asked: Vec<(Question, CheckState)> = questions(&spec.group, "web", false)
        .into_iter()
        .map(|question| {
            let state = CheckState::begin(&question.check, true, 0.5, NOW.boot);
            (question, state)
        })
        .collect();
    let tasks = BTreeMap::from([("web".to_owned(), state)]);
    let containers = BTreeMap::from([("web".to_owned(), "172.17.0.5".to_owned())]);
    let known = Known { alloc: AllocId(1), spec: &spec, tasks: &tasks, course, containers: &containers };
    entries(HERE, known, |_| asked.iter().map(|(question, state)| (question, state)).collect(), NOW)
}

#[test]
fn a_service_is_shown_where_its_port_is_with_all_that_its_file_says() {
    let entry = shown(running(), AllocLifecycle::default(), |spec| {
        let service = &mut spec.group.services[0];
        service.tags = vec!["v2".into(), "traefik.enable=true".into()];
        service.meta = BTreeMap::from([("team".to_owned(), "a".to_owned())]);
        service.checks = vec![Check::new(Probe::Tcp)];
    })
    .remove(0);
    let Facts { name, tags, meta, address, port, checks } = &entry.facts;
    assert_eq!((name.as_str(), address.as_str(), *port), ("shop", "10.0.0.7", 20_001));
    assert_eq!((tags.len(), meta["team"].as_str(), meta["minijob_job"].as_str()), (2, "a", "shop"));
    assert_eq!(meta[NODE], NodeId(7).to_string());
    assert_eq!(
        (checks.as_slice(), entry.says.as_slice()),
        (&["tcp".to_owned()][..], &[Says::Critical(String::new())][..])
    );
    assert!(entry.id.starts_with(&prefix(NodeId(7))), "{}", entry.id);
}

#[test]
fn an_address_of_its_own_is_shown_before_that_of_the_port_and_that_of_the_node() {
    let address = |change: &dyn Fn(&mut Spec)| {
        shown(running(), AllocLifecycle::default(), change).remove(0).facts.address
    };
    let at_port = |spec: &mut Spec| {
        spec.group.ports.insert("http".into(), Port { address: "10.1.0.1".parse().ok(), ..Port::DYNAMIC });
    };
    assert_eq!(address(&at_port), "10.1.0.1");
    let of_its_own = |spec: &mut Spec| {
        at_port(spec);
        spec.group.services[0].address = Address::At("fd00::1".parse().expect("an address"));
    };
    assert_eq!(address(&of_its_own), "fd00::1");
}

#[test]
fn at_a_container_its_own_address_and_port_are_shown() {
    let entry = shown(running(), AllocLifecycle::default(), |spec| {
        spec.group.ports.insert("http".into(), Port { to: Some(80), ..Port::DYNAMIC });
        spec.group.services[0].address = Address::Container;
    });
    assert_eq!((entry[0].facts.address.as_str(), entry[0].facts.port), ("172.17.0.5", 80));
}

#[test]
fn what_a_running_task_adds_stands_beside_what_its_file_says() {
    let entry =
        shown(running(), AllocLifecycle::default(), |spec| spec.group.services[0].tags = vec!["v2".into()]);
    let meta = BTreeMap::from([("role".to_owned(), "rw".to_owned())]);
    let facts = entry[0].facts.with(&Addition { tags: vec!["v2".into(), "primary".into()], meta });
    assert_eq!((facts.tags, facts.meta["role"].as_str()), (vec!["v2".into(), "primary".to_owned()], "rw"));
}

#[test]
fn what_is_for_outside_is_shown_to_nobody_where_there_is_no_way_in() {
    let entry =
        shown(running(), AllocLifecycle::default(), |spec| spec.group.services[0].address = Address::Public);
    assert!(
        matches!(&entry[0].says[0], Says::Critical(why) if why.contains("networks")),
        "{:?}",
        entry[0].says
    );
}

#[test]
fn one_that_is_down_between_two_tries_may_stay_as_critical() {
    let down = TaskState { phase: Phase::Backoff(BootTime(1)), ..running() };
    let shown = |on_down| {
        shown(down.clone(), AllocLifecycle::default(), |spec| spec.group.services[0].on_down = on_down)
    };
    assert!(shown(OnDown::Remove).is_empty());
    assert!(matches!(&shown(OnDown::Critical)[0].says[..], [Says::Critical(_)]));
}

#[test]
fn only_a_task_that_runs_is_shown() {
    let count = |phase: Phase, course| shown(TaskState { phase, ..running() }, course, |_| ()).len();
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
    let stopped = AllocLifecycle { stop_ordered: true, ..AllocLifecycle::default() };
    assert_eq!(count(Phase::Running, stopped), 0, "it is about to be told to end");
}

#[test]
fn what_nobody_asks_is_well_when_it_has_run_for_a_second() {
    let says = |started_at| {
        let state = TaskState { started_at: Some(started_at), ..running() };
        shown(state, AllocLifecycle::default(), |_| ()).remove(0).says.remove(0)
    };
    assert_eq!(says(NOW.wall), Says::PassingFrom(NOW.boot.plus(HEALTHY_AFTER)));
    let long_ago = Timestamp(NOW.wall.0 - 60_000);
    let Says::PassingFrom(since) = says(long_ago) else { panic!("nobody asks it") };
    assert!(since < NOW.boot);
}

#[test]
fn what_a_container_says_of_itself_counts_for_each_of_its_services() {
    let own = Question { check: Check::new(Probe::Docker), service: None, port: None, restart: None };
    let tcp = Question { check: Check::new(Probe::Tcp), service: Some(1), port: None, restart: None };
    let state = |question: &Question| CheckState::begin(&question.check, false, 0.5, NOW.boot);
    let states = [state(&own), state(&tcp)];
    let asked = [(&own, &states[0]), (&tcp, &states[1])];
    let names = |service| says(service, &asked).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
    assert_eq!(names(0), ["the container's health check"]);
    assert_eq!(names(1), ["tcp", "the container's health check"]);
    assert!(says(1, &asked).iter().all(|(_, says)| *says == Says::Unknown), "the agent has just come back");
}

#[test]
fn a_check_that_answers_passes() {
    let question = Question { check: Check::new(Probe::Tcp), service: Some(0), port: None, restart: None };
    let begun = CheckState::begin(&question.check, true, 0.5, NOW.boot);
    let (good, _) = begun.clone().answered(&question.check, None, None, NOW.boot);
    assert_eq!(says(0, &[(&question, &good)]), [("tcp".to_owned(), Says::Passing)]);
    let later = NOW.boot.plus(Duration::from_secs(60));
    let (bad, _) = begun.answered(&question.check, None, Some("refused".into()), later);
    assert_eq!(says(0, &[(&question, &bad)])[0].1, Says::Critical("refused".into()));
}
