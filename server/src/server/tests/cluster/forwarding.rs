//! The mode in the route table decides which server answers a request.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leader_without_a_quorum_answers_no_read() {
    let mut cluster = TestCluster::formed().await;
    cluster.put(0, "web").await;
    let leader = cluster.leader().await;
    let mut clients =
        [cluster.control(leader).await, cluster.control(leader).await, cluster.control(leader).await];
    for client in &mut clients {
        // Connect now, so that the reads below arrive before the leader steps down.
        client.version(cluster.request(v1::VersionRequest::default())).await.unwrap();
    }
    cluster.stop((leader + 1) % 3).await;
    cluster.stop((leader + 2) % 3).await;
    let [first, second, third] = &mut clients;
    let plan = v1::PlanJobRequest { job: Some(proto::wire::job::to_wire(&job("web", 2))) };
    let (events, plan, loss) = tokio::join!(
        first.events(cluster.request(v1::EventsRequest::default())),
        second.plan_job(cluster.request(plan)),
        third.plan_loss(cluster.request(v1::PlanLossRequest::default())),
    );
    for (method, result) in
        [("Events", events.map(drop)), ("PlanJob", plan.map(drop)), ("PlanLoss", loss.map(drop))]
    {
        let error = Error::from(&result.expect_err(method));
        assert!(matches!(error.kind, ErrorKind::NotLeader | ErrorKind::Unavailable), "{method}: {error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_follower_forwards_a_write_that_allows_stale_reads() {
    let cluster = TestCluster::formed().await;
    cluster.put(0, "web").await;
    let follower = (cluster.leader().await + 1) % 3;
    let stop = async || {
        let mut request = cluster.request(v1::StopJobRequest { name: "web".into(), ..Default::default() });
        request.metadata_mut().insert("minijob-stale", "true".parse().unwrap());
        cluster.control(follower).await.stop_job(request).await
    };
    with_retries(stop).await;
}
