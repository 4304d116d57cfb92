//! An agent finds the leader through any of three servers.

use pki::enroll_client::{self, Enrolled};
use proto::wire::v1::agent_client::AgentClient;
use proto::wire::v1::server_message::Kind;

use super::*;

/// A follower redirects an agent immediately instead of waiting for a leader epoch, because the node's lease
/// is expiring meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn follower_redirects_agent_immediately() {
    let cluster = TestCluster::formed().await;
    let leader = cluster.leader().await;
    for number in 0..3 {
        cluster.wait_enrolled(number).await;
    }
    let own = Member { role: Role::Agent, name: "n1".into(), id: 1 };
    let (addr, secrets) = (cluster.addrs[leader].to_string(), [cluster.key.secret(pki::purpose::ENROLL)]);
    let Enrolled { identity, trust, .. } =
        enroll_client::enroll(&addr, &secrets, &[], &own, &[]).await.unwrap();
    let credentials = Credentials::for_member(identity, trust);
    // Retry, because a busy host may delay the response or cause an election.
    for _ in 0..10 {
        let leader = cluster.leader().await;
        let mut agent = AgentClient::new(cluster.channel((leader + 1) % 3, credentials.clone()));
        let started = Instant::now();
        let mut down = agent.session(tokio_stream::pending()).await.unwrap().into_inner();
        let first = down.message().await.unwrap().and_then(|message| message.kind);
        let redirect = Kind::Redirect(v1::Redirect { leader: cluster.addrs[leader].to_string() });
        if first == Some(redirect) && started.elapsed() < Duration::from_secs(1) {
            return;
        }
    }
    panic!("no redirect arrived within a second in ten attempts");
}
