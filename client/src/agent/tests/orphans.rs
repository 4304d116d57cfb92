//! Tests of orphans: tasks that run without a record. They are reported and left running until the servers
//! stop them.

use super::*;

#[tokio::test(start_paused = true)]
async fn orphan_is_detected_reported_and_left_running() {
    let mut fixture = Fixture::new().await;
    fixture.run(1, scripted(JobType::Service, &[("web", "run forever")])).await;
    fixture.run(2, scripted(JobType::Service, &[("web", "run forever")])).await;
    for id in [1, 2] {
        fixture.until(id, "running", |status| status.state == AllocState::Running).await;
    }
    fixture.stop().await;
    let dir = fixture.dir.path().join("allocs").join(AllocId(1).to_string());
    std::fs::remove_file(dir.join("record")).expect("entry exists");
    fixture.start().await;
    let leftovers = || async {
        fixture.agent.as_ref().expect("agent is running").status().await.expect("agent is running").orphans
    };
    assert_eq!(leftovers().await, [AllocId(1)].into(), "detected at startup");
    let held = fixture.manager().registration().await.expect("agent is running").allocs;
    let reported = held.iter().map(|held| (held.status.as_ref().map(|status| status.id), held.cluster_epoch));
    assert_eq!(reported.collect::<Vec<_>>(), [(Some(2), CLUSTER.0), (Some(1), 0)]);

    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(leftovers().await, [AllocId(1)].into(), "no stop was requested");
    fixture.assign(vec![(1, STOP)], vec![]).await;
    fixture.until_collected(1).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let remaining =
        fixture.agent.as_ref().expect("agent is running").status().await.expect("agent is running").orphans;
    assert_eq!(remaining, [].into());
    fixture.until(2, "running", |status| status.state == AllocState::Running).await;
}

#[tokio::test(start_paused = true)]
async fn task_with_record_is_not_an_orphan() {
    let mut fixture = Fixture::new().await;
    fixture.run(1, scripted(JobType::Service, &[("web", "run forever")])).await;
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(
        fixture
            .agent
            .as_ref()
            .expect("agent is running")
            .status()
            .await
            .expect("agent is running")
            .orphans
            .is_empty()
    );
}
