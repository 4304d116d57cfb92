//! The agent leaves an unresponsive leader as soon as there is a newer one. The scripted servers never
//! acknowledge a heartbeat, and the session would time out only after `WAIT_TIMEOUT`.

use super::*;

#[tokio::test]
async fn silent_leader_is_left_for_a_newer_one_before_the_session_times_out() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let (mut old, mut new) = (Server::new().await, Server::new().await);
    new.leader_epoch = 20;
    let agent = agent(&dir, &Mock::default(), &[&old, &new]).await;
    let (_silent, _) = old.registered(1, 10).await;
    let (peer, _) = new.registered(20, 20).await;
    peer.complete(20, 20, vec![run(1)]).await;
    until_state(&agent, 1, AllocState::Running).await;
}

#[tokio::test]
async fn leader_that_hangs_during_the_registration_is_left() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let (mut old, mut new) = (Server::new().await, Server::new().await);
    new.leader_epoch = 20;
    let _agent = agent(&dir, &Mock::default(), &[&old, &new]).await;
    let (_silent, _) = old.session().await;
    let started = Instant::now();
    new.registered(20, 20).await;
    assert!(started.elapsed() < REGISTER_TIMEOUT / 2);
}

#[tokio::test]
async fn slow_leader_keeps_its_session() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let (mut slow, mut alias) = (Server::new().await, Server::new().await);
    let agent = agent(&dir, &Mock::default(), &[&slow, &alias]).await;
    let (peer, _) = slow.registered(1, 10).await;
    let mut probe = alias.greet().await;
    let reply = with_timeout(probe.up.message(), "the end of the stream").await;
    assert!(!matches!(reply, Ok(Some(_))), "the agent registered again in the same leader epoch");
    peer.complete(1, 10, vec![run(1)]).await;
    until_state(&agent, 1, AllocState::Running).await;
}
