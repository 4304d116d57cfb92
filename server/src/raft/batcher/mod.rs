//! Group commit: combines queued commands into one log entry.
//!
//! Each entry has a fixed cost in openraft and in the log store. Commands that arrive while earlier entries are in
//! flight share the next entry, and each command still gets its own outcome.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use server_core::state::COMMAND_BYTES_MAX;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::error::ProposeError;
use super::types::Batch;

pub(super) const ENTRY_BYTES_MAX: usize = COMMAND_BYTES_MAX;

const ENTRY_COMMANDS_MAX: usize = 512;

/// Entries that are proposed but not yet applied. With two, the leader writes one while the other replicates.
const ENTRIES_IN_FLIGHT: usize = 2;

pub(super) const PROPOSALS_QUEUED: usize = 4 * ENTRY_COMMANDS_MAX;

pub(super) struct Proposal<O> {
    command: Bytes,
    state: ProposalState,
    reply: oneshot::Sender<Result<O, ProposeError>>,
}

impl<O> Proposal<O> {
    pub(super) fn new(command: Bytes) -> (Self, ProposalState, oneshot::Receiver<Result<O, ProposeError>>) {
        let (reply, outcome) = oneshot::channel();
        let state = ProposalState::default();
        (Proposal { command, state: state.clone(), reply }, state, outcome)
    }
}

/// Records whether a proposal was added to an entry or abandoned by its proposer, whichever happened first.
#[derive(Clone, Debug, Default)]
pub(super) struct ProposalState(Arc<AtomicU8>);

const WAITING: u8 = 0;
const PROPOSED: u8 = 1;
const ABANDONED: u8 = 2;

impl ProposalState {
    /// Abandons the proposal. Returns false if the command is already in an entry and may be committed.
    pub(super) fn abandon(&self) -> bool {
        self.transition(ABANDONED)
    }

    fn transition(&self, state: u8) -> bool {
        self.0.compare_exchange(WAITING, state, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// Batches and submits proposals until the queue is closed and empty. `submit` must append one entry and wait
/// until it is applied.
pub(super) async fn run<O, F>(
    mut queue: mpsc::Receiver<Proposal<O>>,
    submit: impl Fn(Batch) -> F + Clone + Send + 'static,
) where
    O: Send + 'static,
    F: Future<Output = Result<Vec<O>, ProposeError>> + Send,
{
    let in_flight = Arc::new(Semaphore::new(ENTRIES_IN_FLIGHT));
    let mut pending = VecDeque::new();
    let mut received = Vec::new();
    loop {
        // Acquire the permit first, so that commands that arrive while waiting share the next entry.
        let Ok(permit) = in_flight.clone().acquire_owned().await else { return };
        if pending.is_empty() && queue.recv_many(&mut received, ENTRY_COMMANDS_MAX).await == 0 {
            return;
        }
        pending
            .extend(received.drain(..).filter(|proposal: &Proposal<O>| proposal.state.transition(PROPOSED)));
        let (commands, replies) = next_entry(&mut pending);
        if commands.is_empty() {
            continue;
        }
        let submit = submit.clone();
        tokio::spawn(async move {
            let result = submit(Batch::new(commands)).await;
            send_replies(result, replies);
            drop(permit);
        });
    }
}

type Replies<O> = Vec<oneshot::Sender<Result<O, ProposeError>>>;

/// Takes as many commands as fit into one entry, and at least one if any is pending.
fn next_entry<O>(pending: &mut VecDeque<Proposal<O>>) -> (Vec<Bytes>, Replies<O>) {
    let mut bytes = 0;
    let mut fits = |proposal: &Proposal<O>| {
        let first = bytes == 0;
        bytes += proposal.command.len().max(1);
        first || bytes <= ENTRY_BYTES_MAX
    };
    let count = pending.iter().take_while(|proposal| fits(proposal)).count();
    pending.drain(..count).map(|proposal| (proposal.command, proposal.reply)).unzip()
}

fn send_replies<O>(result: Result<Vec<O>, ProposeError>, replies: Replies<O>) {
    // Ignore proposers that have stopped waiting.
    match result {
        Ok(outcomes) => {
            debug_assert_eq!(outcomes.len(), replies.len(), "one outcome per command");
            for (reply, outcome) in replies.into_iter().zip(outcomes) {
                reply.send(Ok(outcome)).ok();
            }
        }
        Err(error) => replies.into_iter().for_each(|reply| drop(reply.send(Err(error.clone())))),
    }
}

#[cfg(test)]
mod tests;
