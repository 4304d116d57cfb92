//! An agent finds the leader through any of three servers.

use pki::{PendingIdentity, enroll_client};
use proto::wire::v1::agent_client::AgentClient;
use proto::wire::v1::server_message::Kind;

use super::*;

impl TestCluster {
    /// Enrolls the agent `n1` through a follower.
    pub(super) async fn enroll_agent(&self) -> Credentials {
        let leader = self.leader().await;
        let own = Member { role: Role::Agent, name: "n1".into(), id: 1 };
        let file = self.dirs[leader].path().join("join-token");
        let deadline = Instant::now() + TIMEOUT;
        // A follower names the leader, which then issues the certificate.
        let (identity, trust) = loop {
            let (addr, key) = (self.addrs[(leader + 1) % 3].to_string(), PendingIdentity::new().unwrap());
            if let Ok(token) = std::fs::read_to_string(&file).unwrap_or_default().parse()
                && let Ok(joined) = enroll_client::join(&addr, &token, &own, &key).await
            {
                break joined;
            }
            assert!(Instant::now() < deadline, "the agent enrolls through a follower");
            sleep(Duration::from_millis(50)).await;
        };
        Credentials::for_member(identity, trust)
    }
}

/// A follower redirects an agent immediately instead of waiting for a leader epoch, because the node's lease
/// is expiring meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn follower_redirects_agent_immediately() {
    let cluster = TestCluster::formed().await;
    for number in 0..3 {
        cluster.wait_enrolled(number).await;
    }
    let credentials = cluster.enroll_agent().await;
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
