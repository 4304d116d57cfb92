//! Lists, follows and appends to the audit log.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use proto::api::Capability;
use proto::api::cluster::AppendAudit;
use proto::api::streams::ListAudit;
use proto::error::Error;
use proto::time::{Timestamp, millis};
use proto::view::{AuditEntry, AuditList};
use server_core::state::{Kind as Command, State};

use super::{Call, Handler};

/// Maximum entries per list, so that a list fits in a message even if JSON escapes every character.
const ENTRIES_PER_LIST: usize = 500;
/// How soon a stream notices that this server has lost its leadership.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Streams audit entries, oldest first, in at least one list. The `next` of each list is the `after` with which
/// a client continues. A stream that follows the leader ends with `unavailable` when the leader steps down,
/// because a partitioned server would deliver nothing more.
///
/// # Errors
/// `forbidden`.
pub fn list_audit(
    Call { cluster, caller, .. }: Call<'_>,
    query: ListAudit,
) -> Result<impl Stream<Item = Result<AuditList, Error>> + Send + use<>, Error> {
    caller.require(Capability::Admin)?;
    let (state, was_leader) = (cluster.snapshot(), cluster.leadership().borrow().is_leader);
    let since = Timestamp(query.since.map_or(0, |age| cluster.now().0.saturating_sub(millis(age.0))));
    let stored = lists(&state, &query, since);
    let start = query.follow.then(|| (cluster.clone(), state, ListAudit { limit: 0, ..query }));
    let new = stream::unfold(start, move |position| async move {
        let (cluster, mut state, mut query) = position?;
        query.after = state.audit.last_id();
        while state.audit.last_id() == query.after {
            if was_leader && !cluster.leadership().borrow().is_leader {
                return Some((vec![Err(Error::unavailable("the leader has changed"))], None));
            }
            state = cluster.wait_for(state.revision, LEADER_CHECK_INTERVAL).await;
        }
        Some((lists(&state, &query, Timestamp(0)), Some((cluster, state, query))))
    });
    Ok(stream::iter(stored).chain(new.flat_map(stream::iter)))
}

impl Handler for AppendAudit {
    async fn handle(self, Call { cluster, .. }: Call<'_>) -> Result<(), Error> {
        cluster.propose(Command::Audit(self.entries)).await.map(drop)
    }
}

fn lists(state: &State, query: &ListAudit, since: Timestamp) -> Vec<Result<AuditList, Error>> {
    let name = &query.actor;
    let actors =
        [name.clone(), format!("agent `{name}`"), format!("server `{name}`"), format!("join token {name}")];
    let is_selected =
        |entry: &&Arc<AuditEntry>| entry.time >= since && (name.is_empty() || actors.contains(&entry.actor));
    let mut entries: Vec<_> = state.audit.after(query.after).filter(is_selected).collect();
    if query.limit > 0 {
        entries.drain(..entries.len().saturating_sub(query.limit as usize));
    }
    let list = |entries: &[&Arc<AuditEntry>]| {
        let next = entries.last().map_or(state.audit.last_id(), |entry| entry.id).to_string();
        let items = entries.iter().map(|entry| AuditEntry::clone(entry)).collect();
        Ok(AuditList { items, next: Some(next), revision: state.revision, warnings: Vec::new() })
    };
    if entries.is_empty() { vec![list(&[])] } else { entries.chunks(ENTRIES_PER_LIST).map(list).collect() }
}
