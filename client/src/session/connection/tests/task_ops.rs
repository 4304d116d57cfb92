//! Tests of server requests for running tasks.

use proto::wire::v1::{agent_request, agent_response, exec_end, exec_output, exec_up};

use super::scripted::Peer;
use super::*;
use crate::runner::tasks::perform::attempt_id;

fn sigwinch_request(number: u64, request: &'static [u8], alloc_id: u64) -> Down {
    let kind = Some(agent_request::Kind::Signal(v1::SendSignal { task: "web".into(), signal: 28 }));
    Down::Request(v1::AgentRequest { number, request_id: request.into(), alloc_id, kind, requester: None })
}

/// Reads the next response, skipping other messages.
async fn next_response(peer: &mut Peer) -> (u64, agent_response::Kind) {
    loop {
        if let Up::Response(response) = peer.next("an answer").await {
            return (response.number, response.kind.expect("kind is set"));
        }
    }
}

#[tokio::test]
async fn signal_is_sent_once_per_request_id_across_sessions() {
    let mut fixture = fixture().await;
    let (mut peer, _) = fixture.server.registered(1, 10).await;
    peer.complete(1, 10, vec![run(1)]).await;
    until_state(&fixture.agent, 1, AllocState::Running).await;
    let signals = |fixture: &Fixture| fixture.mock.signals(&attempt_id(AllocId(1), "web", 1));
    peer.send(sigwinch_request(5, b"first", 1)).await;
    assert_eq!(next_response(&mut peer).await, (5, agent_response::Kind::SignalSent(v1::SignalSent {})));
    peer.send(sigwinch_request(6, b"first", 1)).await;
    assert_eq!(next_response(&mut peer).await.0, 6);
    drop(peer);
    let (mut peer, _) = fixture.server.registered(1, 10).await;
    peer.send(sigwinch_request(7, b"first", 1)).await;
    assert_eq!(next_response(&mut peer).await, (7, agent_response::Kind::SignalSent(v1::SignalSent {})));
    assert_eq!(signals(&fixture), [28], "once");
    peer.send(sigwinch_request(8, b"second", 1)).await;
    assert_eq!(next_response(&mut peer).await.0, 8);
    assert_eq!(signals(&fixture), [28, 28]);
}

#[tokio::test]
async fn unknown_allocation_and_request_kind_are_rejected() {
    let mut fixture = fixture().await;
    let (mut peer, _) = fixture.server.registered(1, 10).await;
    peer.complete(1, 10, vec![run(1)]).await;
    until_state(&fixture.agent, 1, AllocState::Running).await;
    peer.send(sigwinch_request(1, b"", 99)).await;
    let (_, agent_response::Kind::Error(refused)) = next_response(&mut peer).await else {
        panic!("no refusal")
    };
    assert_eq!(
        (refused.kind.as_str(), refused.message.contains("not found on this node")),
        ("not_found", true)
    );
    peer.send(Down::Request(v1::AgentRequest { number: 2, alloc_id: 1, ..Default::default() })).await;
    let (_, agent_response::Kind::Error(refused)) = next_response(&mut peer).await else {
        panic!("no refusal")
    };
    assert!(refused.message.contains("does not support"), "{refused:?}");
}

#[tokio::test]
async fn exec_start_failure_is_reported_on_its_connection() {
    let mut fixture = fixture().await;
    let (peer, _) = fixture.server.registered(1, 10).await;
    let command = v1::ExecCommand { argv: vec!["true".into()], ..Default::default() };
    let open = v1::OpenExec {
        ticket: 42,
        alloc_id: 99,
        task: "web".into(),
        command: Some(command),
        ..Default::default()
    };
    peer.send(Down::OpenExec(open)).await;
    let (mut up, _down) =
        with_timeout(fixture.server.execs.recv(), "a command").await.expect("server is running");
    let mut messages = Vec::new();
    while let Some(message) = with_timeout(up.message(), "the exit status").await.expect("stream is healthy")
    {
        messages.push(message.kind.expect("kind is set"));
    }
    assert_eq!(messages[0], exec_up::Kind::Ticket(42));
    let [_, exec_up::Kind::Output(v1::ExecOutput { kind: Some(exec_output::Kind::End(end)) })] =
        &messages[..]
    else {
        panic!("{messages:?}")
    };
    let Some(exec_end::Kind::NotStarted(failure)) = &end.kind else { panic!("{end:?}") };
    assert_eq!(
        (failure.code, failure.error.as_ref().map(|message| message.kind.as_str())),
        (0, Some("not_found"))
    );
}
