//! Keeps a slow `AppendEntries` call alive across openraft's retries.
//!
//! openraft cancels the call after one heartbeat interval and sends the same entries again, so a follower with a slow
//! link or disk would never receive them. Here the call runs in its own task, and a retry waits for its response.
//! Meanwhile heartbeats use the snapshot connection, because the log connection is busy.

use std::sync::Arc;
use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use proto::wire::v1;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::CallError;
use super::links::Link;
use crate::raft::codec;
use crate::raft::fsm::Fsm;
use crate::raft::transport::dial::CONNECT_TIMEOUT;
use crate::raft::types::{LogId, TypeConfig, Vote};

/// Long enough for 256 KiB at 200 kbit/s.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

type Request<M> = AppendEntriesRequest<TypeConfig<M>>;

/// The one call with entries that is in flight to a follower, if any. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlight(Arc<Mutex<Option<Call>>>);

#[derive(Debug)]
struct Call {
    vote: Vote,
    previous: Option<LogId>,
    last: LogId,
    response: AbortOnDropHandle<Result<v1::RaftResponse, Status>>,
}

impl Call {
    fn start<M: Fsm>(link: &Link, request: &Request<M>, last: LogId) -> Self {
        let mut client = link.log.clone();
        let message = link.request(request);
        let response = AbortOnDropHandle::new(tokio::spawn(async move {
            let result = timeout(APPEND_TIMEOUT, client.append(message)).await;
            let late = |_| Err(Status::deadline_exceeded("the follower did not respond in time"));
            result.unwrap_or_else(late).map(tonic::Response::into_inner)
        }));
        Self { vote: request.vote, previous: request.prev_log_id, last, response }
    }

    /// Whether this call carries a prefix of the entries of `request`, from the same leader.
    fn is_prefix_of<M: Fsm>(&self, request: &Request<M>, last: LogId) -> bool {
        self.vote == request.vote && self.previous == request.prev_log_id && self.last <= last
    }
}

impl InFlight {
    /// Sends the entries of `request`, which end at `last`, or waits for the call that already carries them. Cancel-safe.
    pub(super) async fn send<M: Fsm>(
        &self,
        link: &Link,
        request: &Request<M>,
        last: LogId,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        let mut slot = self.0.lock().await;
        let call = match slot.take() {
            Some(call) if call.is_prefix_of(request, last) => {
                send_heartbeat(link, request);
                slot.insert(call)
            }
            _ => slot.insert(Call::start(link, request, last)),
        };
        let response = (&mut call.response).await;
        let delivered = call.last;
        *slot = None;
        let response = response.unwrap_or_else(|_| Err(Status::cancelled("the call was canceled")))?;
        Ok(match codec::decode(&response.body)? {
            // The retry has more entries than the call carried.
            AppendEntriesResponse::Success if delivered < last => {
                AppendEntriesResponse::PartialSuccess(Some(delivered))
            }
            response => response,
        })
    }
}

/// Sends `request` without its entries and ignores the response.
fn send_heartbeat<M: Fsm>(link: &Link, request: &Request<M>) {
    let mut client = link.snapshots.clone();
    let message = link.request(&Request::<M> { entries: Vec::new(), ..*request });
    tokio::spawn(async move { timeout(CONNECT_TIMEOUT, client.append(message)).await });
}
