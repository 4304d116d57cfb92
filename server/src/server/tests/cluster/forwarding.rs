//! The mode in the route table decides which server answers a request.

use proto::api::EncodedJob;
use proto::api::cluster::GetVersion;
use proto::api::jobs::PlanJob;
use proto::api::nodes::PlanLoss;
use proto::api::streams::Events;
use proto::api::tokens::CreateToken;

use super::*;
use crate::testing::flood::{stalled_upload, until};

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
    let plan = PlanJob {
        job: EncodedJob(job("web", 2)),
        images: Default::default(),
        namespaces: Default::default(),
    };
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

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stalled_clients_of_a_follower_do_not_block_its_connection_to_the_leader() {
    let cluster = TestCluster::formed().await;
    cluster.put(0, "web").await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let secret = proto::token::generate(None);
    let create = serde_json::json!({ "name": "ann", "role": "viewer", "token": secret });
    let create = Prepared::new(&serde_json::from_value::<CreateToken>(create).unwrap()).unwrap();
    with_retries(async || cluster.control(leader).await.send_prepared::<CreateToken>(&create).await).await;
    let server = |number: usize| cluster.servers[number].as_ref().unwrap().cluster();
    until(|| !server(follower).snapshot().credentials.tokens.is_empty()).await;
    let connect = || cluster.channel(follower, Credentials::for_client(cluster.trust()));

    // More streams than one connection of a client may have.
    let mut streams = Vec::new();
    for _ in 0..3 {
        let mut viewer = Client::new(connect()).with_token(&secret).streams();
        for _ in 0..100 {
            let follow = encode(&Events { follow: true, ..Events::default() }).unwrap();
            let opened = tokio::time::timeout(TIMEOUT, viewer.events(follow)).await;
            streams.push(opened.expect("the stream is forwarded").unwrap());
        }
    }
    let _upload = tokio::spawn(stalled_upload(connect(), "Control/ListJobs", secret));
    until(|| server(follower).limits().clients.memory.used() > 4 << 10).await;
    assert_eq!(server(leader).limits().clients.memory.used(), 0, "only a complete request is forwarded");
    assert_eq!(cluster.jobs(follower).await, names(&["web"]));
}
