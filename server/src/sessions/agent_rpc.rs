//! Request/response calls to an agent over its session stream, such as signals and resource usage.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{Generation, NodeId};
use proto::wire::v1::{self, agent_response};
use tokio::sync::oneshot;

/// Calls that are waiting for an agent's response. Clones share them.
#[derive(Clone, Default)]
pub(super) struct PendingCalls {
    waiting: Arc<Mutex<HashMap<u64, Waiter>>>,
}

struct Waiter {
    node: NodeId,
    /// The session on which the request was sent. Only that session may respond.
    generation: Generation,
    response: oneshot::Sender<agent_response::Kind>,
}

/// An outstanding call. Dropping it unregisters the call.
pub(super) struct PendingCall {
    pub(super) number: u64,
    pub(super) response: oneshot::Receiver<agent_response::Kind>,
    calls: PendingCalls,
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.calls.waiting.lock().remove(&self.number);
    }
}

impl PendingCalls {
    /// Registers a call to a node's session. `number` must be random.
    pub(super) fn register(&self, node: NodeId, generation: Generation, number: u64) -> PendingCall {
        let (response_tx, response) = oneshot::channel();
        self.waiting.lock().insert(number, Waiter { node, generation, response: response_tx });
        PendingCall { number, response, calls: self.clone() }
    }

    /// Passes a response to the waiting caller. Ignores it if the call is unknown or belongs to another
    /// session.
    pub(super) fn complete(&self, node: NodeId, generation: Generation, answer: v1::AgentResponse) {
        let mut waiting = self.waiting.lock();
        let expected =
            waiting.get(&answer.number).is_some_and(|one| one.node == node && one.generation == generation);
        if let (true, Some(kind)) = (expected, answer.kind)
            && let Some(one) = waiting.remove(&answer.number)
        {
            // The caller may have stopped waiting.
            one.response.send(kind).ok();
        }
    }

    /// Fails all pending calls of a session that has ended.
    pub(super) fn abandon(&self, node: NodeId, generation: Generation) {
        self.waiting.lock().retain(|_, one| (one.node, one.generation) != (node, generation));
    }
}

pub(super) fn to_api_error(refused: v1::AgentError) -> Error {
    // A newer agent may send an error kind that this version does not know.
    let kind = ErrorKind::from_name(&refused.kind).unwrap_or(ErrorKind::Refused);
    Error::new(kind, refused.message).hint(refused.hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: (NodeId, Generation) = (NodeId(1), Generation(5));

    fn answer(number: u64) -> v1::AgentResponse {
        v1::AgentResponse { number, kind: Some(agent_response::Kind::SignalSent(v1::SignalSent {})) }
    }

    #[test]
    fn only_the_called_session_can_respond() {
        let calls = PendingCalls::default();
        let mut call = calls.register(SESSION.0, SESSION.1, 1);
        calls.complete(NodeId(2), SESSION.1, answer(call.number));
        calls.complete(SESSION.0, Generation(4), answer(call.number));
        assert!(call.response.try_recv().is_err(), "responses of other sessions are ignored");
        calls.complete(SESSION.0, SESSION.1, answer(call.number));
        assert!(call.response.try_recv().is_ok());
        calls.complete(SESSION.0, SESSION.1, answer(call.number));
    }

    #[test]
    fn ended_session_fails_only_its_own_calls() {
        let calls = PendingCalls::default();
        let mut call = calls.register(SESSION.0, SESSION.1, 1);
        let mut other = calls.register(NodeId(2), Generation(1), 2);
        calls.abandon(SESSION.0, SESSION.1);
        assert_eq!(call.response.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert_eq!(other.response.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    }
}
