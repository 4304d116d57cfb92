//! Writes an agent's status reports to the Raft log and acknowledges them once they are applied.
//!
//! Each node has at most one command in flight. Reports that arrive meanwhile are batched, and only the
//! latest report of each allocation is kept. Commands of different nodes can share a log entry.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::future::BoxFuture;
use prost::Message as _;
use proto::ids::{AllocId, Generation, NodeId};
use proto::model::AllocStatus;
use proto::wire::{BadMessage, status, v1};
use server_core::state::{COMMAND_BYTES_MAX, Kind, Outcome, Rejection};

use crate::cluster::Cluster;
use crate::raft::ProposeError;

/// Maximum bytes of reports in one command. The rest is reserved for the command itself.
pub(crate) const STATUS_BYTES_MAX: usize = COMMAND_BYTES_MAX - 1024;
/// Maximum queued reports per node, one per allocation. More than a node can run.
pub(super) const STATUSES_PENDING: usize = 20_000;
/// Maximum bytes of queued reports per node.
const BYTES_PENDING: usize = 64 << 20;
/// Maximum unacknowledged batches per node. An agent sends at most one batch every 20 ms.
const BATCHES_PENDING: usize = 1000;
/// Delay before a proposal is retried after a full queue or an unknown outcome. Reports are idempotent.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Inbox {
    cluster: Cluster,
    node: NodeId,
    generation: Generation,
    pending: PendingReports,
    in_flight: Option<InFlight>,
}

struct InFlight {
    acks: Vec<u64>,
    statuses: Vec<AllocStatus>,
    outcome: Proposal,
}

type Proposal = BoxFuture<'static, Result<Outcome, ProposeError>>;

#[derive(Debug)]
pub(super) enum ReportOutcome {
    /// The reports were applied. Holds the batch numbers to acknowledge.
    Acks(Vec<u64>),
    /// The state rejected the reports, which ends the session.
    Refused(Rejection),
    NotLeader,
}

#[derive(Debug, thiserror::Error)]
#[error("too many status reports are pending")]
pub(super) struct Overflow;

impl Inbox {
    pub(super) fn new(cluster: Cluster, node: NodeId, generation: Generation) -> Self {
        Self { cluster, node, generation, pending: PendingReports::default(), in_flight: None }
    }

    pub(super) fn accept(&mut self, batch: u64, statuses: Vec<(AllocStatus, usize)>) -> Result<(), Overflow> {
        self.pending.accept(batch, statuses)
    }

    /// Proposes queued reports and waits for the next outcome. Stays pending while the queue is empty.
    /// Cancel-safe.
    pub(super) async fn outcome(&mut self) -> ReportOutcome {
        loop {
            let flight = match &mut self.in_flight {
                Some(flight) => flight,
                None => {
                    let Some((acks, statuses)) = self.pending.next() else {
                        return std::future::pending().await;
                    };
                    if statuses.is_empty() {
                        return ReportOutcome::Acks(acks);
                    }
                    let outcome = self.propose(statuses.clone(), Duration::ZERO);
                    self.in_flight.insert(InFlight { acks, statuses, outcome })
                }
            };
            let outcome = flight.outcome.as_mut().await;
            let Some(InFlight { acks, statuses, .. }) = self.in_flight.take() else { continue };
            match outcome {
                Ok(Outcome::Rejected(refusal)) => return ReportOutcome::Refused(refusal),
                Ok(_) => return ReportOutcome::Acks(acks),
                Err(ProposeError::NotLeader { .. } | ProposeError::Stopped) => {
                    return ReportOutcome::NotLeader;
                }
                Err(
                    error @ (ProposeError::Unavailable
                    | ProposeError::Unknown
                    | ProposeError::TooLarge { .. }),
                ) => {
                    tracing::debug!(%error, "cannot commit status reports; retrying");
                    let outcome = self.propose(statuses.clone(), RETRY_INTERVAL);
                    self.in_flight = Some(InFlight { acks, statuses, outcome });
                }
            }
        }
    }

    fn propose(&self, statuses: Vec<AllocStatus>, after: Duration) -> Proposal {
        let (cluster, node, generation) = (self.cluster.clone(), self.node, self.generation);
        Box::pin(async move {
            if !after.is_zero() {
                tokio::time::sleep(after).await;
            }
            cluster.try_propose(Kind::AllocStatus { node, generation, statuses }).await
        })
    }
}

/// Queued reports in arrival order.
#[derive(Default)]
struct PendingReports {
    latest: BTreeMap<AllocId, (AllocStatus, usize)>,
    order: VecDeque<Entry>,
    batches: usize,
    bytes: usize,
}

enum Entry {
    Status(AllocId),
    /// Marks the end of a batch.
    Batch(u64),
}

impl PendingReports {
    fn accept(&mut self, batch: u64, statuses: Vec<(AllocStatus, usize)>) -> Result<(), Overflow> {
        for (status, bytes) in statuses {
            let id = status.id;
            self.bytes += bytes;
            match self.latest.insert(id, (status, bytes)) {
                Some((_, replaced)) => self.bytes -= replaced,
                None => self.order.push_back(Entry::Status(id)),
            }
        }
        self.order.push_back(Entry::Batch(batch));
        self.batches += 1;
        if self.latest.len() > STATUSES_PENDING
            || self.batches > BATCHES_PENDING
            || self.bytes > BYTES_PENDING
        {
            return Err(Overflow);
        }
        Ok(())
    }

    /// Takes as many reports as fit into one command, with the numbers of the batches that they complete.
    /// Returns `None` if the queue is empty.
    fn next(&mut self) -> Option<(Vec<u64>, Vec<AllocStatus>)> {
        let (mut acks, mut statuses, mut bytes) = (Vec::new(), Vec::new(), 0);
        while let Some(entry) = self.order.pop_front() {
            match entry {
                Entry::Batch(batch) => {
                    acks.push(batch);
                    self.batches -= 1;
                }
                Entry::Status(id) => {
                    let size = self.latest.get(&id).map_or(0, |(_, bytes)| *bytes);
                    if bytes + size > STATUS_BYTES_MAX && !statuses.is_empty() {
                        self.order.push_front(Entry::Status(id));
                        break;
                    }
                    bytes += size;
                    self.bytes -= size;
                    statuses.extend(self.latest.remove(&id).map(|(status, _)| status));
                }
            }
        }
        (!acks.is_empty() || !statuses.is_empty()).then_some((acks, statuses))
    }
}

/// Encoding overhead of a report in a command: its tag and length.
const FRAME_BYTES: usize = 8;

/// Decodes a report and returns it with its size in a command. Task output is dropped if the report would not
/// fit into a command.
///
/// # Errors
/// [`BadMessage`] if the report is invalid, or still too large.
pub(super) fn read(mut report: v1::AllocStatus) -> Result<(AllocStatus, usize), BadMessage> {
    if report.encoded_len() + FRAME_BYTES > STATUS_BYTES_MAX {
        shorten(&mut report);
    }
    let bytes = report.encoded_len() + FRAME_BYTES;
    if bytes > STATUS_BYTES_MAX {
        return Err(BadMessage { field: "tasks" });
    }
    Ok((status::from_wire(report)?, bytes))
}

/// Number of characters of a start error that are kept when a report is too large.
const MESSAGE_CHARS: usize = 200;

/// Drops task output and truncates start errors. Keeps every field that affects scheduling.
pub(super) fn shorten(report: &mut v1::AllocStatus) {
    for end in report.tasks.iter_mut().filter_map(|task| task.last_exit.as_mut()) {
        end.tail = String::new();
        let reason = end.reason.as_mut().and_then(|reason| reason.kind.as_mut());
        if let Some(v1::exit_reason::Kind::StartFailed(failed)) = reason {
            failed.message = failed.message.chars().take(MESSAGE_CHARS).collect();
        }
    }
}

#[cfg(test)]
mod tests;
