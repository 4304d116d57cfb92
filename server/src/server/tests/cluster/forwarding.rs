//! The mode in the route table decides which server answers a request.

use proto::api::EncodedJob;
use proto::api::cluster::GetVersion;
use proto::api::jobs::PlanJob;
use proto::api::nodes::PlanLoss;
use proto::api::streams::Events;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leader_without_a_quorum_answers_no_read() {
    let mut cluster = TestCluster::formed().await;
    cluster.put(0, "web").await;
    let leader = cluster.leader().await;
    let clients =
        [cluster.control(leader).await, cluster.control(leader).await, cluster.control(leader).await];
    for client in &clients {
        // Connect now, so that the reads below arrive before the leader steps down.
        client.send(GetVersion {}).await.unwrap();
    }
    cluster.stop((leader + 1) % 3).await;
    cluster.stop((leader + 2) % 3).await;
    let [first, second, third] = &clients;
    let mut first = first.streams();
    let plan = PlanJob { job: EncodedJob(job("web", 2)), images: Default::default() };
    let (events, plan, loss) = tokio::join!(
        first.events(encode(&Events::default()).unwrap()),
        second.send(plan),
        third.send(PlanLoss::default()),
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
        cluster.control(follower).await.with_header("minijob-stale", "true").send(stop_request("web")).await
    };
    with_retries(stop).await;
}
