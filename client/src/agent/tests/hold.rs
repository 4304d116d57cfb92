//! Tests of allocations that are placed on hold.

use client_core::spec::Fence;
use proto::model::{Container, Lifecycle, NodeEnvFile, Program, Pull, Task, TaskFile};

use super::*;
use crate::drivers::testing::mock::PULL_TIME;

fn held(change: impl FnOnce(&mut Task)) -> Spec {
    let mut spec = Spec { hold: true, ..scripted(JobType::Service, &[("web", "run forever")]) };
    change(spec.group.tasks.get_mut("web").expect("task exists"));
    spec
}

fn with_image(image: &str) -> Spec {
    let container = Container { pull: Pull::Always, ..Container::new(image) };
    held(|task| task.program = Task::from_container(container).program)
}

fn with_task(mut spec: Spec, lifecycle: Lifecycle) -> Spec {
    let hook = Task { lifecycle, args: vec!["run 1s; exit 0".into()], ..Task::new("/bin/true") };
    spec.group.tasks.insert(format!("hook{}", spec.group.tasks.len()), hook.into());
    spec
}

fn command(text: &str) -> Program {
    Program::Command(text.into())
}

impl Fixture {
    async fn prepare(&mut self, id: u64, spec: Spec) -> AllocStatus {
        self.run(id, spec).await;
        self.until(id, "prepared", |status| status.state != AllocState::Pending).await
    }

    async fn release(&mut self, spec: Spec) {
        self.run(1, Spec { hold: false, ..spec }).await;
        self.until(1, "running", |status| status.state == AllocState::Running).await;
    }
}

#[tokio::test(start_paused = true)]
async fn held_allocation_survives_restarts_and_starts_without_the_registry() {
    let mut fixture = Fixture::new().await;
    let spec = with_image("web:2");
    let status = fixture.prepare(1, spec.clone()).await;
    assert_eq!((status.state, &task(&status, "web").phase), (AllocState::Prepared, &TaskPhase::Waiting));
    assert_eq!(fixture.mock.pull_policies(), [Pull::Always]);
    fixture.reboot().await;
    assert_eq!(fixture.prepare(1, spec.clone()).await.state, AllocState::Prepared);
    tokio::time::sleep(PULL_TIME * 2).await;
    assert_eq!((fixture.mock.pull_policies(), fixture.attempts()), (vec![Pull::Missing], vec![]));

    fixture.release(spec.clone()).await;
    let drivers::Program::Container(started) = fixture.mock.starts().remove(0).program else { panic!() };
    assert_eq!(started.settings.pull, Pull::Missing);
    fixture.run(1, spec).await;
    fixture.reboot().await;
    fixture.assign(vec![], vec![]).await;
    fixture.until(1, "restarted", |status| task(status, "web").attempt == 2).await;
}

#[tokio::test(start_paused = true)]
async fn release_and_stop_do_not_wait_for_the_preparation() {
    let mut fixture = Fixture::new().await;
    let (spec, since) = (with_image("missing"), Instant::now());
    fixture.run(1, spec.clone()).await;
    fixture.run(2, spec.clone()).await;
    fixture.release(spec).await;
    fixture.assign(vec![(2, DesiredStatus::Stop(PULL_TIME))], vec![]).await;
    assert_eq!(fixture.until_ended(2).await.state, AllocState::Stopped);
    assert!(since.elapsed() < PULL_TIME);
    tokio::time::sleep(PULL_TIME * 2).await;
    assert_eq!(fixture.until(1, "status", |_| true).await.state, AllocState::Running);
}

#[tokio::test(start_paused = true)]
async fn failed_preparation_names_the_step_and_starts_nothing() {
    let mut fixture = Fixture::new().await;
    let cases = [
        ("exec", held(|task| task.program = command("no-such-program"))),
        ("exec", held(|task| task.program = command("/etc/passwd"))),
        ("workdir", held(|task| task.workdir = Some("sub".into()))),
        ("user", held(|task| task.user = Some("no-such-user-here".into()))),
        ("image", with_task(with_image("missing"), Lifecycle::Prestart { sidecar: false })),
    ];
    for (id, (expected, spec)) in (1..).zip(cases) {
        fixture.run(id, with_task(spec, Lifecycle::Poststop)).await;
        let status = fixture.until_ended(id).await;
        let Some(ExitReason::StartFailed { step, job_fault, .. }) = reason(&status, "web") else {
            panic!("{status:?}")
        };
        assert_eq!((status.state, step.as_str(), job_fault), (AllocState::Failed, expected, true));
        assert_eq!(task(&status, "web").started_at, None);
    }
    assert_eq!(fixture.attempts(), [0u32; 0]);
}

#[tokio::test(start_paused = true)]
async fn missing_registry_fails_the_preparation() {
    let mut fixture = Fixture::new().await;
    let mut spec = held(|_| ());
    let service = proto::model::Service::new("web");
    spec.group.services = vec![proto::model::Service { register_in: vec!["etcd".into()], ..service }];
    fixture.run(1, spec).await;
    let failure = reason(&fixture.until_ended(1).await, "web");
    assert!(
        matches!(&failure, Some(ExitReason::StartFailed { step, .. }) if step == "services"),
        "{failure:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn unwritable_disk_fails_the_preparation() {
    let mut fixture = Fixture::new().await;
    std::fs::write(fixture.dir.path().join("allocs").join(AllocId(1).to_string()), "").expect("write file");
    fixture.run(1, held(|_| ())).await;
    let failure = reason(&fixture.until_ended(1).await, "web");
    assert!(matches!(failure, Some(ExitReason::StartFailed { job_fault: false, .. })), "{failure:?}");
}

#[tokio::test(start_paused = true)]
async fn preparation_accepts_what_the_allocation_provides_itself() {
    let mut fixture = Fixture::new().await;
    let after_prestart = |spec| with_task(spec, Lifecycle::Prestart { sidecar: false });
    let env_file = NodeEnvFile { path: "/no/such/file".into(), optional: false };
    let cases = [
        held(|task| task.program = command("sh")),
        held(|task| {
            task.files =
                vec![TaskFile { to: "bin/run".into(), content: "".into(), mode: 0o755, owner: None }];
            (task.program, task.workdir) = (command("./run"), Some("bin".into()));
        }),
        after_prestart(held(|task| task.program = command("/opt/no-such-program"))),
        after_prestart(held(|task| task.env_files = vec![env_file])),
    ];
    for (id, spec) in (1..).zip(cases) {
        let status = fixture.prepare(id, spec).await;
        assert_eq!(status.state, AllocState::Prepared, "{status:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn fenced_allocation_starts_after_a_hold_longer_than_its_fence() {
    let mut fixture = Fixture::new().await;
    let spec = Spec { fence: Some(Fence { after: Duration::from_secs(10), token: 1 }), ..held(|_| ()) };
    fixture.prepare(1, spec.clone()).await;
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_secs(600)).await;
        fixture
            .manager()
            .confirm_heartbeat(fixture.clock.boot(), Vec::new())
            .await
            .expect("agent is running");
    }
    fixture.run(1, Spec { hold: false, ..spec }).await;
    fixture.until(1, "started", |status| task(status, "web").started_at.is_some()).await;
}
