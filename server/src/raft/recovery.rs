//! Turns the log of a stopped server into the log of a single-server cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use proto::wire::v1::{self, RaftPreVoteResult};
use server_core::membership::recovery::Contact;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::storage::{self, LogStore};
use super::transport::links::Links;
use super::transport::route::LocalRoute;
use super::types::{Batch, Entry, LeaderId, LogId, Membership, Vote};
use super::{ClusterId, Dial, Member, codec};
use crate::raft::members::peer;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_ATTEMPTS: u32 = 3;
/// Longer than the time for which a follower considers a stopped leader alive.
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(600);

type Failure = Box<dyn Error + Send + Sync>;

/// The log of a server that is not running. Its methods block on disk I/O.
pub(crate) struct StoppedLog {
    store: Box<dyn LogStore>,
    last: LogId,
    term: u64,
}

impl StoppedLog {
    /// Opens the log in a data directory. Fails if the log is empty or damaged.
    pub(crate) fn open(data_dir: &Path) -> Result<Self, Failure> {
        let store = storage::open(&data_dir.join("raft"))?;
        let state = store.state();
        let last = match (state.last, &state.purged) {
            (Some(index), _) => {
                let record = store.read(index..index + 1, usize::MAX)?.pop();
                record.map(|record| codec::decode::<Entry>(&record)).transpose()?.map(|entry| entry.log_id)
            }
            (None, Some((_, mark))) => codec::decode(mark)?,
            (None, None) => None,
        };
        let last = last.ok_or("the log is empty")?;
        let vote = state.vote.map(|vote| codec::decode::<Vote>(&vote)).transpose()?;
        Ok(Self { store, last, term: vote.map_or(0, |vote| vote.leader_id.term).max(last.leader_id.term) })
    }

    /// Sends a pre-vote request to a member. The response shows whether the member's log is newer, and the
    /// request changes no term.
    pub(crate) async fn probe(
        &self,
        own: u64,
        cluster: u64,
        dial: Arc<dyn Dial>,
        member: &Member,
    ) -> Contact {
        let route = LocalRoute { id: own, cluster: ClusterId::default() };
        route.cluster.set(cluster);
        let mut link = match Links::new(route, dial).get(member.id, &peer(member)) {
            Ok(link) => link,
            Err(error) => return Contact::Unreachable(error.to_string()),
        };
        let mut attempts = 0;
        loop {
            let last_log = codec::encode(&Some(self.last));
            let request = v1::PreVoteRequest { route: Some(link.route()), last_log };
            let contact = match timeout(PROBE_TIMEOUT, link.log.pre_vote(request)).await {
                Ok(Ok(response)) => match response.into_inner().result() {
                    RaftPreVoteResult::LeaderAlive => Contact::HasLeader,
                    RaftPreVoteResult::LogIsBehind => Contact::Ahead,
                    _ => Contact::NotAhead,
                },
                // TLS has verified the server id, so the member has rejected the cluster id.
                Ok(Err(status)) if status.code() == Code::FailedPrecondition => Contact::Recovered,
                Ok(Err(status)) => Contact::Unreachable(root_cause(&status)),
                Err(_) => Contact::Unreachable("timed out".to_owned()),
            };
            attempts += 1;
            let is_final = !matches!(contact, Contact::HasLeader | Contact::Unreachable(_));
            if is_final || attempts == PROBE_ATTEMPTS {
                return contact;
            }
            sleep(PROBE_RETRY_DELAY).await;
        }
    }

    /// Appends `commands` and a membership of only `own`, and commits the whole log.
    ///
    /// The membership comes last. After a crash, the recovery is therefore either complete or can be repeated.
    pub(crate) fn continue_alone(mut self, own: &Member, commands: Vec<Bytes>) -> Result<(), Failure> {
        let term = self.term + 1;
        let log_id = |offset| LogId::new(LeaderId { term, node_id: own.id }, self.last.index + offset);
        let membership =
            Membership::new(vec![BTreeSet::from([own.id])], BTreeMap::from([(own.id, peer(own))]))?;
        let entries = [
            Entry { log_id: log_id(1), payload: EntryPayload::Normal(Batch::new(commands)) },
            Entry { log_id: log_id(2), payload: EntryPayload::Membership(membership) },
        ];
        let committed = codec::encode(&Some(log_id(2)));
        self.store.save_vote(&codec::encode(&Vote::new(term, own.id)))?;
        self.store.append(self.last.index + 1, &entries.each_ref().map(codec::encode))?;
        self.store.save_committed(&committed)?;
        Ok(self.store.sync()?)
    }
}

fn root_cause(status: &tonic::Status) -> String {
    let last = std::iter::successors(status.source(), |&cause| cause.source()).last();
    last.map_or_else(|| status.message().to_owned(), ToString::to_string)
}
