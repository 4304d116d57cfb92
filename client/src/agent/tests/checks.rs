//! Whether tasks are well, as their containers say it: the mock's scripts have a health check.

use proto::model::{After, Check, CheckRestart, Condition, Probe, Service, Verdict};

use super::*;

fn verdict(status: &AllocStatus, name: &str) -> Option<Verdict> {
    task(status, name).checked.as_ref().map(|checked| checked.verdict)
}

/// Restarts the task when its container has been unhealthy three times in a row.
fn restarted(mut spec: Spec) -> Spec {
    let service = Service {
        checks: vec![Check::new(Probe::Docker)],
        check_restart: Some(CheckRestart::default()),
        ..Service::of("web")
    };
    spec.group.services.push(service);
    spec
}

#[tokio::test(start_paused = true)]
async fn a_task_is_well_when_its_check_says_so_and_not_any_more_when_that_fails() {
    let mut rig = Rig::new().await;
    let script =
        "health starting; run 3s; health good; run 60s; health bad; run 60s; health good; run forever";
    rig.run(1, scripted(JobType::Service, &[("web", script)])).await;
    let began = Instant::now();
    let status = rig.until(1, "running", |status| task(status, "web").phase == TaskPhase::Running).await;
    assert_eq!(verdict(&status, "web"), Some(Verdict::Starting), "it has started, and nothing more is known");
    rig.until(1, "well", |status| verdict(status, "web") == Some(Verdict::Passing)).await;
    assert!((3..=6).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    let status = rig.until(1, "unwell", |status| verdict(status, "web") == Some(Verdict::Failing)).await;
    let why = &task(&status, "web").checked.as_ref().expect("it is asked").why;
    assert_eq!(why, "the container's health check: it said so");
    rig.until(1, "well again", |status| verdict(status, "web") == Some(Verdict::Passing)).await;
    assert_eq!(rig.attempts(), [1], "nobody asked for a restart");
}

#[tokio::test(start_paused = true)]
async fn a_task_that_stays_unwell_is_restarted_as_after_a_failure() {
    let mut rig = Rig::new().await;
    let script = "health good; run 30s; health bad; run forever";
    let spec = with_attempts(1, restarted(scripted(JobType::Service, &[("web", script)])));
    rig.run(1, spec).await;
    let status = rig.until(1, "restarted", |status| task(status, "web").attempt == 2).await;
    let expected = EndReason::CheckFailed { message: "the container's health check: it said so".into() };
    assert_eq!(reason(&status, "web"), Some(expected.clone()));
    assert_eq!(status.state, AllocState::Running);
    let status = rig.until_ended(1).await;
    assert_eq!((status.state, reason(&status, "web")), (AllocState::Failed, Some(expected)));
    assert_eq!(rig.attempts(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_was_away_says_nothing_of_a_check_before_it_was_answered() {
    let mut rig = Rig::new().await;
    let spec = scripted(JobType::Service, &[("web", "health good; run forever")]);
    rig.run(1, spec).await;
    rig.until(1, "well", |status| verdict(status, "web") == Some(Verdict::Passing)).await;
    rig.stop().await;
    rig.start().await;
    let status = rig.until(1, "found", |status| task(status, "web").phase == TaskPhase::Running).await;
    assert_eq!(verdict(&status, "web"), Some(Verdict::Unknown));
    rig.until(1, "well", |status| verdict(status, "web") == Some(Verdict::Passing)).await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_for_a_check_goes_on_when_the_agent_dies_in_the_middle() {
    let mut rig = Rig::new().await;
    let script = "health bad; ignore-term; run forever";
    let mut spec = restarted(scripted(JobType::Service, &[("web", script)]));
    spec.group.tasks.get_mut("web").expect("it is there").stop_timeout = Duration::from_secs(20);
    rig.run(1, spec).await;
    let status = rig.until(1, "told to end", |status| task(status, "web").phase == TaskPhase::Stopping).await;
    assert_eq!(verdict(&status, "web"), Some(Verdict::Failing), "people see why until it has ended");
    rig.stop().await;
    rig.start().await;
    let status = rig.until(1, "restarted", |status| task(status, "web").attempt == 2).await;
    assert!(matches!(reason(&status, "web"), Some(EndReason::CheckFailed { .. })), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stop_that_comes_during_a_restart_is_the_end() {
    let mut rig = Rig::new().await;
    let spec = restarted(scripted(JobType::Service, &[("web", "health bad; ignore-term; run forever")]));
    rig.run(1, spec).await;
    rig.until(1, "told to end", |status| task(status, "web").phase == TaskPhase::Stopping).await;
    rig.order(vec![(1, DesiredStatus::Stop)], vec![]).await;
    let status = rig.until_ended(1).await;
    assert_eq!((status.state, reason(&status, "web")), (AllocState::Stopped, Some(EndReason::Stopped)));
    assert_eq!(rig.attempts(), [1]);
}

#[tokio::test(start_paused = true)]
async fn who_waits_for_a_healthy_task_waits_for_its_check() {
    let mut rig = Rig::new().await;
    let scripts = [("db", "health starting; run 40s; health good; run forever"), ("web", "run forever")];
    let mut spec = scripted(JobType::Service, &scripts);
    let after = After { task: "db".into(), condition: Condition::Healthy };
    spec.group.tasks.get_mut("web").expect("it is there").after = vec![after];
    rig.run(1, spec).await;
    let began = Instant::now();
    let why = |status: &AllocStatus| task(status, "db").checked.clone().map(|checked| checked.why);
    let told = "the container's health check: no table yet";
    rig.until(1, "told why", |status| why(status).as_deref() == Some(told)).await;
    rig.until(1, "both running", |status| task(status, "web").phase == TaskPhase::Running).await;
    assert!((40..=46).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}
