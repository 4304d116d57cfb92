use proto::ids::AllocId;
use proto::model::{CheckResult, CheckStatus, Container, JobType, Program};
use proto::time::BootTime;

use super::*;
use crate::task_machine::{Now, status};
use crate::testing::spec;

const NOW: Now = Now { boot: BootTime(1), wall: Timestamp(100_000) };
const INPUTS: Inputs<'_> =
    Inputs { allocs: Some(&[]), docker_uptime: Some(Duration::MAX), waited: Duration::ZERO, now: NOW.wall };

fn interrupted(interruptions: u32) -> BTreeMap<String, TaskState> {
    [("main".to_owned(), TaskState { attempt: 1, interruptions, ..TaskState::default() })].into()
}

#[test]
fn dependent_waits_for_a_local_dependency_until_its_deadline() {
    let db = Spec { group_name: "db".into(), ..spec(JobType::Service, &["main"]) };
    let mut api = spec(JobType::Service, &["main"]);
    api.group.depends_on.push(Dependency {
        job: None,
        group: Some("db".into()),
        condition: Condition::Healthy,
    });
    let waits = |task: &TaskState, state, waited| {
        let status =
            AllocStatus::new(AllocId(1), 1, state, vec![status("main", task, &db.group.restart, NOW)]);
        wait(&api, &interrupted(1), Inputs { allocs: Some(&[(&db, &status)]), waited, ..INPUTS }).is_some()
    };
    let running = TaskState {
        phase: Phase::Running,
        attempt: 1,
        started_at: Some(Timestamp(1)),
        ..TaskState::default()
    };
    let stale = TaskState { is_from_earlier_boot: true, ..running.clone() };
    let failing = CheckResult { status: CheckStatus::Failing, since: NOW.wall, message: String::new() };
    let failing = TaskState { health: Some(failing), ..running.clone() };
    for task in [&stale, &interrupted(1)["main"], &failing] {
        assert!(waits(task, AllocState::Running, Duration::ZERO), "{task:?}");
        assert!(!waits(task, AllocState::Running, db.group.update.healthy_deadline), "{task:?}");
        assert!(!waits(task, AllocState::Failed, Duration::ZERO), "{task:?}");
    }
    assert!(!waits(&running, AllocState::Running, Duration::ZERO));
    assert_eq!(wait(&api, &interrupted(1), INPUTS), None, "the dependency runs on another node");
}

#[test]
fn container_waits_for_docker_until_it_can_be_rescheduled() {
    let mut web = spec(JobType::Service, &["main"]);
    let down = |waited| Inputs { docker_uptime: None, waited, ..INPUTS };
    assert_eq!(wait(&web, &interrupted(1), down(Duration::ZERO)), None, "a process needs no Docker");
    web.group.tasks.get_mut("main").unwrap().program = Program::Container(Box::new(Container::new("box")));
    assert_eq!(wait(&web, &interrupted(1), down(Duration::ZERO)), Some(Wait::Docker));
    assert_eq!(wait(&web, &interrupted(1), down(DOCKER_TIMEOUT)), None);
    web.group.restart.on_exhausted = OnExhausted::Fail;
    assert_eq!(wait(&web, &interrupted(1), down(Duration::MAX)), Some(Wait::Docker));
}

#[test]
fn repeated_interruptions_delay_the_start() {
    let web = spec(JobType::Service, &["main"]);
    assert_eq!(wait(&web, &interrupted(3), INPUTS), None);
    assert_eq!(wait(&web, &interrupted(4), INPUTS), Some(Wait::RepeatedInterruptions));
    assert_eq!(wait(&web, &interrupted(900), Inputs { waited: MAX_LOOP_DELAY, ..INPUTS }), None);
}
