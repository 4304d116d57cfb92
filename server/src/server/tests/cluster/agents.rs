//! An agent finds the leader through any of three servers.

use pki::enroll_client::{self, Enrolled};
use proto::wire::v1::agent_client::AgentClient;
use proto::wire::v1::server_message::Kind;

use super::*;

/// Promise: a follower does not keep an agent for the second that it waits for a reign of its own. The node's lease is running meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_names_the_leader_at_once() {
    let three = TestCluster::formed().await;
    let leader = three.leader().await;
    for number in 0..3 {
        three.enrolled(number).await;
    }
    let own = Member { role: Role::Agent, name: "n1".into(), id: 1 };
    let (addr, secrets) = (three.addrs[leader].to_string(), [three.key.secret(pki::purpose::ENROL)]);
    let Enrolled { own, trust, .. } = enroll_client::enroll(&addr, &secrets, &[], &own, &[]).await.unwrap();
    let credentials = Credentials::of_member(own, trust);
    // A busy machine may delay an answer, and cause an election.
    for _ in 0..10 {
        let leader = three.leader().await;
        let mut agent = AgentClient::new(three.channel((leader + 1) % 3, credentials.clone()));
        let asked_at = Instant::now();
        let mut down = agent.session(tokio_stream::pending()).await.unwrap().into_inner();
        let said = down.message().await.unwrap().and_then(|message| message.kind);
        let redirect = Kind::Redirect(v1::Redirect { leader: three.addrs[leader].to_string() });
        if said == Some(redirect) && asked_at.elapsed() < Duration::from_secs(1) {
            return;
        }
    }
    panic!("ten times the leader was not named within a second");
}
