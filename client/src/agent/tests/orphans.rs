//! Tests of orphans: tasks that run without a record. They are reported and stopped.

use super::*;

#[tokio::test(start_paused = true)]
async fn orphan_counts_as_running_until_it_is_stopped() {
    let mut fixture = Fixture::new().await;
    for id in [1, 2] {
        fixture.run(id, scripted(JobType::Service, &[("web", "run forever")])).await;
        fixture.until(id, "running", |status| status.state == AllocState::Running).await;
    }
    fixture.stop().await;
    let dir = fixture.dir.path().join("allocs").join(AllocId(1).to_string());
    std::fs::remove_file(dir.join("record")).expect("entry exists");
    fixture.start().await;
    let reported = || async {
        let held = fixture.manager().registration().await.expect("agent is running").allocs;
        held.iter().flat_map(|held| Some((held.status.as_ref()?.id, held.cluster_epoch))).collect::<Vec<_>>()
    };
    assert_eq!(reported().await, [(2, CLUSTER.0), (1, CLUSTER.0)]);
    fixture.until_collected(1).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(reported().await, [(2, CLUSTER.0)]);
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
