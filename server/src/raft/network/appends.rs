//! Entries on their way to a follower.
//!
//! openraft has one message on its way, gives it up after one heartbeat and sends the same again, for ever if the link or the follower's
//! disk takes longer than that. So messages go on without it, and when openraft comes with entries that are on their way, it gets the answer
//! to those. Meanwhile the follower hears that the leader lives on the other connection, because this one is full.
//!
//! That makes a pipeline (Ongaro's dissertation, 10.2.2): what comes to the log while an answer is waited for is sent ahead.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::{Failed, wire};
use crate::limits::{APPENDS_IN_FLIGHT, PEER_APPEND_WITHIN, PEER_CONNECT_WITHIN, REPLICATION_BYTES_MAX};
use crate::raft::log::Log;
use crate::raft::machine::Machine;
use crate::raft::network::links::Link;
use crate::raft::types::{LogId, TypeConfig, Vote};

type Request<M> = AppendEntriesRequest<TypeConfig<M>>;
type Answer = Result<AppendEntriesResponse<u64>, Failed>;

/// What is on its way to one follower, oldest first: each message goes on where the one before ends. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Appends(Arc<Mutex<VecDeque<Sent>>>);

/// A message on its way. Dropped, it is given up.
#[derive(Debug)]
struct Sent {
    vote: Vote,
    previous: Option<LogId>,
    last: LogId,
    bytes: usize,
    /// Whether it went before the follower was known to have `previous`. It may overtake that, so its refusal says nothing.
    is_ahead: bool,
    at: Instant,
    answer: JoinHandle<Answer>,
}

impl Drop for Sent {
    fn drop(&mut self) {
        self.answer.abort();
    }
}

impl Sent {
    fn new<M: Machine>(link: &Link, request: &Request<M>, last: LogId) -> Self {
        let mut client = link.log.clone();
        let message = wire::append(link.route(), request);
        let bytes = message.entries.iter().map(bytes::Bytes::len).sum();
        let answer = tokio::spawn(async move {
            let answered = timeout(PEER_APPEND_WITHIN, client.append(message)).await;
            let late = |_| Err(Status::deadline_exceeded("the follower did not answer"));
            Ok(wire::appended_from(answered.unwrap_or_else(late)?.get_ref())?)
        });
        let (vote, previous) = (request.vote, request.prev_log_id);
        Self { vote, previous, last, bytes, is_ahead: false, at: Instant::now(), answer }
    }

    /// Whether its answer answers a request, too: the same leader's entries from the same place on, and no more of them.
    fn answers<M: Machine>(&self, request: &Request<M>, last: LogId) -> bool {
        self.vote == request.vote && self.previous == request.prev_log_id && self.last <= last
    }
}

impl Appends {
    /// Sends entries, of which `last` is the last one, or waits for those that are on their way. May be given up and called again.
    pub(super) async fn send<M: Machine>(
        &self,
        link: &Link,
        log: &Log<M>,
        request: &Request<M>,
        last: LogId,
        heartbeat: Duration,
    ) -> Answer {
        let mut flying = self.0.lock().await;
        match flying.front().filter(|first| first.answers(request, last)) {
            Some(first) if first.at.elapsed() >= heartbeat / 2 => say_we_live(link, request),
            Some(_) => {}
            None => flying.clear(),
        }
        let mut synced = log.synced();
        loop {
            if flying.is_empty() {
                flying.push_back(Sent::new(link, request, last));
            }
            let next = send_ahead(&flying, link, log, request, last);
            flying.extend(next);
            let first = &mut flying[0];
            let answer = tokio::select! {
                answer = &mut first.answer => answer,
                Ok(()) = synced.changed() => continue,
            };
            let answer = answer.unwrap_or_else(|_| Err(Status::cancelled("given up").into()));
            let (arrived, was_ahead) = (first.last, first.is_ahead);
            if matches!(answer, Ok(AppendEntriesResponse::Success)) {
                flying.pop_front();
                // What came to the log meanwhile was not in the message.
                return if arrived < last {
                    Ok(AppendEntriesResponse::PartialSuccess(Some(arrived)))
                } else {
                    answer
                };
            }
            flying.clear();
            if !was_ahead {
                return answer;
            }
        }
    }
}

/// Sends what follows the messages on their way, if there is room: all together ask no more of a slow link than one may.
fn send_ahead<M: Machine>(
    flying: &VecDeque<Sent>,
    link: &Link,
    log: &Log<M>,
    request: &Request<M>,
    asked_through: LogId,
) -> Option<Sent> {
    let previous = flying.back().filter(|_| flying.len() < APPENDS_IN_FLIGHT)?.last;
    let room = REPLICATION_BYTES_MAX.checked_sub(flying.iter().map(|sent| sent.bytes).sum())?;
    let mut entries = log.ahead(&request.vote, previous, room);
    if previous < asked_through {
        // openraft comes next with the rest of this request, which a longer message would not answer.
        entries.retain(|entry| entry.log_id <= asked_through);
    }
    let last = entries.last()?.log_id;
    let mut sent = Sent::new::<M>(link, &Request { prev_log_id: Some(previous), entries, ..*request }, last);
    sent.is_ahead = true;
    Some(sent)
}

/// Sends the same without entries and lets the answer go: the one to the entries says as much.
fn say_we_live<M: Machine>(link: &Link, request: &Request<M>) {
    let mut client = link.snapshots.clone();
    let message = wire::append::<M>(link.route(), &Request { entries: Vec::new(), ..*request });
    tokio::spawn(async move { timeout(PEER_CONNECT_WITHIN, client.append(message)).await });
}
