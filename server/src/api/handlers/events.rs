//! Lists stored events and follows new ones.

use std::sync::Arc;

use futures::{Stream, StreamExt as _, stream};
use proto::api::Capability;
use proto::api::streams::Events;
use proto::error::Error;
use proto::ids::{JobKey, NodeId, Revision};
use proto::model::{Event, EventKind, Severity};
use proto::names::{did_you_mean, nearest};
use proto::time::{Timestamp, millis};
use proto::view::EventList;
use server_core::state::State;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

use super::{Call, Caller, resolve};
use crate::api::views;
use crate::cluster::Cluster;
use crate::fsm::EventBatch;

/// Maximum events per list. Each carries up to 4 KiB of output, and a message is limited to 8 MiB.
pub(crate) const EVENTS_PER_LIST: usize = 1_000;

/// Streams events, oldest first, in lists of at most `EVENTS_PER_LIST`. The stream has at least one list,
/// which may be empty.
///
/// Without `follow`, the stream ends after the stored events. A client that falls behind catches up from the
/// stored events and misses those that were already discarded.
///
/// # Errors
/// `forbidden`, `not_found` if the subject is neither a job nor a node, or `invalid` for an unknown kind or
/// severity.
pub fn events(call: Call<'_>, query: Events) -> Result<impl Stream<Item = EventList> + Send + use<>, Error> {
    let Call { cluster, caller, .. } = call;
    caller.require(Capability::Read)?;
    // Subscribe before taking the snapshot, so that no event is missed. Duplicates are filtered out by
    // revision.
    let receiver = cluster.events();
    let state = cluster.snapshot();
    let since = query.since.map(|age| Timestamp(cluster.now().0.saturating_sub(millis(age.0))));
    let filter = Filter::new(&state, caller, &query, since)?;
    let mut stored = filter.stored_events(&state, query.after);
    if let Some(limit) = query.limit.filter(|limit| *limit > 0) {
        stored.drain(..stored.len().saturating_sub(limit));
    }
    let seen = state.revision.max(query.after);
    let follower = query.follow.then(|| Follower { cluster: cluster.clone(), receiver, filter, seen });
    let first = into_lists(cluster.clone(), stored, state.revision);
    let later = stream::unfold(follower, |follower| async move {
        let mut follower = follower?;
        let events = follower.next().await?;
        Some((into_lists(follower.cluster.clone(), events, follower.seen), Some(follower)))
    });
    Ok(first.chain(later.flatten()))
}

/// Splits events into lists that each fit in a message. No events yield one empty list. Each list is built when
/// it is read, so a client that stops reading holds only one.
fn into_lists(
    cluster: Cluster,
    events: Vec<Arc<Event>>,
    revision: Revision,
) -> impl Stream<Item = EventList> {
    stream::iter((0..events.len().max(1)).step_by(EVENTS_PER_LIST)).map(move |start| {
        let state = cluster.snapshot();
        let items = events[start..].iter().take(EVENTS_PER_LIST).map(|event| views::event(&state, event));
        EventList { items: items.collect(), next: None, revision, warnings: Vec::new() }
    })
}

struct Follower {
    cluster: Cluster,
    receiver: Receiver<EventBatch>,
    filter: Filter,
    /// All events up to this revision have been returned.
    seen: Revision,
}

impl Follower {
    /// Waits for new events that match the filter. Returns `None` when the stream ends.
    async fn next(&mut self) -> Option<Vec<Arc<Event>>> {
        loop {
            let new_events: Vec<Arc<Event>> = match self.receiver.recv().await {
                Ok(batch) => {
                    let seen = self.seen;
                    let newest = batch.iter().map(|event| event.revision).max().unwrap_or(seen);
                    self.seen = seen.max(newest);
                    let new = |event: &&Arc<Event>| event.revision > seen && self.filter.matches(event);
                    batch.iter().filter(new).cloned().collect()
                }
                Err(RecvError::Lagged(_)) => {
                    let state = self.cluster.snapshot();
                    let stored = self.filter.stored_events(&state, self.seen);
                    self.seen = self.seen.max(state.revision);
                    stored
                }
                Err(RecvError::Closed) => return None,
            };
            if !new_events.is_empty() {
                return Some(new_events);
            }
        }
    }
}

/// Selects the events that the caller requested and may access.
struct Filter {
    caller: Caller,
    namespace: Option<String>,
    /// A job, a node, or both if they have the same name. `None` matches all events.
    subject: Option<(Option<JobKey>, Option<NodeId>)>,
    severity: Severity,
    /// Empty matches all kinds.
    kinds: Vec<EventKind>,
    since: Timestamp,
}

impl Filter {
    fn new(state: &State, caller: &Caller, query: &Events, since: Option<Timestamp>) -> Result<Self, Error> {
        let namespace =
            if query.namespace.is_empty() { None } else { Some(caller.namespace(&query.namespace)?) };
        let subject = match query.subject.as_str() {
            "" => None,
            name => Some(subject(state, caller, &query.namespace, name)?),
        };
        let kinds =
            query.kinds.split(',').filter(|word| !word.is_empty()).map(kind).collect::<Result<_, _>>()?;
        Ok(Self {
            caller: caller.clone(),
            namespace,
            subject,
            severity: severity(&query.severity)?,
            kinds,
            since: since.unwrap_or_default(),
        })
    }

    fn stored_events(&self, state: &State, after: Revision) -> Vec<Arc<Event>> {
        let passes = |event: &&Arc<Event>| event.revision > after && self.matches(event);
        let mut events: Vec<Arc<Event>> = match &self.subject {
            Some((Some(key), None)) => state.events_of_job(key).filter(passes).cloned().collect(),
            _ => state.all_events().filter(passes).cloned().collect(),
        };
        events.sort_by_key(|event| (event.revision, event.ordinal));
        events
    }

    fn matches(&self, event: &Event) -> bool {
        let is_of_kind = self.kinds.is_empty() || self.kinds.contains(&event.kind);
        is_of_kind && event.severity >= self.severity && event.time >= self.since && self.matches_scope(event)
    }

    fn matches_scope(&self, event: &Event) -> bool {
        let job = event.subject.job.as_ref();
        let is_visible = match job {
            Some(job) => {
                self.caller.can_see(&JobKey::new(&job.namespace, &job.job))
                    && self.namespace.as_ref().is_none_or(|only| *only == job.namespace)
            }
            // Events without a job are cluster-wide, so callers with a scope cannot see them.
            None => !self.caller.is_scoped(),
        };
        let matches_subject = self.subject.as_ref().is_none_or(|(key, node)| {
            let of_job =
                |key: &JobKey| job.is_some_and(|job| job.job == key.name && job.namespace == key.namespace);
            key.as_ref().is_some_and(of_job) || (node.is_some() && event.subject.node == *node)
        });
        is_visible && matches_subject
    }
}

fn kind(word: &str) -> Result<EventKind, Error> {
    EventKind::from_name(word)
        .ok_or_else(|| unknown("kind", word, EventKind::ALL.iter().map(|kind| kind.as_str())))
}

fn severity(word: &str) -> Result<Severity, Error> {
    if word.is_empty() {
        return Ok(Severity::Info);
    }
    Severity::from_name(word)
        .ok_or_else(|| unknown("severity", word, Severity::ALL.into_iter().map(Severity::as_str)))
}

/// Returns the error for a filter value that is not in `words`.
fn unknown(field: &str, word: &str, words: impl Iterator<Item = &'static str> + Clone) -> Error {
    let hint = match nearest(word, words.clone()) {
        Some(near) => did_you_mean(near),
        None => format!("valid values: {}", words.collect::<Vec<_>>().join(", ")),
    };
    Error::invalid(format!("unknown event {field} `{word}`")).hint(hint)
}

fn subject(
    state: &State,
    caller: &Caller,
    namespace: &str,
    name: &str,
) -> Result<(Option<JobKey>, Option<NodeId>), Error> {
    let key = caller.job_key(namespace, name)?;
    let job = state.jobs.get(&key).filter(|_| caller.can_see(&key)).map(|record| record.key.as_ref().clone());
    let node = resolve::exact_node(state, name)?.map(|node| node.identity.id);
    if job.is_none() && node.is_none() {
        caller.require_job(Capability::Read, &key)?;
        let message = format!("job or node `{name}` not found");
        let nodes = state.nodes.values().map(|record| record.identity.name.as_str());
        let hint = match resolve::nearest(name, nodes) {
            Some(node) => format!("did you mean node `{node}`?"),
            None => resolve::no_job(state, caller, &key).hint,
        };
        return Err(Error::not_found(message).hint(hint));
    }
    Ok((job, node))
}
