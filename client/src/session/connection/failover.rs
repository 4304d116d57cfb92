//! Looks for a new leader while the current one does not respond.
//!
//! A hung or unreachable leader does not close its connections. The search runs beside the session, so a
//! leader that was only slow keeps the session.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::super::disconnect::Disconnect;
use super::super::leader_search::find_leader;
use super::super::route::ServerSelector;
use super::{LeaderStream, SessionContext, open_stream};

/// How late a response may be before the search starts. It exceeds the 200 ms by which the leader delays a
/// fence renewal. The other servers need longer than this to elect a leader.
pub(super) const RESPONSE_GRACE: Duration = Duration::from_millis(500);

/// Returns a stream to a leader with a newer leader epoch than that of `current`. Searches only while the time
/// in `due`, which the session postpones with each response, has passed.
pub(super) async fn find_successor(
    context: &SessionContext,
    current: &str,
    leader_epoch: u64,
    mut due: watch::Receiver<Instant>,
) -> (String, LeaderStream) {
    loop {
        let deadline = *due.borrow_and_update();
        let search = async {
            sleep_until(deadline).await;
            search(context, current, leader_epoch).await
        };
        tokio::select! {
            Some(found) = search => return found,
            Ok(()) = due.changed() => {}
            // The session has ended, and the caller is about to drop this future.
            else => std::future::pending::<()>().await,
        }
    }
}

/// Returns `None` if no other server is known.
async fn search(
    context: &SessionContext,
    current: &str,
    leader_epoch: u64,
) -> Option<(String, LeaderStream)> {
    let mut others = context.servers.all();
    others.retain(|server| server != current);
    let dial = |server| async move {
        match open_stream(&context.dialer, server).await? {
            stream if stream.leader_epoch > leader_epoch => Ok(stream),
            // This is the current leader under another address.
            _ => Err(Disconnect::Closed),
        }
    };
    let on_failure = |selector: &mut ServerSelector, _: &str, reason: Disconnect| match reason {
        Disconnect::Redirect(leader) if leader != current => selector.redirected(&leader),
        _ => selector.failed(),
    };
    find_leader(&mut ServerSelector::for_failover(others), dial, on_failure).await
}
