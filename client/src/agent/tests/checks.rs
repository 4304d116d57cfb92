//! Tests of container health checks, simulated by mock scripts.

use proto::model::{After, Check, CheckRestart, CheckStatus, Condition, Probe, Service};

use super::*;

fn check_status(status: &AllocStatus, name: &str) -> Option<CheckStatus> {
    task(status, name).health.as_ref().map(|checked| checked.status)
}

/// Configures a restart after three consecutive failed container health checks.
fn with_check_restart(mut spec: Spec) -> Spec {
    let service = Service {
        checks: vec![Check::new(Probe::Docker)],
        check_restart: Some(CheckRestart::default()),
        ..Service::new("web")
    };
    spec.group.services.push(service);
    spec
}

#[tokio::test(start_paused = true)]
async fn task_health_follows_its_check() {
    let mut fixture = Fixture::new().await;
    let script =
        "health starting; run 3s; health good; run 60s; health bad; run 60s; health good; run forever";
    fixture.run(1, scripted(JobType::Service, &[("web", script)])).await;
    let started_at = Instant::now();
    let status = fixture.until(1, "running", |status| task(status, "web").phase == TaskPhase::Running).await;
    assert_eq!(check_status(&status, "web"), Some(CheckStatus::Starting), "the check has no result yet");
    fixture.until(1, "healthy", |status| check_status(status, "web") == Some(CheckStatus::Passing)).await;
    assert!((3..=6).contains(&started_at.elapsed().as_secs()), "{:?}", started_at.elapsed());
    let status = fixture
        .until(1, "unhealthy", |status| check_status(status, "web") == Some(CheckStatus::Failing))
        .await;
    let message = &task(&status, "web").health.as_ref().expect("task has a check result").message;
    assert_eq!(message, "the container's health check: mock failure");
    fixture
        .until(1, "healthy again", |status| check_status(status, "web") == Some(CheckStatus::Passing))
        .await;
    assert_eq!(fixture.attempts(), [1], "check_restart is not configured");
}

#[tokio::test(start_paused = true)]
async fn persistently_unhealthy_task_is_restarted_as_failed() {
    let mut fixture = Fixture::new().await;
    let script = "health good; run 30s; health bad; run forever";
    let spec = with_attempts(1, with_check_restart(scripted(JobType::Service, &[("web", script)])));
    fixture.run(1, spec).await;
    let status = fixture.until(1, "restarted", |status| task(status, "web").attempt == 2).await;
    let expected = ExitReason::CheckFailed { message: "the container's health check: mock failure".into() };
    assert_eq!(reason(&status, "web"), Some(expected.clone()));
    assert_eq!(status.state, AllocState::Running);
    let status = fixture.until_ended(1).await;
    assert_eq!((status.state, reason(&status, "web")), (AllocState::Failed, Some(expected)));
    assert_eq!(fixture.attempts(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn health_is_unknown_after_agent_restart_until_first_result() {
    let mut fixture = Fixture::new().await;
    let spec = scripted(JobType::Service, &[("web", "health good; run forever")]);
    fixture.run(1, spec).await;
    fixture.until(1, "healthy", |status| check_status(status, "web") == Some(CheckStatus::Passing)).await;
    fixture.stop().await;
    fixture.start().await;
    let status = fixture.until(1, "found", |status| task(status, "web").phase == TaskPhase::Running).await;
    assert_eq!(check_status(&status, "web"), Some(CheckStatus::Unknown));
    fixture.until(1, "healthy", |status| check_status(status, "web") == Some(CheckStatus::Passing)).await;
}

#[tokio::test(start_paused = true)]
async fn check_restart_survives_agent_restart() {
    let mut fixture = Fixture::new().await;
    let script = "health bad; ignore-term; run forever";
    let mut spec = with_check_restart(scripted(JobType::Service, &[("web", script)]));
    spec.group.tasks.get_mut("web").expect("task exists").stop_timeout = Duration::from_secs(20);
    fixture.run(1, spec).await;
    let status =
        fixture.until(1, "stopping", |status| task(status, "web").phase == TaskPhase::Stopping).await;
    assert_eq!(
        check_status(&status, "web"),
        Some(CheckStatus::Failing),
        "the failure stays visible until the task exits"
    );
    fixture.stop().await;
    fixture.start().await;
    let status = fixture.until(1, "restarted", |status| task(status, "web").attempt == 2).await;
    assert!(matches!(reason(&status, "web"), Some(ExitReason::CheckFailed { .. })), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn stop_during_check_restart_is_final() {
    let mut fixture = Fixture::new().await;
    let spec =
        with_check_restart(scripted(JobType::Service, &[("web", "health bad; ignore-term; run forever")]));
    fixture.run(1, spec).await;
    fixture.until(1, "stopping", |status| task(status, "web").phase == TaskPhase::Stopping).await;
    fixture.assign(vec![(1, STOP)], vec![]).await;
    let status = fixture.until_ended(1).await;
    assert_eq!((status.state, reason(&status, "web")), (AllocState::Stopped, Some(ExitReason::Stopped)));
    assert_eq!(fixture.attempts(), [1]);
}

#[tokio::test(start_paused = true)]
async fn healthy_dependency_waits_for_passing_check() {
    let mut fixture = Fixture::new().await;
    let scripts = [("db", "health starting; run 40s; health good; run forever"), ("web", "run forever")];
    let mut spec = scripted(JobType::Service, &scripts);
    let after = After { task: "db".into(), condition: Condition::Healthy };
    spec.group.tasks.get_mut("web").expect("task exists").after = vec![after];
    fixture.run(1, spec).await;
    let started_at = Instant::now();
    let message = |status: &AllocStatus| task(status, "db").health.clone().map(|checked| checked.message);
    let expected = "the container's health check: no table yet";
    fixture.until(1, "check output", |status| message(status).as_deref() == Some(expected)).await;
    fixture.until(1, "both running", |status| task(status, "web").phase == TaskPhase::Running).await;
    assert!((40..=46).contains(&started_at.elapsed().as_secs()), "{:?}", started_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn in_place_update_keeps_the_state_of_checks() {
    let mut fixture = Fixture::new().await;
    let mut spec = with_check_restart(scripted(JobType::Service, &[("web", "health good; run forever")]));
    fixture.run(1, spec.clone()).await;
    let before =
        fixture.until(1, "healthy", |status| check_status(status, "web") == Some(CheckStatus::Passing)).await;
    spec.group.services[0].tags = vec!["promoted".into()];
    spec.group.services[0].checks[0].interval /= 2;
    spec.group.services.insert(0, Service::new("web"));
    fixture.run(1, spec).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(fixture.until(1, "status", |_| true).await, before, "no new status is reported");
}

#[tokio::test(start_paused = true)]
async fn shutdown_delay_applies_only_after_checks_have_passed() {
    let mut fixture = Fixture::new().await;
    let cases = [
        ("health good; run forever", None, 20),
        ("health good; run forever", Some(Duration::ZERO), 0),
        ("health good; run 8s; health bad; run forever", Some(Duration::from_secs(7)), 7),
        ("health bad; run forever", Some(Duration::from_secs(7)), 0),
        ("run forever", None, 20),
    ];
    for (id, (script, delay, expected)) in (1..).zip(cases) {
        let mut spec = scripted(JobType::Service, &[("web", script)]);
        spec.group.shutdown_delay = delay;
        fixture.run(id, spec).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        let since = Instant::now();
        fixture.assign(vec![(id, DesiredStatus::Stop(Duration::from_secs(20)))], vec![]).await;
        fixture.until_ended(id).await;
        assert_eq!(since.elapsed().as_secs(), expected, "{script}");
    }
}
