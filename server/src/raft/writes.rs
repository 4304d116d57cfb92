//! Submits writes to openraft, and holds them while the leader cannot accept them.
//!
//! openraft refuses writes unless a quorum has acknowledged the leader within its lease. That happens directly after
//! an election, and whenever a server pauses briefly. The refusal must not reach the callers, because the leader's
//! controllers exit when they get [`ProposeError::NotLeader`].

use std::pin::pin;
use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, ForwardToLeader, RaftError};
use openraft::raft::ClientWriteResponse;
use tokio::sync::Mutex;

use super::error::ProposeError;
use super::fsm::Fsm;
use super::types::{Batch, Raft, TypeConfig};

pub(super) type WriteResult<M> =
    Result<ClientWriteResponse<TypeConfig<M>>, RaftError<TypeConfig<M>, ClientWriteError<TypeConfig<M>>>>;

/// Proposes one entry and waits until it is applied.
///
/// `order` stays locked until the entry is in the log, so that a later entry cannot overtake one that is held.
pub(super) async fn submit<M: Fsm>(
    raft: Raft<M>,
    order: Arc<Mutex<()>>,
    batch: Batch,
) -> Result<Vec<M::Outcome>, ProposeError> {
    let mut appended = batch.appended.subscribe();
    let mut write = pin!(retry_while_leader(&raft, || raft.client_write(batch.clone())));

    let order_guard = order.lock().await;
    let early_result = tokio::select! {
        result = &mut write => Some(result),
        _ = appended.changed() => None,
    };
    drop(order_guard);

    let result = match early_result {
        Some(result) => result,
        None => write.await,
    };
    let is_in_log = *appended.borrow();
    match result {
        Ok(response) => Ok(response.data.0),
        // Once the entry is in the log, an error is not final: a later leader may still commit it.
        Err(_) if is_in_log => Err(ProposeError::Unknown),
        Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(ProposeError::Unknown),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
            Err(ProposeError::NotLeader { addr: forward.leader_node.map(|peer| peer.addr) })
        }
        Err(_) => Err(ProposeError::Stopped),
    }
}

/// Calls `write` again for as long as this server is the leader and only lacks a response from a quorum. Has no
/// timeout.
pub(super) async fn retry_while_leader<M: Fsm, F: Future<Output = WriteResult<M>>>(
    raft: &Raft<M>,
    write: impl Fn() -> F,
) -> WriteResult<M> {
    let mut metrics = raft.metrics();
    loop {
        let acked_at = metrics.borrow_watched().last_quorum_acked;
        let committed = metrics.borrow_watched().cluster_committed;
        match write().await {
            Err(RaftError::APIError(error)) if needs_quorum_response(&error) => {}
            result => return result,
        }

        let progress = metrics.wait_until(|now| {
            !now.state.is_leader() || now.last_quorum_acked != acked_at || now.cluster_committed != committed
        });
        // If Raft has stopped or has another leader, the next attempt reports it.
        progress.await.ok();
    }
}

fn needs_quorum_response<M: Fsm>(error: &ClientWriteError<TypeConfig<M>>) -> bool {
    matches!(
        error,
        ClientWriteError::ForwardToLeader(ForwardToLeader { reason: ForwardReason::LeaseExpired, .. })
            | ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_))
    )
}
