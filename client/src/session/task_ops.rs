//! Server operations on running tasks: signals, usage and exec commands.
//!
//! This state outlives sessions, so a request that is retried through another server is deduplicated, and
//! commands survive a leader change.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use pool::{Owner, Permit, Pool};
use proto::error::Error;
use proto::ids::AllocId;
use proto::wire::v1::{AgentError, Requester, agent_response};
use tokio::sync::OnceCell;

use crate::drivers::{AttemptId, Driver};
use crate::history::History;
use crate::runner::allocs::manager::Handle;
use crate::runner::allocs::view::View;
use crate::runner::tasks::perform::{Context, attempt_id};
use crate::volumes::Volumes;

/// Number of responses cached by request id. Retries arrive within seconds.
const RESPONSE_CACHE_SIZE: usize = 256;

/// Gives server requests access to the node's running tasks.
pub struct TaskOps {
    pub(super) tasks: Arc<Context>,
    pub(super) manager: Handle,
    pub(super) history: History,
    pub(super) volumes: Arc<Volumes>,
    responses: Mutex<ResponseCache>,
}

/// A response that is complete or still being computed.
pub(super) type ResponseCell = Arc<OnceCell<agent_response::Kind>>;

/// Recent responses by request ID, oldest first.
#[derive(Default)]
struct ResponseCache(VecDeque<(Bytes, ResponseCell)>);

impl ResponseCache {
    /// Returns the cache cell of a request. A request without an ID gets a new, uncached cell.
    fn cell(&mut self, request: &Bytes) -> ResponseCell {
        if request.is_empty() {
            return ResponseCell::default();
        }
        if let Some((_, cached)) = self.0.iter().find(|(id, _)| id == request) {
            return cached.clone();
        }
        if self.0.len() >= RESPONSE_CACHE_SIZE {
            self.0.pop_front();
        }
        let cell = ResponseCell::default();
        self.0.push_back((request.clone(), cell.clone()));
        cell
    }
}

impl TaskOps {
    #[must_use]
    pub fn new(tasks: Arc<Context>, manager: Handle, history: History, volumes: Volumes) -> Self {
        Self { tasks, manager, history, volumes: Arc::new(volumes), responses: Mutex::default() }
    }

    pub(crate) fn driver(&self) -> &dyn Driver {
        self.tasks.driver.as_ref()
    }

    pub(super) fn response_cell(&self, request: &Bytes) -> ResponseCell {
        self.responses.lock().cell(request)
    }

    pub(super) async fn view(&self, id: AllocId) -> Result<View, Error> {
        let stopping = |_| Error::unavailable("the agent is shutting down").hint("try again");
        let view = self.manager.watch(id).await.map_err(stopping)?;
        let missing = || Error::not_found(format!("allocation {id} not found on this node"));
        view.map(|view| view.borrow().clone()).ok_or_else(missing)
    }

    /// Returns the running attempt of a task.
    pub(super) async fn attempt(&self, id: AllocId, task: &str) -> Result<AttemptId, Error> {
        let view = self.view(id).await?;
        if !view.spec.group.tasks.contains_key(task) {
            return Err(Error::not_found(format!("allocation {id} has no task `{task}`")));
        }
        let attempt = view.running.get(task).ok_or_else(|| not_running(task, id))?;
        Ok(attempt_id(id, task, *attempt))
    }
}

/// Returns the token that a request counts against.
pub(super) fn owner_of(requester: Option<&Requester>) -> Owner {
    requester.cloned().unwrap_or_default().into()
}

/// Takes one unit of `pool` for a request, or returns the `refused` error that names the limit.
pub(super) fn admit(pool: &Pool, requester: Option<&Requester>) -> Result<Permit, Error> {
    pool.try_acquire(&owner_of(requester), 1).map_err(pool::Exhausted::into_refusal)
}

pub(super) fn not_running(task: &str, id: AllocId) -> Error {
    let error = Error::refused(format!("task `{task}` of allocation {id} is not running"));
    error.hint(format!("run `minijob status {id}` for details"))
}

pub(super) fn error_to_wire(error: Error) -> AgentError {
    AgentError { kind: error.kind.as_str().to_owned(), message: error.message, hint: error.hint }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> Bytes {
        Bytes::from(number.to_string())
    }

    #[test]
    fn same_request_id_shares_one_cell() {
        let mut responses = ResponseCache::default();
        let first = responses.cell(&id(1));
        assert!(Arc::ptr_eq(&first, &responses.cell(&id(1))));
        assert!(!Arc::ptr_eq(&first, &responses.cell(&id(2))));
        assert!(
            !Arc::ptr_eq(&responses.cell(&Bytes::new()), &responses.cell(&Bytes::new())),
            "requests without an ID are not cached"
        );
    }

    #[test]
    fn cache_is_bounded_and_evicts_oldest() {
        let mut responses = ResponseCache::default();
        let first = responses.cell(&id(0));
        for number in 1..RESPONSE_CACHE_SIZE {
            responses.cell(&id(number));
        }
        assert!(Arc::ptr_eq(&first, &responses.cell(&id(0))));
        responses.cell(&id(RESPONSE_CACHE_SIZE));
        assert_eq!(responses.0.len(), RESPONSE_CACHE_SIZE);
        assert!(!Arc::ptr_eq(&first, &responses.cell(&id(0))), "the oldest entry was evicted");
    }
}
